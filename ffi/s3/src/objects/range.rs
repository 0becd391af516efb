//! Streams a byte range of a file, without reading ahead past the end of the range.

use citius_client::{AsyncFile, Error, ReadBytes};
use core::ops::Range;

/// The most bytes that are returned as one memory-mapped view. Checksums are verified at first use without yielding, so
/// a longer view would stall other tasks.
const VIEW_BYTES_MAX: u64 = 2 << 20;
/// The size limit for the first copied chunk of a long range. It is small to shorten the time to the first byte.
const FIRST_PIECE_BYTES_MAX: usize = 128 << 10;

/// Reads a byte range of one file version sequentially. Each read waits only for the bytes that it returns.
pub(crate) struct RangeReader {
    file: AsyncFile,
    block_bytes: u64,
    rest: Range<u64>,
    has_copied: bool,
    /// The index of the last block that could not be memory-mapped. The rest of that block is copied without another
    /// attempt.
    uncached_block: Option<u64>,
}

impl RangeReader {
    /// Creates a reader. The part of `range` past the end of the file is ignored.
    pub(crate) fn new(file: AsyncFile, range: Range<u64>) -> Self {
        let info = file.info();
        Self {
            file,
            block_bytes: info.block_bytes.into(),
            rest: range.start..range.end.min(info.length),
            has_copied: false,
            uncached_block: None,
        }
    }

    /// The number of bytes that are left.
    pub(crate) fn remaining(&self) -> u64 {
        self.rest.end.saturating_sub(self.rest.start)
    }

    /// Returns the next bytes, which are empty only at the end. With `may_map`, they may be mapped from the worker's
    /// memory instead of copied. A slow reader should not set it, because the whole block cannot be evicted while it is
    /// mapped.
    ///
    /// # Errors
    /// As [`AsyncFile::read_at`].
    pub(crate) async fn next(&mut self, may_map: bool, copied_bytes_max: usize) -> Result<ReadBytes, Error> {
        let offset = self.rest.start;
        let block = Some(self.rest.start / self.block_bytes);
        if may_map && self.uncached_block != block && self.remaining() > 0 {
            if let Some(view) = self.file.view_if_cached(offset, self.remaining().min(VIEW_BYTES_MAX) as usize).await {
                self.rest.start += view.len() as u64;
                return Ok(ReadBytes::Mapped(view));
            }
            self.uncached_block = block;
        }
        let is_first = !core::mem::replace(&mut self.has_copied, true);
        let is_long = self.remaining() > copied_bytes_max as u64;
        let length = if is_first && is_long { copied_bytes_max.min(FIRST_PIECE_BYTES_MAX) } else { copied_bytes_max };
        let piece = self.file.read_piece(self.rest.clone(), length).await?;
        self.rest.start += piece.len() as u64;
        Ok(ReadBytes::Copied(piece))
    }
}
