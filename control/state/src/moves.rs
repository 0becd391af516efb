//! Deferred renames of files and directories that are in their bucket already.
//!
//! For each renamed object, the state gets an unpersisted file at the new path, and a deferred removal at the old path.
//! The unpersisted file is called a *moved* file, and the object at the old path is its *source*. A moved file has no
//! blocks on workers. Reads go to its source, and it is persisted by copying the source within the bucket.
//!
//! Invariants:
//! - Citius does not change a source in the bucket. The removal of the source waits for the copy, and so does a new
//!   file at the source's path.
//! - No operations wait for each other in a cycle, even counting `_SUCCESS` files, which wait for earlier files. A
//!   rename that could create a cycle is not deferred.
//! - A rename is deferred only if neither its old nor its new path has permissions that restrict reading. The reason is
//!   that the rename is undone if another program removes the source. An object that the rename had replaced then
//!   reappears without its permissions, which must not expose private data.

use crate::State;
use crate::command::{Action, Effect, PriorVersions};
use crate::conditions::PersistCondition;
use crate::deferred::{Deferred, Lack, lagging_failure};
use crate::files::{Progress, WriteOutcome, WrittenFile};
use crate::name_changes::Begun;
use crate::write::{check_token, claimed_failure};
use citius_wire::units::BLOCK_BYTES_DEFAULT;
use citius_wire::{Failure, FileKey, MountId, NamespacePath, Place, SUCCESS_MARKER, WriteType};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;

/// A rename that is acknowledged now and carried out in the bucket later. It lists the bucket's objects and directories
/// at and below the old path, except those that Citius already shows as deleted or replaced.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Move {
    /// The mount of both paths.
    pub mount: MountId,
    /// An [`Action::Rename`].
    pub action: Action,
    /// The under-store versions at the source and target paths before the rename.
    pub versions: PriorVersions,
    /// The objects that the rename moves.
    pub files: Vec<MovedObject>,
    /// The paths of the renamed directories that already exist in the bucket.
    pub directories: Vec<String>,
}

/// An object that a deferred rename will copy to its new path later.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct MovedObject {
    /// A newly allocated id for the file at the new path.
    pub key: FileKey,
    /// The object's old path and version.
    pub source: Source,
    /// The object's length in bytes.
    pub length: u64,
    /// The object's modification time as the bucket reports it, in milliseconds since 1970.
    pub stored_ms: u64,
}

/// The object at a renamed file's old path. It serves reads until the bucket has copied it to the new path.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Source {
    /// The object's path in the namespace.
    pub path: String,
    /// The object's version token.
    pub token: Vec<u8>,
}

#[derive(Clone, Default)]
pub(crate) struct Sources {
    by_file: BTreeMap<FileKey, Source>,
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

    pub(crate) fn into_records(self) -> impl Iterator<Item = (FileKey, Source)> {
        self.by_file.into_iter()
    }

    pub(crate) fn is_at_or_below(&self, top: &str) -> bool {
        let below = || self.by_path.range(format!("{top}/")..format!("{top}0"));
        !self.by_path.is_empty() && (self.by_path.contains_key(top) || below().next().is_some())
    }
}

impl State {
    /// If the bucket has yet to carry out a file's rename, returns the object at the old path.
    pub fn source_of(&self, file: FileKey) -> Option<&Source> {
        self.sources.by_file.get(&file)
    }

    /// Returns the renamed file whose content is still in the object at its old path, `path`.
    pub fn moved_from(&self, path: &str) -> Option<WrittenFile> {
        self.file(*self.sources.by_path.get(path)?)
    }

    /// Whether persisting `file` would overwrite an object that the deferred rename of another file has yet to copy.
    pub(crate) fn hides_source(&self, file: WrittenFile) -> bool {
        let other = || self.moved_from(self.path_of(file).as_str());
        !self.sources.by_file.is_empty() && other().is_some_and(|other| other.key != file.key)
    }

    /// Checks a further rename of a file whose earlier rename has not reached the bucket.
    ///
    /// The rename is refused in two cases. First, another deferred rename has yet to copy the object at `to`: the two
    /// copies could wait for each other. Second, `to` is private or a `_SUCCESS` file: if this rename failed later, the
    /// old object at `to` would reappear, which is not acceptable for those files.
    pub(crate) fn check_rename_of_moved(&self, from: &NamespacePath, to: &NamespacePath) -> Result<(), Failure> {
        let Some(file) = self.file_at(from).filter(|file| self.source_of(file.key).is_some()) else { return Ok(()) };
        let hides_source = self.moved_from(to.as_str()).is_some_and(|other| other.key != file.key);
        if hides_source || self.must_see_removal(to) { Err(lagging_failure(to)) } else { Ok(()) }
    }

    /// Whether [`DeferredChange::Move`](crate::DeferredChange::Move) would be accepted now.
    pub fn can_move(&self, change: &Move) -> bool {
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

    pub(crate) fn defer_move(&mut self, change: &Move, now_ms: u64, effects: &mut Vec<Effect>) -> Result<(), Failure> {
        let Move { mount, ref action, ref versions, .. } = *change;
        let paths: Vec<_> = action.paths().map(NamespacePath::parse).collect::<Result<_, _>>()?;
        let ([from, to], true) = (&paths[..], self.can_move(change)) else { return Err(lagging_failure(&paths[0])) };
        let id = self.begin_change(&Begun { mount, caller: None, versions, now_ms }, action, effects)?;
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
        self.end_deferred_intent(id, now_ms, effects);
        let new = lacks.into_iter().map(|(path, lack)| (path, Deferred { mount, lack, since_ms: now_ms }));
        new.chain(earlier_removals).for_each(|(path, deferred)| self.deferred.insert(&path, deferred));
        Ok(())
    }

    /// Begins the deferred rename of an object, by creating an unpersisted file that takes its content from the object.
    /// The file is created at the old path, and the caller then renames it.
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

    /// Undoes a deferred rename whose object cannot be copied. The new path again shows the version that the rename had
    /// overwritten. The old path again shows the object, if it still exists.
    pub(crate) fn forget_moved(&mut self, key: FileKey, effects: &mut Vec<Effect>) -> Result<(), Failure> {
        let Some((slot, source)) = self.files.find(key).zip(self.source_of(key).cloned()) else { return Ok(()) };
        let file = self.files.get(slot);
        let path = self.path_of(file);
        if self.is_changing(file) {
            return Err(claimed_failure(&path));
        }
        self.check_not_persisting(file.inode)?;
        self.take_removed_version(&source.path);
        if let Some(hiding) = self.file_at(&NamespacePath::parse(&source.path)?) {
            self.expect_version(hiding, None);
        }
        self.forget_content(file.mount, self.store_path(file.mount, &path));
        self.remove_complete_file(slot, effects);
        Ok(())
    }

    /// Cancels the deferred rename of a file that has been renamed back to its original path, because nothing needs to
    /// be copied then.
    pub(crate) fn end_if_moved_back(&mut self, path: &NamespacePath, now_ms: u64, effects: &mut Vec<Effect>) {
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
        self.remove_complete_file(self.files.find(file.key).expect("it was just found"), effects);
        self.write_outcomes.record(file.key, WriteOutcome::Persisted(version));
    }

    pub(crate) fn validate_moves(&self) {
        assert_eq!(self.sources.by_file.len(), self.sources.by_path.len());
        for (key, source) in &self.sources.by_file {
            assert!(self.backlog.get(*key).is_some(), "a source ends with its file");
            let hiding = self.file_at(&NamespacePath::parse(&source.path).expect("it was checked"));
            let attempt =
                hiding.filter(|file| file.key != *key).and_then(|file| self.backlog.get(file.key)?.attempt.as_ref());
            assert!(attempt.is_none(), "nothing replaces a source");
        }
    }
}
