//! Commands that initialize the cluster and change its mounts and workers.

use super::command::{MountOptions, MountSpec, Reply};
use super::files::{AbortReason, WorkerIncarnation, WrittenFile};
use super::mounts::{MOUNTS_MAX, Mount};
use super::namespace::Inode;
use super::workers::Worker;
use super::{Identity, State};
use citius_wire::{Attributes, ClusterId, Failure, FileKey, MacKey, MountId, NamespacePath, Status};

impl State {
    pub(super) fn init(&mut self, cluster: ClusterId, keys: &[MacKey], root: &MountSpec) -> Result<Reply, Failure> {
        if let Some(identity) = &self.identity {
            if identity.cluster == cluster {
                return Ok(Reply::Done);
            }
            let text =
                format!("this log is of cluster {}: start cluster {cluster} in a home of its own", identity.cluster);
            return Err(Failure::new(Status::AlreadyExists, text));
        }
        if keys.is_empty() {
            return Err(Failure::new(Status::InvalidArgument, "a cluster needs a key to sign capabilities with"));
        }
        self.identity = Some(Identity { cluster, keys: keys.to_vec() });
        self.insert_mount(NamespacePath::root(), root);
        Ok(Reply::Done)
    }

    pub(super) fn mount_add(
        &mut self,
        path: &str,
        spec: &MountSpec,
        permissions: Option<&Attributes>,
    ) -> Result<Reply, Failure> {
        let path = NamespacePath::parse(path)?;
        if path.is_root() {
            let text =
                "/ is always mounted: mount below it, or choose its under-store with --root when you start a new home";
            return Err(Failure::new(Status::AlreadyExists, text));
        }
        if let Some(permissions) = permissions {
            permissions.check()?;
            if !self.has_room_for_attributes() {
                return Err(Failure::new(Status::NoSpace, format!("the masters have no room for the mode of {path}")));
            }
        }
        if let Some(outer) = self.mount_of(&path).filter(|outer| outer.is_scratch() && outer.path != path) {
            let text = format!("{path} is in the scratch directory {}: mount outside of it", outer.path);
            return Err(Failure::new(Status::InvalidArgument, text));
        }
        if self.mounts.is_full() {
            let text = format!("there are {MOUNTS_MAX} mounts, which is the limit: remove one with `citius mount rm`");
            return Err(Failure::new(Status::NoSpace, text));
        }
        if let Some(inode) = self.find_changeable(&path)? {
            if let Some(id) = self.namespace.links(inode).mount {
                let uri_at = format!("mount {id} is at {path} already");
                return Err(Failure::new(Status::AlreadyExists, uri_at));
            }
            let text = if self.namespace.subtree(inode).any(|(below, _)| self.namespace.links(below).mount.is_some()) {
                format!(
                    "a mount lies below {path} and would be hidden: remove it, mount at {path}, then mount it again"
                )
            } else {
                format!(
                    "files at or below {path} are being written or changed, or exist only in memory, and would be hidden: \
                     wait for them, move or delete them, or mount elsewhere"
                )
            };
            return Err(Failure::new(Status::FileBusy, text));
        }
        if let Some((changed, _)) = self.deferred_around(&path).next() {
            let text = format!("the bucket at {path} lacks a change of {changed}");
            return Err(Failure::new(Status::FileBusy, text));
        }
        if let Some(outer) = self.mount_of(&path).map(|mount| mount.id) {
            self.hide_entries(outer, self.store_path(outer, &path));
        }
        self.lineage.path_changed(|| path.clone());
        let id = self.insert_mount(path, spec);
        if let Some(permissions) = permissions {
            self.entries.change_attributes(id, "", |root| root.attributes = permissions.clone().take_rights());
        }
        Ok(Reply::Mount(id))
    }

    pub(super) fn mount_set(&mut self, path: &str, options: &MountOptions) -> Result<Reply, Failure> {
        let (_, id) = self.find_mount(&NamespacePath::parse(path)?)?;
        self.bump_view_version();
        let mount = self.mounts.by_id.get_mut(&id).expect("a linked mount is in the table");
        mount.options = options.clone();
        mount.generation = self.view_version;
        Ok(Reply::Mount(id))
    }

    fn find_mount(&self, path: &NamespacePath) -> Result<(Inode, MountId), Failure> {
        let inode = self.namespace.find(path);
        inode.and_then(|inode| Some((inode, self.namespace.links(inode).mount?))).ok_or_else(|| {
            let text = format!("nothing is mounted at {path}: `citius mount ls` lists all mounts");
            Failure::new(Status::NotFound, text)
        })
    }

    pub(super) fn mount_remove(&mut self, path: &str, now_ms: u64) -> Result<Reply, Failure> {
        let path = NamespacePath::parse(path)?;
        let (inode, id) = self.find_mount(&path)?;
        if inode == Inode::ROOT {
            let text = "the mount at / cannot be removed: it holds every path that is in no other mount";
            return Err(Failure::new(Status::InvalidArgument, text));
        }
        for (below, _) in self.namespace.subtree(inode).filter(|(below, _)| *below != inode) {
            let links = self.namespace.links(below);
            let at = || self.namespace.path(below);
            let (status, text) = if links.mount.is_some() {
                (Status::InvalidArgument, format!("another mount is below it, at {}: remove that one first", at()))
            } else if links.file.is_some() {
                (Status::NotEmpty, format!("{} is not persisted and would be lost", at()))
            } else if links.writer.is_some() || links.claim.is_some() {
                (Status::FileBusy, format!("{} is being written or changed: try again when that is done", at()))
            } else {
                continue;
            };
            return Err(Failure::new(status, format!("cannot unmount {path}: {text}")));
        }
        if let Some(exchange) = self.exchanges().find(|exchange| exchange.mount == id) {
            let text =
                format!("cannot unmount {path}: {} is being exchanged; try again when that is done", exchange.paths[0]);
            return Err(Failure::new(Status::FileBusy, text));
        }
        let orphaned_count = self.orphaned_uploads.values().filter(|upload| upload.mount == id).count();
        if orphaned_count > 0 {
            let text = format!(
                "cannot unmount {path}: the data that {orphaned_count} aborted writes left there is still being removed; try \
                 again when its under-store has answered"
            );
            return Err(Failure::new(Status::FileBusy, text));
        }
        self.check_mount_caught_up(&path, now_ms)?;
        self.forget_deferred_below(&path);
        self.mounts.by_id.remove(&id);
        self.catalogs.forget(id);
        self.lineage.path_changed(|| path.clone());
        self.remove_entries_of(id);
        self.namespace.relink(inode, |links| links.mount = None);
        self.bump_view_version();
        Ok(Reply::Done)
    }

    fn insert_mount(&mut self, path: NamespacePath, spec: &MountSpec) -> MountId {
        let id = self.mounts.next_id();
        self.namespace.link(&path, |links| links.mount = Some(id));
        let mount = Mount {
            id,
            path,
            uri: spec.uri.clone(),
            options: spec.options.clone(),
            read_only: spec.read_only,
            sync_interval_ms: spec.sync_interval_ms,
            generation: 0,
        };
        self.mounts.by_id.insert(id, mount);
        self.bump_view_version();
        id
    }

    pub(super) fn register(&mut self, worker: Worker) -> Result<Reply, Failure> {
        let now_ms = worker.changed_ms;
        let (ended, is_changed) = self.workers.register(worker)?;
        if is_changed {
            self.bump_view_version();
        }
        if let Some(ended) = ended {
            self.abort_writes_published_by(ended);
            self.release_tasks_of(ended.worker, now_ms);
        }
        Ok(Reply::Registered(self.workers.ring().epoch))
    }

    pub(super) fn worker_gone(&mut self, gone: WorkerIncarnation, now_ms: u64) -> Reply {
        if self.workers.leave(gone, now_ms) {
            self.bump_view_version();
            self.abort_writes_published_by(gone);
            self.release_tasks_of(gone.worker, now_ms);
        }
        Reply::Done
    }

    pub(super) fn abort_writes_published_by(&mut self, gone: WorkerIncarnation) {
        self.fail_attempts_of(gone);
        let is_its = |file: &WrittenFile| self.workers.is_publisher(file.epoch, file.place, gone);
        let keys: Vec<FileKey> = self.files.leased().filter(is_its).map(|file| file.key).collect();
        for key in keys {
            let slot = self.files.find(key).expect("it was just found");
            self.abort_write(slot, AbortReason::WorkerLost);
        }
    }

    pub(super) fn bump_view_version(&mut self) {
        self.view_version += 1;
    }
}
