//! Ends the work that later releases cannot continue: the calls of old clients, and deferred renames.

use super::State;
use super::backlog::PersistAttempt;
use super::conditions::PersistCondition;
use super::files::AbortReason;
use super::mounts::Mount;
use citius_wire::{Failure, FileKey, NamespacePath, Status};

/// An acknowledged rename of an object that its bucket has yet to copy. Paths are those in the bucket.
pub(crate) struct DeferredRename<'a> {
    pub(crate) file: FileKey,
    pub(crate) mount: &'a Mount,
    pub(crate) from: String,
    pub(crate) token: Vec<u8>,
    pub(crate) length: u64,
    pub(crate) to: String,
    /// The version at the target that the copy may replace.
    pub(crate) replaces: Option<Vec<u8>>,
    /// The directories above the target that the bucket lacks, from the top down.
    pub(crate) new_directories: Vec<String>,
    /// The old and the new path in the namespace.
    pub(crate) paths: [NamespacePath; 2],
}

impl State {
    /// Aborts the open writes, and the deletes and renames of unpersisted files. None of them was acknowledged. The next
    /// leader settles writes that were being published, and finishes the other changes of names.
    pub(crate) fn abort_calls(&mut self, now_ms: u64) {
        for key in Vec::from_iter(self.files.leased().map(|file| file.key)) {
            self.abort_write(self.files.find(key).expect("it was just found"), AbortReason::LeaseExpired);
        }
        let of_files = self.intents.by_id.values().filter(|intent| intent.moves_overlay_file);
        for id in Vec::from_iter(of_files.map(|intent| intent.id)) {
            self.intent_done(id, &Err(Failure::new(Status::Aborted, "the master was upgraded")), now_ms);
        }
    }

    /// Returns a deferred rename whose target is not the source of another one.
    pub(crate) fn next_rename(&self) -> Option<DeferredRename<'_>> {
        let mut files = self.sources.by_file.keys().filter_map(|key| self.file(*key));
        let file = files.find(|file| !self.hides_source(*file))?;
        let source = self.source_of(file.key)?;
        let paths = [NamespacePath::parse(&source.path).ok()?, self.path_of(file)];
        let in_bucket = |path: &NamespacePath| self.store_path(file.mount, path).to_owned();
        Some(DeferredRename {
            file: file.key,
            mount: self.mount(file.mount)?,
            from: in_bucket(&paths[0]),
            token: source.token.clone(),
            length: file.length,
            to: in_bucket(&paths[1]),
            replaces: match self.persist_condition(file.key) {
                PersistCondition::Version(token) => Some(token.clone()),
                PersistCondition::Absent | PersistCondition::Any => None,
            },
            new_directories: self.new_directories_above(&paths[1]).iter().rev().map(in_bucket).collect(),
            paths,
        })
    }

    /// Records that the bucket has the new directories of a rename, and its copy as the version `token`.
    pub(crate) fn finish_rename(&mut self, key: FileKey, token: &[u8], now_ms: u64) {
        let path = self.path_of(self.file(key).expect("a source ends with its file"));
        for directory in self.new_directories_above(&path) {
            let making = self.intents.by_id.values().find(|intent| intent.action.paths().eq([directory.as_str()]));
            if let Some(id) = making.map(|intent| intent.id) {
                self.intent_done(id, &Ok(()), now_ms);
            }
            self.deferred.remove(directory.as_str());
        }
        self.end_attempt(key);
        let id = FileKey(key.0.map(|byte| !byte));
        let attempt = PersistAttempt { id, publisher: None, record: Vec::new(), has_intent: true };
        self.backlog.entry_mut(key).attempt = Some(attempt);
        self.persist_done(key, token, now_ms).expect("the attempt has its intent");
    }

    /// Lets both paths of a rename show what the bucket has.
    pub(crate) fn undo_rename(&mut self, key: FileKey) {
        let source = NamespacePath::parse(&self.sources.by_file[&key].path).expect("the source was checked");
        self.end_attempt(key);
        self.drop_moved(key);
        // The object stays, and so must its directories.
        for directory in std::iter::successors(source.parent(), NamespacePath::parent) {
            if self.deferred.get(directory.as_str()).is_some() && !self.is_deferred_directory(&directory) {
                self.deferred.remove(directory.as_str());
            }
        }
    }

    fn end_attempt(&mut self, key: FileKey) {
        if let Some(attempt) = &mut self.backlog.entry_mut(key).attempt {
            attempt.has_intent = false;
        }
        self.cancel_attempt(key);
    }

    fn new_directories_above(&self, path: &NamespacePath) -> Vec<NamespacePath> {
        let above = std::iter::successors(path.parent(), NamespacePath::parent);
        above.filter(|directory| self.is_deferred_directory(directory)).collect()
    }
}
