//! Marks directories as implied: they exist only because an S3 endpoint has put an object below them, and they vanish
//! when an endpoint deletes their last key.
//!
//! In a folder, the endpoint then prunes the marked directories. In a bucket, it writes and deletes only the keys that
//! its client names. An implied directory is only a prefix there, and gets a marker once it has a reason to stay.
//!
//! The mark is a property of the directory in the replicated state, so it moves when an ancestor is renamed, and is
//! deleted with the directory. Marking can fail, through a crash or a full property table. At worst, an empty directory
//! is then left behind in a folder, and a mkdir of an existing prefix writes no marker.
//!
//! Each of these costs one log entry: a put that creates directories, and a mkdir or rename of an implied directory.

use std::iter::successors;

use citius_understore::{Bucket, Error as StoreError};
use citius_wire::{Failure, IMPLIED_PROPERTY, NamespacePath, ObjectChange, User};

use super::Intents;
use crate::callers::Principal;
use crate::failure;
use crate::namespace::resolve::PathEntry;
use crate::state::Change;
use crate::stores::table::Mounted;

/// Returns the bucket of a mount, if the caller changes only the keys that it names there.
pub(crate) fn bucket_of_keys<'a>(principal: &Principal, mounted: &'a Mounted) -> Option<&'a dyn Bucket> {
    if principal.is_s3_endpoint() { mounted.bucket() } else { None }
}

impl Intents {
    /// Records whether newly created directories are *implied*, which means that they vanish with their last object. A
    /// directory is implied if an S3 endpoint created it, unless it is top-level (an S3 bucket) or a recent mkdir named
    /// it. Marking is best effort.
    pub(crate) async fn note_new_directories(
        &self,
        principal: &Principal,
        mut directories: Vec<NamespacePath>,
    ) -> Result<(), Failure> {
        if !principal.is_s3_endpoint() {
            // A directory that was not created through S3 must stay when empty, so clear its `implied` flag. The flag
            // may be left over from an earlier directory of the same name that another program has deleted.
            return self.set_implied(&directories, false).await;
        }
        let now_ms = self.leader.now_ms();
        directories
            .retain(|directory| directory.parent_str() != Some("/") && !self.recent_mkdirs.contains(directory, now_ms));
        if self.leader.state(|state| state.metadata().has_room_for_implied())
            && let Err(failure) = self.set_implied(&directories, true).await
        {
            tracing::debug!(%failure, "cannot mark directories as implied; they will stay when they are empty");
        }
        Ok(())
    }

    /// Call this before a key is deleted from a bucket, which may end all prefixes above it. Gives a marker to the
    /// nearest directory that must stay: it has settings, a recent mkdir named it, or the user may not remove it.
    pub(super) async fn keep_ancestor(
        &self,
        user: &User,
        mounted: &Mounted,
        key: &NamespacePath,
    ) -> Result<(), Failure> {
        let must_stay = |directory: &NamespacePath| {
            directory.parent_str() == Some("/")
                || self.recent_mkdirs.contains(directory, self.leader.now_ms())
                || !self.leader.state(|state| state.may_vanish(directory))
                || self.leader.rights(|rights| rights.check_unlink(user, directory)).is_err()
        };
        let ancestors = successors(key.parent(), NamespacePath::parent);
        let Some(kept) = ancestors.take_while(|path| *path != mounted.path).find(must_stay) else { return Ok(()) };
        self.write_marker(mounted, &kept).await
    }

    /// Gives an existing directory a marker object, if it is in a bucket and has none.
    pub(super) async fn write_marker(&self, mounted: &Mounted, directory: &NamespacePath) -> Result<(), Failure> {
        let Some(bucket) = mounted.store()?.bucket() else { return Ok(()) };
        // The flusher writes the marker of a deferred mkdir.
        if mounted.check_writable(directory).is_err()
            || self.leader.state(|state| state.pending().is_deferred_directory(directory))
        {
            return Ok(());
        }
        let store_path = mounted.store_path(directory)?;
        let kept = self.leader.fence().run(bucket.keep_directory(&store_path)).await;
        kept.unwrap_or_else(|| Err(StoreError::Cancelled { path: store_path.to_string() }))
            .map_err(|error| failure::of_store("making", &error, directory))
    }

    /// Records that a user has explicitly created a directory, so that it stays when its last object is deleted. If
    /// `parents` is set, the same applies to its ancestors. Call this before checking whether the directory exists.
    pub(super) async fn keep_directory(&self, path: &NamespacePath, parents: bool) -> Result<(), Failure> {
        let next = |directory: &NamespacePath| directory.parent().filter(|_| parents);
        let directories: Vec<_> = successors(Some(path.clone()), next).collect();
        let now_ms = self.leader.now_ms();
        directories.iter().for_each(|directory| self.recent_mkdirs.record(directory, now_ms));
        self.set_implied(&directories, false).await
    }

    pub(crate) async fn set_implied(&self, directories: &[NamespacePath], is_implied: bool) -> Result<(), Failure> {
        let mark = |directory: &NamespacePath| {
            let changes = vec![(IMPLIED_PROPERTY.to_owned(), is_implied.then(String::new))];
            let change = ObjectChange::SetProperties { path: directory.to_string(), version: None, changes };
            Change::Object(Box::new(change))
        };
        let changed: Vec<_> = self
            .leader
            .state(|state| directories.iter().filter(|path| state.metadata().is_implied(path) != is_implied).collect());
        if changed.is_empty() {
            return Ok(());
        }
        for &directory in &changed {
            if !is_implied && self.leader.find_mount(directory)?.store()?.bucket().is_some() {
                // The mark may have outlived its directory, which a marker would bring back.
                let resolved = Box::pin(self.resolver.resolve_uncached(directory)).await?;
                if matches!(resolved.entry, PathEntry::Directory { is_mount: false, .. }) {
                    Box::pin(self.write_marker(&resolved.mounted, directory)).await?;
                }
            }
        }
        Box::pin(self.leader.propose_each(changed.into_iter().map(mark).collect())).await
    }
}
