//! Checks the stored versions that unpersisted files are to replace. A change to such a file may replace or remove only
//! that version, never a later write by another program. The `pending` module of `citius_state` has the rules.

use std::sync::Arc;

use citius_understore::{Capabilities, ConditionalWrite, VersionToken};
use citius_wire::{Failure, MountId, NamespacePath, Status};

use super::Intents;
use crate::namespace::resolve::{PathEntry, ResolvedPath};
use crate::state::{Change, PendingChange, Reply};
use crate::stores::table::Mounted;
use crate::view::AgeLimit;

impl Intents {
    /// Returns the version token (such as an ETag) of the under-store file that a change of this path may replace or
    /// remove. For an unpersisted file, this is the version from before it was written. Anything that another program
    /// has stored since must survive, because no client has seen it.
    pub(crate) async fn version_to_replace(
        &self,
        resolved: &ResolvedPath,
        path: &NamespacePath,
        age_limit: AgeLimit,
    ) -> Result<Option<Vec<u8>>, Failure> {
        match &resolved.entry {
            PathEntry::StoredFile(file) => Ok(Some(file.token.as_bytes().to_vec())),
            PathEntry::MemoryFile(_) => {
                // A caller that does not wait for the bucket leaves it to the flusher to notice another version.
                if age_limit != AgeLimit::OfMount || !resolved.mounted.is_listed_object_store() {
                    self.check_replaced_version(&resolved.mounted, path).await?;
                }
                Ok(self.leader.state(|state| state.pending().replaced_token(path).map(Vec::from)))
            }
            PathEntry::Missing | PathEntry::Directory { .. } => Ok(None),
        }
    }

    /// Forgets the version that the unpersisted file at `path` is to replace, if the under-store no longer has it.
    pub(super) async fn check_replaced_version(
        &self,
        mounted: &Arc<Mounted>,
        path: &NamespacePath,
    ) -> Result<(), Failure> {
        let Some(token) = self.leader.state(|state| state.pending().replaced_token(path).map(Vec::from)) else {
            return Ok(());
        };
        let token = self.latest_token(mounted.id, token);
        if self.resolver.stat_uncached(mounted, path).await?.file().is_none_or(|file| file.token.as_bytes() != token) {
            self.log_pending(PendingChange::Forget(path.to_string())).await?;
        }
        Ok(())
    }

    /// Returns the version that a write must find in the under-store. In a folder, a change through another hard link
    /// alters the version token, so the newest equivalent token is used.
    pub(crate) fn latest_token(&self, mount: MountId, token: Vec<u8>) -> Vec<u8> {
        let known = self.leader.stores.get(mount).zip(VersionToken::new(&token).ok());
        let latest = known.and_then(|(mounted, known)| mounted.open()?.versions_like(&known).pop());
        latest.map_or(token, |latest| latest.as_bytes().to_vec())
    }

    pub(crate) async fn log_pending(&self, change: PendingChange) -> Result<Reply, Failure> {
        self.leader.propose(None, Change::Pending(Box::new(change))).await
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
