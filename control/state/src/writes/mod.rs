//! Commands for writes, from create to the end. `files` shows the phases.
//!
//! Commands for an existing file are idempotent: a publisher that missed a reply, or whose master was replaced, repeats
//! the command under another serial and gets the same reply.
//!
//! `reservations` has the names of exclusive creates, which outlast a write that fails.

pub(crate) mod reservations;

use crate::command::{Caller, Create, Effect, Reply};
use crate::files::table::FileSlot;
use crate::files::{
    AbortReason, OrphanedUpload, Phase, Progress, PublishIntent, RECORD_BYTES_MAX, StagedWrite, TOKEN_BYTES_MAX,
    WRITES_MAX, WorkerIncarnation, Write, WriteOutcome, WrittenFile,
};
use crate::namespace::INODES_MAX;
use crate::{Files, State, Tree, Workers, WriteOutcomes};
use citius_wire::{Attributes, ClientId, Failure, FileKey, NamespacePath, SharedLimit, Status, WriteType, units};

impl Workers {
    /// Checks the block size, and that there are the workers to write to.
    fn check_blocks(&self, &Create { block_bytes, epoch, .. }: &Create, path: &NamespacePath) -> Result<(), Failure> {
        if !units::is_block_bytes(block_bytes) {
            let text = format!(
                "blocks cannot have {block_bytes} bytes: the size must be a multiple of {} bytes, from {} to {} bytes",
                units::PAGE_BYTES,
                units::BLOCK_BYTES_MIN,
                units::BLOCK_BYTES_MAX
            );
            return Err(Failure::invalid(text));
        }
        if self.ring().members.is_empty() {
            let text = format!("cannot write {path}: no worker is registered; start one with `citius worker`");
            return Err(Failure::new(Status::Unavailable, text));
        }
        if epoch.is_some_and(|epoch| epoch != self.ring().epoch) {
            return Err(Failure::new(Status::Aborted, format!("the workers have changed since {path} was opened")));
        }
        Ok(())
    }
}

impl Files {
    pub(crate) fn check_completed(&self, write_outcomes: &WriteOutcomes, key: FileKey) -> Result<(), Failure> {
        let is_open = self.by_key(key).is_some_and(|file| !file.is_complete());
        if is_open || matches!(write_outcomes.get(key), Some(WriteOutcome::Aborted(_))) {
            return Err(Failure::new(Status::Aborted, "the file that must appear before this one was not closed"));
        }
        Ok(())
    }

    /// Finds a file by key. If it is gone, the error says how its write ended.
    pub(crate) fn find_write(&self, write_outcomes: &WriteOutcomes, key: FileKey) -> Result<FileSlot, Failure> {
        self.find(key).ok_or_else(|| match write_outcomes.get(key) {
            Some(WriteOutcome::Aborted(reason)) => reason.failure(),
            Some(WriteOutcome::Persisted(to, _)) => Failure::invalid(format!("the file is already persisted, as {to}")),
            Some(WriteOutcome::Recomputed(_)) | None => Failure::new(
                Status::Aborted,
                format!("no file {key} is being written: the write was aborted or the file deleted; write it again"),
            ),
        })
    }

    fn busy_failure(&self, writer: FileSlot, path: &NamespacePath) -> Failure {
        if self.get(writer).is_unsettled() {
            return Failure::new(
                Status::FileBusy,
                format!("another write of {path} is being published: try again when it is done"),
            );
        }
        let text = format!(
            "client {} is writing {path}: wait until it closes the file, or about 60 s if the client is gone",
            self.write(writer).client
        );
        Failure::new(Status::FileBusy, text)
    }
}

impl Tree<'_> {
    /// Checks that a client changes only its own writes. The master may change any, and nobody a complete file.
    pub(crate) fn check_writer(self, slot: FileSlot, client: Option<ClientId>) -> Result<(), Failure> {
        let file = self.files.get(slot);
        if file.is_complete() || client.is_none_or(|client| client == self.files.write(slot).client) {
            return Ok(());
        }
        let text = format!("another client is writing {}", self.namespace.path(file.inode));
        Err(Failure::new(Status::PermissionDenied, text))
    }

    fn check_published(self, file: WrittenFile) -> Result<(), Failure> {
        if file.write_type.is_persisted_at_close() {
            return Ok(());
        }
        let text = format!(
            "{} is {}, so its writer does not publish it: complete it instead",
            self.namespace.path(file.inode),
            file.write_type.name()
        );
        Err(Failure::invalid(text))
    }

    /// The number of blocks of a file with this length.
    fn check_length(self, file: WrittenFile, length: u64) -> Result<u32, Failure> {
        file.block_count(length).ok_or_else(|| {
            let text = format!(
                "{} would have more than {} blocks with {length} bytes: write it with larger blocks",
                self.namespace.path(file.inode),
                u32::MAX
            );
            Failure::invalid(text)
        })
    }
}

impl State {
    /// Checks that a client could begin a write now.
    ///
    /// # Errors
    /// The refusal that the command would get.
    pub fn check_create(&self, create: &Create, path: &NamespacePath, client: ClientId) -> Result<(), Failure> {
        check_token(create.replaces.as_deref().unwrap_or_default())?;
        self.workers.check_blocks(create, path)?;
        let inode = self.tree().find_writable(path, create.mount)?;
        self.mounts.check_write_through(create, path)?;
        self.pending.check_file_caught_up(path, create.write_type)?;
        if let Some(inode) = inode {
            let links = self.namespace.links(inode);
            if links.mount.is_some() || self.namespace.has_children(inode) {
                let text = format!("{path} is a directory: write to a name inside it");
                return Err(Failure::new(Status::IsADirectory, text));
            }
            if links.claim.is_some() {
                return Err(claimed_failure(path));
            }
            if let Some(slot) = links.writer {
                return Err(self.files.busy_failure(slot, path));
            }
            if links.file.is_some() && !create.overwrite {
                return Err(exists_failure(path));
            }
        }
        if create.replaces.is_some() && !create.overwrite {
            return Err(exists_failure(path));
        }
        self.reservations.check_not_kept(path.as_str(), &[client, create.holder.unwrap_or(client)])?;
        self.check_room(create.file)?;
        let Some(terms) = &create.terms else { return Ok(()) };
        let replaced = self.tree().version_at(create.mount, path, create.replaces.as_deref());
        self.check_terms(create.mount, path, terms, replaced)
    }

    pub(crate) fn create(&mut self, create: &Create, caller: Option<Caller>, now_ms: u64) -> Result<Reply, Failure> {
        let path = NamespacePath::parse(&create.path)?;
        let Some(Caller { client, .. }) = caller else {
            let text = format!("only a client can write {path}: send the command as one");
            return Err(Failure::invalid(text));
        };
        if let Some(file) = self.files.by_key(create.file)
            && self.tree().write_of(file).is_some_and(|write| write.client == client)
            && self.tree().path_of(file) == path
        {
            return Ok(Reply::Created { file: file.key, epoch: file.epoch });
        }
        self.check_create(create, &path, client)?;

        self.reservations.kept.remove(path.as_str());
        self.reservations.writes.extend(create.holder.map(|holder| (create.file, holder)));
        let has_file = self.tree().file_at(&path).is_some();
        if create.replaces.is_some() && !has_file && self.pending.deferred(path.as_str()).is_none() {
            let entry = self.metadata().stored_entry(&path);
            self.pending.note_stored_file(&path, create.replaces.as_deref(), entry, create.replaced_mode, now_ms);
        }
        if create.replaces.is_none() && !has_file {
            let store_path = self.mounts.store_path(create.mount, &path);
            self.entries.forget_vanished_file(create.mount, store_path);
            self.entries.set_link_group(create.mount, store_path, None);
        }
        let epoch = self.workers.ring().epoch;
        self.workers.pin_ring(epoch, 1);
        let inode = self.namespace.ensure(&path);
        let file = WrittenFile {
            key: create.file,
            inode,
            mount: create.mount,
            place: create.place,
            write_type: create.write_type,
            block_bytes: create.block_bytes,
            length: 0,
            epoch,
            modified_ms: self.time_of_day_ms(now_ms),
            account: self.entries.payer,
            progress: Progress::Leased,
        };
        let slot = self.files.insert(file, Write { client, phase: Phase::Writing });
        self.namespace.relink(inode, |links| links.writer = Some(slot));
        if let Some(terms) = &create.terms {
            self.accept_terms(file, terms, now_ms);
        }
        Ok(Reply::Created { file: create.file, epoch })
    }

    /// Checks that another file fits, and that its key is new.
    pub(crate) fn check_room(&self, key: FileKey) -> Result<(), Failure> {
        let is_used = self.files.find(key).is_some() || self.write_outcomes.get(key).is_some();
        if is_used || self.orphaned_uploads.contains_key(&key) || self.backlog.attempt(key).is_some() {
            return Err(Failure::invalid(format!("file key {key} was used before: generate another")));
        }
        self.check_share(SharedLimit::Writes, 1)?;
        self.check_share(SharedLimit::UnpersistedFiles, 1)?;
        let writes = self.files.writes_count() + self.backlog.attempts().len();
        if writes + self.orphaned_uploads.len() >= WRITES_MAX {
            let text = format!("{WRITES_MAX} files are being written or cleaned up: try again when some are done");
            return Err(Failure::new(Status::Busy, text));
        }
        if !self.namespace.has_room() {
            let text = format!(
                "the master holds {INODES_MAX} names that are in no under-store, which is the limit: delete must-cache files"
            );
            return Err(Failure::new(Status::NoSpace, text));
        }
        Ok(())
    }

    pub(crate) fn complete(
        &mut self,
        key: FileKey,
        length: u64,
        attributes: Option<&Attributes>,
        caller: Option<Caller>,
        now_ms: u64,
    ) -> Result<Reply, Failure> {
        let slot = self.files.find_write(&self.write_outcomes, key)?;
        self.tree().check_writer(slot, caller.map(|caller| caller.client))?;
        let file = self.files.get(slot);
        let path = || self.namespace.path(file.inode);
        if file.write_type.is_persisted_at_close() {
            let text = format!("{} has the write type {}: publish it instead", path(), file.write_type.name());
            return Err(Failure::invalid(text));
        }
        if file.is_complete() {
            if file.length == length {
                return Ok(Reply::Done);
            }
            let text = format!("{} was closed with {} bytes; its length cannot become {length}", path(), file.length);
            return Err(Failure::invalid(text));
        }
        let blocks = self.tree().check_length(file, length)?;
        let is_async = file.write_type == WriteType::AsyncThrough;
        if self.workers.is_any_owner_gone(file.epoch, file.place, blocks)
            || is_async && self.workers.is_any_replica_gone(file.epoch, file.place, blocks)
        {
            let text =
                format!("a worker with blocks of {} has left the cluster before the close: write it again", path());
            return Err(Failure::new(Status::Aborted, text));
        }
        self.in_flight().check_not_persisting(file.inode)?;
        // The bucket is removing an earlier file.
        if self.namespace.links(file.inode).claim.is_some() {
            return Err(claimed_failure(&path()));
        }
        self.add_to_terms(file, attributes)?;

        let modified_ms = self.time_of_day_ms(now_ms);
        self.content_changed(file, key, Some(modified_ms), now_ms);
        if self.tree().replaced_by(file).is_some() {
            self.erasures.erase_replaced(&self.mounts, file, &self.tree().path_of(file), key, now_ms);
        }
        self.reservations.writes.remove(&key);
        let inode = file.inode;
        let replaced = self.tree().complete_file_at(inode).and_then(|old| self.backlog.get(old.key));
        let since_ms = replaced.map_or(now_ms, |entry| entry.since_ms);
        if let Some(old) = self.namespace.links(inode).file {
            self.remove_complete_file(old);
        }
        if self.pending.has_deferred() {
            self.pending.want_file(&self.namespace.path(inode));
        }
        let slot = self.files.complete(slot, WrittenFile { length, modified_ms, ..file });
        self.namespace.relink(inode, |links| (links.file, links.writer) = (Some(slot), None));
        self.lineage.path_changed(|| self.namespace.path(inode));
        if is_async || self.copies().is_on_draining_worker(self.files.get(slot)) {
            self.add_to_backlog(self.files.get(slot), since_ms);
        }
        Ok(Reply::Done)
    }

    pub(crate) fn abort(
        &mut self,
        key: FileKey,
        reason: AbortReason,
        caller: Option<Caller>,
    ) -> Result<Reply, Failure> {
        // A write that is already gone needs no abort.
        let Some(slot) = self.files.find(key) else {
            if reason == AbortReason::LeaseExpired || reason == AbortReason::Writer && caller.is_some() {
                self.reservations.release(key, caller);
            }
            return Ok(Reply::Done);
        };
        self.tree().check_writer(slot, caller.map(|caller| caller.client))?;
        let file = self.files.get(slot);
        let path = || self.namespace.path(file.inode);
        if file.is_complete() {
            let text = format!("{} is complete: delete it instead", path());
            return Err(Failure::invalid(text));
        }
        if file.is_unsettled() {
            return Err(publishing_failure(&path()));
        }
        self.abort_write(slot, reason);
        Ok(Reply::Done)
    }

    pub(crate) fn stage_started(
        &mut self,
        key: FileKey,
        record: &[u8],
        publisher: Option<WorkerIncarnation>,
    ) -> Result<Reply, Failure> {
        check_record(record)?;
        if let Some((file, _)) = self.backlog.attempt(key) {
            return Ok(self.backlog.persist_staged(file, record));
        }
        let slot = self.files.find_write(&self.write_outcomes, key)?;
        let file = self.files.get(slot);
        self.tree().check_published(file)?;
        match &self.files.write(slot).phase {
            Phase::Writing => {
                let staged = Box::new(StagedWrite { record: record.to_vec(), publisher });
                self.files.change(slot, |_, write| write.phase = Phase::Staging(staged));
                Ok(Reply::Done)
            }
            Phase::Staging(staged) if staged.record == record => Ok(Reply::Done),
            _ => {
                let text = format!(
                    "{} is being staged under another record: remove the data that was staged under this one",
                    self.namespace.path(file.inode)
                );
                Err(Failure::new(Status::FileBusy, text))
            }
        }
    }

    pub(crate) fn publish_intent(
        &mut self,
        key: FileKey,
        length: u64,
        record: &[u8],
        publisher: WorkerIncarnation,
        (attributes, is_labelled): (Option<&Attributes>, bool),
    ) -> Result<Reply, Failure> {
        check_record(record)?;
        if let Some((file, _)) = self.backlog.attempt(key) {
            return self.backlog.persist_intent(file, record, publisher);
        }
        let slot = self.files.find_write(&self.write_outcomes, key)?;
        let file = self.files.get(slot);
        self.tree().check_published(file)?;
        self.tree().check_length(file, length)?;
        self.in_flight().check_not_persisting(file.inode)?;
        let replaced = self.tree().complete_file_at(file.inode).map(|old| old.key);
        let condition =
            Reply::Condition { mount: file.mount, replaces: self.in_flight().destination_of(file).1.map(Vec::from) };
        match &self.files.write(slot).phase {
            Phase::Intent(intent) if intent.publisher != publisher || file.length != length => {
                return Err(publishing_failure(&self.namespace.path(file.inode)));
            }
            Phase::Intent(intent) if intent.record == record => {}
            _ if !self.workers.is_live(publisher) => {
                let text = format!(
                    "{}: this incarnation of worker {} is not in the ring: register first",
                    self.namespace.path(file.inode),
                    publisher.worker
                );
                return Err(Failure::new(Status::Aborted, text));
            }
            _ => {
                self.add_to_terms(file, attributes)?;
                if !(is_labelled && self.entries.is_bucket(file.mount)) {
                    self.narrow_rights(file);
                }
                self.files.change(slot, |file_length, write| {
                    *file_length = length;
                    write.phase = Phase::Intent(Box::new(PublishIntent { record: record.to_vec(), publisher }));
                });
            }
        }
        if let Some(replaced) = replaced {
            self.cancel_attempt(replaced);
        }
        Ok(condition)
    }

    pub(crate) fn publish_done(&mut self, key: FileKey, token: &[u8], now_ms: u64) -> Result<Reply, Failure> {
        check_token(token)?;
        if let Some((file, _)) = self.backlog.attempt(key) {
            return self.persist_done(file, token, now_ms);
        }
        if let (None, Some(WriteOutcome::Persisted(to, is_guarded))) =
            (self.files.find(key), self.write_outcomes.get(key))
        {
            return Ok(Reply::Persisted(to, is_guarded));
        }
        let slot = self.files.find_write(&self.write_outcomes, key)?;
        let file = self.files.get(slot);
        let path = self.namespace.path(file.inode);
        if !file.is_unsettled() {
            let text = format!("{path} was published, but the log has no intent for it");
            return Err(Failure::new(Status::Protocol, text));
        }
        let store_path = self.mounts.store_path(file.mount, &path);
        let to = FileKey::of_version(file.mount, store_path, token);

        self.content_changed(file, to, None, now_ms);
        let day_ms = self.time_of_day_ms(now_ms);
        let stored_ms = self.mounts.store_time_ms(file.mount, day_ms);
        let is_guarded = self.entries.stamp_file(file.mount, store_path, token, day_ms, stored_ms);
        if self.tree().replaced_by(file).is_some() {
            self.erasures.erase_replaced(&self.mounts, file, &path, to.of_blocks(is_guarded), now_ms);
        }
        self.reservations.writes.remove(&key);
        self.lineage.path_changed(|| path.clone());
        let WrittenFile { inode, write_type, .. } = file;
        if let Some(old) = self.namespace.links(inode).file {
            self.remove_complete_file(old);
        }
        let file = self.files.remove(slot);
        let ring = self.workers.ring_at(file.epoch);
        self.namespace.relink(inode, |links| links.writer = None);
        self.pending.release_stored_file(&self.namespace, &path);
        self.workers.unpin_ring(file.epoch);
        self.write_outcomes.record(key, WriteOutcome::Persisted(to, is_guarded));
        self.effects.push(match write_type {
            WriteType::Through => Effect::Forget { file: key, ring },
            _ => Effect::Rekey { from: key, to: to.of_blocks(is_guarded), ring },
        });
        Ok(Reply::Persisted(to, is_guarded))
    }

    pub(crate) fn publish_failed(&mut self, key: FileKey) -> Result<Reply, Failure> {
        if let Some((file, _)) = self.backlog.attempt(key) {
            self.backlog.take_attempt(file);
            return Ok(Reply::Done);
        }
        let Some(slot) = self.files.find(key) else { return Ok(Reply::Done) };
        self.tree().check_published(self.files.get(slot))?;
        let is_append = matches!(&self.files.write(slot).phase,
            Phase::Intent(intended) if intended.record.starts_with(&citius_wire::APPEND_RECORD_START));
        // The publisher has checked that nothing is left in the under-store.
        self.files.change(slot, |_, write| write.phase = Phase::Writing);
        self.abort_write(slot, AbortReason::PublishFailed);
        if is_append {
            // A writer that learns of an abort appends again. One that learns nothing first checks the file's version.
            self.write_outcomes.forget_newest(key);
        }
        Ok(Reply::Done)
    }

    /// Aborts a write. Data that it may have staged is recorded until it is cleaned up.
    pub(crate) fn abort_write(&mut self, slot: FileSlot, reason: AbortReason) {
        let file = self.files.get(slot);
        assert!(file.is_leased(), "only a write with a lease can be aborted");
        let WrittenFile { key, inode, epoch, mount, .. } = file;
        let path = self.namespace.path(inode);
        if let Phase::Staging(staged) = &self.files.write(slot).phase {
            let staged = staged.clone();
            let store_path = self.mounts.store_path(mount, &path).to_owned();
            let upload = OrphanedUpload { mount, store_path, record: staged.record, publisher: staged.publisher };
            self.orphaned_uploads.insert(key, upload);
            self.effects.push(Effect::OrphanedUpload(key));
        }
        if self.entries.has_mount(mount)
            && self.pending.replaced_token(&path).is_none()
            && self.namespace.links(inode).file.is_none()
        {
            self.entries.withdraw_entry(mount, self.mounts.store_path(mount, &path));
        }
        self.objects.take_terms(key);
        self.reservations.keep(&self.files, &self.namespace, slot, reason);
        self.files.remove(slot);
        self.effects.push(Effect::Forget { file: key, ring: self.workers.ring_at(epoch) });
        self.workers.unpin_ring(epoch);
        self.write_outcomes.record(key, WriteOutcome::Aborted(reason));
        self.namespace.relink(inode, |links| links.writer = None);
        self.pending.release_stored_file(&self.namespace, &path);
    }

    /// Removes a complete file. The stored version that it was to replace stays with its path.
    pub(crate) fn remove_complete_file(&mut self, slot: FileSlot) {
        self.cancel_attempt(self.files.get(slot).key);
        let file = self.files.remove(slot);
        assert!(file.is_complete());
        self.backlog.remove(file);
        self.effects.push(Effect::Forget { file: file.key, ring: self.workers.ring_at(file.epoch) });
        self.workers.unpin_ring(file.epoch);
        self.namespace.relink(file.inode, |links| links.file = None);
    }
}

/// The refusal for a path that an intent has claimed.
pub(crate) fn claimed_failure(path: &NamespacePath) -> Failure {
    let text = format!("{path} is being created, deleted or renamed by another operation: try again when it is done");
    Failure::new(Status::Unavailable, text)
}

/// The refusal for a path whose publisher may be changing the under-store.
pub(crate) fn publishing_failure(path: &NamespacePath) -> Failure {
    Failure::new(
        Status::Unavailable,
        format!("{path} is being published to its under-store: try again when it is done"),
    )
}

/// The refusal for a path that already exists.
pub(crate) fn exists_failure(path: &NamespacePath) -> Failure {
    Failure::new(Status::AlreadyExists, format!("{path} exists: delete it, or overwrite it"))
}

pub(crate) fn check_record(record: &[u8]) -> Result<(), Failure> {
    if record.len() <= RECORD_BYTES_MAX {
        return Ok(());
    }
    let text = format!("the record of a staged write has {} bytes; the limit is {RECORD_BYTES_MAX}", record.len());
    Err(Failure::invalid(text))
}

pub(crate) fn check_token(token: &[u8]) -> Result<(), Failure> {
    if token.len() <= TOKEN_BYTES_MAX {
        return Ok(());
    }
    let text = format!("a version token has {} bytes; the limit is {TOKEN_BYTES_MAX}", token.len());
    Err(Failure::invalid(text))
}
