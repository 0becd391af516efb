//! Marks directories as implied: they exist only because an object was put below them, through an S3 endpoint or
//! directly into a bucket. Only marked directories vanish with their last key.
//!
//! The mark is a property of the directory in the replicated state, so it moves when an ancestor is renamed, and is
//! deleted with the directory. Marking can fail, through a crash or a full property table. At worst, an empty directory
//! is then left behind.
//!
//! Each of these costs one log entry: a put that creates directories, the first delete below a key prefix of a bucket,
//! and a mkdir or rename of an implied directory.

use std::iter::successors;

use citius_wire::{Failure, IMPLIED_PROPERTY, NamespacePath, ObjectChange};

use super::Intents;
use crate::callers::Principal;
use crate::failure;
use crate::namespace::resolve::parse_store_path;
use crate::state::{Change, Command};
use crate::stores::table::Mounted;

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
        if self.leader.state(|state| state.has_room_for_implied())
            && let Err(failure) = self.set_implied(&directories, true).await
        {
            tracing::debug!(%failure, "cannot mark directories as implied; they will stay when they are empty");
        }
        Ok(())
    }

    /// Marks the parent of `entry` as implied (it vanishes with its last object) if it is only a key prefix in the
    /// bucket. Call this before an S3 endpoint deletes `entry`: the delete adds a directory marker, after which the
    /// prefix looks like an explicitly created directory.
    pub(super) async fn note_prefix(
        &self,
        principal: &Principal,
        mounted: &Mounted,
        entry: &NamespacePath,
    ) -> Result<(), Failure> {
        let has_no_properties =
            |path: &NamespacePath| self.leader.state(|state| state.properties(path, None, 0).is_empty());
        let Some(directory) = entry.parent().filter(|path| principal.is_s3_endpoint() && has_no_properties(path))
        else {
            return Ok(());
        };
        match mounted.store()?.is_only_prefix(&parse_store_path(mounted, &directory)?).await {
            Ok(true) => self.note_new_directories(principal, vec![directory]).await,
            Ok(false) => Ok(()),
            Err(error) => Err(failure::of_store("listing", &error, &directory)),
        }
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
        let command = |directory: &NamespacePath| {
            let changes = vec![(IMPLIED_PROPERTY.to_owned(), is_implied.then(String::new))];
            let change = ObjectChange::SetProperties { path: directory.to_string(), version: None, changes };
            Command { caller: None, change: Change::Object(Box::new(change)) }
        };
        let commands: Vec<_> = self.leader.state(|state| {
            directories.iter().filter(|directory| state.is_implied(directory) != is_implied).map(command).collect()
        });
        if commands.is_empty() {
            return Ok(());
        }
        Box::pin(self.leader.propose_all(&commands)).await.into_iter().try_for_each(|result| result.map(drop))
    }
}
