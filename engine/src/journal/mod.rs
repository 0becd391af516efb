//! The journal: a folder with a copy of each `async-through` block of this worker that is not persisted yet.
//!
//! ```text
//!  Seal --> append: verify, write, sync (not on the shard's core) --> the block may leave memory
//!  Commit --> fails if an append has failed; waits for the appends if there is no copy on another host, or if too many
//!             acknowledged blocks are unsynced. An append that fails after it is retried
//!  Patch --> patch: write and sync a block that shares the bytes of a pending version. It never is in memory
//!  order of the master --> copy: verify the block here, or fetch it from its holders
//!  persisted or deleted --> remove
//! ```
//! Small blocks are records in shared files named `<number>.segment`. Each larger block has a file named
//! `<file key>-<index>`. There is no index, and names and lengths of files are in the master's log. Each heartbeat
//! lists the files here, and the master answers which of them are no longer needed, so no crash leaves any behind.

mod block_file;
mod group_commit;
mod patch;
pub(crate) mod rescue;
mod segment;
mod table;
#[cfg(test)]
mod tests;

use crate::agent::{JournaledBlocks, ReadPiece};
use crate::error::stopping;
use crate::index::SectorCrcs;
use crate::shard::{SharedBlock, pieces};
use bytes::Bytes;
use citius_wire::units::PAGE_BYTES;
use citius_wire::{BlockId, Failure, FileKey, JournalUsage, Status};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use segment::Record;
use std::collections::HashSet;
use std::fs::{DirBuilder, File};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use table::{AppendEnd, Table};
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore, mpsc};

/// Large blocks and patches that are written at the same time. Their syncs share commits of the file system.
const APPENDS_MAX: usize = 8;
/// Pause before an acknowledged block is written again.
const RETRY_INTERVAL: Duration = Duration::from_secs(1);
/// The extension of a block's file while it is copied from other workers, or out of a segment.
const COPY_EXTENSION: &str = "copy";

/// The journal of a worker.
pub(crate) struct Journal {
    dir: PathBuf,
    runtime: Handle,
    table: Mutex<Table>,
    append_slots: Semaphore,
    table_changed: Notify,
    queue: mpsc::UnboundedSender<group_commit::Append>,
    /// The number of syncs for small blocks.
    #[cfg(test)]
    syncs: std::sync::atomic::AtomicUsize,
}

impl Journal {
    /// Opens or creates the folder, and finds the blocks of earlier runs.
    pub(crate) fn open(dir: &Path, runtime: Handle) -> io::Result<Arc<Self>> {
        let dir = std::path::absolute(dir)?;
        let missing = dir.ancestors().take_while(|dir| !dir.exists()).count();
        DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        dir.ancestors().skip(1).take(missing).try_for_each(sync_dir)?;
        let mut table = Table::default();
        let mut last_segment = 0;
        for entry in std::fs::read_dir(&dir)? {
            let entry = entry?;
            if let Some(block) = entry.file_name().to_str().and_then(parse_name) {
                table.add_synced(block, None);
            } else if let Some(number) = entry.file_name().to_str().and_then(segment::parse_name) {
                last_segment = last_segment.max(number);
                load_segment(&mut table, &dir, number);
            } else if is_left_by_a_crash(&entry.path())? {
                drop(std::fs::remove_file(entry.path()));
            }
        }
        let (queue, appends) = mpsc::unbounded_channel();
        let journal = Arc::new(Self {
            dir,
            runtime,
            table: Mutex::new(table),
            append_slots: Semaphore::new(APPENDS_MAX),
            table_changed: Notify::new(),
            queue,
            #[cfg(test)]
            syncs: 0.into(),
        });
        journal.start(last_segment, appends);
        Ok(journal)
    }

    /// Starts to write a block, unless it is here already. Never blocks. `release` is called when the copy in memory is
    /// no longer needed.
    ///
    /// # Errors
    /// The failure of an earlier block of the file.
    pub(crate) fn append(
        self: &Arc<Self>,
        block: BlockId,
        content: SharedBlock,
        release: impl FnOnce() + Send + 'static,
    ) -> Result<(), Failure> {
        if !self.table.lock().begin_append(block, content.as_ref().len() as u64)? {
            return Ok(());
        }
        let journal = Arc::clone(self);
        let content = Arc::new(content);
        self.runtime.spawn(async move {
            while journal.try_append(block, Arc::clone(&content)).await == AppendEnd::Retry {
                tokio::time::sleep(RETRY_INTERVAL).await;
            }
            drop(content);
            release();
        });
        Ok(())
    }

    async fn try_append(self: &Arc<Self>, block: BlockId, content: Arc<SharedBlock>) -> AppendEnd {
        let is_small = segment::is_small((*content).as_ref().len());
        let _slot = if is_small { None } else { Some(self.append_slots.acquire().await) };
        if !self.table.lock().is_appending(block) {
            return AppendEnd::Release;
        }
        let written = if is_small {
            self.write_small(block, content).await.map(Some)
        } else {
            self.blocking(move |journal| journal.write_large(block, &content)).await.map(|()| None)
        };
        if let (Err(failure), None) = (&written, self.table.lock().failure_of(block)) {
            tracing::error!(%block, %failure, "cannot journal a block");
        }
        self.end_append(block, written)
    }

    fn end_append(self: &Arc<Self>, block: BlockId, written: Result<Option<Record>, Failure>) -> AppendEnd {
        let end = self.table.lock().end_append(block, written);
        if end == AppendEnd::Unlink {
            self.unlink(block.file, HashSet::from([block.index]));
        }
        self.table_changed.notify_waiters();
        end
    }

    async fn write_small(&self, block: BlockId, content: Arc<SharedBlock>) -> Result<Record, Failure> {
        // In this order, the new checksum cannot cover damage that the old ones have missed.
        let crc = crc32fast::hash((*content).as_ref());
        verify_memory(block, &content)?;
        self.append_record(block, crc, content).await
    }

    fn write_large(&self, block: BlockId, content: &SharedBlock) -> Result<(), Failure> {
        verify_memory(block, content)?;
        let written = block_file::write(&self.path(block), block, content.as_ref(), content.crcs());
        written.and_then(|()| sync_dir(&self.dir)).map_err(|error| {
            remove_partial(&self.path(block));
            self.write_failure(&error)
        })
    }

    fn write_failure(&self, error: &io::Error) -> Failure {
        let status = match error.kind() {
            ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge => Status::NoSpace,
            _ => Status::Aborted,
        };
        let text = format!(
            "cannot write to the journal {}: {error}; check its disk and free space, or write with cache-through",
            self.dir.display()
        );
        Failure::new(status, text)
    }

    /// Promises to keep the blocks of a file until it is persisted. With `must_sync`, waits until they are on the disk.
    ///
    /// # Errors
    /// The failure of an append; `Aborted` if the file has no blocks here.
    pub(crate) async fn commit(&self, key: FileKey, must_sync: bool) -> Result<(), Failure> {
        self.wait_for(|table| table.commit(key, must_sync)).await
    }

    /// Makes sure that a good copy of a block of `length` bytes is synced here. `read` fetches verified parts of it.
    ///
    /// # Errors
    /// The failure of `read` or of the disk. A file that was here before stays as it is.
    async fn copy_block<Read>(
        self: &Arc<Self>,
        block: BlockId,
        length: u32,
        read: impl Fn(Range<u32>) -> Read,
    ) -> Result<(), Failure>
    where
        Read: Future<Output = Result<Bytes, Failure>>,
    {
        self.wait_for_append(block).await?;
        if self.has(block) && self.write_step(move |journal| journal.verify(block, length)).await.is_ok() {
            return Ok(());
        }
        if segment::is_small(length as usize) {
            let bytes = read(0..length).await?;
            let record = self.append_record(block, crc32fast::hash(&bytes), Arc::new(bytes)).await?;
            self.table.lock().add_synced(block, Some(record));
            return Ok(());
        }
        let temporary = self.path(block).with_extension(COPY_EXTENSION);
        let copied = async {
            let path = temporary.clone();
            let mut file = self.write_step(move |_| block_file::create(&path)).await?;
            let mut crcs = SectorCrcs::with_capacity(length as usize);
            for piece in pieces(0..length, PAGE_BYTES as u32) {
                let offset = u64::from(piece.start);
                let bytes = read(piece).await?;
                crcs.push(&bytes);
                file = self.write_step(move |_| block_file::write_piece(&file, &bytes, offset).map(|()| file)).await?;
            }
            let path = temporary.clone();
            self.write_step(move |journal| {
                block_file::finish(&file, block, length, &crcs.finish())?;
                std::fs::rename(path, journal.path(block))?;
                sync_dir(&journal.dir)?;
                // It may be the damaged part.
                block_file::remove_base(&journal.path(block))?;
                sync_dir(&journal.dir)
            })
            .await
        };
        let result = copied.await;
        match result {
            Ok(()) => self.table.lock().add_synced(block, None),
            Err(_) => drop(tokio::fs::remove_file(temporary).await),
        }
        result
    }

    /// Reads a whole block and syncs it. A crash may have torn its file, or left it in the page cache.
    fn verify(&self, block: BlockId, length: u32) -> io::Result<()> {
        pieces(0..length, PAGE_BYTES as u32)
            .try_for_each(|piece| self.read_verified(block, length, piece).map(drop))?;
        let record = self.table.lock().record_of(block);
        let path = record.map_or_else(|| self.path(block), |record| segment::path(&self.dir, record.segment));
        File::open(path)?.sync_data()?;
        sync_dir(&self.dir)
    }

    async fn write_step<T: Send + 'static>(
        self: &Arc<Self>,
        step: impl FnOnce(&Self) -> io::Result<T> + Send + 'static,
    ) -> Result<T, Failure> {
        self.blocking(move |journal| step(journal).map_err(|error| journal.write_failure(&error))).await
    }

    /// Waits until a block is no longer on its way to the disk. Fails if it cannot get there at present.
    async fn wait_for_append(&self, block: BlockId) -> Result<(), Failure> {
        let result = |table: &mut Table| match table.failure_of(block) {
            Some(failure) => Some(Err(failure.clone())),
            None => (!table.is_appending(block)).then_some(Ok(())),
        };
        self.wait_for(result).await
    }

    async fn wait_for<T>(&self, check: impl Fn(&mut Table) -> Option<T>) -> T {
        loop {
            let table_changed = self.table_changed.notified();
            if let Some(result) = check(&mut self.table.lock()) {
                return result;
            }
            table_changed.await;
        }
    }

    /// Reads and verifies whole sectors of a block of `length` bytes.
    ///
    /// # Errors
    /// `NotFound`; `Corrupt`; `Unavailable` for other errors of the disk.
    async fn read_block(self: &Arc<Self>, block: BlockId, length: u32, range: Range<u32>) -> Result<Bytes, Failure> {
        self.blocking(move |journal| {
            journal.read_verified(block, length, range).map(Bytes::from).map_err(|error| {
                let status = match error.kind() {
                    ErrorKind::NotFound => Status::NotFound,
                    ErrorKind::InvalidData | ErrorKind::UnexpectedEof => Status::Corrupt,
                    _ => Status::Unavailable,
                };
                Failure::new(status, format!("cannot read block {block} in {}: {error}", journal.dir.display()))
            })
        })
        .await
    }

    fn read_verified(&self, block: BlockId, length: u32, range: Range<u32>) -> io::Result<Vec<u8>> {
        let Some(record) = self.table.lock().record_of(block) else {
            return block_file::read(&self.path(block), block, length, range);
        };
        match segment::read(&self.dir, block, record) {
            Ok(bytes) => match bytes.get(range.start as usize..range.end as usize) {
                Some(part) if record.length == length => Ok(part.to_vec()),
                _ => Err(io::Error::new(ErrorKind::InvalidData, "the block has another length")),
            },
            // The block was removed during the read, so a hole in its place is no damage.
            Err(_) if !self.table.lock().is_synced(block) => Err(ErrorKind::NotFound.into()),
            Err(error) => Err(error),
        }
    }

    fn unlink(self: &Arc<Self>, file: FileKey, indexes: HashSet<u32>) {
        let journal = Arc::clone(self);
        self.runtime.spawn(async move {
            for path in indexes.into_iter().map(|index| journal.path(BlockId { file, index })) {
                // Thousands of files may end at once, and must not take all blocking threads.
                let _slot = journal.append_slots.acquire().await;
                let removed = path.clone();
                if let Ok(Err(error)) = tokio::task::spawn_blocking(move || block_file::remove(&removed)).await {
                    tracing::warn!(?path, %error, "cannot remove a journal file; the next start tries again");
                }
            }
        });
    }

    async fn blocking<T: Send + 'static>(
        self: &Arc<Self>,
        work: impl FnOnce(&Self) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let journal = Arc::clone(self);
        let joined = self.runtime.spawn_blocking(move || work(&journal)).await;
        joined.map_err(|_| stopping())?
    }

    fn path(&self, block: BlockId) -> PathBuf {
        self.dir.join(format!("{}-{}", block.file, block.index))
    }
}

impl JournaledBlocks for Arc<Journal> {
    fn files(&self) -> Vec<FileKey> {
        self.table.lock().files()
    }

    fn has(&self, block: BlockId) -> bool {
        self.table.lock().is_synced(block)
    }

    fn usage(&self) -> JournalUsage {
        self.table.lock().usage()
    }

    fn close(&self) {
        self.table.lock().close();
    }

    fn remove(&self, key: FileKey) {
        let synced = self.table.lock().remove(key);
        if !synced.is_empty() {
            self.unlink(key, synced);
        }
        self.table_changed.notify_waiters();
    }

    fn read(&self, block: BlockId, length: u32, range: Range<u32>) -> BoxFuture<'_, Result<Bytes, Failure>> {
        Box::pin(self.read_block(block, length, range))
    }

    fn copy<'a>(&'a self, block: BlockId, length: u32, read: &'a ReadPiece<'a>) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(self.copy_block(block, length, read))
    }
}

/// Adds the records of an earlier run to the table. A retry or a copy may have written a block twice, and a crash may
/// have torn either record.
fn load_segment(table: &mut Table, dir: &Path, number: u64) {
    table.space.hold(number);
    let scanned = segment::scan(dir, number, |block, record| {
        table.space.hold(number);
        if table.is_synced(block) && segment::read(dir, block, record).is_err() {
            table.space.release(number, record.range());
        } else {
            table.add_synced(block, Some(record));
        }
    });
    match scanned {
        Ok(()) => table.space.release(number, 0..0),
        // The hold stays, because the next start may find records that this one could not read.
        Err(error) => tracing::error!(segment = number, %error, "cannot read all of a segment of the journal"),
    }
}

fn verify_memory(block: BlockId, content: &SharedBlock) -> Result<(), Failure> {
    content.verify().map_err(|sector| {
        let text = format!("sector {sector} of block {} was damaged in memory: write the file again", block.index);
        Failure::new(Status::Corrupt, text)
    })
}

fn parse_name(name: &str) -> Option<BlockId> {
    let (file, index) = name.split_once('-')?;
    Some(BlockId { file: FileKey::from_hex(file)?, index: index.parse().ok()? })
}

/// Whether a file is an unfinished copy, or a base without its block.
fn is_left_by_a_crash(path: &Path) -> io::Result<bool> {
    let extension = path.extension().unwrap_or_default();
    Ok(extension == COPY_EXTENSION
        || extension == block_file::BASE_EXTENSION && !path.with_extension("").try_exists()?)
}

fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

/// Removes an incomplete file. If that fails too, the file does no harm: it fails its checks.
fn remove_partial(path: &Path) {
    let _ = block_file::remove(path);
}
