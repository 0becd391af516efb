//! Decides when a part can be uploaded: as soon as a worker has it, and not only when its block is sealed.
//!
//! A worker cannot read a block while the writer maps it. So the first block goes over the socket, and so does each block
//! after a slow one. A fast writer still maps its later blocks: that saves a copy, and delays their upload only briefly.

use citius_wire::units::SECTOR_BYTES;
use std::time::{Duration, Instant};

/// A writer that fills a block within this time maps the next one.
const FAST_BLOCK_TIME_MAX: Duration = Duration::from_millis(500);

/// How far the parts of a file have been reported to its publisher.
#[derive(Default)]
pub(super) struct EarlyParts {
    /// Those of the current block.
    reported: u32,
    /// When the previous block was opened.
    opened_at: Option<Instant>,
}

impl EarlyParts {
    /// Records that the next block is opened, and returns whether the previous one was filled quickly.
    pub(super) fn open_block(&mut self, now: Instant) -> bool {
        self.reported = 0;
        self.opened_at.replace(now).is_some_and(|before| now - before <= FAST_BLOCK_TIME_MAX)
    }

    /// Whether a part of the current block was reported.
    pub(super) fn has_reported(&self) -> bool {
        self.reported > 0
    }

    /// Records that the block has `filled` bytes, and returns whether that completes a part. See `StageParts::length`.
    pub(super) fn advance(&mut self, filled: u32, part_bytes: u32) -> bool {
        let parts = filled.saturating_sub(SECTOR_BYTES as u32) / part_bytes;
        core::mem::replace(&mut self.reported, parts) < parts
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use citius_wire::units::PART_BYTES;

    #[test]
    fn only_a_block_after_a_fast_one_is_mapped() {
        let (mut parts, start) = (EarlyParts::default(), Instant::now());
        let opened = [0, 100, 2000, 2100].map(|ms| parts.open_block(start + Duration::from_millis(ms)));
        assert_eq!(opened, [false, true, false, true]);
    }

    #[test]
    fn a_part_is_reported_once_when_a_sector_follows_it() {
        let mut parts = EarlyParts::default();
        let filled = [1, PART_BYTES + 4095, PART_BYTES + 4096, 2 * PART_BYTES, 5 * PART_BYTES];
        assert_eq!(filled.map(|filled| parts.advance(filled, PART_BYTES)), [false, false, true, false, true]);
    }
}
