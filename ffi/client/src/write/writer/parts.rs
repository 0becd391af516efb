//! Begins the upload of each part as soon as a worker has it, and not only when its block is sealed.
//!
//! A worker cannot read a block while the writer maps it. So the first block goes over the socket, and so does each block
//! after a slow one. A fast writer still maps its later blocks: that saves a copy, and delays their upload only briefly.

use super::AsyncWriter;
use crate::error::Error;
use crate::write::block_writer::Target;
use citius_rpc::Deadline;
use citius_wire::units::{BLOCK_BYTES_DEFAULT, PART_BYTES, SECTOR_BYTES};
use std::time::{Duration, Instant};

/// A writer that fills a block within this time maps the next one.
const FAST_BLOCK_TIME_MAX: Duration = Duration::from_millis(500);
/// Somewhat beyond this length, the parts of an upload grow. A worker would have to hold their first bytes in memory.
const EARLY_PARTS_LENGTH_MAX: u64 = 32 << 30;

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

    /// Records that the block has `filled` bytes, and returns whether that completes a part. See `StageParts::length`.
    fn advance(&mut self, filled: u32) -> bool {
        let parts = filled.saturating_sub(SECTOR_BYTES as u32) / PART_BYTES;
        core::mem::replace(&mut self.reported, parts) < parts
    }
}

impl AsyncWriter {
    /// Whether the file goes to a bucket that handles parts one by one, so that a part can be sent again.
    pub(super) fn has_replaceable_parts(&self) -> bool {
        self.created.write_type.is_persisted_at_close()
            && self.created.copies_within.is_some()
            && self.created.block_bytes == BLOCK_BYTES_DEFAULT
    }

    /// Whether parts are uploaded before their block is sealed. After a copied range they no longer begin at multiples of
    /// their size.
    pub(super) fn uploads_parts_early(&self) -> bool {
        self.has_replaceable_parts() && !self.reused.has_any && self.length < EARLY_PARTS_LENGTH_MAX
    }

    /// Whether the bucket may have bytes of the file.
    pub(super) fn has_begun_upload(&self) -> bool {
        self.index > 0 || self.early_parts.reported > 0
    }

    /// Tells the publisher if the bytes just sent complete a part. With many open files it does not, because that takes
    /// another connection for each.
    pub(super) async fn report_parts(&mut self, deadline: Deadline) -> Result<(), Error> {
        let is_early = self.uploads_parts_early();
        let Self { client, routes, created, copies, early_parts, publisher, index, .. } = self;
        let target = Target { client, routes, created };
        let [block] = &mut copies[..] else { return Ok(()) };
        if !is_early || block.is_mapped() || target.is_crowded() || !early_parts.advance(block.filled()) {
            return Ok(());
        }
        block.flush(client, deadline).await?;
        publisher.stage_parts(target, *index, block.filled()).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
        assert_eq!(filled.map(|filled| parts.advance(filled)), [false, false, true, false, true]);
    }
}
