//! Buffers for direct I/O, whose address and length are whole sectors.

use crate::io_queue::SpanMut;
use citius_wire::units::SECTOR_BYTES;
use core::ops::{Deref, DerefMut, Range};
use core::ptr::NonNull;
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// Bytes of unused buffers that a shard keeps while it reads from devices.
const IDLE_BYTES_MAX: usize = 32 << 20;

/// Whether memory begins where direct I/O can use it.
pub(crate) fn is_aligned(bytes: &[u8]) -> bool {
    bytes.as_ptr().addr().is_multiple_of(SECTOR_BYTES)
}

/// Zeroed, aligned memory.
#[derive(Default)]
pub(super) struct Buffer {
    memory: Vec<u8>,
    aligned: Range<usize>,
}

impl Buffer {
    /// At least `bytes` bytes.
    pub(super) fn new(bytes: usize) -> Self {
        let bytes = bytes.next_multiple_of(SECTOR_BYTES);
        let memory = vec![0; bytes + SECTOR_BYTES];
        let start = memory.as_ptr().addr().wrapping_neg() % SECTOR_BYTES;
        Self { memory, aligned: start..start + bytes }
    }

    /// A copy of `bytes`, padded with zeros.
    pub(super) fn padded(bytes: &[u8]) -> Self {
        let mut buffer = Self::new(bytes.len());
        buffer[..bytes.len()].copy_from_slice(bytes);
        buffer
    }
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.memory[self.aligned.clone()]
    }
}

impl DerefMut for Buffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        &mut self.memory[self.aligned.clone()]
    }
}

/// The buffers of one shard for replies from devices. They are reused, because zeroing one costs as much as sending it.
#[derive(Default)]
pub(crate) struct ReadBuffers {
    /// By the binary logarithm of their length.
    idle: RefCell<[Vec<Buffer>; u32::BITS as usize]>,
    idle_bytes: Cell<usize>,
}

impl ReadBuffers {
    /// Memory for `bytes` bytes, rounded up to whole sectors. It may contain bytes of earlier replies.
    pub(crate) fn take(self: &Rc<Self>, bytes: usize) -> SpanMut {
        let bytes = bytes.next_multiple_of(SECTOR_BYTES);
        let size = bytes.next_power_of_two();
        let idle = self.idle.borrow_mut()[size.ilog2() as usize].pop();
        let mut buffer =
            idle.inspect(|_| self.idle_bytes.update(|idle| idle - size)).unwrap_or_else(|| Buffer::new(size));
        let start = NonNull::from(&mut buffer[..bytes]).cast();
        // SAFETY: the bytes are initialised, do not move with their vector, and are reached only through the span until
        // its owner is dropped.
        #[allow(unsafe_code)]
        unsafe {
            SpanMut::new(start, bytes, Rc::new(Taken { buffer, home: Rc::clone(self) }))
        }
    }

    /// Frees the unused buffers.
    pub(crate) fn clear(&self) {
        self.idle.take();
        self.idle_bytes.set(0);
    }
}

struct Taken {
    buffer: Buffer,
    home: Rc<ReadBuffers>,
}

impl Drop for Taken {
    fn drop(&mut self) {
        let size = self.buffer.len();
        if self.home.idle_bytes.get() + size <= IDLE_BYTES_MAX {
            self.home.idle_bytes.update(|idle| idle + size);
            self.home.idle.borrow_mut()[size.ilog2() as usize].push(std::mem::take(&mut self.buffer));
        }
    }
}
