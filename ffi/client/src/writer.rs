//! A file being written, block by block. Closing the writer acknowledges the file.
//!
//! ```text
//! write ──► block i ──full──► Seal at its owner ──► Stage at the publisher ──► …
//! close ──► the last block ──► Publish at the publisher     (cache-through, through)
//!                          ├─► Complete at the master       (must-cache)
//!                          └─► Commit at the workers, then Complete (async-through; each block goes to two workers)
//! ```
//!
//! Nothing is guaranteed before [`Writer::close`] returns. The first failure is final: all later calls return it, the
//! master discards the file, and no reader ever sees a part of it.

use crate::block_writer::BlockWriter;
use crate::client::{Client, ClientInner};
use crate::config::{ABORT_TIMEOUT, STORE_COPY_BYTES_MIN, WRITE_PIECE_BYTES};
use crate::deadline::Deadline;
use crate::error::Error;
use crate::file::File;
use crate::lease::Lease;
use crate::namespace::parse_path;
use crate::publisher::Publisher;
use crate::replication;
use crate::retry::Retry;
use crate::routes::Routes;
use crate::version::Version;
use citius_wire::units::is_block_bytes;
use citius_wire::{Created, FileKey, NamespacePath, Operation, Outcome, Persistence, Status, WriteType};
use core::fmt;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// Options for creating a file.
#[derive(Clone, Copy, Debug, Default)]
pub struct CreateOptions {
    /// Whether to replace an existing file. Readers see the old file until the new one is closed, which replaces it
    /// atomically. Default: false; creating the file then fails with `AlreadyExists`.
    pub overwrite: bool,
    /// Whether to create missing parent directories. Default: false.
    pub parents: bool,
    /// Where the data must be when [`Writer::close`] returns. Default: cached and in the under-store.
    pub write_type: WriteType,
    /// Block size in bytes, a multiple of 2 MiB; 0 for the default of 64 MiB.
    ///
    /// Files in an under-store always have blocks of the default size. A cache-through file of several blocks with
    /// another size is therefore not cached when it is written, but when it is first read.
    pub block_bytes: u32,
}

/// A file that was written and acknowledged.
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
}

/// Writes one file, from start to end.
///
/// No reader sees the file before [`Writer::close`] returns. Dropping the writer without closing it discards the file.
/// Also implements [`io::Write`]; a buffer around it is not needed.
pub struct Writer {
    client: Arc<ClientInner>,
    path: NamespacePath,
    created: Created,
    routes: Arc<Routes>,
    lease: Lease,
    publisher: Publisher,
    /// The copies of the block being written. Opened once the block has more data than fits the buffer.
    copies: Vec<BlockWriter>,
    index: u32,
    /// Bytes written to this block so far, including those in the buffer.
    block_filled: u32,
    buffer: Vec<u8>,
    length: u64,
    failed: Option<Error>,
    is_closed: bool,
}

impl Client {
    /// Creates a file for writing. Blocks until the master answers, for at most
    /// [`Config::timeout`](crate::Config::timeout). An `async-through` file also waits while the backlog of its
    /// mount is full, for at most [`Config::wait_timeout`](crate::Config::wait_timeout), and then fails with `Busy`.
    ///
    /// # Errors
    /// `AlreadyExists` if the path exists and `overwrite` is false, `FileBusy` if another writer has the path,
    /// `ReadOnly` if the mount is, or another status that the master returns.
    pub fn create(&self, path: &str, options: CreateOptions) -> Result<Writer, Error> {
        let path = parse_path(path)?;
        let client = self.0.clone();
        let operation = Operation::Create {
            path: path.to_string(),
            overwrite: options.overwrite,
            parents: options.parents,
            write_type: options.write_type,
            block_bytes: options.block_bytes,
        };
        let mut backlog = Retry::new(client.wait_deadline(), &client);
        let outcome = loop {
            if options.write_type != WriteType::AsyncThrough {
                break client.execute(operation, client.deadline());
            }
            // Each attempt has a new serial, because the master accepts only the recent ones of a client.
            match client
                .execute_retrying(operation.clone(), client.deadline(), |it| it.is_retryable() && it != Status::Busy)
            {
                Err(full) if full.status() == Status::Busy && full.address().is_none() => {
                    backlog.wait(full.with_path(&path))?
                }
                outcome => break outcome,
            }
        };
        let created = match outcome.map_err(|error| error.with_path(&path))? {
            Outcome::Created(created) if is_block_bytes(created.block_bytes) => *created,
            _ => return Err(client.protocol_error("its reply does not hold a created file").with_path(&path)),
        };
        let prepared = client.routes_of_epoch(created.epoch, client.deadline()).and_then(|routes| {
            let lease = Duration::from_millis(u64::from(created.lease_ms));
            Ok((routes, client.leases.start(&client, created.file, lease)?))
        });
        let (routes, lease) = match prepared {
            Ok(prepared) => prepared,
            Err(error) => {
                abort(&client, created.file);
                return Err(error.with_path(&path));
            }
        };
        Ok(Writer {
            client,
            path,
            created,
            routes,
            lease,
            publisher: Publisher::default(),
            copies: Vec::new(),
            index: 0,
            block_filled: 0,
            buffer: Vec::new(),
            length: 0,
            failed: None,
            is_closed: false,
        })
    }

    /// Has the under-store copy a file by itself. The data does not pass through this program or a worker, and the copy
    /// is not cached.
    ///
    /// Blocks until the copy is complete, without a time limit while the worker is in the ring. Meanwhile
    /// `should_continue` is called a few times per second; returning `false` cancels the copy.
    ///
    /// # Errors
    /// `Unsupported` if the under-store cannot copy the file or reading and writing it is no slower: the paths are in
    /// different mounts, the file is short or unpersisted, or the under-store has no copy operation. Nothing was
    /// written then; read and write the file instead. `Aborted` if the copy was cancelled. Otherwise as
    /// [`File::read_at`], [`Client::create`] and [`Writer::close`].
    pub fn copy_in_store(
        &self,
        from: &File,
        to: &str,
        options: CreateOptions,
        should_continue: &dyn Fn() -> bool,
    ) -> Result<Written, Error> {
        let to = parse_path(to)?;
        let mut refused = None;
        let copy = |source: &Version| {
            let info = &source.info;
            // If the directory does not exist, creating the file reports it.
            let is_in_mount = |dir: NamespacePath| self.stat(dir.as_str()).is_ok_and(|dir| dir.mount == info.mount);
            let is_stored = info.persistence == Persistence::Persisted && options.write_type.is_persisted_at_close();
            if !is_stored
                || info.length < STORE_COPY_BYTES_MIN
                || refused == Some(source.key())
                || self.0.mounts_without_copy.lock().contains(&info.mount)
                || !to.parent().is_some_and(is_in_mount)
            {
                let message = "the under-store cannot copy the file, or gains nothing over reading and writing it";
                return Err(Error::new(Status::Unsupported, message));
            }
            let mut writer = self.create(to.as_str(), options)?;
            let copied = writer.copy(source, should_continue).and_then(|()| writer.close());
            match copied.as_ref().map_err(Error::status) {
                Err(Status::Unsupported) => drop(self.0.mounts_without_copy.lock().insert(info.mount)),
                // If the store repeats this for the version that the master sees, another attempt is useless.
                Err(Status::VersionChanged) => refused = Some(source.key()),
                _ => {}
            }
            copied
        };
        from.0.with_version(self.0.transfer_deadline(), copy, |_| false)
    }
}

impl Writer {
    /// The path being written.
    pub fn path(&self) -> &NamespacePath {
        &self.path
    }

    /// The number of bytes written so far.
    pub fn position(&self) -> u64 {
        self.length
    }

    /// Appends all of `bytes` to the file.
    ///
    /// Blocks while the worker has no room for the data, or while the under-store is behind by several blocks, for at
    /// most [`Config::transfer_timeout`](crate::Config::transfer_timeout).
    ///
    /// # Errors
    /// The first failure of this writer. All later calls return the same error.
    pub fn append(&mut self, mut bytes: &[u8]) -> Result<(), Error> {
        while !bytes.is_empty() {
            let count = self.write_part(bytes)?;
            bytes = &bytes[count..];
        }
        Ok(())
    }

    /// Completes the file. When this returns, the data is where the write type requires it, and readers see the file.
    ///
    /// Blocks until then, for at most [`Config::transfer_timeout`](crate::Config::transfer_timeout) while nothing
    /// completes.
    ///
    /// # Errors
    /// The first failure of this writer. The file is then not acknowledged. It is discarded, unless it was already
    /// complete when the failure occurred.
    pub fn close(mut self) -> Result<Written, Error> {
        self.check_failure()?;
        let result = self.finish();
        let version = self.record_failure(result)?;
        self.is_closed = true;
        Ok(Written { path: self.path.to_string(), length: self.length, version, write_type: self.created.write_type })
    }

    /// Discards the file. Dropping the writer does the same.
    pub fn abort(self) {
        drop(self);
    }

    /// Has the under-store copy `source`. Nothing else can be written to the file.
    fn copy(&mut self, source: &Version, should_continue: &dyn Fn() -> bool) -> Result<(), Error> {
        debug_assert_eq!(self.length, 0);
        let lease = &self.lease;
        let should_continue = || should_continue() && lease.lost().is_none();
        let mut copy = |capability: &[u8]| {
            self.publisher.copy(&self.client, &self.routes, &self.created, capability, &should_continue)
        };
        let access = source.access();
        let copied = match copy(&access.capability) {
            Err(error) if error.status() == Status::CapabilityExpired => source
                .renew(&self.client, &access, self.client.deadline())
                .and_then(|()| copy(&source.access().capability)),
            copied => copied,
        };
        let copied = copied.map_err(|error| lease.lost().cloned().unwrap_or(error));
        self.record_failure(copied)?;
        self.length = source.info.length;
        Ok(())
    }

    /// Writes as many of `bytes` as fit into the current block.
    fn write_part(&mut self, bytes: &[u8]) -> Result<usize, Error> {
        self.check_failure()?;
        let room = (self.created.block_bytes - self.block_filled) as usize;
        let part = &bytes[..bytes.len().min(room)];
        let result = self.fill_block(part);
        self.record_failure(result)?;
        Ok(part.len())
    }

    /// Writes bytes that fit into the current block, and ends the block when it is full.
    fn fill_block(&mut self, mut bytes: &[u8]) -> Result<(), Error> {
        // The worker may have no room before other writers' blocks have reached their under-store.
        let deadline = self.client.transfer_deadline();
        self.block_filled += bytes.len() as u32;
        self.length += bytes.len() as u64;
        while !bytes.is_empty() {
            if self.is_mapped() {
                debug_assert!(self.buffer.is_empty());
                self.send(bytes, true, deadline)?;
                break;
            }
            if self.buffer.is_empty() && bytes.len() >= WRITE_PIECE_BYTES {
                let (piece, rest) = bytes.split_at(WRITE_PIECE_BYTES);
                self.send(piece, true, deadline)?;
                bytes = rest;
                continue;
            }
            let (part, rest) = bytes.split_at(bytes.len().min(WRITE_PIECE_BYTES - self.buffer.len()));
            self.buffer.extend_from_slice(part);
            bytes = rest;
            if self.buffer.len() == WRITE_PIECE_BYTES {
                self.flush_buffer(true, deadline)?;
            }
        }
        if self.block_filled == self.created.block_bytes {
            self.end_block()?;
        }
        Ok(())
    }

    /// Whether the block is open, and takes bytes in pieces of any size.
    fn is_mapped(&self) -> bool {
        !self.copies.is_empty() && self.copies.iter().all(BlockWriter::is_mapped)
    }

    /// Sends bytes to all copies of the block, opened if needed. `use_map` tells whether the block is worth mapping.
    fn send(&mut self, bytes: &[u8], use_map: bool, deadline: Deadline) -> Result<(), Error> {
        let Self { client, routes, created, copies, index, .. } = self;
        if !copies.is_empty() {
            return copies.iter_mut().try_for_each(|copy| copy.append(client, bytes, deadline));
        }
        let use_map = use_map && client.config.map;
        for holder in replication::holders(routes, created, *index)? {
            // A worker grants memory with the first bytes, and must have done so before the next one is asked.
            copies.last_mut().map_or(Ok(()), |previous| previous.flush(client, deadline))?;
            let mut copy = BlockWriter::open(client, routes, created, holder, *index, use_map, deadline)?;
            copy.append(client, bytes, deadline)?;
            copies.push(copy);
        }
        Ok(())
    }

    fn flush_buffer(&mut self, use_map: bool, deadline: Deadline) -> Result<(), Error> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let buffer = core::mem::take(&mut self.buffer);
        let result = self.send(&buffer, use_map, deadline);
        self.buffer = buffer;
        self.buffer.clear();
        result
    }

    /// Seals the current block and has it staged. The next write starts a new block.
    fn end_block(&mut self) -> Result<(), Error> {
        // The last writes of a block may have to wait for their turn, like all others.
        let deadline = self.client.transfer_deadline();
        self.flush_buffer(false, deadline)?;
        if self.copies.is_empty() {
            return Err(Error::new(Status::Internal, "tried to seal a block without data"));
        }
        for copy in self.copies.drain(..) {
            let length = copy.seal(&self.client)?;
            debug_assert_eq!(length, self.block_filled);
        }
        if self.created.write_type.is_persisted_at_close() {
            self.publisher.stage(&self.client, &self.routes, &self.created, self.index, self.block_filled)?;
        }
        self.block_filled = 0;
        self.index = self.index.checked_add(1).ok_or_else(|| {
            Error::new(Status::InvalidArgument, "the file has too many blocks: use a larger block size")
        })?;
        Ok(())
    }

    fn finish(&mut self) -> Result<FileKey, Error> {
        if self.block_filled > 0 {
            self.end_block()?;
        }
        if self.created.write_type.is_persisted_at_close() {
            return self.publisher.publish(&self.client, &self.routes, &self.created, self.length);
        }
        if self.created.write_type == WriteType::AsyncThrough {
            replication::commit(&self.client, &self.routes, &self.created, self.index)?;
        }
        let complete = Operation::Complete { file: self.created.file, length: self.length };
        match self.client.execute(complete, self.client.deadline())? {
            Outcome::Done => Ok(self.created.file),
            _ => Err(self.client.protocol_error("its reply to completing a file is of another kind")),
        }
    }

    /// The error that ended this writer, if any.
    fn check_failure(&mut self) -> Result<(), Error> {
        if self.failed.is_none()
            && let Some(lost) = self.lease.lost()
        {
            self.failed = Some(lost.clone().with_path(&self.path));
        }
        self.failed.clone().map_or(Ok(()), Err)
    }

    fn record_failure<T>(&mut self, result: Result<T, Error>) -> Result<T, Error> {
        result.map_err(|error| {
            // An aborted write may first show as a missing directory or ring.
            let abort = if error.status() == Status::NotFound { self.abort_reason() } else { None };
            let error = abort
                .map(|abort| Error::new(Status::Aborted, format!("{abort} ({error})")))
                .unwrap_or(error)
                .with_path(&self.path);
            self.failed.get_or_insert(error).clone()
        })
    }

    /// Asks the master whether it has aborted this write.
    fn abort_reason(&self) -> Option<Error> {
        let renewed = self.client.execute(Operation::Renew { file: self.created.file }, Deadline::after(ABORT_TIMEOUT));
        renewed.err().filter(|error| error.status() == Status::Aborted)
    }
}

impl io::Write for Writer {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if bytes.is_empty() {
            return Ok(0);
        }
        Ok(self.write_part(bytes)?)
    }

    /// Reports earlier failures, but guarantees nothing: only [`Writer::close`] does.
    fn flush(&mut self) -> io::Result<()> {
        Ok(self.check_failure()?)
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        if !self.is_closed {
            // Closes the connection first, so that the worker does not receive data after the master has discarded the
            // file.
            self.copies.clear();
            abort(&self.client, self.created.file);
        }
    }
}

impl fmt::Debug for Writer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Writer({}, {} bytes so far)", self.path, self.length)
    }
}

/// Tells the master to discard a file. If that fails, the master does so when the lease expires.
fn abort(client: &ClientInner, file: FileKey) {
    let _ = client.execute(Operation::Abort { file }, Deadline::after(ABORT_TIMEOUT));
}
