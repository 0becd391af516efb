//! Has the cache evict as much as the buffers of uploads hold.

use crate::cache::Event;
use crate::shard::SharedCache;
use citius_rpc::memory_budget;
use citius_understore::BufferMemory;
use std::sync::Arc;

pub(super) struct CacheMemory(pub(super) Arc<SharedCache>);

impl BufferMemory for CacheMemory {
    /// The buffers also have the limit of any pool of buffers, because a page of the hugepage pool cannot become one.
    fn take(&self, bytes: u64) -> bool {
        self.0.send([Event::Buffered { bytes }]);
        let bytes_max = memory_budget(usize::MAX) as u64;
        self.0.ask(|cache| cache.buffers_fit(bytes_max))
    }

    fn give_back(&self, bytes: u64) {
        self.0.send([Event::Unbuffered { bytes }]);
    }
}
