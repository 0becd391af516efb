//! Writes a file block by block. The write counts as acknowledged once closing the writer has succeeded.
//!
//! ```text
//! write ──► block i ──full──► Seal at its owner ──► Stage at the publisher ──► …
//! close ──► the last block ──► Publish at the publisher     (cache-through, through)
//!                          ├─► Complete at the master       (must-cache)
//!                          └─► Commit at the workers, then Complete (async-through; each block goes to two workers)
//! ```
//!
//! A small file stays in the buffer until it is closed, and is then sent to each worker in a single request (see
//! `put`). Bytes that another file already has need not be sent (see `reuse`). A draft may change bytes that
//! were sent already (see `rewrite`). The upload to a bucket does not wait for a block to fill (see `parts`).
//!
//! Nothing is guaranteed before [`AsyncWriter::close`] returns. The first failure is final: all later calls return it,
//! the master discards the file, and no reader ever sees a part of it.

mod create;
mod parts;
mod reuse;
mod rewrite;

use crate::client::{AsyncClient, ClientInner};
use crate::cluster::routes::Routes;
use crate::cluster::session::KeptClaim;
use crate::config::{ABORT_TIMEOUT, WRITE_PIECE_BYTES};
use crate::error::Error;
use crate::read::version::Version;
use crate::write::block_writer::{BlockWriter, Target};
use crate::write::publisher::Publisher;
use crate::write::put::put;
use crate::write::replication;
use crate::write::unfinished::Unfinished;
use citius_rpc::{Deadline, Server, Spent, boxed, note_store_wait, yield_now};
use citius_wire::{
    Attributes, CallKind, Closing, Created, FileKey, NamespacePath, ObjectChange, Operation, Outcome, PUT_BYTES_MAX,
    Properties, Published, Status, TRANSFER_BYTES_MAX, WriteTerms, WriteType,
};
use core::fmt;
use core::pin::pin;
use parts::EarlyParts;
use reuse::Reused;
use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

/// Less than the smallest part of a multipart upload.
const EARLY_UPLOAD_BYTES_MIN: u32 = 4 << 20;

/// Options for creating a file.
#[derive(Clone, Copy, Debug, Default)]
pub struct CreateOptions {
    /// Whether to replace an existing file. Readers see the old file until the new one is closed, which replaces it
    /// atomically. Default: false; creating the file then fails with `AlreadyExists`.
    pub overwrite: bool,
    /// Whether to create missing parent directories. Default: false.
    pub parents: bool,
    /// Where the data must be when [`AsyncWriter::close`] returns. Default: cached and in the under-store.
    pub write_type: WriteType,
    /// Block size in bytes, a multiple of 2 MiB; 0 for the default of 64 MiB.
    ///
    /// Once a file is in an under-store, it is always read in blocks of the default size. So with any other size, a
    /// cache-through write that spans several blocks does not fill the cache. The first read does.
    pub block_bytes: u32,
}

/// Describes a file that was written and closed successfully.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    /// The path of the file.
    pub path: String,
    /// Length in bytes.
    pub length: u64,
    /// The version that was created.
    pub version: FileKey,
    /// The write type, which says where the data was when the file was acknowledged.
    pub write_type: WriteType,
    /// The ETag that its bucket has given it, without quotes.
    pub etag: Option<String>,
    /// The properties that say how its bucket has encrypted it.
    pub encryption: Properties,
}

/// Writes one file, from start to end.
///
/// No reader sees the file before [`AsyncWriter::close`] returns. Dropping the writer without closing it discards the
/// file. So does cancelling any of its calls. A buffer around it is not needed.
pub struct AsyncWriter {
    client: Arc<ClientInner>,
    path: NamespacePath,
    created: Created,
    /// Whether the create may be [provisional](Claiming::Provisional).
    is_provisional: bool,
    routes: Arc<Routes>,
    lease: KeptClaim,
    publisher: Publisher,
    /// One writer for each replica of the current block. They are opened once the block's data no longer fits in the
    /// buffer.
    copies: Vec<BlockWriter>,
    index: u32,
    /// Bytes written to this block so far, including those in the buffer.
    block_filled: u32,
    buffer: Vec<u8>,
    length: u64,
    early_parts: EarlyParts,
    reused: Reused,
    /// The pages of the file that have changed since they were sent, by their offsets.
    changed_pages: BTreeSet<u64>,
    /// Whether the workers have all of the content, so that closing only has to tell the master.
    is_with_workers: bool,
    failed: Option<Error>,
    /// Set at the start of each append or close, and cleared when that call succeeds. It thus stays set after a
    /// cancellation, when it is unknown which bytes were written.
    is_interrupted: bool,
    /// Declared after `copies` so that it is dropped later: workers must not receive data once the master has discarded
    /// the file.
    unfinished: Unfinished,
}

impl AsyncWriter {
    /// The path being written.
    pub fn path(&self) -> &NamespacePath {
        &self.path
    }

    /// Identifies this write; see [`AsyncClient::outcome_of_write`].
    pub fn key(&self) -> FileKey {
        self.created.file
    }

    /// The number of bytes written so far.
    pub fn position(&self) -> u64 {
        self.length
    }

    /// Appends all of `bytes` to the file.
    ///
    /// Waits while the worker has no room for the data, or while the under-store is behind by several blocks, for at
    /// most [`Config::transfer_timeout`](crate::Config::transfer_timeout).
    ///
    /// # Errors
    /// The first failure of this writer. All later calls return the same error.
    pub async fn append(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let client = Arc::clone(&self.client);
        let (result, spent) = client.timed(pin!(self.fill_blocks(bytes))).await;
        client.count_write(&self.path, spent, if result.is_ok() { bytes.len() } else { 0 });
        result
    }

    async fn fill_blocks(&mut self, mut bytes: &[u8]) -> Result<(), Error> {
        while !bytes.is_empty() {
            self.check_failure()?;
            let room = (self.created.block_bytes - self.block_filled) as usize;
            let (part, rest) = bytes.split_at(bytes.len().min(room));
            self.is_interrupted = true;
            if self.reused.has_unread() {
                let result = self.send_unread().await;
                self.record_failure(result).await?;
                self.is_interrupted = true;
            }
            let result = self.fill_block(part).await;
            self.record_failure(result).await?;
            bytes = rest;
        }
        Ok(())
    }

    /// Completes the file. When this returns, the data is where the write type requires it, and readers see the file.
    ///
    /// Gives up after [`Config::transfer_timeout`](crate::Config::transfer_timeout) without progress.
    ///
    /// # Errors
    /// The first failure of this writer. The file is then not acknowledged. It is discarded, unless it was already
    /// complete when the failure occurred.
    pub async fn close(self) -> Result<Written, Error> {
        self.close_with(&[]).await
    }

    /// Appends `last` and closes the file. If that is all of a small file, it is sent without a copy.
    async fn close_with(mut self, last: &[u8]) -> Result<Written, Error> {
        let written = self.complete(last, Attributes::default()).await;
        self.discard().await;
        written
    }

    /// Whether `more` bytes take the file past the length from which its upload may begin before the close.
    pub(crate) fn starts_upload(&self, more: usize) -> bool {
        let threshold = self.created.block_bytes.min(EARLY_UPLOAD_BYTES_MIN).into();
        self.created.write_type.is_persisted_at_close()
            && (self.length + 1..=self.length + more as u64).contains(&threshold)
    }

    pub(crate) fn write_type(&self) -> WriteType {
        self.created.write_type
    }

    /// Whether no file existed at the path when the write began. This is known only if the write was created with
    /// non-default `WriteTerms`.
    pub fn is_new_file(&self) -> bool {
        self.created.is_new_file
    }

    /// Whether the masters treat the write as [tentative](WriteTerms::is_tentative), so that a conflicting change
    /// cancels it.
    pub fn is_tentative(&self) -> bool {
        self.created.is_tentative
    }

    /// Replaces the precondition, attributes and properties of the write. If the upload has already begun, the object
    /// in the bucket keeps the metadata given earlier.
    ///
    /// # Errors
    /// As [`WriteTerms`] says; `Aborted` if the write has ended.
    pub async fn set_terms(&mut self, terms: WriteTerms) -> Result<(), Error> {
        self.created.metadata = None;
        AsyncClient(Arc::clone(&self.client)).change_objects(ObjectChange::SetTerms(self.key(), terms)).await
    }

    /// Sets the properties of the new file, and clears the write's other `WriteTerms`.
    pub(crate) async fn set_properties(&mut self, properties: Properties) -> Result<(), Error> {
        self.set_terms(WriteTerms { properties, ..WriteTerms::default() }).await
    }

    /// Discards the file, and waits briefly until its path is free. Dropping the writer does the same in the
    /// background.
    pub async fn abort(mut self) {
        self.discard().await;
    }

    /// As [`AsyncWriter::abort`], but the name of an exclusive create stays reserved, so that the caller can retry with
    /// a new writer.
    pub(crate) async fn abort_for_restart(mut self) {
        self.copies.clear();
        self.unfinished.discard_by(|file| Operation::RestartWrite { file }).await;
    }

    /// As [`AsyncWriter::close_with`], with further attributes. It is left to the caller to discard the file after a
    /// failure.
    #[boxed]
    pub(crate) async fn complete(&mut self, last: &[u8], attributes: Attributes) -> Result<Written, Error> {
        let content = self.end_content(last).await?;
        self.is_interrupted = true;
        let (result, spent) = Arc::clone(&self.client).timed(self.finish(content.as_deref(), attributes)).await;
        self.client.count_at(CallKind::Close, self.path.as_str(), spent);
        let Published { file: version, etag, encryption, .. } = self.record_failure(result).await?;
        self.unfinished.keep();
        Ok(Written {
            path: self.path.to_string(),
            length: self.length,
            version,
            write_type: self.created.write_type,
            etag,
            encryption,
        })
    }

    /// Sends all remaining content to the workers, for a file whose close does not wait for the under-store. Closing
    /// the file afterwards takes only one entry in the master's log.
    pub(crate) async fn prepare_close(&mut self) -> Result<(), Error> {
        let content = self.end_content(&[]).await?;
        self.is_interrupted = true;
        let (result, spent) = Arc::clone(&self.client).timed(self.leave_with_workers(content.as_deref())).await;
        self.client.count_at(CallKind::Close, self.path.as_str(), spent);
        self.record_failure(result).await
    }

    /// The request that closes the file, once the workers have its content. It fails unless the write `after` is closed.
    pub(crate) fn closing(&self, attributes: &Attributes, after: Option<FileKey>) -> Operation {
        let attributes = (!attributes.is_empty()).then(|| Box::new(attributes.clone()));
        Operation::Complete { file: self.created.file, length: self.length, attributes, after }
    }

    /// Records that the master has accepted that request.
    pub(crate) fn note_closed(&mut self) {
        self.unfinished.keep();
    }

    /// Has the master log a [provisional](Claiming::Provisional) create. Returns whether the write is now certain to
    /// outlast a change of leader.
    #[boxed]
    pub(crate) async fn confirm(&self) -> bool {
        let ask = || self.client.execute(Operation::PersistedKey { file: self.key() }, self.client.deadline());
        !self.is_provisional || ask().await.is_err_and(|error| error.status() == Status::FileBusy)
    }

    /// Makes all later calls fail, as if a call had been cancelled.
    pub(crate) fn mark_interrupted(&mut self) {
        self.is_interrupted = true;
    }

    /// Discards the file, unless it is complete.
    #[boxed]
    pub(crate) async fn discard(&mut self) {
        self.copies.clear();
        self.unfinished.discard().await;
    }

    /// Has the under-store copy `source` as the whole content of the file. If the copy fails, `close` reports the
    /// error.
    async fn copy(&mut self, source: &Version, should_continue: &impl Fn() -> bool) {
        debug_assert_eq!(self.length, 0);
        let Self { client, routes, created, lease, publisher, .. } = self;
        let target = Target { client, routes, created };
        let access = source.access();
        let should_continue = || should_continue() && lease.lost().is_none();
        let mut copied = publisher.copy(target, &access.capability, &should_continue).await;
        if copied.as_ref().is_err_and(|error| error.status() == Status::CapabilityExpired) {
            copied = match source.renew(client, &access, client.deadline()).await {
                Ok(()) => publisher.copy(target, &source.access().capability, &should_continue).await,
                failed => failed,
            };
        }
        let copied = copied.map_err(|error| lease.lost().unwrap_or(error));
        drop(self.record_failure(copied).await);
        self.length = source.info.length;
    }

    /// Writes bytes that fit into the current block, and ends the block when it is full.
    async fn fill_block(&mut self, mut bytes: &[u8]) -> Result<(), Error> {
        if self.is_with_workers || self.length < u64::from(self.index) * u64::from(self.created.block_bytes) {
            return Err(Error::new(Status::InvalidArgument, "the file has all of its content: close it"));
        }
        // Use the long deadline, because the worker may have no room until other writers' blocks have reached their
        // under-store.
        let deadline = self.client.transfer_deadline();
        self.block_filled += bytes.len() as u32;
        self.length += bytes.len() as u64;
        while !bytes.is_empty() {
            if self.is_mapped() {
                debug_assert!(self.buffer.is_empty());
                self.send(bytes, true, deadline).await?;
                break;
            }
            if self.buffer.is_empty() && bytes.len() >= WRITE_PIECE_BYTES {
                // This write may be a whole `must-cache` file. Sending it in one frame tells the worker how much memory
                // to allocate.
                let is_whole = self.created.write_type == WriteType::MustCache
                    && self.length == bytes.len() as u64
                    && self.length <= TRANSFER_BYTES_MAX.into();
                let (piece, rest) = bytes.split_at(if is_whole { bytes.len() } else { WRITE_PIECE_BYTES });
                self.send(piece, true, deadline).await?;
                bytes = rest;
                // Let other tasks run, because this loop never waits while the worker keeps accepting bytes.
                yield_now().await;
                continue;
            }
            let (part, rest) = bytes.split_at(bytes.len().min(WRITE_PIECE_BYTES - self.buffer.len()));
            self.buffer.extend_from_slice(part);
            bytes = rest;
            if self.buffer.len() == WRITE_PIECE_BYTES {
                self.flush_buffer(true, deadline).await?;
            }
        }
        if self.block_filled == self.created.block_bytes {
            self.end_block().await?;
        }
        Ok(())
    }

    /// Whether all copies of the current block are mapped, so that small writes need no buffering.
    fn is_mapped(&self) -> bool {
        !self.copies.is_empty() && self.copies.iter().all(BlockWriter::is_mapped)
    }

    /// Sends bytes to all replicas of the current block, and first opens them on their workers if needed. `use_map`
    /// allows newly opened replicas to be written through mapped memory.
    #[boxed]
    async fn send(&mut self, bytes: &[u8], use_map: bool, deadline: Deadline) -> Result<(), Error> {
        let is_early = self.uploads_parts_early();
        let Self { client, routes, created, copies, index, block_filled, early_parts, .. } = self;
        if !copies.is_empty() {
            for copy in copies {
                copy.append(client, bytes, deadline).await?;
            }
            return self.report_parts(deadline).await;
        }
        // Map a block only once the file has proved to be large, because a mapped block takes all of its memory at once
        // and cannot be spilled to disk.
        let is_large = *index > 0 || *block_filled >= created.block_bytes / 2;
        let is_fast = early_parts.open_block(client.config.runtime.now());
        let use_map = use_map && is_large && (is_fast || !is_early) && client.config.map;
        for holder in replication::holders(routes, created, *index)? {
            // Workers grant memory when the first bytes arrive. Wait for the previous worker's grant before asking the
            // next worker. All writers thus take memory in the same order, and cannot deadlock.
            if let Some(previous) = copies.last_mut() {
                previous.flush(client, deadline).await?;
            }
            let target = Target { client, routes, created };
            let mut copy = BlockWriter::open(target, holder, *index, use_map, deadline).await?;
            copy.append(client, bytes, deadline).await?;
            copies.push(copy);
        }
        Ok(())
    }

    async fn flush_buffer(&mut self, use_map: bool, deadline: Deadline) -> Result<(), Error> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let buffer = core::mem::take(&mut self.buffer);
        let result = self.send(&buffer, use_map, deadline).await;
        self.buffer = buffer;
        self.buffer.clear();
        result
    }

    /// Seals the current block and, if the write type requires it, starts its upload to the under-store. The next write
    /// starts a new block.
    #[boxed]
    async fn end_block(&mut self) -> Result<(), Error> {
        // Use the long deadline, because the last writes of a block may have to wait for memory too.
        let deadline = self.client.transfer_deadline();
        self.flush_buffer(false, deadline).await?;
        if !self.reused.forget_unread() && self.copies.is_empty() {
            return Err(Error::new(Status::Internal, "tried to seal a block without data"));
        }
        for copy in self.copies.drain(..) {
            let length = copy.seal(&self.client).await?;
            debug_assert_eq!(length, self.block_filled);
        }
        if self.created.write_type.is_persisted_at_close() {
            let target = Target { client: &self.client, routes: &self.routes, created: &self.created };
            self.publisher.stage(target, self.index, self.block_filled, self.reused.take_ranges()).await?;
        }
        self.block_filled = 0;
        self.index = self.index.checked_add(1).ok_or_else(|| {
            Error::new(Status::InvalidArgument, "the file has too many blocks: use a larger block size")
        })?;
        Ok(())
    }

    /// Whether the close sends the whole file with a single put, if the file ends at `length`.
    pub(crate) fn can_put(&self, length: u64) -> bool {
        self.buffer.len() as u64 == self.length && length <= PUT_BYTES_MAX as u64
    }

    /// Takes the last bytes of the file. Returns its content, which is then not sent yet, if that fits into a single put.
    async fn end_content<'a>(&mut self, last: &'a [u8]) -> Result<Option<Cow<'a, [u8]>>, Error> {
        self.check_failure()?;
        if self.has_changes() {
            return Err(Error::new(Status::Internal, "tried to close a file whose changes were not sent"));
        }
        if self.length == 0 && !last.is_empty() && !self.is_with_workers && self.can_put(last.len() as u64) {
            self.length = last.len() as u64;
            self.client.count_write(&self.path, Spent::default(), last.len());
            return Ok(Some(last.into()));
        }
        if !last.is_empty() {
            self.append(last).await?;
        }
        Ok(self.can_put(self.length).then(|| core::mem::take(&mut self.buffer).into()))
    }

    /// Publishes the file, or leaves it with the workers and tells the master. `content` is from `end_content`.
    #[boxed]
    async fn finish(&mut self, content: Option<&[u8]>, attributes: Attributes) -> Result<Published, Error> {
        if self.created.write_type.is_persisted_at_close() {
            return self.deliver(content, attributes).await;
        }
        self.leave_with_workers(content).await?;
        match self.client.execute(self.closing(&attributes, None), self.client.deadline()).await? {
            Outcome::Done => Ok(Published::of(self.created.file)),
            _ => Err(self.client.protocol_error("its reply to completing a file is of another kind")),
        }
    }

    #[boxed]
    async fn leave_with_workers(&mut self, content: Option<&[u8]>) -> Result<(), Error> {
        if core::mem::replace(&mut self.is_with_workers, true) {
            return Ok(());
        }
        self.send_patches().await?;
        self.deliver(content, Attributes::default()).await.map(drop)
    }

    /// Sends what the workers still lack, and has them keep the file as its write type requires.
    async fn deliver(&mut self, content: Option<&[u8]>, attributes: Attributes) -> Result<Published, Error> {
        if self.block_filled > 0 && content.is_none() {
            self.end_block().await?;
        }
        let is_stored = self.created.write_type.is_persisted_at_close();
        let closing = Closing { attributes, metadata: self.created.metadata.take().filter(|_| is_stored) };
        let target = Target { client: &self.client, routes: &self.routes, created: &self.created };
        let published = Published::of(self.created.file);
        match (content, self.created.write_type) {
            (Some(content), _) => put(target, content, closing).await.inspect(|_| {
                if is_stored {
                    note_store_wait(Server::Worker, u64::MAX);
                }
            }),
            (None, WriteType::MustCache) => Ok(published),
            (None, WriteType::AsyncThrough) => replication::commit(target, self.index).await.map(|()| published),
            (None, _) => self.publisher.publish(target, self.length, closing).await,
        }
    }

    /// The error that ended this writer, if any.
    pub(crate) fn check_failure(&mut self) -> Result<(), Error> {
        if self.failed.is_none() {
            let cancelled = || Error::new(Status::Aborted, "an earlier write was interrupted: write the file again");
            let failure = self.lease.lost().or_else(|| self.is_interrupted.then(cancelled));
            self.failed = failure.map(|error| error.with_path(&self.path));
        }
        self.failed.clone().map_or(Ok(()), Err)
    }

    /// Records the result of a step. An error fails the writer permanently.
    async fn record_failure<T>(&mut self, result: Result<T, Error>) -> Result<T, Error> {
        let mut error = match result {
            Ok(result) => {
                self.is_interrupted = false;
                return Ok(result);
            }
            Err(error) => error,
        };
        // `NotFound` may only be a side effect of the master having aborted the write, so ask the master for the real
        // reason.
        if error.status() == Status::NotFound
            && let Some(abort) = abort_reason(&self.client, self.created.file).await
        {
            error = Error::new(Status::Aborted, format!("{abort} ({error})"));
        }
        Err(self.failed.get_or_insert(error.with_path(&self.path)).clone())
    }
}

/// Asks the master whether it has aborted a write, or does not know it.
#[boxed]
async fn abort_reason(client: &ClientInner, file: FileKey) -> Option<Error> {
    let outcome = client.execute(Operation::PersistedKey { file }, client.deadline_after(ABORT_TIMEOUT)).await;
    outcome.err().filter(|error| matches!(error.status(), Status::Aborted | Status::NotFound))
}

impl fmt::Debug for AsyncWriter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Writer({}, {} bytes so far)", self.path, self.length)
    }
}
