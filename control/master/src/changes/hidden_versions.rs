//! Handles hidden versions. When a file is overwritten in Citius but not yet persisted, the under-store still has the
//! old version, which the new file *hides*. A change to the new file may replace or remove only that version, never a
//! later write by another program. The `conditions` module of `citius_state` has the rules.

use std::sync::Arc;

use citius_understore::{Capabilities, ConditionalWrite};
use citius_wire::{Failure, NamespacePath, PATH_BYTES_MAX, Status};

use super::Intents;
use crate::namespace::assumptions::Reliance;
use crate::namespace::resolve::{PathEntry, ResolvedPath, relative_to_mount};
use crate::namespace::revalidation::is_listed_object_store;
use crate::state::{Action, Change, ConditionChange, Intent, PersistCondition};
use crate::stores::table::Mounted;

impl Intents {
    /// Returns the version token (such as an ETag) of the under-store file that a change of this path may replace or
    /// remove. If the path was overwritten in Citius and is not persisted yet, this is the old version from before that
    /// overwrite. Anything that another program has stored since must survive, because no client has seen it.
    pub(crate) async fn version_to_replace(
        &self,
        resolved: &ResolvedPath,
        path: &NamespacePath,
        reliance: Reliance,
    ) -> Result<Option<Vec<u8>>, Failure> {
        match &resolved.entry {
            // Trust the recorded token instead of asking the under-store. If the store no longer has that version,
            // persisting the new file will detect the mismatch.
            PathEntry::MemoryFile(_)
                if reliance == Reliance::Cached
                    && is_listed_object_store(&resolved.mounted)
                    && let Some(PersistCondition::Version(token)) =
                        self.leader.state(|state| state.condition_at(path).cloned()) =>
            {
                Ok(Some(token))
            }
            PathEntry::StoredFile(file) => Ok(Some(file.token.as_bytes().to_vec())),
            PathEntry::MemoryFile(_) => self.hidden_version(&resolved.mounted, path).await,
            PathEntry::Missing | PathEntry::Directory { .. } => Ok(None),
        }
    }

    /// Returns the token of the old version that the unpersisted file at `path` will overwrite, if the under-store
    /// still has that version.
    async fn hidden_version(&self, mounted: &Arc<Mounted>, path: &NamespacePath) -> Result<Option<Vec<u8>>, Failure> {
        // Look up the expected version by path, not by file id. A writer may have replaced the file meanwhile, because
        // such a close takes no path lock. The replacement expects the same stored version.
        let condition = self.leader.state(|state| state.condition_at(path).cloned());
        let Some(condition) = condition.filter(|condition| *condition != PersistCondition::Absent) else {
            return Ok(None);
        };
        Ok(self.stored_token(mounted, path).await?.filter(|token| condition.allows(token)))
    }

    async fn stored_token(&self, mounted: &Arc<Mounted>, path: &NamespacePath) -> Result<Option<Vec<u8>>, Failure> {
        Ok(self.resolver.stat_uncached(mounted, path).await?.file().map(|file| file.token.as_bytes().to_vec()))
    }

    pub(crate) async fn log_condition(&self, change: ConditionChange) -> Result<(), Failure> {
        self.leader.propose(None, Change::Condition(Box::new(change))).await.map(drop)
    }

    /// Refuses to rename a directory if the new path of an unpersisted file below it would be too long for the
    /// under-store or the namespace.
    pub(super) fn check_room_below(
        &self,
        mounted: &Mounted,
        from: &NamespacePath,
        to: &NamespacePath,
    ) -> Result<(), Failure> {
        let below_bytes = self.leader.state(|state| state.longest_path_below(from));
        if below_bytes > path_room(mounted, to)? {
            let message = format!(
                "a file below {from} could never be persisted below {to}, because its path would be too long for the \
                 under-store: choose a shorter name"
            );
            return Err(Failure::new(Status::InvalidName, message));
        }
        Ok(())
    }

    /// Call this before renaming a directory. Each unpersisted file below the directory may record a version in the
    /// under-store that it expects to overwrite. This function clears that record if the store no longer has the
    /// version. Without this step, [`Self::follow_hidden_versions`] would later record whatever is at the file's new
    /// path as the version to overwrite, even another program's file.
    pub(super) async fn drop_outdated_conditions(
        &self,
        mounted: &Arc<Mounted>,
        from: &NamespacePath,
    ) -> Result<(), Failure> {
        for (file, path) in self.leader.state(|state| state.files_hiding_versions(from)) {
            if self.hidden_version(mounted, &path).await?.is_none() {
                self.log_condition(ConditionChange::Set { file, replaces: None }).await?;
            }
        }
        Ok(())
    }

    /// After a directory rename, updates the version tokens that the unpersisted files below it expect to overwrite. A
    /// store that renames by copying gives every object a new token. If the update fails, a file is treated as a write
    /// conflict and persisted under another name, so no data is lost.
    pub(super) async fn follow_hidden_versions(&self, mounted: &Arc<Mounted>, intent: &Intent) {
        let (Action::Rename { from, to, .. }, false) = (&intent.action, intent.moves_overlay_file) else { return };
        let Ok(directory) = NamespacePath::parse(from) else { return };
        for (file, path) in self.leader.state(|state| state.files_hiding_versions(&directory)) {
            let follow = async {
                let moved = NamespacePath::parse(&format!("{to}{}", &path.as_str()[from.len()..]))?;
                let replaces = self.stored_token(mounted, &moved).await?;
                self.log_condition(ConditionChange::Set { file, replaces }).await
            };
            if let Err(failure) = follow.await {
                tracing::warn!(%path, %failure, "cannot find the version that a renamed file replaces");
            }
        }
    }
}

/// Refuses to put an unpersisted file over a stored one if the store cannot overwrite files.
pub(crate) fn check_replaceable(capabilities: &Capabilities, path: &NamespacePath) -> Result<(), Failure> {
    if capabilities.replace != ConditionalWrite::Unsupported {
        return Ok(());
    }
    let message =
        format!("{path} could never be persisted, because its under-store replaces no files: delete it first");
    Err(Failure::new(Status::Unsupported, message))
}

/// Returns how many bytes longer a path could be without exceeding the length limit of the namespace or the
/// under-store.
pub(crate) fn path_room(mounted: &Mounted, path: &NamespacePath) -> Result<usize, Failure> {
    let in_store =
        mounted.store()?.capabilities().path_bytes_max.saturating_sub(relative_to_mount(mounted, path).len());
    Ok(in_store.min(PATH_BYTES_MAX - path.as_str().len()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn store_that_replaces_nothing_refuses_an_unpersisted_overwrite() {
        let path = NamespacePath::parse("/f").unwrap();
        let able = citius_testbed::Bucket::default().mount("").capabilities();
        assert_eq!(check_replaceable(&able, &path), Ok(()));
        let unable = Capabilities { replace: ConditionalWrite::Unsupported, ..able };
        assert_eq!(check_replaceable(&unable, &path).unwrap_err().status, Status::Unsupported);
    }
}
