//! Unpersisted files against what their under-store has at their paths: the version that they hide, conflicts with other
//! programs, and names that the store could never take. `conditions` in the state has the rules.

use std::sync::Arc;

use citius_understore::{Capabilities, ConditionalWrite};
use citius_wire::{Failure, FileKey, NAME_BYTES_MAX, NamespacePath, Outcome, PATH_BYTES_MAX, Status};

use super::backlog::Turn;
use crate::metadata_cache::Found;
use crate::service::mounts::table::Mounted;
use crate::service::namespace::resolve::{PathEntry, ResolvedPath, relative_to_mount};
use crate::service::{Service, Viewer};
use crate::state::{Action, Change, ConditionChange, Conflict, Intent, PersistCondition};

impl Service {
    /// The token of the version in the under-store that a change of this path replaces or removes. Behind an unpersisted
    /// file that is only the version which the file hides: nobody has seen what other programs have put there since.
    pub(crate) async fn version_to_replace(
        &self,
        resolved: &ResolvedPath,
        path: &NamespacePath,
    ) -> Result<Option<Vec<u8>>, Failure> {
        match &resolved.entry {
            PathEntry::StoredFile(file) => Ok(Some(file.token.as_bytes().to_vec())),
            PathEntry::MemoryFile(_) => self.hidden_version(&resolved.mounted, path).await,
            PathEntry::Missing | PathEntry::Directory { .. } => Ok(None),
        }
    }

    /// The token of the version that the unpersisted file at a path hides, if the under-store still has it.
    async fn hidden_version(&self, mounted: &Arc<Mounted>, path: &NamespacePath) -> Result<Option<Vec<u8>>, Failure> {
        // By path, because a close takes no lock and may have replaced the file. Its successor has the same condition.
        let condition = self.state(|state| state.condition_at(path).cloned());
        let Some(condition) = condition.filter(|it| *it != PersistCondition::Absent) else { return Ok(None) };
        Ok(self.stored_token(mounted, path).await?.filter(|token| condition.allows(token)))
    }

    async fn stored_token(&self, mounted: &Arc<Mounted>, path: &NamespacePath) -> Result<Option<Vec<u8>>, Failure> {
        Ok(self.stat_uncached(mounted, path).await?.file().map(|file| file.token.as_bytes().to_vec()))
    }

    async fn log_condition(&self, change: ConditionChange) -> Result<(), Failure> {
        self.propose(None, Change::Condition(Box::new(change))).await.map(drop)
    }

    /// Prepares the unpersisted files below a directory for its rename. Refuses paths that they could not be persisted
    /// under, and drops the conditions that no longer hold, so that [`Service::follow_hidden_versions`] cannot adopt
    /// another program's file.
    pub(crate) async fn prepare_files_for_rename(
        &self,
        mounted: &Arc<Mounted>,
        from: &NamespacePath,
        to: &NamespacePath,
    ) -> Result<(), Failure> {
        let below_bytes = self.state(|state| state.longest_path_below(from));
        if below_bytes > path_room(mounted, to)? {
            let message = format!(
                "a file below {from} could never be persisted below {to}, because its path would be too long for the \
                 under-store: choose a shorter name"
            );
            return Err(Failure::new(Status::InvalidName, message));
        }
        for (file, path) in self.state(|state| state.files_hiding_versions(from)) {
            if self.hidden_version(mounted, &path).await?.is_none() {
                self.log_condition(ConditionChange::Set { file, replaces: None }).await?;
            }
        }
        Ok(())
    }

    /// Updates the conditions below a directory that the under-store has just renamed: a store that copies gives the
    /// hidden versions new tokens. If this fails, a file is taken to be in conflict, which loses nothing.
    pub(crate) async fn follow_hidden_versions(&self, mounted: &Arc<Mounted>, intent: &Intent) {
        let (Action::Rename { from, to, .. }, false) = (&intent.action, intent.moves_overlay_file) else { return };
        let Ok(directory) = NamespacePath::parse(from) else { return };
        for (file, path) in self.state(|state| state.files_hiding_versions(&directory)) {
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

    /// The condition under which an attempt publishes its file. A change of the condition cancels the attempt.
    pub(crate) fn attempt_condition(&self, attempt: FileKey) -> Result<Outcome, Failure> {
        let condition = self.state(|state| Some(state.persist_condition(state.backlog().attempt(attempt)?.0).clone()));
        match condition {
            Some(PersistCondition::Absent) => Ok(Outcome::Intent { replaces: None }),
            Some(PersistCondition::Version(token)) => Ok(Outcome::Intent { replaces: Some(token) }),
            Some(PersistCondition::Any) => Ok(Outcome::Done),
            None => Err(Failure::new(Status::Aborted, "the file was deleted, replaced or renamed")),
        }
    }

    /// Looks at the path of a file whose publication was refused, and clears its way if that loses nothing. The lock is
    /// free only once the attempt is settled, so a file at the path is not the attempt's own.
    pub(crate) async fn resolve_conflict(&self, file: FileKey) -> Result<(), Failure> {
        let Some((path, _guard)) = self.lock_file(file, Turn::InLine).await? else { return Ok(()) };
        let mounted = self.resolve_uncached(&path).await?.mounted;
        let condition = self.state(|state| state.persist_condition(file).clone());
        match self.stat_uncached(&mounted, &path).await? {
            Found::Nothing if matches!(condition, PersistCondition::Version(_)) => {
                self.log_condition(ConditionChange::Set { file, replaces: None }).await?;
            }
            Found::File(theirs) if !condition.allows(theirs.token.as_bytes()) => {
                let name = conflict_name(path.name().unwrap_or_default(), file, path_room(&mounted, &path)?);
                // Before the file leaves the path: the metadata cache must not show what was there earlier.
                self.record_change(mounted.id, relative_to_mount(&mounted, &path), None);
                self.log_condition(ConditionChange::RecordConflict { file, name: name.clone() }).await?;
                tracing::warn!(%path, name, "another program wrote the path of a pending file, which gets another name");
            }
            // A file keeps its name in front of a directory: a user who still took the name for the file would move or
            // delete a whole tree. The backlog reports it.
            Found::Directory { .. } | Found::Nothing | Found::File(_) => return Ok(()),
        }
        self.retry_now(file);
        Ok(())
    }

    fn first_conflict(&self, path: &NamespacePath) -> Option<Conflict> {
        self.state(|state| state.conflicts().find(|it| it.path.is_under(path) || it.kept_at.is_under(path)))
    }

    /// Fails if a file at or below a path could not be persisted under its name.
    pub(crate) fn check_no_conflict(&self, path: &NamespacePath, viewer: Viewer<'_>) -> Result<(), Failure> {
        self.first_conflict(path)
            .map_or(Ok(()), |conflict| Err(Failure::new(Status::Conflict, self.describe_conflict(&conflict, viewer))))
    }

    /// Forgets conflicts at and below a path whose files other programs have removed, up to the first that remains.
    pub(crate) async fn forget_resolved_conflicts(&self, path: &NamespacePath) -> Result<(), Failure> {
        while let Some(Conflict { kept_at, .. }) = self.first_conflict(path)
            && matches!(self.resolve(&kept_at, self.now_ms()).await?.entry, PathEntry::Missing)
        {
            self.log_condition(ConditionChange::ForgetConflict(kept_at.into_string())).await?;
        }
        Ok(())
    }

    /// The warning of the cluster about conflicts, if there are any.
    pub(crate) fn conflict_warning(&self, viewer: Viewer<'_>) -> Option<String> {
        let (first, count) = self.state(|state| Some((state.conflicts().next()?, state.conflicts().count())))?;
        Some(format!("conflict 1 of {count}: {}", self.describe_conflict(&first, viewer)))
    }

    fn describe_conflict(&self, Conflict { path, kept_at }: &Conflict, viewer: Viewer<'_>) -> String {
        // The owner has moved with the file, and its new name contains the old one.
        if !self.state(|state| viewer.sees(state, kept_at)) {
            return format!("another program wrote the path of a file before it was persisted {}", Viewer::HIDDEN);
        }
        format!(
            "another program wrote {path} before the file of Citius was persisted there, which is kept as {kept_at}; compare \
             both, then rename or delete that file with `citius mv` or `citius rm`"
        )
    }
}

/// Refuses an unpersisted file in the place of a stored one, if the store could never make the exchange.
pub(crate) fn check_replaceable(capabilities: &Capabilities, path: &NamespacePath) -> Result<(), Failure> {
    if capabilities.replace != ConditionalWrite::Unsupported {
        return Ok(());
    }
    let message =
        format!("{path} could never be persisted, because its under-store replaces no files: delete it first");
    Err(Failure::new(Status::Unsupported, message))
}

/// The number of bytes by which a path can grow, in the namespace and in its under-store.
fn path_room(mounted: &Mounted, path: &NamespacePath) -> Result<usize, Failure> {
    let in_store =
        mounted.store()?.capabilities().path_bytes_max.saturating_sub(relative_to_mount(mounted, path).len());
    Ok(in_store.min(PATH_BYTES_MAX - path.as_str().len()))
}

/// The name for a file in conflict, at most `room_bytes` longer than its `name` if that is possible. It begins with an
/// underscore, so that Hadoop, Spark and Arrow do not read the file as a part of a table.
fn conflict_name(name: &str, file: FileKey, room_bytes: usize) -> String {
    // All keys of a cluster begin alike.
    let FileKey([.., a, b, c, d]) = file;
    let suffix = format!(".conflict-{:08x}", u32::from_be_bytes([a, b, c, d]));
    let kept_bytes = NAME_BYTES_MAX.min(name.len() + room_bytes).saturating_sub("_".len() + suffix.len());
    let kept = (0..=kept_bytes.min(name.len())).rev().find_map(|end| name.get(..end)).unwrap_or_default();
    format!("_{kept}{suffix}")
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn conflict_names_fit_the_limits_of_names_and_paths() {
        let name = |name: &str, room_bytes| conflict_name(name, FileKey([0xab; 16]), room_bytes);
        assert_eq!(name("1.json", 100), "_1.json.conflict-abababab");
        assert_eq!(name("1.json", 16), "_1.j.conflict-abababab");
        assert_eq!(name(&"n".repeat(NAME_BYTES_MAX), 100).len(), NAME_BYTES_MAX);
        assert_eq!(name(&format!("n{}", "ü".repeat(127)), 100).len(), NAME_BYTES_MAX - 1);
    }

    #[tokio::test]
    async fn store_that_replaces_nothing_refuses_an_unpersisted_overwrite() {
        let (path, able) =
            (NamespacePath::parse("/f").unwrap(), citius_testbed::Bucket::default().mount("").capabilities());
        assert_eq!(check_replaceable(&able, &path), Ok(()));
        let unable = Capabilities { replace: ConditionalWrite::Unsupported, ..able };
        assert_eq!(check_replaceable(&unable, &path).unwrap_err().status, Status::Unsupported);
    }
}
