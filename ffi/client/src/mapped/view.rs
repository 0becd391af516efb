//! Zero-copy access to a file's bytes in the memory of a worker.

use crate::mapped::mapping::{MappedBlock, Touch};
use core::fmt;
use core::ops::{Deref, Range};
use std::sync::Arc;

/// Verified bytes of one block, mapped from the memory of a worker on this host. Dereferences to `[u8]`.
///
/// The bytes stay valid and never change as long as the view lives, even if the file is deleted, the worker ends or the
/// client is dropped. Cloning is cheap. While a view lives, the worker cannot reuse the memory of the block.
#[derive(Clone)]
pub struct View {
    /// `None` for an empty view.
    block: Option<Arc<MappedBlock>>,
    range: Range<usize>,
    /// Whether this process had read these bytes of the mapping before.
    pub(crate) touch: Touch,
}

impl View {
    /// An empty view, for ranges at or past the end of a file.
    pub(crate) fn empty() -> Self {
        Self { block: None, range: 0..0, touch: Touch::First }
    }

    /// A view of a range whose grains were verified.
    pub(crate) fn new(block: Arc<MappedBlock>, range: Range<usize>, touch: Touch) -> Self {
        Self { block: Some(block), range, touch }
    }

    /// Whether its pages are of the system's hugepage pool, which has no others to give while they are in use.
    pub fn is_in_hugepage_pool(&self) -> bool {
        self.block.as_ref().is_some_and(|block| block.is_in_hugepage_pool)
    }

    /// A view of a part of this one, given in bytes relative to its start. It keeps the whole block mapped as well.
    ///
    /// # Panics
    /// If `range` is not within the view.
    #[must_use]
    pub fn slice(&self, range: Range<usize>) -> Self {
        assert!(range.start <= range.end && range.end <= self.range.len(), "{range:?} of {} bytes", self.range.len());
        let start = self.range.start;
        Self { block: self.block.clone(), range: start + range.start..start + range.end, touch: self.touch }
    }
}

impl Deref for View {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.block.as_ref().map_or(&[], |block| block.verified(self.range.clone()))
    }
}

impl AsRef<[u8]> for View {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

/// The result of a read.
pub enum ReadBytes {
    /// The memory of a worker.
    Mapped(View),
    /// A copy.
    Copied(Vec<u8>),
}

impl AsRef<[u8]> for ReadBytes {
    fn as_ref(&self) -> &[u8] {
        match self {
            Self::Mapped(view) => view,
            Self::Copied(bytes) => bytes,
        }
    }
}

impl fmt::Debug for View {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "View({} bytes)", self.range.len())
    }
}
