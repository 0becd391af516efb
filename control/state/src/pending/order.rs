//! The order in which pending changes reach a store: parents first, removals from the bottom, and `_SUCCESS` last.
//!
//! A change that waits for its store is refused while deferred changes around its paths have not reached the bucket,
//! and its client retries.

use super::{Backlog, Pending, Stored, Wanted};
use crate::command::Action;
use crate::{PendingTable, Tree};
use citius_wire::{Failure, NamespacePath, SUCCESS_MARKER, Status, WriteType, shell_operand};

/// How long a mkdir or delete that has not reached its bucket blocks even a forced unmount, which then discards it.
const KEEPS_MOUNT_MS: u64 = 60_000;

impl PendingTable {
    /// Checks that no deferred change at or above `path` still has to reach the bucket.
    ///
    /// # Errors
    /// `Unavailable`, which clients retry.
    pub fn check_caught_up(&self, path: &NamespacePath) -> Result<(), Failure> {
        if self.has_deferred_at_or_above(path.as_str()) { Err(lagging_failure(path)) } else { Ok(()) }
    }

    /// Refuses a new file that conflicts with a deferred mkdir or delete. The client retries.
    pub(crate) fn check_file_caught_up(&self, path: &NamespacePath, write_type: WriteType) -> Result<(), Failure> {
        if !self.fits_unpersisted_file(path.as_str(), write_type) {
            return Err(lagging_failure(path));
        }
        if write_type.is_persisted_at_close() { self.check_caught_up(path) } else { Ok(()) }
    }

    /// Whether an unpersisted file may be put at `path`, given the deferred changes. If the object at that path still
    /// waits to be removed, only an `async-through` file is allowed. The new file takes the place of the removal, and
    /// only an `async-through` file is sure to be uploaded over the old object later.
    pub(super) fn fits_unpersisted_file(&self, path: &str, write_type: WriteType) -> bool {
        let can_replace =
            |deferred: &Pending| matches!(deferred.stored, Stored::File(_)) && write_type == WriteType::AsyncThrough;
        !self.has_deferred()
            || self.deferred(path).is_none_or(can_replace)
                && !self.has_deferred_below(path)
                && !self.above(path).is_some_and(Pending::is_removal)
    }

    /// Whether a file must wait for deferred changes before it is persisted. Any file waits for its directory to be
    /// created. A `_SUCCESS` file also waits for earlier removals below its directory.
    pub(super) fn waits_for_deferred(&self, path: &NamespacePath, named_ms: u64) -> bool {
        self.has_deferred_at_or_above(path.as_str())
            || path.name() == Some(SUCCESS_MARKER) && self.removal_before(path, named_ms).is_some()
    }

    /// Finds a deferred delete that must reach the bucket before the `_SUCCESS` file at `marker` does. `named_ms` is
    /// when that file got its path.
    pub fn removal_before(&self, marker: &NamespacePath, named_ms: u64) -> Option<String> {
        let mut below = self.deferred_below(marker.parent_str()?);
        below.find(|(_, deferred)| deferred.is_removal() && deferred.since_ms <= named_ms).map(|(path, _)| path)
    }

    /// Refuses an unmount while recent deferred changes have not reached the bucket.
    pub(crate) fn check_mount_caught_up(&self, top: &NamespacePath, now_ms: u64) -> Result<(), Failure> {
        let is_recent = |(_, deferred): &(String, &Pending)| now_ms < deferred.since_ms + KEEPS_MOUNT_MS;
        let Some((path, _)) = self.deferred_below(top.as_str()).find(is_recent) else { return Ok(()) };
        let text = format!(
            "cannot unmount {top}: its bucket lacks a change of {path}; run `citius persist {}` first",
            shell_operand(&top)
        );
        Err(Failure::new(Status::FileBusy, text))
    }
}

impl Tree<'_> {
    /// Whether the deferred change at a path can be made in the bucket now.
    pub fn can_flush(self, path: &NamespacePath) -> bool {
        let is_next = match self.pending.deferred(path.as_str()) {
            None => false,
            Some(Pending { wanted: Wanted::Directory, .. }) => self.pending.above(path.as_str()).is_none(),
            Some(_) => !self.pending.has_deferred_below(path.as_str()),
        };
        is_next && self.resolve(path).is_ok_and(|found| !found.is_changing)
    }

    /// Like `check_caught_up`, but also fails if the bucket has yet to delete an object below `top`. Directories that it
    /// has yet to create there are allowed, because they move with the tree, unless files in them are uploaded first.
    pub(crate) fn check_tree_caught_up(self, top: &NamespacePath) -> Result<(), Failure> {
        self.pending.check_caught_up(top)?;
        let mut below = self.pending.deferred_below(top.as_str()).peekable();
        let has_uploads = below.peek().is_some() && !self.files_replacing_versions(top).is_empty();
        if has_uploads || below.any(|(_, deferred)| deferred.is_removal()) { Err(lagging_failure(top)) } else { Ok(()) }
    }

    /// Refuses an under-store operation while earlier, deferred changes that affect its paths have not reached the
    /// bucket.
    pub(crate) fn check_intent_caught_up(self, action: &Action) -> Result<(), Failure> {
        if !self.pending.has_deferred() {
            return Ok(());
        }
        action.paths().enumerate().try_for_each(|(index, path)| {
            let path = NamespacePath::parse(path)?;
            match action {
                Action::Delete { recursive: true, .. } => self.pending.check_caught_up(&path),
                Action::Rename { .. } if index == 0 => self.check_tree_caught_up(&path),
                _ if self.pending.has_deferred_below(path.as_str()) => Err(lagging_failure(&path)),
                _ => self.pending.check_caught_up(&path),
            }
        })
    }

    pub(crate) fn validate_pending(self, backlog: &Backlog) {
        assert_eq!(self.pending.deferred_below("/").count(), self.pending.deferred_count());
        for (path, pending) in self.pending.below("/", |_| true) {
            let at = super::parse(&path);
            assert!(!pending.goes_without_saying(), "{path} needs no record");
            if pending.is_deferred() {
                assert!(self.file_at(&at).is_none(), "{path} is no file");
                let is_like = |above: &Pending| above.is_removal() == pending.is_removal();
                assert!(self.pending.above(&path).is_none_or(is_like), "{path} is below a change of the other kind");
            } else {
                let links =
                    self.namespace.links(self.namespace.find(&at).expect("a stored version ends with its file"));
                assert!(links.file.or(links.writer).is_some(), "{path} has a file that replaces the stored one");
            }
        }
        for file in self.files.iter() {
            let path = self.path_of(file);
            assert!(
                self.pending.check_file_caught_up(&path, file.write_type).is_ok(),
                "{path} fits the deferred changes"
            );
            let has_attempt = backlog.get(file.key).is_some_and(|entry| entry.attempt.is_some());
            assert!(!has_attempt || self.pending.check_caught_up(&path).is_ok(), "{path} waits for its directory");
        }
    }
}

pub(super) fn lagging_failure(path: &NamespacePath) -> Failure {
    let text = format!("{path} waits until its bucket has an earlier mkdir or delete: see `citius backlog ls`");
    Failure::new(Status::Unavailable, text)
}
