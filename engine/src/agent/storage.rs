//! The interfaces through which the agent (the part of a worker that talks to the master and to under-stores) uses the
//! shards and the journal. The simulator has stand-ins for both.

use bytes::Bytes;
use citius_wire::{BlockId, Counters, Failure, FileKey, JournalUsage};
use futures::future::BoxFuture;
use std::ops::Range;
use std::time::Duration;

/// A complete block, or a finished range of a block, in the memory of a shard. It stays there while `bytes` lives.
pub struct SealedBlock {
    /// The content of the block.
    pub bytes: Bytes,
    /// The checksums of the block's sectors, computed when the content arrived.
    pub crcs: Vec<u32>,
}

/// Fetches a verified range of a block.
pub type ReadPiece<'a> = dyn Fn(Range<u32>) -> BoxFuture<'a, Result<Bytes, Failure>> + Sync + 'a;

/// All shards of a worker. No call blocks.
pub trait Shards: Send + Sync {
    /// Tells all shards that the agent has a newer view of the cluster.
    fn notify_view(&self);
    /// Tells one shard that a block has been written to the under-store, and whether to keep the block cached.
    fn notify_staged(&self, shard: u16, block: BlockId, keep: bool);
    /// Moves a file's cached blocks from the key used while writing to the key of the persisted version. Returns
    /// whether all shards got the message.
    fn rekey(&self, from: FileKey, to: FileKey) -> bool;
    /// Drops the blocks of a file. Returns whether all shards were told.
    fn drop_file(&self, file: FileKey) -> bool;
    /// Borrows a completely written block from a shard's memory, for reading.
    fn share_block(&self, shard: u16, block: BlockId) -> BoxFuture<'_, Result<SealedBlock, Failure>>;
    /// Borrows whole sectors of a written block, which need not be sealed yet.
    fn share_range(
        &self,
        shard: u16,
        block: BlockId,
        range: Range<usize>,
    ) -> BoxFuture<'_, Result<SealedBlock, Failure>>;
    /// The sum of the counters of all shards.
    fn counters(&self) -> BoxFuture<'_, Counters>;
    /// The files that have been dirty for longer than `age`.
    fn dirty_files(&self, age: Duration) -> BoxFuture<'_, Vec<FileKey>>;
    /// The paths of the `must-cache` (memory-only) files that have blocks on this worker. The paths do not reflect
    /// renames since the files were written.
    fn memory_only_files(&self) -> BoxFuture<'_, Vec<String>>;
}

/// The agent's interface to the journal, a worker's on-disk store for blocks of unpersisted files. Appends are not part
/// of it, because the shards make them.
pub trait JournaledBlocks: Send + Sync {
    /// The files that have blocks here.
    fn files(&self) -> Vec<FileKey>;
    /// Whether a block is on the disk.
    fn has(&self, block: BlockId) -> bool;
    /// Reports how much acknowledged data is not on the disk yet.
    fn usage(&self) -> JournalUsage;
    /// Prepares the journal for shutdown: from now on, blocks are acknowledged only after they are on the disk.
    fn close(&self);
    /// Removes the blocks of a file that was persisted or deleted. Never blocks.
    fn remove(&self, file: FileKey);
    /// Reads verified bytes of a block of `length` bytes.
    fn read(&self, block: BlockId, length: u32, range: Range<u32>) -> BoxFuture<'_, Result<Bytes, Failure>>;
    /// Makes sure that the journal has an intact copy of a block of `length` bytes. If it has none, fetches it with
    /// `read`.
    fn copy<'a>(&'a self, block: BlockId, length: u32, read: &'a ReadPiece<'a>) -> BoxFuture<'a, Result<(), Failure>>;
}
