//! Supports server-side copies between two mounts of the same bucket. Like a copy within one mount, such a copy must
//! preserve the object's metadata and tags.
//!
//! An under-store reaches only its own prefix. So the bucket is opened once more, at the common prefix of both mounts
//! and with the options of the target.

use citius_understore::{MountSpec, Registry, Result, StorePath, UnderStore};
use citius_wire::{MountSecret, Secret};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Options whose names contain one of these words select the server or the account. Equal bucket names mean the same
/// bucket only if these options match.
const ADDRESS_WORDS: [&str; 9] =
    ["endpoint", "url", "account", "connection", "emulator", "tenant", "project", "profile", "user"];

/// An under-store that contains a source mount and a target mount.
pub(super) struct SharedBucket {
    pub(super) store: Arc<dyn UnderStore>,
    /// Whether both mounts have the same options. If not, the target's credentials might be unable to read the source.
    pub(super) has_same_options: bool,
    /// The paths of both mounts in `store`: empty, or ending with a slash.
    prefixes: [String; 2],
}

impl SharedBucket {
    /// Opens the bucket that contains both mounts, or returns `None` if they are not in one bucket. Its requests are
    /// counted in the traffic of `target`.
    pub(super) fn open(registry: Registry, [from, to]: [&MountSecret; 2], target: &dyn UnderStore) -> Option<Self> {
        if address(registry, from) != address(registry, to) {
            return None;
        }
        let (uri, prefixes) = split(&from.uri, &to.uri).filter(|_| !target.capabilities().real_directories)?;
        let spec = MountSpec { uri, options: to.options.iter().cloned().collect(), read_only: to.read_only };
        let store = registry.reopen(&spec, Some(target.traffic())).ok()?;
        let has_same_options = spec.options == from.options.iter().cloned().collect();
        Some(Self { store, has_same_options, prefixes })
    }

    /// Converts the mount-relative paths of a copy's source and target into paths within the shared `store`.
    pub(super) fn paths(&self, from: &StorePath, to: &StorePath) -> Result<[StorePath; 2]> {
        let join = |prefix: &str, path: &StorePath| StorePath::parse(&[prefix, path.as_str()].concat());
        Ok([join(&self.prefixes[0], from)?, join(&self.prefixes[1], to)?])
    }
}

/// The backend of a mount, and the options that choose its server.
fn address(registry: Registry, mount: &MountSecret) -> (Option<usize>, BTreeMap<String, &Secret>) {
    let scheme = mount.uri.split(':').next().unwrap_or_default();
    let options = mount.options.iter().map(|(name, value)| (name.to_lowercase(), value));
    let chosen = options.filter(|(name, _)| ADDRESS_WORDS.iter().any(|word| name.contains(word)));
    (registry.backends().position(|backend| backend.schemes().contains(&scheme)), chosen.collect())
}

/// Splits two URIs into their longest common URI, with the scheme of `to`, and the remaining path of each.
fn split(from: &str, to: &str) -> Option<(String, [String; 2])> {
    let ((_, from), (scheme, to)) = from.split_once("://").zip(to.split_once("://"))?;
    let [from, to] = [from, to].map(|uri| uri.trim_end_matches('/').split('/').collect::<Vec<_>>());
    let shared = from.iter().zip(&to).take_while(|(one, other)| one == other).count();
    let prefix = |names: &[&str]| names[shared..].iter().flat_map(|name| [name, "/"]).collect();
    (shared > 0).then(|| (format!("{scheme}://{}", to[..shared].join("/")), [prefix(&from), prefix(&to)]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_whole_names_are_shared() {
        let parts = |uri: &str, from: &str, to: &str| Some((uri.to_owned(), [from.to_owned(), to.to_owned()]));
        assert_eq!(split("s3://b/x/raw", "s3://b/x/raw2/y/"), parts("s3://b/x", "raw/", "raw2/y/"));
        assert_eq!(split("s3://b", "s3a://b/x"), parts("s3a://b", "", "x/"));
        assert_eq!(split("s3://b/x", "s3://b2/x"), None);
        assert_eq!(split("/b/x", "s3://b/x"), None);
        assert_eq!(split("s3://b/x", "s3://b/a%20b"), parts("s3://b", "x/", "a%20b/"));
    }
}
