//! Counts the buffers of uploads as a part of the worker's memory.
//!
//! An upload borrows the blocks that it finds in this worker's memory. It needs buffers for those of other workers and of
//! the journal, and for a file that is persisted in the background. The cache evicts as much as these buffers hold.

use crate::cache::Event;
use crate::shard::SharedCache;
use bytes::Bytes;
use citius_rpc::memory_budget;
use std::sync::Arc;

/// Bytes of the memory that the cache keeps free, until this is dropped.
pub(super) struct BufferRoom {
    cache: Arc<SharedCache>,
    bytes: u64,
}

impl BufferRoom {
    pub(super) fn take(cache: &Arc<SharedCache>, bytes: u64) -> Self {
        cache.send([Event::Buffered { bytes }]);
        Self { cache: Arc::clone(cache), bytes }
    }

    /// Whether the memory has room for all buffers. They also have the limit of any pool of buffers, because a page of
    /// the hugepage pool cannot become one.
    pub(super) fn fits(&self) -> bool {
        let bytes_max = memory_budget(usize::MAX) as u64;
        self.cache.ask(|cache| cache.buffers_fit(bytes_max))
    }

    /// Keeps the room until the last part of `bytes` is dropped.
    pub(super) fn fill(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(Buffer { bytes, _room: self })
    }
}

impl Drop for BufferRoom {
    fn drop(&mut self) {
        self.cache.send([Event::Unbuffered { bytes: self.bytes }]);
    }
}

struct Buffer {
    bytes: Bytes,
    _room: BufferRoom,
}

impl AsRef<[u8]> for Buffer {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}
