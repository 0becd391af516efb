//! Commands that initialize the cluster and change its mounts and workers.
//!
//! - `mounts` and `workers` are their tables, and `catalogs` has the records of under-stores with revisions.
//! - `identity` has the id and the keys of the cluster.
//! - `copies` tracks the workers that hold unpersisted files, and drains and removes them.
//! - `erasures` lists the paths whose cached content workers must remove from their disks.
//! - `fallback` selects the part of the state that workers need to answer reads without a master.
//! - `recovery` continues from a backup, or from the log of one master.

pub(crate) mod catalogs;
pub(crate) mod copies;
pub(crate) mod erasures;
mod fallback;
pub(crate) mod identity;
pub(crate) mod mounts;
pub(crate) mod recovery;
pub(crate) mod workers;

use crate::cluster::mounts::{MOUNTS_MAX, Mount};
use crate::cluster::workers::Worker;
use crate::command::{Effect, MountOptions, MountSpec, Reply};
use crate::files::{AbortReason, WorkerIncarnation, WrittenFile};
use crate::namespace::Inode;
use crate::{State, Tree, WriteLeases};
use citius_wire::{
    Attributes, ClusterId, Failure, MacKey, MountId, NamespacePath, Status, is_part_name, shell_operand,
};

impl Tree<'_> {
    /// Describes a change of a mount that the master or a write-back client has put off.
    fn deferred_change(self, write_leases: &WriteLeases, top: &NamespacePath, id: MountId) -> Option<String> {
        let is_own = |path: &NamespacePath| self.mount_of(path).is_some_and(|mount| mount.id == id);
        if let Some(path) = self.pending.deferred_around(top).map(|(path, _)| path).find(is_own) {
            return Some(format!(
                "its under-store lacks a change of {path}: run `citius persist {}` first",
                shell_operand(&top)
            ));
        }
        let is_leased = write_leases.around(top.as_str()).next().is_some();
        is_leased.then(|| "it is still being changed: stop its writers, and try again".to_owned())
    }

    fn find_mount(self, path: &NamespacePath) -> Result<(Inode, MountId), Failure> {
        let inode = self.namespace.find(path);
        inode.and_then(|inode| Some((inode, self.namespace.links(inode).mount?))).ok_or_else(|| {
            let text = format!("nothing is mounted at {path}: `citius mount ls` lists all mounts");
            Failure::new(Status::NotFound, text)
        })
    }
}

impl State {
    pub(crate) fn init(&mut self, cluster: ClusterId, keys: &[MacKey], root: &MountSpec) -> Result<Reply, Failure> {
        if let Some(own) = self.identity.cluster {
            if own == cluster {
                return Ok(Reply::Done);
            }
            let text = format!("this log is of cluster {own}: start cluster {cluster} in a home of its own");
            return Err(Failure::new(Status::AlreadyExists, text));
        }
        if keys.is_empty() {
            return Err(Failure::invalid("a cluster needs a key to sign capabilities with"));
        }
        (self.identity.cluster, self.identity.keys) = (Some(cluster), keys.to_vec());
        self.insert_mount(NamespacePath::root(), root);
        Ok(Reply::Done)
    }

    pub(crate) fn mount_add(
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
            if !self.entries.has_room_for_attributes() {
                return Err(Failure::new(Status::NoSpace, format!("the masters have no room for the mode of {path}")));
            }
        }
        if let Some(outer) = self.tree().mount_of(&path).filter(|outer| outer.is_scratch() && outer.path != path) {
            let text = format!("{path} is in the scratch directory {}: mount outside of it", outer.path);
            return Err(Failure::invalid(text));
        }
        if self.mounts.is_full() {
            let text = format!("there are {MOUNTS_MAX} mounts, which is the limit: remove one with `citius mount rm`");
            return Err(Failure::new(Status::NoSpace, text));
        }
        if let Some(inode) = self.tree().find_changeable(&path)? {
            if let Some(id) = self.namespace.links(inode).mount {
                let uri_at = format!(
                    "mount {id} is at {path} already: remove it first with `citius mount rm {}`",
                    shell_operand(&path)
                );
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
        if let Some((changed, _)) = self.pending.deferred_around(&path).next() {
            let text = format!(
                "the bucket at {path} lacks a change of {changed}: run `citius persist {}` first",
                shell_operand(&changed)
            );
            return Err(Failure::new(Status::FileBusy, text));
        }
        if let Some(outer) = self.tree().mount_of(&path).map(|mount| mount.id) {
            self.entries.hide(outer, self.mounts.store_path(outer, &path));
        }
        self.lineage.path_changed(|| path.clone());
        let id = self.insert_mount(path, spec);
        if let Some(permissions) = permissions {
            self.entries.change_attributes(id, "", |root| root.attributes = permissions.clone().take_rights());
        }
        Ok(Reply::Mount(id))
    }

    pub(crate) fn mount_set(
        &mut self,
        path: &str,
        options: &MountOptions,
        read_only: Option<bool>,
        sync_interval_ms: Option<i64>,
    ) -> Result<Reply, Failure> {
        let path = NamespacePath::parse(path)?;
        let (inode, id) = self.tree().find_mount(&path)?;
        let begins_fallback = options.asks_for_fallback() && !self.mounts.by_id[&id].is_write_through();
        if (read_only == Some(true) || begins_fallback)
            && let Some(reason) = self
                .unfinished_write(&path, inode, id)
                .map(|(_, text)| text)
                .or_else(|| self.tree().deferred_change(&self.write_leases, &path, id))
        {
            let goal = if begins_fallback { format!("give {path} fallback") } else { format!("make {path} read-only") };
            return Err(Failure::new(Status::FileBusy, format!("cannot {goal}: {reason}")));
        }
        self.bump_view_version();
        let mount = self.mounts.by_id.get_mut(&id).expect("a linked mount is in the table");
        mount.options = options.clone();
        mount.read_only = read_only.unwrap_or(mount.read_only);
        mount.sync_interval_ms = sync_interval_ms.unwrap_or(mount.sync_interval_ms);
        mount.generation = self.view_version;
        Ok(Reply::Mount(id))
    }

    /// Describes a write or a change that the under-store of a mount would never get, once the mount is read-only or
    /// removed.
    fn unfinished_write(&self, top: &NamespacePath, inode: Inode, id: MountId) -> Option<(Status, String)> {
        let busy = |text: String| Some((Status::FileBusy, text));
        for (below, _) in self.namespace.subtree(inode) {
            let links = self.namespace.links(below);
            if links.file.is_none() && links.writer.is_none() && links.claim.is_none() {
                continue;
            }
            let at = self.namespace.path(below);
            if self.tree().mount_of(&at).is_none_or(|mount| mount.id != id) {
                continue;
            }
            if at.name().is_some_and(is_part_name) {
                return busy("a multipart upload of the S3 endpoint is open: complete or abort it".to_owned());
            }
            if links.file.is_some() {
                let text = format!(
                    "{at} is not persisted and would be lost: run `citius persist {}` first",
                    shell_operand(&top)
                );
                return Some((Status::NotEmpty, text));
            }
            return busy(format!("{at} is being written or changed: try again when that is done"));
        }
        if let Some(exchange) = self.intents.exchanges().find(|exchange| exchange.mount == id) {
            return busy(format!("{} is being exchanged; try again when that is done", exchange.paths[0]));
        }
        match self.orphaned_uploads.values().filter(|upload| upload.mount == id).count() {
            0 => None,
            count => busy(format!(
                "the data that {count} aborted writes left there is still being removed; try again when its under-store \
                 has answered"
            )),
        }
    }

    pub(crate) fn mount_remove(&mut self, path: &str, now_ms: u64) -> Result<Reply, Failure> {
        let path = NamespacePath::parse(path)?;
        let (inode, id) = self.tree().find_mount(&path)?;
        if inode == Inode::ROOT {
            let text = "the mount at / cannot be removed: it holds every path that is in no other mount";
            return Err(Failure::invalid(text));
        }
        let is_nested = |(below, _): &(Inode, _)| *below != inode && self.namespace.links(*below).mount.is_some();
        let nested = self.namespace.subtree(inode).find(is_nested).map(|(below, _)| {
            let at = self.namespace.path(below);
            (Status::InvalidArgument, format!("another mount is below it, at {at}: remove that one first"))
        });
        if let Some((status, text)) = nested.or_else(|| self.unfinished_write(&path, inode, id)) {
            return Err(Failure::new(status, format!("cannot unmount {path}: {text}")));
        }
        self.pending.check_mount_caught_up(&path, now_ms)?;
        self.pending.take_below(path.as_str(), |_| true);
        self.mounts.by_id.remove(&id);
        // Masters of an earlier format would not have the same state.
        if self.log_format >= crate::ENCRYPTED_LOG_FORMAT {
            self.mounts.note_removed(path.clone());
        }
        self.catalogs.forget(id);
        self.lineage.path_changed(|| path.clone());
        self.entries.remove_mount(id);
        self.erasures.erase_mount(&self.mounts, id);
        self.namespace.relink(inode, |links| links.mount = None);
        self.bump_view_version();
        Ok(Reply::Done)
    }

    fn insert_mount(&mut self, path: NamespacePath, spec: &MountSpec) -> MountId {
        let id = self.mounts.next_id();
        self.mounts.forget_removed(&path);
        self.namespace.link(&path, |links| links.mount = Some(id));
        let MountSpec { uri, options, read_only, sync_interval_ms } = spec.clone();
        self.mounts.by_id.insert(id, Mount { id, path, uri, options, read_only, sync_interval_ms, generation: 0 });
        self.bump_view_version();
        id
    }

    pub(crate) fn register(&mut self, worker: Worker) -> Result<Reply, Failure> {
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

    pub(crate) fn worker_gone(&mut self, gone: WorkerIncarnation, now_ms: u64) -> Reply {
        if self.workers.leave(gone, now_ms) {
            self.bump_view_version();
            self.abort_writes_published_by(gone);
            self.release_tasks_of(gone.worker, now_ms);
        }
        Reply::Done
    }

    /// Aborts the writes whose publisher is gone. Writes with a logged intent stay; the master settles them.
    pub(crate) fn abort_writes_published_by(&mut self, gone: WorkerIncarnation) {
        self.fail_attempts_of(gone);
        let is_its = |file: &WrittenFile| self.workers.is_publisher(file.epoch, file.place, gone);
        self.abort_writes(self.files.leased().filter(is_its).collect(), AbortReason::WorkerLost);
    }

    /// Aborts the writes of these files, which must have leases.
    pub(crate) fn abort_writes(&mut self, files: Vec<WrittenFile>, reason: AbortReason) {
        for file in files {
            self.abort_write(self.files.find(file.key).expect("it was just found"), reason);
        }
    }

    pub(crate) fn bump_view_version(&mut self) {
        self.view_version += 1;
        self.effects.push(Effect::View);
    }
}
