//! Queries, answered under a read lock. They allocate only where their documentation says so.

use crate::State;
use crate::changes::intents::Intent;
use crate::clients::sessions::Answer;
use crate::cluster::mounts::Mount;
use crate::cluster::workers::Worker;
use crate::command::Caller;
use crate::files::{OrphanedUpload, WorkerIncarnation, Write, WriteOutcome, WrittenFile};
use crate::namespace::Inode;
use crate::pending::Pending;
use crate::writes::claimed_failure;
use crate::{Identity, not_initialized};
use citius_wire::{
    ClusterId, Epoch, Failure, FileKey, MacKey, MountId, NamespacePath, Ring, Status, WorkerId, WriteType,
};
use std::sync::Arc;

/// The state's information about a path, which is looked up before its under-store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overlay<'a> {
    /// The state has no information: the under-store's answer holds.
    None,
    /// The path does not exist, even if the under-store has it: a file is above it, or a deferred change says so.
    Hidden,
    /// A file that exists only in memory. It hides what the under-store has at the path.
    File(WrittenFile),
    /// A directory that is deferred, or has something visible below it. It hides what the under-store has at the path.
    Implied,
    /// A directory that is the root of a mount.
    Mount(&'a Mount),
}

/// Whether the workers have a complete file that is not persisted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// Nothing is known to be missing.
    Present,
    /// This worker holds a part of a `must-cache` file and has left the ring, but may return with its memory.
    Away(WorkerId),
    /// No worker has this file of a restored backup, but its under-store may have it: see [`State::is_outdated`].
    Outdated,
    /// A part is gone. Only lineage can bring it back.
    Lost,
}

/// The result of resolving a path.
#[derive(Clone, Copy, Debug)]
pub struct Resolution<'a> {
    /// The mount that contains the path: the one with the longest path at or above it.
    pub mount: &'a Mount,
    /// The path in the mount's under-store; empty for the root of the mount.
    pub store_path: &'a str,
    /// The state's information about the path.
    pub overlay: Overlay<'a>,
    /// The file being written at the path. Only its writer sees it.
    pub writer: Option<WrittenFile>,
    /// Whether a publication or an intent may change the path in the under-store at any moment, or has done so.
    pub is_changing: bool,
    /// The length of the longest beginning of the path that is a name in the state; 0 for `/`.
    pub known_bytes: usize,
}

impl State {
    /// Resolves a path.
    ///
    /// # Errors
    /// `Unavailable` before the cluster is initialized.
    #[inline]
    pub fn resolve<'a>(&'a self, path: &'a NamespacePath) -> Result<Resolution<'a>, Failure> {
        let mut mount = None;
        let mut mount_end = 0;
        let mut overlay = Overlay::None;
        let mut writer = None;
        let mut is_hidden = false;
        let mut is_changing = false;
        let mut known_bytes = 0;
        for step in self.namespace.walk(path) {
            known_bytes = step.end;
            let links = self.namespace.links(step.inode);
            if links.mount.is_some() {
                (mount, mount_end) = (links.mount, step.end);
            }
            is_changing |= links.claim.is_some_and(|claim| claim.is_deep());
            if step.is_last {
                overlay = self.overlay(step.inode);
                writer = links.writer.map(|slot| self.files.get(slot));
                is_changing |= links.claim.is_some() || writer.is_some_and(|writer| writer.is_unsettled());
            } else {
                is_hidden |= links.file.is_some();
            }
        }
        let mount = mount.map(|id| &self.mounts.by_id[&id]).ok_or_else(not_initialized)?;
        if self.pending.has_deferred() && overlay == Overlay::None {
            let below = || self.pending.above(path.as_str()).map(|_| Overlay::Hidden);
            overlay = self.deferred_at(path.as_str()).map(Pending::overlay).or_else(below).unwrap_or(overlay);
        }
        let store_path = path.as_str().get(mount_end + 1..).unwrap_or_default();
        Ok(Resolution {
            mount,
            store_path,
            overlay: if is_hidden { Overlay::Hidden } else { overlay },
            writer,
            is_changing,
            known_bytes,
        })
    }

    /// The names in a directory that the state has information about, in order, from the first one after `after` (from
    /// the beginning if `after` is empty). Names that only the under-store has are not included, unless they are
    /// hidden.
    pub fn children<'a>(
        &'a self,
        path: &NamespacePath,
        after: &str,
    ) -> impl Iterator<Item = (&'a str, Overlay<'a>)> + use<'a> {
        let deferred = self.pending.deferred_in(path.as_str(), after);
        let mut deferred = deferred.map(|(name, change)| (name, change.overlay())).peekable();
        let mut linked = self
            .namespace
            .find(path)
            .map(|inode| self.namespace.children_after(inode, after))
            .into_iter()
            .flatten()
            .map(|(name, inode)| (name, self.overlay(inode)))
            .filter(|(_, overlay)| *overlay != Overlay::None)
            .peekable();
        std::iter::from_fn(move || {
            let Some((next, _)) = linked.peek() else { return deferred.next() };
            deferred.next_if(|(name, _)| name == next);
            deferred.next_if(|(name, _)| name < next).or_else(|| linked.next())
        })
    }

    /// The number of bytes that the longest path of the state below a directory adds to the directory's path.
    pub fn longest_path_below(&self, directory: &NamespacePath) -> usize {
        let below = self.namespace.find(directory).into_iter().flat_map(|inode| self.namespace.subtree(inode));
        below.map(|(_, bytes)| bytes).max().unwrap_or(0).max(self.longest_deferred_below(directory))
    }

    /// Whether a file is being written somewhere below a path in a bucket. The bucket may get that directory only with
    /// the file, but its name and its permissions are taken already.
    pub fn is_awaited_directory(&self, path: &NamespacePath) -> bool {
        let has_writer_below = |top| {
            self.namespace.subtree(top).any(|(inode, _)| inode != top && self.namespace.links(inode).writer.is_some())
        };
        self.mount_of(path).is_some_and(|mount| self.is_bucket(mount.id))
            && self.namespace.find(path).is_some_and(has_writer_below)
    }

    /// Checks that nothing above a path forbids a change of it.
    ///
    /// # Errors
    /// `NotADirectory` below a file, also one that is being written; `Unavailable` below a delete, a rename or a
    /// deferred change.
    pub fn check_ancestors(&self, path: &NamespacePath) -> Result<(), Failure> {
        self.find_changeable(path).and_then(|_| self.check_caught_up(path))
    }

    /// The mount that contains a path; `None` before the cluster is initialized.
    pub fn mount_of(&self, path: &NamespacePath) -> Option<&Mount> {
        let mounts = self.namespace.walk(path).filter_map(|step| self.namespace.links(step.inode).mount);
        mounts.last().map(|id| &self.mounts.by_id[&id])
    }

    /// A written file that is not persisted.
    pub fn file(&self, key: FileKey) -> Option<WrittenFile> {
        self.files.by_key(key)
    }

    /// Writer and phase of a file; `None` if it is complete.
    pub fn write_of(&self, file: WrittenFile) -> Option<&Write> {
        let writer = self.namespace.links(file.inode).writer.filter(|_| !file.is_complete());
        writer.map(|slot| self.files.write(slot))
    }

    /// The outcome of a write, if it ended recently.
    pub fn write_outcome(&self, key: FileKey) -> Option<WriteOutcome> {
        self.write_outcomes.get(key)
    }

    /// The path of a written file. Allocates.
    pub fn path_of(&self, file: WrittenFile) -> NamespacePath {
        self.namespace.path(file.inode)
    }

    /// The presence of a file. A file that can be recomputed does not wait for its worker.
    pub fn presence(&self, file: WrittenFile) -> Presence {
        if !self.is_lost(file) {
            return Presence::Present;
        }
        let may_wait = file.write_type == WriteType::MustCache && !self.is_recoverable(file);
        let blocks = file.block_count(file.length).filter(|_| may_wait);
        match blocks.and_then(|blocks| self.workers.away_owner(file.epoch, file.place, blocks)) {
            Some(worker) => Presence::Away(worker),
            None if self.is_outdated(file) => Presence::Outdated,
            None => Presence::Lost,
        }
    }

    /// Whether a complete file lacks a block, because a worker that held it is gone. [`State::presence`] tells whether
    /// that is final.
    pub fn is_lost(&self, file: WrittenFile) -> bool {
        if file.write_type == WriteType::AsyncThrough {
            // A worker that is gone may return with its journal, so only its removal or a failed search proves a loss.
            return self.backlog.get(file.key).is_some_and(|entry| entry.is_lost || self.has_removed_block(file));
        }
        let blocks = file.block_count(file.length).expect("the length was checked when the file was completed");
        file.is_complete() && self.workers.is_any_owner_gone(file.epoch, file.place, blocks)
    }

    /// Some file that lacks a block. Looks at no more than `files_max` files, so it may miss one.
    pub fn any_lost(&self, files_max: usize) -> Option<WrittenFile> {
        let suspects = if self.workers.has_broken_ring() { files_max } else { 0 };
        self.files.iter().take(suspects).find(|file| self.is_lost(*file))
    }

    /// A mount.
    pub fn mount(&self, id: MountId) -> Option<&Mount> {
        self.mounts.by_id.get(&id)
    }

    /// All mounts, by id, so the oldest is first.
    pub fn mounts(&self) -> impl Iterator<Item = &Mount> {
        self.mounts.by_id.values()
    }

    /// Whether a mount besides `/` exists or has existed. After a recovery that is assumed, because the lost part of the
    /// log may have had one.
    pub fn has_had_mounts(&self) -> bool {
        self.mounts.next.0 > 2
    }

    /// The paths of the latest removed mounts, unless they have been mounted again or made directories since.
    pub fn removed_mounts(&self) -> &[NamespacePath] {
        &self.mounts.removed
    }

    /// The current ring.
    pub fn ring(&self) -> &Arc<Ring> {
        self.workers.ring()
    }

    /// The ring of an epoch, if it is the current one or still places a file.
    pub fn ring_of(&self, epoch: Epoch) -> Option<&Arc<Ring>> {
        self.workers.ring_of(epoch)
    }

    /// Live workers and recently lost ones, by id.
    pub fn workers(&self) -> impl Iterator<Item = &Worker> {
        self.workers.iter()
    }

    /// Whether this incarnation of a worker is in the ring, or drains.
    pub fn is_live(&self, publisher: WorkerIncarnation) -> bool {
        self.workers.is_live(publisher)
    }

    /// The id of the cluster; `None` before it is initialized.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.identity.as_ref().map(|identity| identity.cluster)
    }

    /// The keys that sign capabilities, newest first; none before the cluster is initialized.
    pub fn keys(&self) -> &[MacKey] {
        self.identity.as_ref().map_or(&[], |Identity { keys, .. }| keys)
    }

    /// A number that grows with every change of the ring or the mounts.
    pub fn view_version(&self) -> u64 {
        self.view_version
    }

    /// The recorded reply to a client's operation, if there is one.
    ///
    /// # Errors
    /// `TimedOut` if the operation is too old to tell.
    pub fn answer(&self, caller: Caller) -> Result<Option<&Answer>, Failure> {
        self.sessions.answer(caller)
    }

    /// Intents in progress, in the order in which they were logged.
    pub fn intents(&self) -> impl Iterator<Item = &Intent> {
        self.intents.by_id.values()
    }

    /// An intent in progress.
    pub fn intent(&self, id: crate::IntentId) -> Option<&Intent> {
        self.intents.by_id.get(&id)
    }

    /// Files whose publisher may be changing the under-store, or stopped while it did.
    pub fn unsettled(&self) -> impl Iterator<Item = WrittenFile> {
        self.files.unsettled()
    }

    /// Files that are not complete yet. Allocates.
    pub fn being_written(&self) -> impl Iterator<Item = WrittenFile> {
        self.files.leased().chain(self.files.unsettled())
    }

    /// Data that aborted writes may have left in under-stores.
    pub fn orphaned_uploads(&self) -> impl Iterator<Item = (FileKey, &OrphanedUpload)> {
        self.orphaned_uploads.iter().map(|(key, upload)| (*key, upload))
    }

    /// Number of names in the state, including the directories above them and `/`.
    pub fn inode_count(&self) -> usize {
        self.namespace.len()
    }

    /// The state's information about an inode, without regard to its ancestors.
    fn overlay(&self, inode: Inode) -> Overlay<'_> {
        let links = self.namespace.links(inode);
        if let Some(id) = links.mount {
            return Overlay::Mount(&self.mounts.by_id[&id]);
        }
        match links.file {
            Some(slot) => Overlay::File(self.files.get(slot)),
            None if self.namespace.is_visible(inode) => Overlay::Implied,
            None => Overlay::None,
        }
    }

    /// Finds the inode of a path that is to be changed. Fails if something above it forbids changes.
    pub(crate) fn find_changeable(&self, path: &NamespacePath) -> Result<Option<Inode>, Failure> {
        self.find_with_mount(path).map(|(inode, _)| inode)
    }

    /// The same for a path that must lie in `mount`, as the proposer resolved it, and that mount must be writable.
    pub(crate) fn find_writable(&self, path: &NamespacePath, mount: MountId) -> Result<Option<Inode>, Failure> {
        let (inode, found) = self.find_with_mount(path)?;
        let found = found.map(|id| &self.mounts.by_id[&id]).ok_or_else(not_initialized)?;
        if found.id != mount || !self.is_scratch && found.is_scratch() && found.path != *path {
            let text = format!("the mounts around {path} have just changed: try again");
            return Err(Failure::new(Status::Unavailable, text));
        }
        if found.read_only {
            let text = format!("{path} lies in the mount at {}, which is read-only", found.path);
            return Err(Failure::new(Status::ReadOnly, text));
        }
        Ok(inode)
    }

    fn find_with_mount(&self, path: &NamespacePath) -> Result<(Option<Inode>, Option<MountId>), Failure> {
        let mut mount = None;
        for step in self.namespace.walk(path) {
            let links = self.namespace.links(step.inode);
            mount = links.mount.or(mount);
            if step.is_last {
                return Ok((Some(step.inode), mount));
            }
            if links.claim.is_some_and(|claim| claim.is_deep()) {
                return Err(claimed_failure(&self.namespace.path(step.inode)));
            }
            if links.file.is_some() || links.writer.is_some() {
                let text = format!(
                    "{} is a file, so {path} cannot be created or changed below it",
                    self.namespace.path(step.inode)
                );
                return Err(Failure::new(Status::NotADirectory, text));
            }
        }
        Ok((None, mount))
    }

    /// The path relative to its mount, as the under-store knows it.
    pub(crate) fn store_path<'a>(&self, mount: MountId, path: &'a NamespacePath) -> &'a str {
        path.relative_to(&self.mounts.by_id[&mount].path).expect("the mount contains the path")
    }

    /// The ring of an epoch that places a file.
    pub(crate) fn ring_at(&self, epoch: Epoch) -> Arc<Ring> {
        Arc::clone(self.workers.ring_of(epoch).expect("the ring is kept as long as its files"))
    }
}
