//! Commands for writes, from create to the end.

use super::State;
use super::command::{Caller, Create, Reply};
use super::conditions::PersistCondition;
use super::file_table::FileSlot;
use super::files::{
    AbortReason, OrphanedUpload, Phase, Progress, PublishIntent, RECORD_BYTES_MAX, StagedWrite, TOKEN_BYTES_MAX,
    WRITES_MAX, WorkerIncarnation, Write, WriteOutcome, WrittenFile,
};
use super::namespace::INODES_MAX;
use citius_wire::{Attributes, ClientId, Failure, FileKey, NamespacePath, SharedLimit, Status, WriteType, units};

impl State {
    pub(super) fn create(
        &mut self,
        create: &Create,
        caller: Option<Caller>,
        holder: Option<ClientId>,
        now_ms: u64,
    ) -> Result<Reply, Failure> {
        let refuse = |status, text: String| Err(Failure::new(status, text));
        let path = NamespacePath::parse(&create.path)?;
        let Some(caller) = caller else {
            return refuse(Status::InvalidArgument, format!("only a client can write {path}: send the command as one"));
        };
        check_token(create.replaces.as_deref().unwrap_or_default())?;
        self.check_create(create.block_bytes, &path)?;
        let inode = self.find_writable(&path, create.mount)?;
        self.check_file_caught_up(&path, create.write_type)?;
        let mut expired = None;
        if let Some(inode) = inode {
            let links = self.namespace.links(inode);
            if links.mount.is_some() || self.namespace.has_children(inode) {
                return refuse(Status::IsADirectory, format!("{path} is a directory: write to a name inside it"));
            }
            if links.claim.is_some() {
                return Err(claimed_failure(&path));
            }
            if let Some(slot) = links.writer {
                let writer = self.files.get(slot);
                let write = self.files.write(slot);
                if writer.key == create.file && write.client == caller.client {
                    return Ok(Reply::Created { file: writer.key, epoch: writer.epoch });
                }
                if !writer.is_leased() || now_ms < write.lease_until_ms {
                    return Err(self.busy_failure(slot, &path, now_ms));
                }
                expired = Some(slot);
            }
            if links.file.is_some() && !create.overwrite {
                return Err(exists_failure(&path));
            }
        }
        if create.replaces.is_some() && !create.overwrite {
            return Err(exists_failure(&path));
        }
        self.reservations.check_not_kept(path.as_str(), &[caller.client, holder.unwrap_or(caller.client)], now_ms)?;
        self.check_room(create.file, expired.is_some())?;
        if let Some(terms) = &create.terms {
            let replaced = self.version_at(create.mount, &path, create.replaces.as_deref());
            self.check_terms(create.mount, &path, terms, replaced)?;
        }

        self.reservations.kept.remove(path.as_str());
        if let Some(slot) = expired {
            self.abort_write(slot, AbortReason::LeaseExpired);
        }
        let epoch = self.workers.pin_current_ring();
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
        let write = Write {
            client: caller.client,
            lease_until_ms: now_ms + u64::from(create.lease_ms),
            overwrite: create.overwrite,
            replaces: create.replaces.as_deref().map(Box::from),
            phase: Phase::Writing,
        };
        let slot = self.files.insert(file, write);
        self.namespace.relink(inode, |links| links.writer = Some(slot));
        if let Some(terms) = &create.terms {
            self.accept_terms(file, terms, now_ms);
        }
        Ok(Reply::Created { file: create.file, epoch })
    }

    pub(super) fn check_create(&self, block_bytes: u32, path: &NamespacePath) -> Result<(), Failure> {
        if !units::is_block_bytes(block_bytes) {
            let text = format!(
                "blocks cannot have {block_bytes} bytes: the size must be a multiple of {} bytes, from {} to {} bytes",
                units::PAGE_BYTES,
                units::BLOCK_BYTES_MIN,
                units::BLOCK_BYTES_MAX
            );
            return Err(Failure::new(Status::InvalidArgument, text));
        }
        if self.workers.ring().members.is_empty() {
            let text = format!("cannot write {path}: no worker is registered; start one with `citius worker`");
            return Err(Failure::new(Status::Unavailable, text));
        }
        Ok(())
    }

    pub(super) fn check_room(&self, key: FileKey, replaces_expired: bool) -> Result<(), Failure> {
        let is_used = self.files.find(key).is_some() || self.write_outcomes.get(key).is_some();
        if is_used || self.orphaned_uploads.contains_key(&key) || self.backlog.attempt(key).is_some() {
            return Err(Failure::new(
                Status::InvalidArgument,
                format!("file key {key} was used before: generate another"),
            ));
        }
        self.check_share(SharedLimit::Writes, 1)?;
        self.check_share(SharedLimit::UnpersistedFiles, 1)?;
        let writes = self.files.writes_count() + self.backlog.attempts().len();
        if writes + self.orphaned_uploads.len() >= WRITES_MAX && !replaces_expired {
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

    pub(super) fn renew(
        &mut self,
        key: FileKey,
        caller: Option<Caller>,
        lease_until_ms: u64,
    ) -> Result<Reply, Failure> {
        if self.reservations.renew(key, caller, lease_until_ms) {
            return Ok(Reply::Done);
        }
        let slot = self.find_write(key)?;
        self.check_writer(slot, caller)?;
        // A reserved name needs its lease again if the publication fails.
        if self.files.get(slot).is_leased() || self.has_reserved_name(key) {
            self.files.change(slot, |_, write| write.lease_until_ms = lease_until_ms.max(write.lease_until_ms));
        }
        Ok(Reply::Done)
    }

    pub(super) fn complete(
        &mut self,
        key: FileKey,
        length: u64,
        attributes: Option<&Attributes>,
        caller: Option<Caller>,
        now_ms: u64,
    ) -> Result<Reply, Failure> {
        let slot = self.find_write(key)?;
        self.check_writer(slot, caller)?;
        let file = self.files.get(slot);
        let path = || self.namespace.path(file.inode);
        if file.write_type.is_persisted_at_close() {
            let text = format!("{} has the write type {}: publish it instead", path(), file.write_type.name());
            return Err(Failure::new(Status::InvalidArgument, text));
        }
        if file.is_complete() {
            if file.length == length {
                return Ok(Reply::Done);
            }
            let text = format!("{} was closed with {} bytes; its length cannot become {length}", path(), file.length);
            return Err(Failure::new(Status::InvalidArgument, text));
        }
        let blocks = self.check_length(file, length)?;
        let is_async = file.write_type == WriteType::AsyncThrough;
        if self.workers.is_any_owner_gone(file.epoch, file.place, blocks)
            || is_async && self.workers.is_any_replica_gone(file.epoch, file.place, blocks)
        {
            let text =
                format!("a worker with blocks of {} has left the cluster before the close: write it again", path());
            return Err(Failure::new(Status::Aborted, text));
        }
        self.check_not_persisting(file.inode)?;
        // The bucket is catching up with the removal of an earlier file.
        if self.namespace.links(file.inode).claim.is_some() {
            return Err(claimed_failure(&path()));
        }
        self.add_to_terms(file, attributes)?;

        let modified_ms = self.time_of_day_ms(now_ms);
        self.content_changed(file, key, Some(modified_ms), now_ms);
        self.reservations.writes.remove(&key);
        let inode = file.inode;
        let replaced = self.complete_file_at(inode).and_then(|old| self.backlog.get(old.key));
        let since_ms = replaced.map_or(now_ms, |entry| entry.since_ms);
        if let Some(old) = self.namespace.links(inode).file {
            self.remove_complete_file(old);
        }
        let removed = match self.deferred.is_empty() {
            true => None,
            false => self.take_removed_version(self.namespace.path(inode).as_str()),
        };
        let replaces = removed.as_deref().or(self.files.write(slot).replaces.as_deref());
        self.put_condition(key, PersistCondition::replacing(replaces));
        let slot = self.files.complete(slot, WrittenFile { length, modified_ms, ..file });
        self.namespace.relink(inode, |links| (links.file, links.writer) = (Some(slot), None));
        self.lineage.path_changed(|| self.namespace.path(inode));
        if is_async || self.is_on_draining_worker(self.files.get(slot)) {
            self.add_to_backlog(self.files.get(slot), since_ms);
        }
        Ok(Reply::Done)
    }

    pub(super) fn abort(
        &mut self,
        key: FileKey,
        reason: AbortReason,
        caller: Option<Caller>,
        now_ms: u64,
    ) -> Result<Reply, Failure> {
        // A write that is already gone needs no abort.
        let Some(slot) = self.files.find(key) else {
            if reason == AbortReason::Writer {
                self.reservations.release(key, caller);
            }
            return Ok(Reply::Done);
        };
        self.check_writer(slot, caller)?;
        let file = self.files.get(slot);
        let path = || self.namespace.path(file.inode);
        if file.is_complete() {
            let text = format!("{} is complete: delete it instead", path());
            return Err(Failure::new(Status::InvalidArgument, text));
        }
        if file.is_unsettled() {
            return Err(publishing_failure(&path()));
        }
        if reason == AbortReason::LeaseExpired && now_ms < self.files.write(slot).lease_until_ms {
            let text = format!("the writer of {} has renewed its lease", path());
            return Err(Failure::new(Status::FileBusy, text));
        }
        self.abort_write(slot, reason);
        Ok(Reply::Done)
    }

    pub(super) fn stage_started(
        &mut self,
        key: FileKey,
        record: &[u8],
        publisher: Option<WorkerIncarnation>,
    ) -> Result<Reply, Failure> {
        check_record(record)?;
        if let Some((file, _)) = self.backlog.attempt(key) {
            return Ok(self.persist_staged(file, record));
        }
        let slot = self.find_write(key)?;
        let file = self.files.get(slot);
        self.check_published(file)?;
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

    pub(super) fn publish_intent(
        &mut self,
        key: FileKey,
        length: u64,
        record: &[u8],
        publisher: WorkerIncarnation,
        attributes: Option<&Attributes>,
    ) -> Result<Reply, Failure> {
        check_record(record)?;
        if let Some((file, _)) = self.backlog.attempt(key) {
            return self.persist_intent(file, record, publisher);
        }
        let slot = self.find_write(key)?;
        let file = self.files.get(slot);
        self.check_published(file)?;
        self.check_length(file, length)?;
        self.check_not_persisting(file.inode)?;
        let replaced = self.complete_file_at(file.inode).map(|old| old.key);
        let condition = Reply::Condition { replaces: self.files.write(slot).replaces.as_deref().map(Vec::from) };
        match &self.files.write(slot).phase {
            Phase::Intent(intent)
                if intent.publisher == publisher && intent.record == record && file.length == length => {}
            Phase::Intent(_) => return Err(publishing_failure(&self.namespace.path(file.inode))),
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
                self.narrow_rights(file);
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

    pub(super) fn publish_done(&mut self, key: FileKey, token: &[u8], now_ms: u64) -> Result<Reply, Failure> {
        check_token(token)?;
        if let Some((file, _)) = self.backlog.attempt(key) {
            return self.persist_done(file, token, now_ms);
        }
        if let (None, Some(WriteOutcome::Persisted(to))) = (self.files.find(key), self.write_outcomes.get(key)) {
            return Ok(Reply::Persisted(to));
        }
        let slot = self.find_write(key)?;
        let file = self.files.get(slot);
        let path = self.namespace.path(file.inode);
        if !file.is_unsettled() {
            let text = format!("{path} was published, but the log has no intent for it");
            return Err(Failure::new(Status::Protocol, text));
        }
        let store_path = self.store_path(file.mount, &path);
        let to = FileKey::of_version(file.mount, store_path, token);

        self.content_changed(file, to, None, now_ms);
        self.stamp_file(file.mount, store_path, token, self.time_of_day_ms(now_ms), now_ms);
        self.reservations.writes.remove(&key);
        self.lineage.path_changed(|| path.clone());
        let inode = file.inode;
        if let Some(old) = self.namespace.links(inode).file {
            self.remove_complete_file(old);
        }
        let file = self.files.remove(slot);
        self.namespace.relink(inode, |links| links.writer = None);
        self.workers.unpin_ring(file.epoch);
        self.write_outcomes.record(key, WriteOutcome::Persisted(to));
        Ok(Reply::Persisted(to))
    }

    pub(super) fn publish_failed(&mut self, key: FileKey) -> Result<Reply, Failure> {
        if let Some((file, _)) = self.backlog.attempt(key) {
            self.backlog.take_attempt(file);
            return Ok(Reply::Done);
        }
        let Some(slot) = self.files.find(key) else { return Ok(Reply::Done) };
        self.check_published(self.files.get(slot))?;
        // The publisher has checked that nothing is left in the under-store.
        self.files.change(slot, |_, write| write.phase = Phase::Writing);
        self.abort_write(slot, AbortReason::PublishFailed);
        Ok(Reply::Done)
    }

    pub(super) fn abort_write(&mut self, slot: FileSlot, reason: AbortReason) {
        let file = self.files.get(slot);
        assert!(file.is_leased(), "only a write with a lease can be aborted");
        let key = file.key;
        let inode = file.inode;
        let epoch = file.epoch;
        let mount = file.mount;
        if let Phase::Staging(staged) = &self.files.write(slot).phase {
            let staged = staged.clone();
            let path = self.namespace.path(inode);
            let store_path = self.store_path(mount, &path).to_owned();
            let upload = OrphanedUpload { mount, store_path, record: staged.record, publisher: staged.publisher };
            self.orphaned_uploads.insert(key, upload);
        }
        if self.has_attributes(mount)
            && self.files.write(slot).replaces.is_none()
            && self.namespace.links(inode).file.is_none()
        {
            let path = self.namespace.path(inode);
            self.entries.change(mount, self.store_path(mount, &path), |entry| entry.attributes = None);
        }
        self.objects.take_terms(key);
        self.keep_reserved_name(slot, reason);
        self.files.remove(slot);
        self.workers.unpin_ring(epoch);
        self.write_outcomes.record(key, WriteOutcome::Aborted(reason));
        self.namespace.relink(inode, |links| links.writer = None);
    }

    pub(super) fn remove_complete_file(&mut self, slot: FileSlot) {
        self.cancel_attempt(self.files.get(slot).key);
        let file = self.files.remove(slot);
        assert!(file.is_complete());
        self.backlog.remove(file);
        self.conditions.remove(&file.key);
        self.sources.remove(file.key);
        self.workers.unpin_ring(file.epoch);
        self.namespace.relink(file.inode, |links| links.file = None);
    }

    pub(super) fn find_write(&self, key: FileKey) -> Result<FileSlot, Failure> {
        self.files.find(key).ok_or_else(|| match self.write_outcomes.get(key) {
            Some(WriteOutcome::Aborted(reason)) => {
                Failure::new(Status::Aborted, format!("the write was aborted: {}; write the file again", reason.text()))
            }
            Some(WriteOutcome::Persisted(to)) => {
                Failure::new(Status::InvalidArgument, format!("the file is already persisted, as {to}"))
            }
            Some(WriteOutcome::Recomputed(_)) | None => Failure::new(
                Status::Aborted,
                format!("no file {key} is being written: the write was aborted or the file deleted; write it again"),
            ),
        })
    }

    pub(super) fn check_writer(&self, slot: FileSlot, caller: Option<Caller>) -> Result<(), Failure> {
        let file = self.files.get(slot);
        if file.is_complete() || caller.is_none_or(|caller| caller.client == self.files.write(slot).client) {
            return Ok(());
        }
        let text = format!("another client is writing {}", self.namespace.path(file.inode));
        Err(Failure::new(Status::PermissionDenied, text))
    }

    fn check_published(&self, file: WrittenFile) -> Result<(), Failure> {
        if file.write_type.is_persisted_at_close() {
            return Ok(());
        }
        let text = format!(
            "{} is {}, so its writer does not publish it: complete it instead",
            self.namespace.path(file.inode),
            file.write_type.name()
        );
        Err(Failure::new(Status::InvalidArgument, text))
    }

    fn check_length(&self, file: WrittenFile, length: u64) -> Result<u32, Failure> {
        file.block_count(length).ok_or_else(|| {
            let text = format!(
                "{} would have more than {} blocks with {length} bytes: write it with larger blocks",
                self.namespace.path(file.inode),
                u32::MAX
            );
            Failure::new(Status::InvalidArgument, text)
        })
    }

    pub(super) fn busy_failure(&self, writer: FileSlot, path: &NamespacePath, now_ms: u64) -> Failure {
        let write = self.files.write(writer);
        if self.files.get(writer).is_unsettled() {
            return Failure::new(
                Status::FileBusy,
                format!("another write of {path} is being published: try again when it is done"),
            );
        }
        let left_s = write.lease_until_ms.saturating_sub(now_ms).div_ceil(1000);
        let text = format!(
            "client {} is writing {path}: wait until it closes the file, or {left_s} s if the client is gone",
            write.client
        );
        Failure::new(Status::FileBusy, text)
    }
}

pub(super) fn claimed_failure(path: &NamespacePath) -> Failure {
    let text = format!("{path} is being created, deleted or renamed by another operation: try again when it is done");
    Failure::new(Status::Unavailable, text)
}

pub(super) fn publishing_failure(path: &NamespacePath) -> Failure {
    Failure::new(
        Status::Unavailable,
        format!("{path} is being published to its under-store: try again when it is done"),
    )
}

pub(super) fn exists_failure(path: &NamespacePath) -> Failure {
    Failure::new(Status::AlreadyExists, format!("{path} exists: delete it, or overwrite it"))
}

pub(super) fn check_record(record: &[u8]) -> Result<(), Failure> {
    if record.len() <= RECORD_BYTES_MAX {
        return Ok(());
    }
    let text = format!("the record of a staged write has {} bytes; the limit is {RECORD_BYTES_MAX}", record.len());
    Err(Failure::new(Status::InvalidArgument, text))
}

pub(super) fn check_token(token: &[u8]) -> Result<(), Failure> {
    if token.len() <= TOKEN_BYTES_MAX {
        return Ok(());
    }
    let text = format!("a version token has {} bytes; the limit is {TOKEN_BYTES_MAX}", token.len());
    Err(Failure::new(Status::InvalidArgument, text))
}
