//! Changes bytes that were sent already, without starting the upload again.
//!
//! ```text
//! for each changed block, at the close:  Reopen ──► Write, Seal at its owner ──► Restage at the publisher
//! ```
//! The worker gets the whole block again, and the bucket only the parts that have changed. The bucket may refuse. The
//! writer then fails, as in `reuse`, and the caller should retry with a new one.

use super::AsyncWriter;
use crate::config::WRITE_PIECE_BYTES;
use crate::error::Error;
use crate::write::block_writer::{BlockWriter, Target, no_worker_for_file};
use citius_wire::units::{BLOCK_BYTES_DEFAULT, PAGE_BYTES};
use core::ops::{Deref, Range};

const PAGE: u64 = PAGE_BYTES as u64;
const BLOCK: u64 = BLOCK_BYTES_DEFAULT as u64;

impl AsyncWriter {
    /// Records that sent bytes change, and returns true, if that is cheaper than a new writer: the upload has begun, and
    /// goes to a bucket. Call [`AsyncWriter::send_changes`] before the close.
    pub(crate) fn note_change(&mut self, range: Range<u64>) -> bool {
        let can_change = self.has_begun_upload() && self.has_parts();
        if can_change {
            self.changed_pages.extend((range.start / PAGE * PAGE..range.end.min(self.length)).step_by(PAGE_BYTES));
            self.reused.has_any = true;
        }
        can_change
    }

    pub(crate) fn has_changes(&self) -> bool {
        !self.changed_pages.is_empty()
    }

    /// Sends the changed blocks again, with the bytes that `content` gives for ranges of the file. Nothing can be
    /// appended afterwards.
    pub(crate) async fn send_changes<Piece: Deref<Target = [u8]>, Read: Future<Output = Result<Piece, Error>>>(
        &mut self,
        content: impl Fn(Range<u64>) -> Read,
    ) -> Result<(), Error> {
        self.begin_step()?;
        let result = self.rewrite_blocks(content).await;
        self.record_failure(result).await
    }

    async fn rewrite_blocks<Piece: Deref<Target = [u8]>, Read: Future<Output = Result<Piece, Error>>>(
        &mut self,
        content: impl Fn(Range<u64>) -> Read,
    ) -> Result<(), Error> {
        if self.block_filled > 0 {
            self.end_block().await?;
        }
        let Self { client, routes, created, publisher, changed_pages, length, .. } = self;
        let target = Target { client, routes, created };
        publisher.wait_for_stages(target, 0).await?;
        while let Some(index) = changed_pages.first().map(|offset| offset / BLOCK) {
            let (block, index) = (index * BLOCK..(*length).min((index + 1) * BLOCK), index as u32);
            let owner = routes.owner(created.place, index).ok_or_else(no_worker_for_file)?;
            let deadline = client.transfer_deadline();
            let mut writer = BlockWriter::open(target, owner, index, false, deadline).await?;
            writer.reopen(client).await?;
            for start in block.clone().step_by(WRITE_PIECE_BYTES) {
                let piece = content(start..block.end.min(start + WRITE_PIECE_BYTES as u64)).await?;
                writer.append(client, &piece, deadline).await?;
            }
            let block_length = writer.seal(client).await?;
            let changed = changed_pages.range(block.clone()).map(|page| *page..block.end.min(page + PAGE)).collect();
            publisher.restage(target, index, block_length, changed).await?;
            *changed_pages = changed_pages.split_off(&block.end);
        }
        Ok(())
    }
}
