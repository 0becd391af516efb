//! The backlog: complete files that must reach their under-store, and the attempts to get them there.

use super::State;
use super::command::Reply;
use super::files::{OrphanedUpload, WorkerIncarnation, WriteOutcome, WrittenFile};
use super::namespace::Inode;
use super::write::publishing_failure;
use citius_wire::{Account, Failure, FileKey, MountId, NamespacePath, Status, Usage};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) struct BacklogEntry {
    pub(crate) since_ms: u64,
    pub(crate) is_lost: bool,
    pub(crate) attempt: Option<PersistAttempt>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) struct PersistAttempt {
    pub(crate) id: FileKey,
    pub(crate) publisher: Option<WorkerIncarnation>,
    pub(crate) record: Vec<u8>,
    pub(crate) has_intent: bool,
}

#[derive(Default)]
pub(crate) struct Backlog {
    entries: BTreeMap<FileKey, BacklogEntry>,
    by_age: BTreeSet<(MountId, u64, FileKey)>,
    attempts: BTreeMap<FileKey, FileKey>,
    sizes: BTreeMap<MountId, (usize, u128)>,
    usage: BTreeMap<MountId, [Usage; 2]>,
}

impl Backlog {
    fn count(&mut self, file: WrittenFile, change: fn(&mut Usage, Account, u64)) {
        let [files, bytes] = self.usage.entry(file.mount).or_default();
        change(files, file.account, 1);
        change(bytes, file.account, file.length);
        if files.total() == 0 {
            self.usage.remove(&file.mount);
        }
    }

    pub(crate) fn get(&self, file: FileKey) -> Option<&BacklogEntry> {
        self.entries.get(&file)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (FileKey, &BacklogEntry)> {
        self.entries.iter().map(|(file, entry)| (*file, entry))
    }

    pub(crate) fn attempt(&self, id: FileKey) -> Option<(FileKey, &PersistAttempt)> {
        let file = *self.attempts.get(&id)?;
        Some((file, self.entries[&file].attempt.as_ref()?))
    }

    pub(crate) fn attempts(&self) -> impl ExactSizeIterator<Item = (FileKey, &PersistAttempt)> {
        self.attempts.keys().map(|id| self.attempt(*id).expect("the index holds only attempts in progress"))
    }

    pub(super) fn add(&mut self, file: WrittenFile, since_ms: u64) {
        self.insert(file, BacklogEntry { since_ms, is_lost: false, attempt: None });
    }

    pub(super) fn insert(&mut self, file: WrittenFile, entry: BacklogEntry) {
        if self.entries.contains_key(&file.key) {
            return;
        }
        self.by_age.insert((file.mount, entry.since_ms, file.key));
        self.attempts.extend(entry.attempt.as_ref().map(|attempt| (attempt.id, file.key)));
        let (files, bytes) = self.sizes.entry(file.mount).or_default();
        (*files, *bytes) = (*files + 1, *bytes + u128::from(file.length));
        self.count(file, Usage::add);
        self.entries.insert(file.key, entry);
    }

    pub(super) fn remove(&mut self, file: WrittenFile) {
        let Some(entry) = self.entries.remove(&file.key) else { return };
        assert!(entry.attempt.is_none(), "an attempt ends before its file");
        self.count(file, Usage::remove);
        self.by_age.remove(&(file.mount, entry.since_ms, file.key));
        let (files, bytes) = self.sizes.remove(&file.mount).expect("the file was counted");
        self.sizes.extend((files > 1).then_some((file.mount, (files - 1, bytes - u128::from(file.length)))));
    }

    pub(super) fn requeue(&mut self, file: WrittenFile, since_ms: u64) {
        let Some(entry) = self.entries.get_mut(&file.key) else { return };
        self.by_age.remove(&(file.mount, entry.since_ms, file.key));
        entry.since_ms = entry.since_ms.max(since_ms);
        self.by_age.insert((file.mount, entry.since_ms, file.key));
    }

    pub(super) fn take_attempt(&mut self, file: FileKey) -> Option<PersistAttempt> {
        let attempt = self.entries.get_mut(&file)?.attempt.take()?;
        self.attempts.remove(&attempt.id);
        Some(attempt)
    }

    pub(super) fn entry_mut(&mut self, file: FileKey) -> &mut BacklogEntry {
        self.entries.get_mut(&file).expect("the file is in the backlog")
    }

    fn attempt_mut(&mut self, file: FileKey) -> &mut PersistAttempt {
        self.entry_mut(file).attempt.as_mut().expect("the file has an attempt")
    }
}

impl State {
    pub(crate) fn files_below(&self, path: &NamespacePath) -> impl Iterator<Item = WrittenFile> + use<'_> {
        let inodes = self.namespace.find(path).into_iter().flat_map(|inode| self.namespace.subtree(inode));
        inodes.filter_map(|(inode, _)| self.complete_file_at(inode))
    }

    pub(crate) fn can_persist(&self, file: WrittenFile) -> bool {
        self.backlog.get(file.key).is_some_and(|entry| entry.attempt.is_none())
            && !self.is_changing(file)
            && !self.is_recoverable(file)
            && !self.hides_source(file)
            && (self.deferred.is_empty() || !self.waits_for_deferred(&self.path_of(file), self.named_ms(file)))
    }

    pub(super) fn is_changing(&self, file: WrittenFile) -> bool {
        let links = self.namespace.links(file.inode);
        links.claim.is_some()
            || links.writer.is_some_and(|writer| self.files.get(writer).is_unsettled())
            || self.find_changeable(&self.path_of(file)).is_err()
    }

    pub(super) fn complete_file_at(&self, inode: Inode) -> Option<WrittenFile> {
        self.namespace.links(inode).file.map(|slot| self.files.get(slot))
    }

    pub(super) fn check_not_persisting(&self, inode: Inode) -> Result<(), Failure> {
        match self.complete_file_at(inode).and_then(|file| self.backlog.get(file.key)?.attempt.as_ref()) {
            Some(attempt) if attempt.has_intent => Err(publishing_failure(&self.namespace.path(inode))),
            _ => Ok(()),
        }
    }

    pub(super) fn persist_request(&mut self, path: &str, now_ms: u64) -> Result<Reply, Failure> {
        let keys: Vec<FileKey> = self.files_below(&NamespacePath::parse(path)?).map(|file| file.key).collect();
        for file in keys.into_iter().filter_map(|key| self.files.by_key(key)) {
            self.backlog.add(file, now_ms);
        }
        Ok(Reply::Done)
    }

    pub(super) fn persist_begin(
        &mut self,
        file: FileKey,
        id: FileKey,
        publisher: WorkerIncarnation,
    ) -> Result<Reply, Failure> {
        if !self.is_live(publisher) || !self.file(file).is_some_and(|file| self.can_persist(file)) {
            return Err(Failure::new(Status::Unavailable, format!("file {file} cannot be persisted now: try again")));
        }
        self.check_room(id, false)?;
        let attempt = PersistAttempt { id, publisher: Some(publisher), record: Vec::new(), has_intent: false };
        self.backlog.entry_mut(file).attempt = Some(attempt);
        self.backlog.attempts.insert(id, file);
        Ok(Reply::Done)
    }

    pub(super) fn persist_staged(&mut self, file: FileKey, record: &[u8]) -> Reply {
        let attempt = self.backlog.attempt_mut(file);
        if !attempt.has_intent {
            attempt.record = record.to_vec();
        }
        Reply::Done
    }

    pub(super) fn persist_intent(
        &mut self,
        file: FileKey,
        record: &[u8],
        publisher: WorkerIncarnation,
    ) -> Result<Reply, Failure> {
        let attempt = self.backlog.attempt_mut(file);
        if attempt.publisher != Some(publisher) {
            let text = format!("worker {} no longer persists file {file}", publisher.worker);
            return Err(Failure::new(Status::Aborted, text));
        }
        (attempt.record, attempt.has_intent) = (record.to_vec(), true);
        Ok(Reply::Done)
    }

    pub(super) fn persist_done(&mut self, key: FileKey, token: &[u8], now_ms: u64) -> Result<Reply, Failure> {
        let PersistAttempt { id, has_intent: true, .. } = *self.backlog.attempt_mut(key) else {
            let text = format!("file {key} was published, but the log has no intent for it");
            return Err(Failure::new(Status::Protocol, text));
        };
        self.backlog.take_attempt(key);
        let file = self.files.remove(self.files.find(key).expect("the backlog holds files"));
        let path = self.path_of(file);
        let store_path = self.store_path(file.mount, &path);
        let to = FileKey::of_version(file.mount, store_path, token);
        self.content_stored(file.mount, store_path, to, now_ms);
        self.stamp_file(file.mount, store_path, token, file.modified_ms, now_ms);
        // For a writer that overwrites the file, this version is no foreign change.
        if let Some(writer) = self.namespace.links(file.inode).writer {
            self.files.change(writer, |_, write| write.replaces = Some(token.into()));
        }
        self.backlog.remove(file);
        self.conditions.remove(&key);
        self.sources.remove(key);
        self.workers.unpin_ring(file.epoch);
        self.namespace.relink(file.inode, |links| links.file = None);
        self.write_outcomes.record(id, WriteOutcome::Persisted(to));
        self.write_outcomes.record(key, WriteOutcome::Persisted(to));
        Ok(Reply::Persisted(to))
    }

    pub(super) fn persist_failed(&mut self, id: FileKey, is_lost: bool) -> Reply {
        let Some((file, attempt)) = self.backlog.attempt(id) else { return Reply::Done };
        if attempt.has_intent {
            self.backlog.attempt_mut(file).publisher = None;
        } else {
            self.cancel_attempt(file);
        }
        let is_on_workers = self.source_of(file).is_none();
        self.backlog.entry_mut(file).is_lost = is_lost && is_on_workers;
        Reply::Done
    }

    pub(super) fn fail_attempts_of(&mut self, gone: WorkerIncarnation) {
        let its = self.backlog.attempts().filter(|(_, attempt)| attempt.publisher == Some(gone));
        for id in its.map(|(_, attempt)| attempt.id).collect::<Vec<_>>() {
            self.persist_failed(id, false);
        }
    }

    pub(super) fn cancel_attempts_below(&mut self, path: &NamespacePath) {
        if self.backlog.attempts.is_empty() {
            return;
        }
        for file in self.files_below(path).map(|file| file.key).collect::<Vec<_>>() {
            self.cancel_attempt(file);
        }
    }

    pub(super) fn cancel_attempt(&mut self, key: FileKey) {
        let Some(PersistAttempt { id, publisher, record, has_intent }) = self.backlog.take_attempt(key) else { return };
        assert!(!has_intent, "an intent is settled, not cancelled");
        if !record.is_empty() {
            let file = self.file(key).expect("the backlog holds files");
            let store_path = self.store_path(file.mount, &self.path_of(file)).to_owned();
            let upload = OrphanedUpload { mount: file.mount, store_path, record, publisher };
            self.orphaned_uploads.insert(id, upload);
        }
    }
}
