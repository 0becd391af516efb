//! The CSI node service, which mounts volumes for pods. It validates everything before mounting, so that a mistake
//! shows as a Kubernetes event on the pod, and not as I/O errors later.

use crate::cluster::{CALL_TIMEOUT, Cluster, to_status};
use crate::messages::{NodeInfo, Pairs, PublishVolume, UnpublishVolume};
use crate::mounts::{MOUNTS_MAX, Mounts, Record};
use crate::volume::{OPTION_PREFIX, Options, Settings, invalid, parse_path, require};
use citius_client::{AsyncClient, EntryKind, MountOptions, UserRole};
use citius_mount::SpoolSpace;
use parking_lot::Mutex;
use rustix::io::Errno;
use std::collections::HashSet;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};
use tonic::Status;

/// The settings of a driver that mounts volumes.
pub struct NodeConfig {
    /// The name of the node in Kubernetes.
    pub name: String,
    /// A folder that outlives the driver. It has the mounts' state files, and the socket of the keeper process, which
    /// holds the mounts open across driver restarts.
    pub state_dir: PathBuf,
    /// The local disk space in which all volumes buffer writes to open files.
    pub spool: SpoolSpace,
    /// The folder in which buffered writes are saved, on the same disk as `spool`. If the folder survives a restart of
    /// the driver, so do those writes.
    pub drafts_dir: PathBuf,
    /// Lets the node's worker mount a folder of the host. The pair is the user name of the workers' service account,
    /// and the folder, which pods of that account get as an inline volume.
    ///
    /// The folder has the Unix sockets between the worker and the node's other Citius processes. A `hostPath` volume
    /// could provide it too, but the Pod Security level `restricted` forbids such volumes.
    pub worker: Option<(String, PathBuf)>,
}

pub(crate) struct Node {
    config: NodeConfig,
    cluster: Arc<Cluster>,
    pub(crate) mounts: Arc<Mounts>,
    /// The target paths (mount points) for which a CSI call is in progress.
    busy: Mutex<HashSet<PathBuf>>,
}

/// A lock guard on the canonical mount point of a pod's volume. No other CSI call uses the path until it is dropped.
struct Target<'a>(PathBuf, &'a Node);

impl Node {
    pub(crate) fn start(config: NodeConfig, cluster: &Arc<Cluster>) -> io::Result<Self> {
        citius_mount::check_access()?;
        let mounts =
            Mounts::take_over(&config.state_dir, Arc::clone(cluster), config.spool.clone(), &config.drafts_dir)?;
        Ok(Self { config, cluster: Arc::clone(cluster), mounts, busy: Mutex::default() })
    }

    pub(crate) fn info(&self) -> NodeInfo {
        NodeInfo { name: self.config.name.clone(), volumes_max: MOUNTS_MAX as i64 }
    }

    pub(crate) async fn publish(&self, request: PublishVolume) -> Result<(), Status> {
        require("volume id", &request.id)?;
        let mut options = Options::words(&request.capability.ok_or_else(|| invalid("the request has no capability"))?)?;
        options.extend(request.is_read_only.then(|| "ro".to_owned()));
        let target = self.lock(&request.target)?;
        let volume = Settings(request.attributes);
        // Only the worker may use an inline volume (one that is defined in the pod's spec). Anybody who can create a
        // pod can set such a volume's attributes, and must not be able to choose a user or an under-store that way.
        if volume.of_kubernetes("ephemeral") == Some("true") {
            return self.publish_to_worker(&target.0, &volume);
        }
        volume.allow(&["path", "user", "uri", OPTION_PREFIX, "group", "mode"])?;
        let path = volume.get("path").ok_or_else(|| invalid("set volumeAttributes.path to a directory of Citius"))?;
        let user = volume.get("user").map(str::to_owned).or_else(|| volume.service_account());
        let user =
            user.ok_or_else(|| invalid("the request names no service account: the CSIDriver needs podInfoOnMount"))?;
        let record = Record { target: target.0.clone(), path: parse_path(path)?.into_string(), user, options };
        match self.mounts.served_at(&target.0) {
            Some(served) if served == record => return Ok(()),
            Some(_) => return Err(Status::already_exists("the target has a volume with other settings")),
            None => {}
        }
        let write_type = Options::parse(&record.options)?.write_type;
        let client = in_time(self.cluster.connect_as_reader(&record.user, write_type)).await?;
        if let Some(uri) = volume.get("uri") {
            self.mount_under_store(&client, &record.path, uri, &volume, request.secrets).await?;
        }
        in_time(check_directory(&client, &record.path)).await.map_err(|error| {
            Status::new(error.code(), format!("{} cannot use {}: {}", record.user, record.path, error.message()))
        })?;
        self.mounts.remove(&target.0).await?;
        self.mounts.add(record, client).await
    }

    pub(crate) async fn unpublish(&self, request: UnpublishVolume) -> Result<(), Status> {
        require("volume id", &request.id)?;
        let target = self.lock(&request.target)?;
        self.mounts.remove(&target.0).await?;
        let removed = match rustix::fs::rmdir(&target.0) {
            // Any FUSE mount is gone by now. So a target that is still a mount point is the other kind of volume: the
            // folder of Unix sockets that a worker's pod gets. Unmount it first.
            Err(Errno::BUSY) => citius_mount::unmount(&target.0).and_then(|()| fs::remove_dir(&target.0)),
            Ok(()) | Err(Errno::NOENT) => Ok(()),
            Err(error) => Err(error.into()),
        };
        Ok(removed?)
    }

    /// Locks a target path for one CSI call. Only its parent is canonicalized, because the target may be a FUSE mount
    /// that blocks while no master answers.
    fn lock(&self, target: &str) -> Result<Target<'_>, Status> {
        let target = Path::new(target);
        let place = target.parent().zip(target.file_name()).filter(|_| target.is_absolute());
        let (parent, name) = place.ok_or_else(|| invalid("the request has no absolute target path"))?;
        let path = parent.canonicalize().unwrap_or_else(|_| parent.to_owned()).join(name);
        if !self.busy.lock().insert(path.clone()) {
            return Err(Status::aborted("an earlier call for this volume is still running"));
        }
        Ok(Target(path, self))
    }

    fn publish_to_worker(&self, target: &Path, volume: &Settings) -> Result<(), Status> {
        let Some((_, dir)) =
            self.config.worker.as_ref().filter(|(user, _)| Some(user) == volume.service_account().as_ref())
        else {
            return Err(Status::permission_denied("only workers get an inline volume: use a PersistentVolumeClaim"));
        };
        let identify = |path: &Path| path.metadata().map(|metadata| (metadata.dev(), metadata.ino()));
        let missing =
            |error| Status::unavailable(format!("{}: {error}; the pod of the keeper creates it", dir.display()));
        if Some(identify(dir).map_err(missing)?) != identify(target).ok() {
            fs::create_dir_all(target)?;
            nix::mount::mount(Some(dir), target, None::<&str>, nix::mount::MsFlags::MS_BIND, None::<&str>)
                .map_err(io::Error::from)?;
        }
        Ok(())
    }

    /// Mounts the bucket `uri` at the Citius path `path`, unless it is mounted already. Deleting the volume does not
    /// unmount it. `client` acts for the pod, because the driver's own token need not open any path.
    async fn mount_under_store(
        &self,
        client: &AsyncClient,
        path: &str,
        uri: &str,
        volume: &Settings,
        secrets: Pairs,
    ) -> Result<(), Status> {
        let permissions = volume.permissions()?;
        match client.mounts().await.map_err(to_status)?.into_iter().find(|mount| mount.path == path) {
            Some(mount) if mount.uri.trim_end_matches('/') == uri.trim_end_matches('/') => {
                // The bucket is already mounted, but perhaps by somebody who set no permissions. Refuse it if its root
                // has no mode, because it is then open to every user.
                let advice = "give it a mode with `citius chmod`, or leave out uri";
                return match has_mode(client, path).await? {
                    true => Ok(()),
                    false => Err(Status::failed_precondition(format!("{path} is open to every user: {advice}"))),
                };
            }
            Some(mount) => {
                return Err(Status::failed_precondition(format!(
                    "{path} has {} already: choose another path",
                    mount.uri
                )));
            }
            None => {}
        }
        let client = self.cluster.client().await?;
        if client.whoami().await.map_err(to_status)?.role != UserRole::Administrator {
            return Err(Status::permission_denied(format!(
                "nothing is mounted at {path}, and the token of this node adds no mounts: mount the bucket with `citius \
                 mount add` and its option --mode, or give nodes an administrator's token in csi.nodeTokenSecret"
            )));
        }
        let mut options = secrets;
        options.extend(
            volume
                .0
                .iter()
                .filter_map(|(key, value)| Some((key.strip_prefix(OPTION_PREFIX)?.to_owned(), value.clone()))),
        );
        let options = options.into_iter().map(|(key, value)| (key, value.into())).collect();
        client
            .mount_add(path, uri, MountOptions { options, permissions, ..MountOptions::default() })
            .await
            .map(drop)
            .map_err(to_status)
    }
}

impl Drop for Target<'_> {
    fn drop(&mut self) {
        self.1.busy.lock().remove(&self.0);
    }
}

/// Limits a call to `CALL_TIMEOUT`, because the client of a mount would wait much longer.
async fn in_time<T>(call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    let silent = |_| {
        Status::unavailable(format!(
            "no answer from the masters or the under-store in {CALL_TIMEOUT:?}: run `citius doctor`"
        ))
    };
    tokio::time::timeout(CALL_TIMEOUT, call).await.map_err(silent)?
}

async fn has_mode(client: &AsyncClient, path: &str) -> Result<bool, Status> {
    Ok(client.stat(path).await.map_err(to_status)?.attributes.is_some_and(|attributes| attributes.mode.is_some()))
}

/// Checks that a path is a directory that the user may list. The permission is tested by reading the directory's
/// extended attributes. That needs the same right as a listing, but no request to the under-store.
async fn check_directory(client: &AsyncClient, path: &str) -> Result<(), Status> {
    if client.stat(path).await.map_err(to_status)?.kind != EntryKind::Directory {
        return Err(Status::failed_precondition("it is a file: name its directory, and the file in subPath"));
    }
    client.extended_attributes(path).await.map(drop).map_err(to_status)
}
