//! The journal: a folder with a copy of each `async-through` block of this worker that is not persisted yet.
//!
//! ```text
//!  Seal --> append: verify, write, sync (not on the shard's core) --> the block may leave memory
//!  Commit --> fails if an append has failed; waits for the appends if there is no copy on another host
//!  persisted or deleted --> remove
//! ```
//! The folder has one file for each block, named `<file key>-<index>`, and no index. Names and lengths of files are in
//! the master's log. Each heartbeat lists the files here, and the master answers which of them are no longer needed, so
//! no crash leaves any behind.

mod block_file;
pub(crate) mod rescue;

use crate::driver::SharedBlock;
use bytes::Bytes;
use citius_wire::{BlockId, Failure, FileKey, Status};
use std::collections::{HashMap, HashSet};
use std::fs::{DirBuilder, File};
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::runtime::Handle;
use tokio::sync::{Notify, Semaphore};

/// Blocks that are written at the same time. Their syncs share commits of the file system.
const APPENDS_MAX: usize = 8;

/// The journal of a worker.
pub(crate) struct Journal {
    dir: PathBuf,
    runtime: Handle,
    files: Mutex<HashMap<FileKey, JournaledFile>>,
    append_slots: Semaphore,
    append_ended: Notify,
}

#[derive(Default)]
struct JournaledFile {
    /// Indexes of the blocks that are on the disk.
    synced: HashSet<u32>,
    /// Indexes of the blocks that are on their way there.
    appending: HashSet<u32>,
    /// Whether the writer may have been told that the file is safe.
    is_committed: bool,
    /// The first failure of an append before that. It ends the write.
    failure: Option<Failure>,
}

impl Journal {
    /// Opens or creates the folder, and finds the blocks of earlier runs.
    pub(crate) fn open(dir: &Path, runtime: Handle) -> io::Result<Arc<Self>> {
        let dir = std::path::absolute(dir)?;
        let missing = dir.ancestors().take_while(|dir| !dir.exists()).count();
        DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        dir.ancestors().skip(1).take(missing).try_for_each(sync_dir)?;
        let mut files: HashMap<FileKey, JournaledFile> = HashMap::new();
        for entry in std::fs::read_dir(&dir)? {
            if let Some(block) = entry?.file_name().to_str().and_then(parse_name) {
                files.entry(block.file).or_default().synced.insert(block.index);
            }
        }
        let (files, append_slots) = (Mutex::new(files), Semaphore::new(APPENDS_MAX));
        Ok(Arc::new(Self { dir, runtime, files, append_slots, append_ended: Notify::new() }))
    }

    /// The files that have blocks here.
    pub(crate) fn files(&self) -> Vec<FileKey> {
        self.lock().keys().copied().collect()
    }

    /// Whether a block is on the disk.
    pub(crate) fn has(&self, block: BlockId) -> bool {
        self.lock().get(&block.file).is_some_and(|file| file.synced.contains(&block.index))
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
        let mut files = self.lock();
        let file = files.entry(block.file).or_default();
        if let Some(failure) = &file.failure {
            return Err(failure.clone());
        }
        if file.synced.contains(&block.index) || !file.appending.insert(block.index) {
            return Ok(());
        }
        drop(files);
        let journal = Arc::clone(self);
        self.runtime.spawn(async move {
            let _slot = journal.append_slots.acquire().await;
            let written = journal.blocking(move |journal| journal.write(block, &content)).await;
            if journal.end_append(block, written) {
                release();
            }
            journal.append_ended.notify_waiters();
        });
        Ok(())
    }

    fn write(&self, block: BlockId, content: &SharedBlock) -> Result<(), Failure> {
        content.verify().map_err(|sector| {
            let text = format!("sector {sector} of block {} was damaged in memory: write the file again", block.index);
            Failure::new(Status::Corrupt, text)
        })?;
        let written = block_file::write(&self.path(block), block, content.as_ref(), content.crcs());
        written.and_then(|()| sync_dir(&self.dir)).map_err(|error| {
            let status = match error.kind() {
                ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge => Status::NoSpace,
                _ => Status::Aborted,
            };
            let text = format!(
                "cannot write to the journal {}: {error}; check its disk and free space, or write with cache-through",
                self.dir.display()
            );
            Failure::new(status, text)
        })
    }

    /// Records the result of an append. Returns whether the block may leave memory.
    fn end_append(self: &Arc<Self>, block: BlockId, written: Result<(), Failure>) -> bool {
        let mut files = self.lock();
        let Some(file) = files.get_mut(&block.file) else {
            self.unlink(block.file, HashSet::from([block.index]));
            return true;
        };
        file.appending.remove(&block.index);
        let Err(failure) = written else {
            file.synced.insert(block.index);
            return true;
        };
        tracing::error!(%block, %failure, "cannot journal a block");
        self.unlink(block.file, HashSet::from([block.index]));
        if file.is_committed {
            return false;
        }
        // The write will fail, and its writer must not wait for the memory of this block before it learns that.
        file.failure.get_or_insert(failure);
        true
    }

    /// Promises to keep the blocks of a file until it is persisted. With `must_sync`, waits until they are on the disk.
    ///
    /// # Errors
    /// The failure of an append; `Aborted` if the file has no blocks here.
    pub(crate) async fn commit(&self, key: FileKey, must_sync: bool) -> Result<(), Failure> {
        self.wait_for(|files| match files.get_mut(&key) {
            None => {
                let text = "the write was aborted: the file was deleted or renamed, or its writer lease expired";
                Some(Err(Failure::new(Status::Aborted, text)))
            }
            Some(JournaledFile { failure: Some(failure), .. }) => Some(Err(failure.clone())),
            Some(file) if must_sync && !file.appending.is_empty() => None,
            Some(file) => {
                file.is_committed = true;
                Some(Ok(()))
            }
        })
        .await
    }

    /// Waits until the blocks of all committed files are written.
    pub(crate) async fn flush(&self) {
        let is_done = |file: &JournaledFile| !file.is_committed || file.appending.is_empty();
        self.wait_for(|files| files.values().all(is_done).then_some(())).await;
    }

    async fn wait_for<T>(&self, check: impl Fn(&mut HashMap<FileKey, JournaledFile>) -> Option<T>) -> T {
        loop {
            let append_ended = self.append_ended.notified();
            if let Some(result) = check(&mut self.lock()) {
                return result;
            }
            append_ended.await;
        }
    }

    /// Reads and verifies whole sectors of a block of `length` bytes.
    ///
    /// # Errors
    /// `NotFound`; `Corrupt`; `Unavailable` for other errors of the disk.
    pub(crate) async fn read(
        self: &Arc<Self>,
        block: BlockId,
        length: u32,
        range: Range<u32>,
    ) -> Result<Bytes, Failure> {
        self.blocking(move |journal| {
            let path = journal.path(block);
            block_file::read(&path, block, length, range).map(Bytes::from).map_err(|error| {
                let status = match error.kind() {
                    ErrorKind::NotFound => Status::NotFound,
                    ErrorKind::InvalidData | ErrorKind::UnexpectedEof => Status::Corrupt,
                    _ => Status::Unavailable,
                };
                Failure::new(status, format!("cannot read the journal file {}: {error}", path.display()))
            })
        })
        .await
    }

    /// Removes the blocks of a file that was persisted or deleted. Never blocks.
    pub(crate) fn remove(self: &Arc<Self>, key: FileKey) {
        if let Some(file) = self.lock().remove(&key) {
            self.unlink(key, file.synced);
        }
    }

    fn unlink(self: &Arc<Self>, file: FileKey, indexes: HashSet<u32>) {
        let journal = Arc::clone(self);
        self.runtime.spawn(async move {
            for path in indexes.into_iter().map(|index| journal.path(BlockId { file, index })) {
                // Thousands of files may end at once, and must not take all blocking threads.
                let _slot = journal.append_slots.acquire().await;
                if let Err(error) = tokio::fs::remove_file(&path).await
                    && error.kind() != ErrorKind::NotFound
                {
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
        joined.map_err(|_| Failure::new(Status::Unavailable, "the worker is stopping"))?
    }

    fn path(&self, block: BlockId) -> PathBuf {
        self.dir.join(format!("{}-{}", block.file, block.index))
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<FileKey, JournaledFile>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn parse_name(name: &str) -> Option<BlockId> {
    let (file, index) = name.split_once('-')?;
    Some(BlockId { file: FileKey::from_hex(file)?, index: index.parse().ok()? })
}

fn sync_dir(dir: &Path) -> io::Result<()> {
    File::open(dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    const BLOCK: BlockId = BlockId { file: FileKey([1; 16]), index: 0 };

    fn appending(dir: &Path) -> Arc<Journal> {
        let journal = Journal::open(dir, Handle::current()).unwrap();
        journal.lock().entry(BLOCK.file).or_default().appending.insert(BLOCK.index);
        journal
    }

    #[tokio::test]
    async fn only_a_commit_with_sync_and_a_stop_wait_for_the_disk() {
        let dir = tempfile::tempdir().unwrap();
        let journal = appending(dir.path());
        assert_eq!(journal.commit(BLOCK.file, true).now_or_never(), None);
        assert_eq!(journal.commit(BLOCK.file, false).now_or_never(), Some(Ok(())));
        assert_eq!(journal.flush().now_or_never(), None);
        assert!(journal.end_append(BLOCK, Ok(())));
        assert_eq!(journal.commit(BLOCK.file, true).now_or_never(), Some(Ok(())));
        assert_eq!(journal.flush().now_or_never(), Some(()));
    }

    #[tokio::test]
    async fn failed_append_fails_the_commit_or_keeps_the_block_in_memory() {
        let (dir, full) = (tempfile::tempdir().unwrap(), Failure::new(Status::NoSpace, "full"));
        let before_commit = appending(dir.path());
        assert!(before_commit.end_append(BLOCK, Err(full.clone())));
        assert_eq!(before_commit.commit(BLOCK.file, false).await, Err(full.clone()));

        let after_commit = appending(dir.path());
        after_commit.commit(BLOCK.file, false).await.unwrap();
        assert!(!after_commit.end_append(BLOCK, Err(full)));
    }
}
