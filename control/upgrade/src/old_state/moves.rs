//! Deferred renames of files and directories that are in their bucket already.

use crate::old_state::State;
use crate::old_state::command::{Action, PriorVersions};
use crate::old_state::conditions::PersistCondition;
use crate::old_state::deferred::{Deferred, Lack, lagging_failure};
use crate::old_state::files::{Progress, WriteOutcome, WrittenFile};
use crate::old_state::name_changes::Begun;
use crate::old_state::write::{check_token, claimed_failure};
use citius_wire::units::BLOCK_BYTES_DEFAULT;
use citius_wire::{Failure, FileKey, MountId, NamespacePath, Place, SUCCESS_MARKER, WriteType};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) struct Move {
    pub(crate) mount: MountId,
    pub(crate) action: Action,
    pub(crate) versions: PriorVersions,
    pub(crate) files: Vec<MovedObject>,
    pub(crate) directories: Vec<String>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) struct MovedObject {
    pub(crate) key: FileKey,
    pub(crate) source: Source,
    pub(crate) length: u64,
    pub(crate) stored_ms: u64,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) struct Source {
    pub(crate) path: String,
    pub(crate) token: Vec<u8>,
}

#[derive(Clone, Default)]
pub(crate) struct Sources {
    pub(super) by_file: BTreeMap<FileKey, Source>,
    by_path: BTreeMap<String, FileKey>,
}

impl Sources {
    pub(crate) fn insert(&mut self, file: FileKey, source: Source) {
        self.by_path.insert(source.path.clone(), file);
        self.by_file.insert(file, source);
    }

    pub(crate) fn remove(&mut self, file: FileKey) {
        if let Some(source) = self.by_file.remove(&file) {
            self.by_path.remove(&source.path);
        }
    }

    pub(crate) fn is_at_or_below(&self, top: &str) -> bool {
        let below = || self.by_path.range(format!("{top}/")..format!("{top}0"));
        !self.by_path.is_empty() && (self.by_path.contains_key(top) || below().next().is_some())
    }
}

impl State {
    pub(crate) fn source_of(&self, file: FileKey) -> Option<&Source> {
        self.sources.by_file.get(&file)
    }

    pub(crate) fn moved_from(&self, path: &str) -> Option<WrittenFile> {
        self.file(*self.sources.by_path.get(path)?)
    }

    pub(crate) fn hides_source(&self, file: WrittenFile) -> bool {
        let other = || self.moved_from(self.path_of(file).as_str());
        !self.sources.by_file.is_empty() && other().is_some_and(|other| other.key != file.key)
    }

    pub(crate) fn check_rename_of_moved(&self, from: &NamespacePath, to: &NamespacePath) -> Result<(), Failure> {
        let Some(file) = self.file_at(from).filter(|file| self.source_of(file.key).is_some()) else { return Ok(()) };
        let hides_source = self.moved_from(to.as_str()).is_some_and(|other| other.key != file.key);
        if hides_source || self.must_see_removal(to) { Err(lagging_failure(to)) } else { Ok(()) }
    }

    pub(crate) fn can_move(&self, change: &Move) -> bool {
        let Action::Rename { from, to, .. } = &change.action else { return false };
        let (Ok(from), Ok(to)) = (NamespacePath::parse(from), NamespacePath::parse(to)) else { return false };
        let is_only_in_bucket = |path: &str| {
            let path = NamespacePath::parse(path).ok().filter(|path| path.is_under(&from));
            let path = path.filter(|path| path.name() != Some(SUCCESS_MARKER));
            path.is_some_and(|path| self.file_at(&path).is_none() && self.check_caught_up(&path).is_ok())
        };
        let is_movable = |object: &MovedObject| {
            is_only_in_bucket(&object.source.path)
                && self.moved_from(&object.source.path).is_none()
                && check_token(&object.source.token).is_ok()
                && self.check_room(object.key, false).is_ok()
                && u32::try_from(object.length.div_ceil(BLOCK_BYTES_DEFAULT.into())).is_ok()
        };
        let has_target = match change.versions.source {
            Some(_) => self.can_arrive(&to, WriteType::AsyncThrough, &change.versions),
            None => self.is_free_for_directory(&to),
        };
        let conditions: Vec<_> = self.files_below(&from).map(|file| self.persist_condition(file.key)).collect();
        self.takes_deferred(change.mount)
            && has_target
            && is_only_in_bucket(from.as_str())
            && change.files.iter().all(is_movable)
            && change.directories.iter().all(|directory| is_only_in_bucket(directory))
            && !conditions.contains(&&PersistCondition::Any)
            && self.has_room_for_deferred(change.files.len() + conditions.len() + 2 * change.directories.len())
            && !self.must_see_removal(&from)
            && !self.files_hiding_versions(&from).iter().any(|(_, path)| path.name() == Some(SUCCESS_MARKER))
            && !self.must_see_removal(&to)
            && self.check_create(BLOCK_BYTES_DEFAULT, &to).is_ok()
    }

    pub(crate) fn defer_move(&mut self, change: &Move, now_ms: u64) -> Result<(), Failure> {
        let Move { mount, ref action, ref versions, .. } = *change;
        let paths: Vec<_> = action.paths().map(NamespacePath::parse).collect::<Result<_, _>>()?;
        let ([from, to], true) = (&paths[..], self.can_move(change)) else { return Err(lagging_failure(&paths[0])) };
        let id = self.begin_change(&Begun { mount, caller: None, versions, now_ms }, action)?;
        change.files.iter().for_each(|object| self.adopt(mount, object, now_ms));
        let mut lacks = Vec::new();
        for (file, path) in self.files_hiding_versions(from) {
            let Some(PersistCondition::Version(token)) = self.conditions.remove(&file) else { continue };
            lacks.push((path.into_string(), Lack::RemovalOfFile(token)));
        }
        for directory in &change.directories {
            lacks.push((format!("{to}{}", &directory[from.as_str().len()..]), Lack::Directory));
            lacks.push((directory.clone(), Lack::RemovalOfDirectory));
        }
        let earlier_removals = self.deferred.take_removals_below(from.as_str());
        self.end_deferred_intent(id, now_ms);
        let new = lacks.into_iter().map(|(path, lack)| (path, Deferred { mount, lack, since_ms: now_ms }));
        new.chain(earlier_removals).for_each(|(path, deferred)| self.deferred.insert(&path, deferred));
        Ok(())
    }

    fn adopt(&mut self, mount: MountId, object: &MovedObject, now_ms: u64) {
        let MovedObject { key, ref source, length, .. } = *object;
        let path = NamespacePath::parse(&source.path).expect("the move was checked");
        let inode = self.namespace.ensure(&path);
        let file = WrittenFile {
            key,
            inode,
            mount,
            place: Place::of_path(mount, self.store_path(mount, &path)),
            write_type: WriteType::AsyncThrough,
            block_bytes: BLOCK_BYTES_DEFAULT,
            length,
            epoch: self.workers.pin_current_ring(),
            modified_ms: self.adopt_entry(mount, &path, object, now_ms),
            account: self.entries.payer,
            progress: Progress::Complete,
        };
        let slot = self.files.insert_complete(file);
        self.namespace.relink(inode, |links| links.file = Some(slot));
        self.put_condition(key, PersistCondition::replacing(Some(&source.token)));
        self.sources.insert(key, source.clone());
        self.backlog.add(file, now_ms);
    }

    pub(crate) fn forget_moved(&mut self, key: FileKey) -> Result<(), Failure> {
        let Some(file) = self.source_of(key).and(self.file(key)) else { return Ok(()) };
        if self.is_changing(file) {
            return Err(claimed_failure(&self.path_of(file)));
        }
        self.check_not_persisting(file.inode)?;
        self.drop_moved(key);
        Ok(())
    }

    pub(super) fn drop_moved(&mut self, key: FileKey) {
        let Some((slot, source)) = self.files.find(key).zip(self.source_of(key).cloned()) else { return };
        let file = self.files.get(slot);
        let path = self.path_of(file);
        self.take_removed_version(&source.path);
        if let Some(hiding) = NamespacePath::parse(&source.path).ok().and_then(|path| self.file_at(&path)) {
            self.expect_version(hiding, None);
        }
        self.forget_content(file.mount, self.store_path(file.mount, &path));
        self.remove_complete_file(slot);
    }

    pub(crate) fn end_if_moved_back(&mut self, path: &NamespacePath, now_ms: u64) {
        let Some(file) = self.moved_from(path.as_str()).filter(|file| self.file_at(path) == Some(*file)) else {
            return;
        };
        let token = self.sources.by_file[&file.key].token.clone();
        if !self.persist_condition(file.key).allows(&token) {
            return;
        }
        let store_path = self.store_path(file.mount, path);
        let version = FileKey::of_version(file.mount, store_path, &token);
        self.content_stored(file.mount, store_path, version, now_ms);
        self.stamp_file(file.mount, store_path, &token, file.modified_ms, now_ms);
        self.remove_complete_file(self.files.find(file.key).expect("it was just found"));
        self.write_outcomes.record(file.key, WriteOutcome::Persisted(version));
    }
}
