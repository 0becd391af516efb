//! Handles the conflict that arises when another program writes to the under-store path of a file that is not persisted
//! yet.

use citius_wire::{Failure, FileKey, NamespacePath, Status, conflict_name};

use super::Flusher;
use crate::callers::Viewer;
use crate::changes::path_lengths::path_room;
use crate::namespace::resolve::PathEntry;
use crate::namespace::waits::Turn;
use crate::state::{Conflict, PendingChange};
use crate::view::Found;

impl Flusher {
    /// Handles a file that could not be persisted because the under-store has something unexpected at its path. Updates
    /// the file's write precondition or renames the file, if that loses no data.
    ///
    /// This first takes the lock on the path, which is not free until the outcome of the failed upload is known. So a
    /// file found at the path cannot be a late result of that upload.
    pub(super) async fn resolve_conflict(&self, file: FileKey) -> Result<(), Failure> {
        let Some((path, _guard)) = self.resolver.lock_file(file, Turn::InLine).await? else { return Ok(()) };
        let mounted = self.resolver.resolve_uncached(&path).await?.mounted;
        let expected = self.leader.state(|state| state.pending().replaced_token(&path).map(Vec::from));
        match self.resolver.stat_uncached(&mounted, &path).await? {
            Found::Nothing | Found::Directory { .. } if expected.is_some() => {
                self.intents.log_pending(PendingChange::Forget(path.to_string())).await?;
            }
            Found::File(theirs) if expected.as_deref() != Some(theirs.token.as_bytes()) => {
                // The last bytes of the file's id make its new name unique. The first bytes would not, because all ids
                // of a cluster share a prefix.
                let FileKey([.., a, b, c, d]) = file;
                let tag = u32::from_be_bytes([a, b, c, d]);
                let name = conflict_name(path.name().unwrap_or_default(), tag, path_room(&mounted, &path)?);
                // The metadata cache is invalidated before the file is renamed, so that it cannot show an older version
                // at the path.
                self.resolver.view.changed(mounted.id, mounted.relative(&path), None);
                self.intents.log_pending(PendingChange::RecordConflict { file, name: name.clone() }).await?;
                tracing::warn!(%path, name, "another program wrote the path of a pending file, which gets another name");
            }
            // If another program has created a directory at the path, do not rename the file. The path would then show
            // the directory, and a user who meant to move or delete the file would hit the whole tree. The problem is
            // reported in the status of the files waiting to be persisted.
            Found::Directory { .. } | Found::Nothing | Found::File(_) => return Ok(()),
        }
        self.plan.lock().forget_failures(file, u64::MAX);
        Ok(())
    }

    fn first_conflict(&self, path: &NamespacePath) -> Option<Conflict> {
        self.leader.state(|state| {
            let mut conflicts = state.metadata().conflicts();
            conflicts.find(|conflict| conflict.path.is_under(path) || conflict.kept_at.is_under(path))
        })
    }

    /// Fails if there is an unresolved write conflict at or below `path`: a file that Citius renamed because another
    /// program had written to the same path in the under-store.
    pub(super) fn check_no_conflict(&self, path: &NamespacePath, viewer: Viewer<'_>) -> Result<(), Failure> {
        self.first_conflict(path)
            .map_or(Ok(()), |conflict| Err(Failure::new(Status::Conflict, self.describe_conflict(&conflict, viewer))))
    }

    /// Drops obsolete write conflicts at and below `path`. In a conflict, Citius keeps its own file under a new name.
    /// The record is obsolete once another program has deleted that file. Stops at the first conflict whose file still
    /// exists.
    pub(super) async fn forget_resolved_conflicts(&self, path: &NamespacePath) -> Result<(), Failure> {
        while let Some(Conflict { kept_at, .. }) = self.first_conflict(path)
            && matches!(self.resolver.resolve(&kept_at).await?.entry, PathEntry::Missing)
        {
            self.intents.log_pending(PendingChange::SetConflict(kept_at.into_string(), None)).await?;
        }
        Ok(())
    }

    /// Returns a cluster warning if there is any write conflict: a file that Citius renamed because another program had
    /// written to the same path in the under-store.
    pub(crate) fn conflict_warning(&self, viewer: Viewer<'_>) -> Option<String> {
        let (first, count) = self
            .leader
            .state(|state| Some((state.metadata().conflicts().next()?, state.metadata().conflicts().count())))?;
        Some(format!("conflict 1 of {count}: {}", self.describe_conflict(&first, viewer)))
    }

    fn describe_conflict(&self, Conflict { path, kept_at }: &Conflict, viewer: Viewer<'_>) -> String {
        // A viewer who may see the file's new path (`kept_at`) may also learn the old one: the owner is the same, and
        // the new name contains the old name.
        if !self.leader.state(|state| viewer.sees(state, kept_at)) {
            return format!("another program wrote the path of a file before it was persisted {}", Viewer::HIDDEN);
        }
        format!(
            "another program wrote {path} before the file of Citius was persisted there, which is kept as {kept_at}; compare \
             both, then rename or delete that file with `citius mv` or `citius rm`"
        )
    }
}
