//! The memory of a block, of any kind.

use super::block::BlockMem;
use super::error::MemError;
use super::joined::FilePart;
use super::pool::PagePool;
use super::slab::{Slab, SlabObject};
use crate::io_queue::{Span, SpanMut};
use citius_wire::units::{PAGE_BYTES, is_packed};
use core::ops::Range;
use std::rc::Rc;

/// A counted reference to the memory of a block. The index and every user of the bytes hold one.
#[derive(Clone)]
pub enum Memory {
    /// A memfd of its own.
    Block(Rc<BlockMem>),
    /// A slot in a slab.
    Object(Rc<SlabObject>),
    /// A range of the memfd of its whole file.
    Part(Rc<FilePart>),
}

impl Memory {
    /// Creates memory for a block of `length` bytes. A small block gets a slot in the slab; any other gets a memfd
    /// without allocated pages.
    ///
    /// # Errors
    /// As [`Slab::object`] and [`BlockMem::new`].
    pub async fn new(pool: &PagePool, slab: &Slab, length: usize) -> Result<Self, MemError> {
        if is_packed(length) {
            return Ok(Self::Object(slab.object(length).await?));
        }
        Ok(Self::Block(BlockMem::new(pool, length)?))
    }

    /// Length of the block in bytes.
    pub fn length(&self) -> usize {
        match self {
            Self::Block(block) => block.length(),
            Self::Object(object) => object.length(),
            Self::Part(part) => part.length(),
        }
    }

    /// Bytes of allocated memory, for the accounting of the index.
    pub fn bytes_allocated(&self) -> u64 {
        match self {
            Self::Block(block) => block.bytes_allocated(),
            Self::Object(object) => object.bytes_allocated(),
            Self::Part(part) => u64::from(part.page_count()) * PAGE_BYTES as u64,
        }
    }

    /// Allocates the pages of `range`. Must be called before they are touched.
    ///
    /// # Errors
    /// As [`BlockMem::allocate`].
    pub async fn allocate(&self, range: Range<usize>) -> Result<(), MemError> {
        match self {
            Self::Block(block) => block.allocate(range).await,
            Self::Object(_) | Self::Part(_) => Ok(()),
        }
    }

    /// See [`BlockMem::begin_allocation`].
    ///
    /// # Errors
    /// As [`BlockMem::allocate`].
    pub fn begin_allocation(&self, range: Range<usize>) -> Result<(), MemError> {
        match self {
            Self::Block(block) => block.begin_allocation(range),
            Self::Object(_) | Self::Part(_) => Ok(()),
        }
    }

    /// See [`BlockMem::mapped_inode`].
    pub fn mapped_inode(&self) -> Option<u64> {
        match self {
            Self::Block(block) => block.mapped_inode(),
            Self::Object(_) => None,
            Self::Part(part) => part.file().is_in_use().then(|| part.file().inode()),
        }
    }

    /// The bytes at `range`, for sending or verifying.
    ///
    /// # Panics
    /// If a page of the range is not allocated.
    pub fn span(&self, range: Range<usize>) -> Span {
        match self {
            Self::Block(block) => block.span(range),
            Self::Object(object) => object.span(range),
            Self::Part(part) => part.span(range),
        }
    }

    /// Exclusive access to the bytes at `range`.
    ///
    /// # Errors
    /// [`MemError::Busy`] if the block is exported, or if a part of the range is being written.
    ///
    /// # Panics
    /// If a page of the range is not allocated.
    pub fn span_mut(&self, range: Range<usize>) -> Result<SpanMut, MemError> {
        match self {
            Self::Block(block) => block.span_mut(range),
            Self::Object(object) => object.span_mut(range),
            Self::Part(part) => part.span_mut(range),
        }
    }
}
