//! Moves unfinished blocks to files on the worker's disk, and back into memory when their writer completes (seals)
//! them. The cache decides which blocks to move.
//!
//! ```text
//! in memory --the cache says so--> in a file --Write--> appended --Seal--> read back, verified, in the index
//! ```
//! These spill files hold only bytes that are not acknowledged yet. So they are never synced, and a worker removes any
//! that are left when it starts. Each file is open only during an operation on it, so that thousands of spilled blocks
//! do not use up file descriptors.

use super::Shard;
use super::write::{OpenBlock, Storage, write_aborted};
use crate::agent::SharedWorkerState;
use crate::cache::{Event, WriterId};
use crate::error::stopping;
use crate::tier::mem::Memory;
use bytes::Bytes;
use citius_understore::DiskClaim;
use citius_wire::{BlockId, Claims, Failure, Status};
use std::fs::{self, DirBuilder, File};
use std::io;
use std::ops::Range;
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tokio::runtime::Handle;

/// The disk space that must stay free when unfinished blocks are moved from memory to disk, because the journal is on
/// the same disk.
const FREE_BYTES_MIN: u64 = 256 << 20;

/// The temporary file that holds a partly written block that was moved out of memory. Dropping it removes the file.
pub(super) struct SpillFile {
    path: PathBuf,
    runtime: Handle,
}

impl SpillFile {
    fn write(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let folder = self.folder();
        DirBuilder::new().recursive(true).mode(0o700).create(folder)?;
        let claim = DiskClaim::take(File::open(folder)?, bytes.len() as u64)?;
        if claim.spare_bytes() < FREE_BYTES_MIN {
            return Err(io::Error::other(format!(
                "less than {} MiB would stay free for the journal",
                FREE_BYTES_MIN >> 20
            )));
        }
        File::options().write(true).create(offset == 0).truncate(false).open(&self.path)?.write_all_at(bytes, offset)
    }

    fn read(&self, range: Range<u64>) -> io::Result<Bytes> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        File::open(&self.path)?.read_exact_at(&mut bytes, range.start)?;
        Ok(bytes.into())
    }

    fn folder(&self) -> &Path {
        self.path.parent().expect("it is in the folder for spilled blocks")
    }

    /// Runs an operation on a thread that may block.
    async fn run<T: Send + 'static>(
        self: Arc<Self>,
        operation: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Failure> {
        let this = Arc::clone(&self);
        let result = self.runtime.spawn_blocking(move || operation(&this)).await.map_err(|_| stopping())?;
        result.map_err(|error| {
            let message = format!(
                "the worker has no memory for all open files, and cannot keep them in {}: {error}. Make room on that \
                 disk, write fewer files at once, or give the worker more --memory",
                self.folder().display()
            );
            Failure::new(Status::NoSpace, message)
        })
    }
}

impl Drop for SpillFile {
    fn drop(&mut self) {
        let path = std::mem::take(&mut self.path);
        // Errors are ignored: the file may never have been created, and leftovers are removed at the next start.
        self.runtime.spawn_blocking(move || drop(fs::remove_file(path)));
    }
}

impl Shard {
    /// Moves an idle writer's unfinished block to disk, for [`Command::Spill`](crate::cache::Command::Spill). The block
    /// is not locked, so the writer may resume meanwhile; the block then stays in memory.
    pub(super) async fn spill_idle(&self, writer: WriterId) {
        let is_idle = |block: &BlockId| !self.writes.is_locked(*block);
        if let Some((block, memory, written)) = self.writes.in_memory(writer).filter(|(block, ..)| is_idle(block)) {
            let Some(file) = self.write_spill_file(writer, Some((&memory, written))).await else { return };
            if is_idle(&block)
                && let Some(open) = self.writes.open.borrow_mut().get_mut(&block)
                && open.writer() == Some(writer)
                && open.written == written
            {
                open.storage = Storage::Spilled(file);
                return;
            }
        }
        self.cache.send([Event::NotSpilled { writer, has_failed: false }]);
    }

    /// Moves an unfinished block, which the caller has locked, to a file on disk. A new block (`is_new`) starts as an
    /// empty file. Returns `None` if the file cannot be written.
    ///
    /// # Errors
    /// `Aborted` if the client's write was aborted meanwhile.
    pub(super) async fn spill_locked(
        &self,
        claims: &Claims,
        block: BlockId,
        is_new: bool,
    ) -> Result<Option<Arc<SpillFile>>, Failure> {
        let writer = self.writes.open.borrow().get(&block).and_then(OpenBlock::writer);
        let held = writer.and_then(|writer| self.writes.in_memory(writer));
        let content = held.as_ref().map(|(_, memory, written)| (memory, *written));
        let writer = writer.unwrap_or_else(|| WriterId(self.cache.shared.next_number()));
        let file = self.write_spill_file(writer, content).await;
        let mut open = self.writes.open.borrow_mut();
        match (open.get_mut(&block), file.clone().map(Storage::Spilled)) {
            (None, _) if !is_new => return Err(write_aborted(claims)),
            (_, None) => {}
            (Some(open), Some(storage)) => open.storage = storage,
            (None, Some(storage)) => {
                open.insert(block, OpenBlock::new(storage));
                self.writes.record_file(claims, self.now_ms());
            }
        }
        Ok(file)
    }

    /// Creates a spill file with the bytes written so far, or an empty file if `content` is `None`. On failure, tells
    /// the cache that the block was not moved to disk, and returns `None`.
    async fn write_spill_file(&self, writer: WriterId, content: Option<(&Memory, usize)>) -> Option<Arc<SpillFile>> {
        let worker_state = self.worker_state().ok()?;
        let path = worker_state.spill_dir.join(self.cache.shared.next_number().to_string());
        let file = Arc::new(SpillFile { path, runtime: worker_state.runtime.clone() });
        let lent = content.map(|(memory, length)| {
            self.disk.lent.share(memory.span(0..length), Box::default(), ()).expect("these loans have no limit")
        });
        let write = move |file: &SpillFile| file.write(lent.as_ref().map_or(&[], AsRef::as_ref), 0);
        if let Err(failure) = Arc::clone(&file).run(write).await {
            tracing::warn!(%failure, "cannot spill an unfinished block");
            self.cache.send([Event::NotSpilled { writer, has_failed: true }]);
            return None;
        }
        Some(file)
    }

    /// Reads a spilled block back into memory, and waits for memory if necessary. The caller has locked the block.
    ///
    /// # Errors
    /// `NoSpace`; `Corrupt` if the disk has changed its bytes; `Aborted`.
    pub(super) async fn restore_spilled(&self, claims: &Claims, block: BlockId) -> Result<(), Failure> {
        let Some((file, length)) = self.writes.spilled(block) else { return Ok(()) };
        let write = self.cache.begin_write();
        let memory = self.new_block_memory(claims, block, write.purpose(0), length, length).await?;
        let into = memory.span_mut(0..length).map_err(|error| Failure::new(Status::Internal, error.to_string()))?;
        let read = move |_: Arc<SharedWorkerState>, range| file.run(move |file| file.read(range));
        let (_, crcs) = self.fetch_on_agent(0, into, read).await?;
        let mut open = self.writes.open.borrow_mut();
        let open = open.get_mut(&block).ok_or_else(|| write_aborted(claims))?;
        if crcs != open.crcs.clone().finish() {
            let index = block.index;
            let path = &claims.path;
            let message = format!("block {index} of {path} was damaged on the worker's disk: write the file again");
            return Err(Failure::new(Status::Corrupt, message));
        }
        open.storage = Storage::Memory(memory, write);
        Ok(())
    }
}

/// Appends bytes to a block that was spilled to disk, and gives the buffer back.
pub(super) async fn append(file: Arc<SpillFile>, bytes: Vec<u8>, offset: usize) -> Result<Vec<u8>, Failure> {
    file.run(move |file| file.write(&bytes, offset as u64).map(|()| bytes)).await
}
