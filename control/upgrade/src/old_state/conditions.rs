//! The preconditions for writing unpersisted files to their under-store, and the conflicts that arise when a
//! precondition fails.

use super::State;
use super::command::Reply;
use super::files::WrittenFile;
use super::intents::Intent;
use super::write::{check_token, claimed_failure, exists_failure};
use citius_wire::{Failure, FileKey, NamespacePath, Status};
use rkyv::{Archive, Deserialize, Serialize};

const CONFLICTS_MAX: usize = 10_000;

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) enum PersistCondition {
    Absent,
    Version(Vec<u8>),
    Any,
}

impl PersistCondition {
    pub(super) fn replacing(token: Option<&[u8]>) -> Self {
        token.map_or(Self::Absent, |token| Self::Version(token.to_vec()))
    }

    pub(crate) fn allows(&self, token: &[u8]) -> bool {
        match self {
            Self::Absent => false,
            Self::Version(version) => version == token,
            Self::Any => true,
        }
    }
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) enum ConditionChange {
    Set { file: FileKey, replaces: Option<Vec<u8>> },
    RecordConflict { file: FileKey, name: String },
    ForgetConflict(String),
}

impl State {
    pub(super) fn put_condition(&mut self, file: FileKey, condition: PersistCondition) {
        match condition {
            PersistCondition::Absent => self.conditions.remove(&file),
            other => self.conditions.insert(file, other),
        };
    }

    pub(crate) fn persist_condition(&self, file: FileKey) -> &PersistCondition {
        self.conditions.get(&file).unwrap_or(&PersistCondition::Absent)
    }

    pub(crate) fn condition_at(&self, path: &NamespacePath) -> Option<&PersistCondition> {
        Some(self.persist_condition(self.file_at(path)?.key))
    }

    pub(crate) fn files_hiding_versions(&self, path: &NamespacePath) -> Vec<(FileKey, NamespacePath)> {
        if self.conditions.is_empty() {
            return Vec::new();
        }
        let hides = |file: &WrittenFile| matches!(self.persist_condition(file.key), PersistCondition::Version(_));
        self.files_below(path).filter(hides).map(|file| (file.key, self.path_of(file))).collect()
    }

    pub(crate) fn file_at(&self, path: &NamespacePath) -> Option<WrittenFile> {
        self.complete_file_at(self.namespace.find(path)?)
    }

    pub(super) fn change_conditions(&mut self, change: &ConditionChange) -> Result<Reply, Failure> {
        match change {
            ConditionChange::Set { file, replaces } => self.set_condition(*file, replaces.as_deref())?,
            ConditionChange::RecordConflict { file, name } => self.record_conflict(*file, name)?,
            ConditionChange::ForgetConflict(path) => self.forget_conflict(&NamespacePath::parse(path)?)?,
        }
        Ok(Reply::Done)
    }

    fn find_unpublished(&self, key: FileKey) -> Result<WrittenFile, Failure> {
        let replaced = || Failure::new(Status::Unavailable, format!("file {key} has just been replaced: try again"));
        let file = self.file(key).filter(WrittenFile::is_complete).ok_or_else(replaced)?;
        self.check_not_persisting(file.inode)?;
        Ok(file)
    }

    fn set_condition(&mut self, key: FileKey, token: Option<&[u8]>) -> Result<(), Failure> {
        check_token(token.unwrap_or_default())?;
        let file = self.find_unpublished(key)?;
        // A worker that is persisting the file still uses the old condition, so its attempt is cancelled.
        self.cancel_attempt(key);
        self.expect_version(file, token);
        Ok(())
    }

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

    fn record_conflict(&mut self, key: FileKey, name: &str) -> Result<(), Failure> {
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
        self.cancel_attempt(key);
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

    pub(super) fn rename_conditions(&mut self, intent: &Intent, from: &NamespacePath, to: &NamespacePath) {
        if let Some(file) = self.file_at(from) {
            let stored = || PersistCondition::replacing(intent.versions.target.as_deref());
            let condition = self.condition_at(to).cloned().unwrap_or_else(stored);
            self.put_condition(file.key, condition);
        }
    }
}
