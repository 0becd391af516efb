//! Counts the buffers of uploads as a part of the worker's memory.
//!
//! An upload borrows the blocks that it finds in its worker's memory. It needs buffers for those of other workers and of
//! the journal, for a file that is persisted in the background, and for ranges that a store does not copy itself.

use std::{fmt, sync::Arc};

use bytes::Bytes;

/// The memory in which a worker makes room for buffers.
pub trait BufferMemory: Send + Sync {
    /// Counts more bytes, and returns whether the memory has room for all buffers.
    fn take(&self, bytes: u64) -> bool;

    /// Stops counting bytes.
    fn give_back(&self, bytes: u64);
}

impl fmt::Debug for dyn BufferMemory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BufferMemory")
    }
}

/// Bytes of the memory that are kept free, until this is dropped.
#[derive(Debug)]
pub struct BufferRoom {
    memory: Option<Arc<dyn BufferMemory>>,
    bytes: u64,
    fits: bool,
}

impl BufferRoom {
    pub(crate) fn take(memory: Option<Arc<dyn BufferMemory>>, bytes: u64) -> Self {
        Self { fits: memory.as_ref().is_none_or(|memory| memory.take(bytes)), memory, bytes }
    }

    /// Whether the memory had room for this buffer and all others.
    pub fn fits(&self) -> bool {
        self.fits
    }

    /// Keeps the room until the last part of `bytes` is dropped.
    pub fn fill(self, bytes: Bytes) -> Bytes {
        Bytes::from_owner(Buffer { bytes, _room: self })
    }
}

impl Drop for BufferRoom {
    fn drop(&mut self) {
        self.memory.iter().for_each(|memory| memory.give_back(self.bytes));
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
