//! The memory of a block with a memfd of its own, and its export to clients.
//!
//! ```text
//! Filling --------- export: replace the mapping, seal, reopen ----------> Exported
//!    | last reference dropped                                                | last reference dropped
//!    v                                                                       v
//! kept with its pages for the next block                                  closed
//! ```

use super::error::MemError;
use super::extent::{Extent, pages_of};
use super::local_write::check_immutable;
use super::memfd::{Memfd, SEALS_IMMUTABLE};
use super::pool::PagePool;
use super::range_lock::{RangeLock, RangeLocks};
use crate::io_queue::{Span, SpanMut};
use crate::warm_restart::Record;
use citius_wire::units::PAGE_BYTES;
use core::ops::Range;
use std::cell::{Cell, RefCell};
use std::os::fd::OwnedFd;
use std::rc::Rc;

/// The memory of a block. Whoever uses the bytes must hold an `Rc` of it: the index, a reply, a client's mapping.
pub struct BlockMem {
    pub(super) record: RefCell<Option<Record>>,
    pub(super) extent: Rc<Extent>,
    range_locks: RangeLocks,
    length: usize,
    is_exported: Cell<bool>,
}

impl BlockMem {
    /// Creates memory for a block of `length` bytes. Its pages are not allocated yet, unless the memory is recycled.
    ///
    /// # Errors
    /// If the process is out of descriptors, mappings or address space; see [`Limits`](super::Limits).
    pub fn new(pool: &PagePool, length: usize) -> Result<Rc<Self>, MemError> {
        match pool.core().extent_recycled(pages_of(&(0..length.max(1))).end) {
            Some(extent) => Ok(Self::from_extent(extent, length, false)),
            None => Self::without_pages(pool, length),
        }
    }

    /// As [`BlockMem::new`], but never recycled: for a writer, who has to ask for each page.
    ///
    /// # Errors
    /// As `new`.
    pub fn without_pages(pool: &PagePool, length: usize) -> Result<Rc<Self>, MemError> {
        Ok(Self::from_extent(pool.core().extent(pages_of(&(0..length.max(1))).end)?, length, false))
    }

    pub(super) fn from_extent(extent: Rc<Extent>, length: usize, is_exported: bool) -> Rc<Self> {
        extent.set_may_recycle(!is_exported);
        Rc::new(Self {
            record: RefCell::default(),
            extent,
            range_locks: RangeLocks::default(),
            length,
            is_exported: Cell::new(is_exported),
        })
    }

    /// The memory of a block of the previous worker.
    pub(super) fn adopt(extent: Rc<Extent>, length: usize, is_sealed: bool) -> Rc<Self> {
        if is_sealed {
            return Self::from_extent(extent, length, true);
        }
        // The last block of a written file may have the extent of a full block, which must not be exported.
        let length = if length.next_multiple_of(PAGE_BYTES) == extent.bytes() { length } else { extent.bytes() };
        Self::from_extent(extent, length, false)
    }

    /// Length of the block in bytes.
    pub fn length(&self) -> usize {
        self.length
    }

    /// Bytes of memory that are allocated, or being allocated.
    pub fn bytes_allocated(&self) -> u64 {
        u64::from(self.extent.parts().pages.taken_count()) * PAGE_BYTES as u64
    }

    /// Whether clients may map the block. It is then immutable.
    pub fn is_exported(&self) -> bool {
        self.is_exported.get()
    }

    /// Allocates the pages of `range`, on a kernel thread. Must be called before the pages are touched.
    ///
    /// # Errors
    /// [`MemError::NoPages`] if the pool has too few; [`MemError::PagesLost`] if the system has no pages.
    pub async fn allocate(self: &Rc<Self>, range: Range<usize>) -> Result<(), MemError> {
        assert!(range.end <= self.extent.bytes(), "bytes {range:?} of a block of {}", self.length);
        self.extent.ensure_present(pages_of(&range), Rc::clone(self) as _).await
    }

    /// Takes the pages of `range` from the pool, and does not wait for their allocation.
    ///
    /// # Errors
    /// As [`BlockMem::allocate`].
    pub fn begin_allocation(self: &Rc<Self>, range: Range<usize>) -> Result<(), MemError> {
        self.extent.begin_allocation(pages_of(&range), &(Rc::clone(self) as _))
    }

    /// The bytes at `range`, for sending or verifying.
    ///
    /// # Panics
    /// If a page of the range is not allocated.
    pub fn span(self: &Rc<Self>, range: Range<usize>) -> Span {
        self.extent.span(range, Rc::clone(self) as _)
    }

    /// Exclusive access to the bytes at `range`, until the last part of the span is dropped.
    ///
    /// # Errors
    /// [`MemError::Busy`] if the block is exported, or if a part of the range is being written.
    ///
    /// # Panics
    /// If a page of the range is not allocated.
    pub fn span_mut(self: &Rc<Self>, range: Range<usize>) -> Result<SpanMut, MemError> {
        if self.is_exported.get() {
            return Err(MemError::Busy);
        }
        let start = self.extent.address(&range);
        let lock = RangeLock::new(self, |block| &block.range_locks, range.clone())?;
        // SAFETY: the pages are present and writable while the range lock holds the block, and the block is not
        // exported before the lock is released. The lock excludes other writers, and users of a `Span` must read only
        // valid bytes.
        Ok(unsafe { SpanMut::new(start, range.end - range.start, lock) })
    }

    /// Makes a complete block immutable, so that clients may map it. Running sends from it continue.
    ///
    /// The caller guarantees that all `length` bytes are valid. The rest of the last page is zeroed here, because it
    /// may contain bytes of another file. Exporting twice is no error.
    ///
    /// # Errors
    /// [`MemError::Busy`] if a part of the block is being written. The block is then unchanged.
    ///
    /// # Panics
    /// If a page is not allocated.
    pub fn export(&self) -> Result<(), MemError> {
        if self.is_exported.get() {
            return Ok(());
        }
        if !self.range_locks.is_empty() {
            return Err(MemError::Busy);
        }
        self.zero_tail();
        let mut parts = self.extent.parts_mut();
        let read_only = parts.memfd.reopen_read_only().map_err(MemError::system("open /proc/self/fd"))?;
        let parts = &mut *parts;
        let map = parts.map.as_mut().expect("a block is mapped until it is dropped");
        map.replace(&read_only, false).map_err(MemError::system("mmap"))?;
        if let Err(source) = seal(&parts.memfd) {
            // Something still has the memfd mapped for writing. The block is not exported, and can be written again.
            map.replace(&parts.memfd, true).map_err(MemError::system("mmap"))?;
            return Err(source);
        }
        // Closes the writable descriptor. From here on the memfd can only be read.
        parts.memfd = read_only;
        self.extent.set_may_recycle(false);
        self.is_exported.set(true);
        Ok(())
    }

    /// A read-only descriptor of an exported block, to pass to a client. Map no more than [`length`](Self::length)
    /// rounded up to a page.
    ///
    /// # Errors
    /// If the process is out of descriptors.
    ///
    /// # Panics
    /// If the block is not exported.
    pub fn descriptor(&self) -> Result<OwnedFd, MemError> {
        assert!(self.is_exported.get(), "only exported blocks have a client descriptor");
        self.extent.parts().memfd.reopen_locked().map_err(MemError::system("open /proc/self/fd"))
    }

    /// The inode number by which clients know the block, if one of them has it open or mapped.
    pub fn mapped_inode(&self) -> Option<u64> {
        let memfd = &self.extent.parts().memfd;
        (self.is_exported.get() && memfd.is_locked()).then(|| rustix::fs::fstat(memfd).map_or(0, |stat| stat.st_ino))
    }

    fn zero_tail(&self) {
        let tail = self.length..self.extent.bytes();
        let start = self.extent.address(&(0..tail.end));
        // SAFETY: the whole block is present and writable (it is not exported), nothing else writes it, and nobody
        // reads past its length.
        unsafe { start.add(tail.start).write_bytes(0, tail.end - tail.start) };
    }
}

/// Seals a memfd that has no writers, and checks the seals.
fn seal(memfd: &Memfd) -> Result<(), MemError> {
    memfd.seal(SEALS_IMMUTABLE).map_err(|source| match source.raw_os_error() {
        Some(libc::EBUSY) => MemError::Busy,
        _ => MemError::System { call: "sealing a block", source },
    })?;
    check_immutable(memfd)
}
