//! The preconditions for writing unpersisted files to their under-store, and the conflicts that arise when a
//! precondition fails.
//!
//! An unpersisted file may replace only the version that was at its path when it was created or renamed. If it took the
//! place of another unpersisted file, it inherits the condition of that file. Anything else at that path in the
//! under-store was written by another program. The unpersisted file is then renamed within its directory. The conflict
//! stays recorded until a user renames or deletes that file.
//!
//! Commands outside this module never succeed or fail because of a condition. So a Raft log from an earlier release,
//! which had no conditions, still gives the same results when it is replayed.

use super::State;
use super::command::{Effect, Reply};
use super::files::WrittenFile;
use super::intents::Intent;
use super::write::{check_token, claimed_failure, exists_failure};
use citius_wire::{Failure, FileKey, NamespacePath, Status};
use rkyv::{Archive, Deserialize, Serialize};

/// Limit for recorded write conflicts with other programs. Beyond it, a conflicting file is not renamed: it stays
/// unpersisted, and the backlog status reports it.
const CONFLICTS_MAX: usize = if cfg!(test) { 2 } else { 10_000 };

/// The version that the under-store must have at the path of an unpersisted file when it is persisted.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum PersistCondition {
    /// The path must not exist in the under-store.
    Absent,
    /// The under-store must still have the version with this token.
    Version(Vec<u8>),
    /// Any version may be overwritten. This is for files restored from a snapshot of an older release, which recorded
    /// no preconditions.
    Any,
}

impl PersistCondition {
    /// Returns the condition of a file that replaces the version with `token`, or of a new file if `token` is `None`.
    pub(super) fn replacing(token: Option<&[u8]>) -> Self {
        token.map_or(Self::Absent, |token| Self::Version(token.to_vec()))
    }

    /// Whether the condition allows replacing the under-store's version `token`. If so, persisting the file may
    /// overwrite that version, and deleting the file may delete it.
    pub fn allows(&self, token: &[u8]) -> bool {
        match self {
            Self::Absent => false,
            Self::Version(version) => version == token,
            Self::Any => true,
        }
    }
}

/// A command that changes the precondition for persisting a file, or the record of a conflict with another program. The
/// proposer holds the lock on the path. All variants return [`Reply::Done`].
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum ConditionChange {
    /// Replaces the precondition for persisting a file, because the stored version that it was to overwrite is gone or
    /// has a new version token.
    Set {
        /// The file.
        file: FileKey,
        /// The token of the under-store version that the file may overwrite. `None` means that the path must not exist
        /// there.
        replaces: Option<Vec<u8>>,
    },
    /// Renames an unpersisted file, because another program has written a file to the same path in the under-store.
    /// Also records the conflict.
    RecordConflict {
        /// The file.
        file: FileKey,
        /// Its new name, in the same directory.
        name: String,
    },
    /// Drops the conflict record of the renamed file at this path, because another program has deleted that file.
    ForgetConflict(String),
}

/// A write conflict: before a file was persisted, another program wrote a file to the same path in the under-store.
/// Citius renamed its own file, so that both survive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflict {
    /// The path that has the other program's file.
    pub path: NamespacePath,
    /// The path that has the file that was written through Citius.
    pub kept_at: NamespacePath,
}

impl State {
    /// Stores the condition of a file. `Absent` is left out of the table, because nearly all files have it.
    pub(super) fn put_condition(&mut self, file: FileKey, condition: PersistCondition) {
        match condition {
            PersistCondition::Absent => self.conditions.remove(&file),
            other => self.conditions.insert(file, other),
        };
    }

    /// Returns the version that the under-store must have at a closed file's path for the file to be persisted.
    pub fn persist_condition(&self, file: FileKey) -> &PersistCondition {
        self.conditions.get(&file).unwrap_or(&PersistCondition::Absent)
    }

    /// Returns the precondition for persisting the closed, unpersisted file at `path`, or `None` if there is no such
    /// file.
    pub fn condition_at(&self, path: &NamespacePath) -> Option<&PersistCondition> {
        Some(self.persist_condition(self.file_at(path)?.key))
    }

    /// Returns the unpersisted files at and below a path that will overwrite a version in the under-store, with their
    /// paths.
    pub fn files_hiding_versions(&self, path: &NamespacePath) -> Vec<(FileKey, NamespacePath)> {
        if self.conditions.is_empty() {
            return Vec::new();
        }
        let hides = |file: &WrittenFile| matches!(self.persist_condition(file.key), PersistCondition::Version(_));
        self.files_below(path).filter(hides).map(|file| (file.key, self.path_of(file))).collect()
    }

    /// Returns the write conflicts that no user has resolved yet. Each is a file that Citius renamed because another
    /// program had written to the same path in the under-store. Allocates memory for the paths.
    pub fn conflicts(&self) -> impl Iterator<Item = Conflict> {
        self.entries.indexes().conflicts.iter().filter_map(|((mount, store_path), name)| {
            let kept_at = self.path_in(*mount, store_path)?;
            Some(Conflict { path: kept_at.parent()?.join(name).ok()?, kept_at })
        })
    }

    pub(crate) fn file_at(&self, path: &NamespacePath) -> Option<WrittenFile> {
        self.complete_file_at(self.namespace.find(path)?)
    }

    pub(super) fn change_conditions(
        &mut self,
        change: &ConditionChange,
        effects: &mut Vec<Effect>,
    ) -> Result<Reply, Failure> {
        match change {
            ConditionChange::Set { file, replaces } => self.set_condition(*file, replaces.as_deref(), effects)?,
            ConditionChange::RecordConflict { file, name } => self.record_conflict(*file, name, effects)?,
            ConditionChange::ForgetConflict(path) => self.forget_conflict(&NamespacePath::parse(path)?)?,
        }
        Ok(Reply::Done)
    }

    /// Looks up a closed, unpersisted file. Fails while the file is being committed to the under-store, because the
    /// under-store may already have it then.
    fn find_unpublished(&self, key: FileKey) -> Result<WrittenFile, Failure> {
        let replaced = || Failure::new(Status::Unavailable, format!("file {key} has just been replaced: try again"));
        let file = self.file(key).filter(WrittenFile::is_complete).ok_or_else(replaced)?;
        self.check_not_persisting(file.inode)?;
        Ok(file)
    }

    fn set_condition(&mut self, key: FileKey, token: Option<&[u8]>, effects: &mut Vec<Effect>) -> Result<(), Failure> {
        check_token(token.unwrap_or_default())?;
        let file = self.find_unpublished(key)?;
        // A worker that is persisting the file still uses the old condition, so its attempt is cancelled.
        self.cancel_attempt(key, effects);
        self.expect_version(file, token);
        Ok(())
    }

    /// Sets the stored version that a closed file may overwrite, also for a write that is about to replace that file.
    pub(super) fn expect_version(&mut self, file: WrittenFile, token: Option<&[u8]>) {
        self.put_condition(file.key, PersistCondition::replacing(token));
        if let Some(writer) = self.namespace.links(file.inode).writer {
            self.files.change(writer, |_, write| write.replaces = token.map(Box::from));
        }
    }

    fn forget_conflict(&mut self, path: &NamespacePath) -> Result<(), Failure> {
        let (mount, store_path) = self.locate_in_mount(path)?;
        self.entries.change(mount.id, store_path, |entry| entry.conflict = None);
        Ok(())
    }

    fn record_conflict(&mut self, key: FileKey, name: &str, effects: &mut Vec<Effect>) -> Result<(), Failure> {
        let file = self.find_unpublished(key)?;
        let from = self.path_of(file);
        let to = from.parent().expect("a file is in a directory").join(name)?;
        if self.is_changing(file) {
            return Err(claimed_failure(&from));
        }
        if self.namespace.find(&to).is_some() || self.deferred_around(&to).next().is_some() {
            return Err(exists_failure(&to));
        }
        if self.entries.indexes().conflicts.len() >= CONFLICTS_MAX || !self.namespace.has_room() {
            let text = format!("the master has no room for another conflict: rename or delete {from} yourself");
            return Err(Failure::new(Status::NoSpace, text));
        }
        self.cancel_attempt(key, effects);
        self.conditions.remove(&key);
        self.forget_conflict(&from)?;
        let inode = self.namespace.ensure(&to);
        let slot = self.files.find(key).expect("the file was just found");
        let slot = self.files.complete(slot, WrittenFile { inode, ..file });
        self.namespace.relink(inode, |links| links.file = Some(slot));
        self.namespace.relink(file.inode, |links| links.file = None);
        // The attributes are copied to the new name rather than moved. So the renamed file keeps its permissions, and
        // they also still apply to the other program's file at the old path.
        let attributes = self.entry_at(&from).and_then(|entry| entry.attributes.clone());
        let attributes = attributes.filter(|_| self.has_room_for_attributes());
        self.entries.change(file.mount, self.store_path(file.mount, &to), |entry| {
            entry.attributes = attributes.or(entry.attributes.take());
            entry.conflict = from.name().map(Box::from);
        });
        self.lineage.path_changed(|| from);
        Ok(())
    }

    /// Updates the persist precondition of a renamed file, so that it expects the version stored at its new path. Call
    /// this before the file is moved in the namespace.
    pub(super) fn rename_conditions(&mut self, intent: &Intent, from: &NamespacePath, to: &NamespacePath) {
        if let Some(file) = self.file_at(from) {
            let stored = || PersistCondition::replacing(intent.versions.target.as_deref());
            let condition = self.condition_at(to).cloned().unwrap_or_else(stored);
            self.put_condition(file.key, condition);
        }
    }

    pub(super) fn validate_conditions(&self) {
        for (key, condition) in &self.conditions {
            assert!(self.file(*key).is_some_and(|file| file.is_complete()), "a condition ends with its file");
            assert_ne!(*condition, PersistCondition::Absent);
        }
        assert!(self.entries.indexes().conflicts.len() <= CONFLICTS_MAX);
    }
}
