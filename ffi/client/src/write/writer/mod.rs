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
//! `put`). Bytes that another file already has need not be sent (see `reuse`).
//!
//! Nothing is guaranteed before [`AsyncWriter::close`] returns. The first failure is final: all later calls return it,
//! the master discards the file, and no reader ever sees a part of it.

mod reuse;

use crate::client::{AsyncClient, ClientInner};
use crate::cluster::retry::Retry;
use crate::cluster::routes::Routes;
use crate::cluster::session::KeptClaim;
use crate::config::{ABORT_TIMEOUT, WRITE_PIECE_BYTES};
use crate::error::Error;
use crate::namespace::parse_path;
use crate::read::file::AsyncFile;
use crate::read::version::Version;
use crate::transfer::copy::CopyTarget;
use crate::write::block_writer::{BlockWriter, Target};
use crate::write::publisher::Publisher;
use crate::write::put::put;
use crate::write::replication;
use crate::write::unfinished::{self, Unfinished};
use citius_rpc::{Deadline, Server, Spent, boxed, note_store_wait, yield_now};
use citius_wire::units::is_block_bytes;
use citius_wire::{
    Attributes, CallKind, Claim, Claiming, Closing, Created, FileKey, MountId, NamespacePath, ObjectChange, Operation,
    Outcome, PUT_BYTES_MAX, Persistence, Properties, Published, Status, TRANSFER_BYTES_MAX, WriteTerms, WriteType,
};
use core::fmt;
use core::pin::pin;
use parking_lot::Mutex;
use reuse::Reused;
use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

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
    reused: Reused,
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

impl AsyncClient {
    /// Creates a file for writing. Waits until the master answers, for at most
    /// [`Config::timeout`](crate::Config::timeout). An `async-through` file also waits while the backlog of its
    /// mount is full, for at most [`Config::wait_timeout`](crate::Config::wait_timeout), and then fails with `Busy`.
    ///
    /// # Errors
    /// `AlreadyExists` if the path exists and `overwrite` is false, `FileBusy` if another writer has the path,
    /// `ReadOnly` if the mount is read-only, `Unsupported` if the path is a symbolic link or leads through one in a
    /// bucket, or another status that the master returns.
    pub async fn create(&self, path: &str, options: CreateOptions) -> Result<AsyncWriter, Error> {
        self.create_with(path, options, &WriteTerms::default()).await
    }

    /// As [`AsyncClient::create`], with a precondition, attributes and properties for the file, which are sent in the
    /// same request.
    ///
    /// # Errors
    /// As `create`, and as described for [`WriteTerms`] and [`AsyncClient::set_attributes`].
    pub async fn create_with(
        &self,
        path: &str,
        options: CreateOptions,
        terms: &WriteTerms,
    ) -> Result<AsyncWriter, Error> {
        self.create_claiming(path, options, terms, Claiming::Logged).await
    }

    /// As [`AsyncClient::create_with`], and says how firmly the name is taken.
    pub(crate) async fn create_claiming(
        &self,
        path: &str,
        options: CreateOptions,
        terms: &WriteTerms,
        claiming: Claiming,
    ) -> Result<AsyncWriter, Error> {
        let terms = (*terms != WriteTerms::default()).then_some(terms);
        let mut may_give_way = true;
        loop {
            let path = parse_path(path)?;
            let CreateOptions { overwrite, parents, write_type, block_bytes } = options;
            let terms = terms.cloned().map(Box::new);
            let create = Operation::Create {
                path: path.to_string(),
                overwrite,
                parents,
                write_type,
                block_bytes,
                terms,
                claiming,
            };
            let mut writer = self.begin_write(path, write_type, create).await?;
            writer.is_provisional = claiming == Claiming::Provisional;
            if !writer.created.is_upload_overdue || !core::mem::take(&mut may_give_way) {
                return Ok(writer);
            }
            self.give_way_to_upload(writer).await;
        }
    }

    #[boxed]
    async fn begin_write(
        &self,
        path: NamespacePath,
        write_type: WriteType,
        operation: Operation,
    ) -> Result<AsyncWriter, Error> {
        let client = self.0.clone();
        let mut backlog = Retry::new(client.wait_deadline(), &client);
        let outcome = loop {
            if write_type != WriteType::AsyncThrough {
                break unfinished::create(&client, operation, Status::is_retryable).await;
            }
            // Each attempt gets a new request serial number, because the master rejects numbers that are too old.
            match unfinished::create(&client, operation.clone(), |status| {
                status.is_retryable() && status != Status::Busy
            })
            .await
            {
                Err(full) if full.status() == Status::Busy && full.address().is_none() => {
                    backlog.wait(full.with_path(&path)).await?
                }
                outcome => break outcome,
            }
        };
        self.writer_of(path, outcome).await
    }

    /// Creates files that must not exist, with one request and one entry of the master's log.
    pub(crate) async fn create_all(
        &self,
        paths: impl Iterator<Item = &str> + Clone,
        write_type: WriteType,
    ) -> Vec<Result<AsyncWriter, Error>> {
        let create = |path: &str| Operation::Create {
            path: path.to_owned(),
            overwrite: false,
            parents: false,
            write_type,
            block_bytes: 0,
            terms: None,
            claiming: Claiming::Logged,
        };
        let outcomes = self.batch(paths.clone().map(create).collect::<Vec<_>>()).await;
        let mut writers = Vec::new();
        for (path, outcome) in paths.zip(outcomes) {
            writers.push(async { self.writer_of(parse_path(path)?, outcome).await }.await);
        }
        writers
    }

    async fn writer_of(&self, path: NamespacePath, outcome: Result<Outcome, Error>) -> Result<AsyncWriter, Error> {
        let client = self.0.clone();
        let created = match outcome.map_err(|error| error.with_path(&path))? {
            Outcome::Created(created) if is_block_bytes(created.block_bytes) => *created,
            _ => return Err(client.protocol_error("its reply does not hold a created file").with_path(&path)),
        };
        let mut unfinished = Unfinished::new(&client, created.file);
        let prepared = client.routes_of_epoch(created.epoch, client.deadline()).await.and_then(|routes| {
            let lease = Duration::from_millis(u64::from(created.lease_ms));
            Ok((routes, client.session.keep(Claim::Write(created.file), lease)?))
        });
        let (routes, lease) = match prepared {
            Ok(prepared) => prepared,
            // The master keeps a version of the worker ring as long as a file uses it, so a missing ring means that the
            // write was aborted. Report `Aborted`, because the caller would mistake `NotFound` for a missing directory.
            Err(error) if error.status() == Status::NotFound => {
                let message = "the write was aborted just after it had begun: create the file again";
                return Err(Error::new(Status::Aborted, message).with_path(&path));
            }
            Err(error) => {
                unfinished.discard().await;
                return Err(error.with_path(&path));
            }
        };
        Ok(AsyncWriter {
            client,
            path,
            created,
            is_provisional: false,
            routes,
            lease,
            publisher: Publisher::default(),
            copies: Vec::new(),
            index: 0,
            block_filled: 0,
            buffer: Vec::new(),
            length: 0,
            reused: Reused::default(),
            is_with_workers: false,
            failed: None,
            is_interrupted: false,
            unfinished,
        })
    }

    /// Writes a whole file. A small one costs two round trips: the master creates it, and a worker stores and caches
    /// it. Concurrent calls share log entries and syncs, so many at once are much faster than one after the other.
    ///
    /// # Errors
    /// As [`AsyncClient::create`], [`AsyncWriter::append`] and [`AsyncWriter::close`].
    pub async fn write_file(&self, path: &str, content: &[u8], options: CreateOptions) -> Result<Written, Error> {
        self.create(path, options).await?.close_with(content).await
    }

    /// Copies a file within its under-store. The data does not pass through this program, and the copy is not cached.
    /// In an object store it has the properties of its source, such as content type, encryption key and storage class.
    ///
    /// Waits until the copy is complete, without a time limit while the worker is in the ring. Meanwhile
    /// `should_continue` is called a few times per second; returning `false` cancels the copy.
    ///
    /// # Errors
    /// `Unsupported` if the under-store cannot copy the file: the paths are in
    /// different under-stores, the file is unpersisted, or the under-store has no copy operation. Nothing was
    /// written then; read and write the file instead. `Aborted` if the copy was cancelled. Otherwise as
    /// [`AsyncFile::read_at`], [`AsyncClient::create`] and [`AsyncWriter::close`].
    pub async fn copy_in_store(
        &self,
        from: &AsyncFile,
        to: &str,
        options: CreateOptions,
        should_continue: impl Fn() -> bool,
    ) -> Result<Written, Error> {
        let terms = self.terms_of_copy(from, &Attributes::default()).await?;
        self.copy_in_store_to(from, CopyTarget::new(to, options, &terms), should_continue).await
    }

    /// As [`AsyncClient::copy_in_store`], with a condition, attributes and properties for the copy.
    ///
    /// # Errors
    /// As `copy_in_store` and [`WriteTerms`], except that a failed condition on the destination gives `Conflict`. Here,
    /// `VersionChanged` means that the source has changed.
    pub async fn copy_in_store_to(
        &self,
        from: &AsyncFile,
        target: CopyTarget<'_>,
        should_continue: impl Fn() -> bool,
    ) -> Result<Written, Error> {
        let refused = Mutex::new(None);
        let copy = |source| self.copy_version(source, target, &refused, &should_continue);
        from.0.with_version(self.0.transfer_deadline(), copy, |_| false).await
    }

    /// Has the under-store copy one version. `refused` remembers the last version that the store reported as changed,
    /// which is not tried again.
    async fn copy_version(
        &self,
        source: &Version,
        target: CopyTarget<'_>,
        refused: &Mutex<Option<FileKey>>,
        should_continue: &impl Fn() -> bool,
    ) -> Result<Written, Error> {
        let info = &source.info;
        let to = &parse_path(target.path)?;
        let options = target.options;
        let is_stored = info.persistence == Persistence::Persisted && options.write_type.is_persisted_at_close();
        let unsupported = || Error::new(Status::Unsupported, "the under-store cannot copy the file: read and write it");
        let dir = to.parent().filter(|_| is_stored && *refused.lock() != Some(source.key())).ok_or_else(unsupported)?;
        // If the directory is unusable, return `Unsupported`. The caller then creates the file itself and gets the real
        // error.
        let mounts = [info.mount, self.mount_around(dir, options.parents).await.ok_or_else(unsupported)?];
        if self.0.mounts_without_copy.lock().contains(&mounts) || !self.share_a_store(mounts).await? {
            self.0.mounts_without_copy.lock().insert(mounts);
            return Err(unsupported());
        }
        let mut writer = self.create_target(target).await.map_err(|error| match error.status() {
            Status::VersionChanged => Error::new(Status::Conflict, error.message()).with_path(to),
            _ => error,
        })?;
        writer.copy(source, should_continue).await;
        let copied = writer.close().await;
        match copied.as_ref().map_err(Error::status) {
            Err(Status::Unsupported) => drop(self.0.mounts_without_copy.lock().insert(mounts)),
            // Remember the refused version: if the master still reports it as current, another attempt would fail too.
            Err(Status::VersionChanged) => *refused.lock() = Some(source.key()),
            _ => {}
        }
        copied
    }

    /// Returns the mount that contains `directory`. If `is_created` is true, the directory need not exist yet, because
    /// the copy creates it. The result is then the mount of its nearest existing ancestor.
    #[boxed]
    async fn mount_around(&self, mut directory: NamespacePath, is_created: bool) -> Option<MountId> {
        loop {
            match self.stat(directory.as_str()).await {
                Err(error) if is_created && error.status() == Status::NotFound => directory = directory.parent()?,
                found => return found.ok().map(|info| info.mount),
            }
        }
    }

    async fn share_a_store(&self, [from, to]: [MountId; 2]) -> Result<bool, Error> {
        if from == to {
            return Ok(true);
        }
        let mounts = self.mounts().await?;
        let find = |id| mounts.iter().find(|info| info.mount == id);
        Ok(find(from).zip(find(to)).is_some_and(|(from, to)| from.shares_bucket_with(to)))
    }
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
        let Self { client, routes, created, copies, index, block_filled, .. } = self;
        if !copies.is_empty() {
            for copy in copies {
                copy.append(client, bytes, deadline).await?;
            }
            return Ok(());
        }
        // Map a block only once the file has proved to be large, because a mapped block takes all of its memory at once
        // and cannot be spilled to disk.
        let is_large = *index > 0 || *block_filled >= created.block_bytes / 2;
        let use_map = use_map && is_large && client.config.map;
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
