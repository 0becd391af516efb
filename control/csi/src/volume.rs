//! The settings that users write: the attributes of a PersistentVolume, the parameters of a StorageClass, and mount
//! options. Unknown ones are refused.

use crate::messages::{Pairs, VolumeCapability};
use citius_client::{Attributes, NamespacePath, WriteType};
use core::time::Duration;
use tonic::Status;

/// The values of the CSI access modes `SINGLE_NODE_READER_ONLY` and `MULTI_NODE_READER_ONLY`.
const READ_ONLY_MODES: [i64; 2] = [2, 3];
const MODE_DEFAULT: u32 = 0o770;
/// The prefix of the volume attributes that are passed on as under-store options.
pub(crate) const OPTION_PREFIX: &str = "option.";

/// The attributes of a volume, or the parameters of a storage class.
pub(crate) struct Settings(pub(crate) Pairs);

impl Settings {
    /// Refuses keys that are neither in `known` nor added by Kubernetes. An item of `known` that ends with a dot is a
    /// prefix.
    pub(crate) fn allow(&self, known: &[&str]) -> Result<(), Status> {
        let is_known = |key: &str| {
            key.contains(".io/")
                || known.iter().any(|name| key == *name || name.ends_with('.') && key.starts_with(name))
        };
        match self.0.keys().find(|key| !is_known(key)) {
            Some(key) => {
                Err(Status::invalid_argument(format!("unknown setting {key:?}: expected {}", known.join(", "))))
            }
            None => Ok(()),
        }
    }

    pub(crate) fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str).filter(|value| !value.is_empty())
    }

    /// Returns a value that the kubelet or the provisioner has added. Kubernetes overwrites any value that a user has
    /// given for the same key.
    pub(crate) fn of_kubernetes(&self, key: &str) -> Option<&str> {
        self.get(&format!("csi.storage.k8s.io/{key}"))
    }

    /// Returns the Citius user name of the pod's service account, `NAME@NAMESPACE.svc`. Signing in with the account's
    /// ID token gives the same name.
    pub(crate) fn service_account(&self) -> Option<String> {
        Some(format!("{}@{}.svc", self.of_kubernetes("serviceAccount.name")?, self.of_kubernetes("pod.namespace")?))
    }

    /// Returns the permissions of a new volume. By default it is open only to the group of its Kubernetes namespace.
    pub(crate) fn permissions(&self) -> Result<Attributes, Status> {
        let namespace = self.of_kubernetes("pvc/namespace").or(self.of_kubernetes("pod.namespace"));
        let mode = self.get("mode").map_or(Ok(MODE_DEFAULT), |mode| u32::from_str_radix(mode, 8));
        let mode = mode.ok().filter(|mode| *mode <= 0o7777);
        let attributes = Attributes {
            owner: self.get("user").map(str::to_owned),
            group: self.get("group").map(str::to_owned).or(namespace.map(|name| format!("{name}.svc"))),
            mode: Some(
                mode.ok_or_else(|| Status::invalid_argument("invalid mode: expected octal digits, such as 770"))?,
            ),
            ..Attributes::default()
        };
        attributes.check().map_err(invalid)?;
        Ok(attributes)
    }
}

/// The `mountOptions` of a volume, with its access mode.
pub(crate) struct Options {
    pub(crate) is_read_only: bool,
    pub(crate) is_noexec: bool,
    pub(crate) uid: u32,
    pub(crate) gid: u32,
    pub(crate) write_type: WriteType,
    pub(crate) holds_back_temporary: bool,
    pub(crate) attribute_timeout: Duration,
}

impl Options {
    /// Validates a CSI `VolumeCapability`, and converts it to the mount options that [`Options::parse`] takes.
    pub(crate) fn words(capability: &VolumeCapability) -> Result<Vec<String>, Status> {
        let mount = capability
            .mount
            .as_ref()
            .ok_or_else(|| invalid("Citius has no block volumes: set volumeMode to Filesystem"))?;
        let is_read_only = capability.access_mode.as_ref().is_some_and(|mode| READ_ONLY_MODES.contains(&mode.value));
        let words = mount.options.iter().flat_map(|list| list.split(',')).chain(is_read_only.then_some("ro"));
        let words: Vec<_> = words.map(str::to_owned).collect();
        Self::parse(&words).map(|_| words)
    }

    pub(crate) fn parse(words: &[String]) -> Result<Self, Status> {
        let mut options = Self {
            is_read_only: false,
            is_noexec: false,
            uid: 0,
            gid: 0,
            write_type: WriteType::CacheThrough,
            holds_back_temporary: false,
            attribute_timeout: Duration::from_secs(1),
        };
        for word in words {
            let (name, value) = word.split_once('=').unwrap_or((word, ""));
            options.set(name, value).map_err(|error| invalid(format!("invalid mount option {name:?}: {error}")))?;
        }
        Ok(options)
    }

    fn set(&mut self, name: &str, value: &str) -> Result<(), Box<dyn std::error::Error>> {
        match (name, value) {
            ("ro", "") => self.is_read_only = true,
            ("noexec", "") => self.is_noexec = true,
            ("rw" | "nosuid" | "nodev" | "noatime", "") => {}
            ("uid", _) => self.uid = value.parse()?,
            ("gid", _) => self.gid = value.parse()?,
            ("write-type", _) => self.write_type = value.parse()?,
            ("hold-back-temporary", _) => self.holds_back_temporary = value.parse()?,
            ("attribute-timeout", _) => self.attribute_timeout = humantime::parse_duration(value)?,
            _ => {
                return Err("expected ro, noexec, uid=N, gid=N, write-type=TYPE, hold-back-temporary=BOOL or \
                            attribute-timeout=DURATION"
                    .into());
            }
        }
        Ok(())
    }
}

pub(crate) fn parse_path(text: &str) -> Result<NamespacePath, Status> {
    NamespacePath::parse(text).map_err(invalid)
}

/// Refuses a request whose required field `name` is empty.
pub(crate) fn require<T>(name: &str, value: impl AsRef<[T]>) -> Result<(), Status> {
    if value.as_ref().is_empty() { Err(invalid(format!("the request has no {name}"))) } else { Ok(()) }
}

pub(crate) fn invalid(reason: impl core::fmt::Display) -> Status {
    Status::invalid_argument(reason.to_string())
}
