//! Resolves and lists paths. Queries are answered under a read lock. They
//! allocate only where their documentation says so.

use crate::cluster::mounts::Mount;
use crate::files::{OrphanedUpload, Write, WrittenFile};
use crate::namespace::{Inode, Namespace};
use crate::not_initialized;
use crate::pending::Pending;
use crate::writes::claimed_failure;
use crate::{Files, Mounts, PendingTable, State};
use citius_wire::{Failure, FileKey, MountId, NamespacePath, Status, WorkerId, WriteType};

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
    /// No worker has this file of a restored backup, but its under-store may have it: see
    /// [`crate::Identity::is_outdated`].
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

/// The namespace as far as the log knows it: its names, with the mounts, files and pending changes at them.
#[derive(Clone, Copy)]
pub struct Tree<'a> {
    pub(crate) namespace: &'a Namespace,
    pub(crate) mounts: &'a Mounts,
    pub(crate) files: &'a Files,
    pub(crate) pending: &'a PendingTable,
}

impl<'a> Tree<'a> {
    /// Resolves a path.
    ///
    /// # Errors
    /// `Unavailable` before the cluster is initialized.
    #[inline]
    pub fn resolve(self, path: &'a NamespacePath) -> Result<Resolution<'a>, Failure> {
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
            overlay = self.pending.deferred(path.as_str()).map(Pending::overlay).or_else(below).unwrap_or(overlay);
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
    pub fn children(self, path: &NamespacePath, after: &str) -> impl Iterator<Item = (&'a str, Overlay<'a>)> + use<'a> {
        let deferred = self.pending.deferred_in(path.as_str(), after);
        let mut deferred = deferred.map(|(name, change)| (name, change.overlay())).peekable();
        let mut linked = self
            .namespace
            .find(path)
            .map(move |inode| self.namespace.children_after(inode, after))
            .into_iter()
            .flatten()
            .map(move |(name, inode)| (name, self.overlay(inode)))
            .filter(|(_, overlay)| *overlay != Overlay::None)
            .peekable();
        std::iter::from_fn(move || {
            let Some((next, _)) = linked.peek() else { return deferred.next() };
            deferred.next_if(|(name, _)| name == next);
            deferred.next_if(|(name, _)| name < next).or_else(|| linked.next())
        })
    }

    /// The number of bytes that the longest path of the state below a directory adds to the directory's path.
    pub fn longest_path_below(self, directory: &NamespacePath) -> usize {
        let below = self.namespace.find(directory).into_iter().flat_map(|inode| self.namespace.subtree(inode));
        below.map(|(_, bytes)| bytes).max().unwrap_or(0).max(self.pending.longest_deferred_below(directory))
    }

    /// Checks that nothing above a path forbids a change of it.
    ///
    /// # Errors
    /// `NotADirectory` below a file, also one that is being written; `Unavailable` below a delete, a rename or a
    /// deferred change.
    pub fn check_ancestors(self, path: &NamespacePath) -> Result<(), Failure> {
        self.find_changeable(path).and_then(|_| self.pending.check_caught_up(path))
    }

    /// The mount that contains a path; `None` before the cluster is initialized.
    pub fn mount_of(self, path: &NamespacePath) -> Option<&'a Mount> {
        let mounts = self.namespace.walk(path).filter_map(|step| self.namespace.links(step.inode).mount);
        mounts.last().map(|id| &self.mounts.by_id[&id])
    }

    /// Writer and phase of a file; `None` if it is complete.
    pub fn write_of(self, file: WrittenFile) -> Option<&'a Write> {
        let writer = self.namespace.links(file.inode).writer.filter(|_| !file.is_complete());
        writer.map(|slot| self.files.write(slot))
    }

    /// The path of a written file. Allocates.
    pub fn path_of(self, file: WrittenFile) -> NamespacePath {
        self.namespace.path(file.inode)
    }

    /// Number of names in the state, including the directories above them and `/`.
    pub fn inode_count(self) -> usize {
        self.namespace.len()
    }

    /// The state's information about an inode, without regard to its ancestors.
    fn overlay(self, inode: Inode) -> Overlay<'a> {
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
    pub(crate) fn find_changeable(self, path: &NamespacePath) -> Result<Option<Inode>, Failure> {
        self.find_with_mount(path).map(|(inode, _)| inode)
    }

    /// The same for a path that must lie in `mount`, as the proposer resolved it, and that mount must be writable.
    pub(crate) fn find_writable(self, path: &NamespacePath, mount: MountId) -> Result<Option<Inode>, Failure> {
        let (inode, found) = self.find_with_mount(path)?;
        let found = found.map(|id| &self.mounts.by_id[&id]).ok_or_else(not_initialized)?;
        if found.id != mount || !self.mounts.are_of_scratch_state && found.is_scratch() && found.path != *path {
            let text = format!("the mounts around {path} have just changed: try again");
            return Err(Failure::new(Status::Unavailable, text));
        }
        if found.read_only {
            let text = format!("{path} lies in the mount at {}, which is read-only", found.path);
            return Err(Failure::new(Status::ReadOnly, text));
        }
        Ok(inode)
    }

    fn find_with_mount(self, path: &NamespacePath) -> Result<(Option<Inode>, Option<MountId>), Failure> {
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

    pub(crate) fn locate_in_mount<'p>(self, path: &'p NamespacePath) -> Result<(&'a Mount, &'p str), Failure> {
        let mount = self.mount_of(path).ok_or_else(not_initialized)?;
        Ok((mount, path.relative_to(&mount.path).expect("it is in its mount")))
    }

    /// The complete, unpersisted files at and below a path. Allocates.
    pub fn files_below(self, path: &NamespacePath) -> impl Iterator<Item = WrittenFile> + use<'a> {
        let inodes = self.namespace.find(path).into_iter().flat_map(move |inode| self.namespace.subtree(inode));
        inodes.filter_map(move |(inode, _)| self.complete_file_at(inode))
    }

    /// Whether another operation may be changing the path of a complete file in the under-store.
    pub(crate) fn is_changing(self, file: WrittenFile) -> bool {
        let links = self.namespace.links(file.inode);
        links.claim.is_some()
            || links.writer.is_some_and(|writer| self.files.get(writer).is_unsettled())
            || self.find_changeable(&self.path_of(file)).is_err()
    }

    /// The complete, unpersisted file at a path.
    pub fn file_at(self, path: &NamespacePath) -> Option<WrittenFile> {
        self.complete_file_at(self.namespace.find(path)?)
    }

    pub(crate) fn complete_file_at(self, inode: Inode) -> Option<WrittenFile> {
        self.namespace.links(inode).file.map(|slot| self.files.get(slot))
    }

    /// Whether a file is being written at a path.
    pub fn has_writer(self, path: &NamespacePath) -> bool {
        self.resolve(path).is_ok_and(|found| found.writer.is_some())
    }
}

impl State {
    /// The presence of a file. A file that can be recomputed does not wait for its worker.
    pub fn presence(&self, file: WrittenFile) -> Presence {
        if !self.copies().is_lost(file) {
            return Presence::Present;
        }
        let may_wait = file.write_type == WriteType::MustCache && !self.lineage().is_recoverable(file);
        let blocks = file.block_count(file.length).filter(|_| may_wait);
        match blocks.and_then(|blocks| self.workers.away_owner(file.epoch, file.place, blocks)) {
            Some(worker) => Presence::Away(worker),
            None if self.identity.is_outdated(&self.backlog, file) => Presence::Outdated,
            None => Presence::Lost,
        }
    }

    /// A number that grows with every change of the ring or the mounts.
    pub fn view_version(&self) -> u64 {
        self.view_version
    }

    /// Data that aborted writes may have left in under-stores.
    pub fn orphaned_uploads(&self) -> impl Iterator<Item = (FileKey, &OrphanedUpload)> {
        self.orphaned_uploads.iter().map(|(key, upload)| (*key, upload))
    }
}
