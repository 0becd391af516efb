//! Sends the content of a draft (an open file with local changes), in file order, to the writer that creates the file's
//! next version. Where possible, long ranges that are unchanged from the previous version (the base) are copied on the
//! server side instead of being sent.

use super::spool::Chunk;
use super::{CHUNK_BYTES, Draft};
use crate::error::Error;
use crate::read::file::AsyncFile;
use citius_rpc::boxed;
use citius_wire::{PATCH_BYTES_MAX, PATCH_RANGES_MAX};
use core::ops::Range;

/// Server-side copies start at a multiple of the part size. A copy that started inside a part would have to read the
/// bytes that fill up that part.
const PART_BYTES: u64 = citius_wire::units::PART_BYTES as u64;
/// How far ahead one search for the next changed byte looks.
const SEARCH_BYTES_MAX: u64 = 1 << 30;

/// The point in the file at which `stream_until` stops.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    /// Stream up to this offset. More content will follow.
    Before(u64),
    OfFile,
}

impl Draft {
    #[boxed]
    pub(super) async fn stream_until(&mut self, end: End) -> Result<(), Error> {
        while self.streamed() < self.offset_of(end) {
            let start = self.streamed();
            if self.may_reuse && start < self.state.kept() && self.reuse_base(end).await? {
                continue;
            }
            let chunk_end = (start + 1).next_multiple_of(CHUNK_BYTES).min(self.offset_of(end));
            self.send(&self.chunk(start..chunk_end).await?).await?;
        }
        self.writer().await?.flush_patches().await
    }

    /// A range of the content that the writer has not got yet. It is not copied if the spool has all of it.
    pub(super) async fn chunk(&self, range: Range<u64>) -> Result<Chunk, Error> {
        if let Some(chunk) = self.spool.lend(range.clone()) {
            return Ok(chunk);
        }
        let mut bytes = vec![0; (range.end - range.start) as usize];
        self.fill(&mut bytes, range.start).await.map(|()| Chunk::Memory(0..bytes.len(), bytes.into()))
    }

    /// Appends bytes to the writer. An object gets its label when its upload begins, so the master must know the rights
    /// of a large new file before the close. If that fails, the index protects the file.
    pub(super) async fn send(&mut self, bytes: &[u8]) -> Result<(), Error> {
        if self.writer().await?.starts_upload(bytes.len()) {
            drop(Box::pin(self.announce_attributes()).await);
        }
        self.writer().await?.append(bytes).await
    }

    /// Keeps the writer although bytes that it has got are overwritten, and returns true, if it can send them again at
    /// the close. Streaming has ended then, so the spool keeps all bytes.
    pub(super) fn change_sent(&mut self, range: Range<u64>) -> bool {
        self.may_reuse && self.state.kept() == 0 && self.writer.as_mut().is_some_and(|writer| writer.note_change(range))
    }

    /// Sends those bytes again.
    #[boxed]
    pub(super) async fn send_changes(&mut self) -> Result<(), Error> {
        let Some(mut writer) = self.writer.take_if(|writer| writer.has_changes()) else { return Ok(()) };
        let this = &*self;
        let sent = writer.send_changes(|range| this.chunk(range)).await;
        self.writer = Some(writer);
        sent
    }

    /// If the current writer has copied bytes from the previous version instead of sending them, disables that
    /// optimization for later writers. Returns whether this call disabled it.
    pub(super) fn end_reusing(&mut self) -> bool {
        self.writer.as_ref().is_some_and(|writer| writer.has_reused()) && core::mem::take(&mut self.may_reuse)
    }

    /// Aborts the write of the new version if it has reused bytes of the previous version instead of sending them. The
    /// restarted write then sends all bytes. Returns whether the write was aborted.
    pub(super) async fn restart_if_reusing(&mut self) -> bool {
        let has_reused = self.end_reusing();
        if has_reused {
            self.abort_writer_for_restart().await;
        }
        has_reused
    }

    fn offset_of(&self, end: End) -> u64 {
        match end {
            End::Before(offset) => offset,
            End::OfFile => self.length(),
        }
    }

    /// Tries to avoid sending the next bytes, by patching or copying them from the file's previous version (the base).
    /// Returns whether the writer has advanced.
    #[boxed]
    async fn reuse_base(&mut self, end: End) -> Result<bool, Error> {
        let Some(base) = self.file.content().await?.filter(|_| self.can_start_over()).cloned() else {
            return Ok(false);
        };
        let block = self.writer().await?.patchable_block(&base);
        if let Some(block) = block.filter(|block| end == End::OfFile || block.end <= self.offset_of(end)) {
            return self.patch_block(&base, block.start..block.end.min(self.length())).await;
        }
        let Some(range) = self.unchanged_parts(self.offset_of(end)) else { return Ok(false) };
        let writer = self.writer().await?;
        if !writer.can_copy(&base, range.end - range.start) {
            return Ok(false);
        }
        writer.append_copy(&base, range).await.map(|()| true)
    }

    /// Returns the unchanged range from the writer's position to the next modified byte, if it fills at least one part
    /// of a multipart upload.
    fn unchanged_parts(&self, end: u64) -> Option<Range<u64>> {
        let start = self.streamed();
        let gaps = self.spool.gaps(start..end.min(self.state.kept()).min(start + SEARCH_BYTES_MAX));
        let gap = gaps.into_iter().next().filter(|gap| gap.start == start && start.is_multiple_of(PART_BYTES))?;
        // Round down to a part boundary, so that the next copy is aligned. That is unnecessary if the range reaches the
        // end of the bytes kept from the previous version, because no copy follows.
        let end = if gap.end == self.state.kept() { gap.end } else { gap.end - gap.end % PART_BYTES };
        (end - start >= PART_BYTES).then_some(start..end)
    }

    /// Writes a block by sending only its differences from the previous version. Returns false if too much of the block
    /// has changed, or a truncation has removed some of its old bytes.
    async fn patch_block(&mut self, base: &AsyncFile, block: Range<u64>) -> Result<bool, Error> {
        let changed = self.spool.written(block.clone());
        let count = changed.iter().map(|range| range.end - range.start).sum::<u64>() as usize;
        let was_cut = self.state.kept() < base.len().min(block.end);
        if was_cut || count > PATCH_BYTES_MAX || changed.len() > PATCH_RANGES_MAX {
            return Ok(false);
        }
        let mut bytes = Vec::with_capacity(count);
        for range in &changed {
            let filled = bytes.len();
            bytes.resize(filled + (range.end - range.start) as usize, 0);
            self.spool.overlay(range.start, &mut bytes[filled..])?;
        }
        self.writer().await?.append_patched(base, block.end, &changed, bytes).await.map(|()| true)
    }
}
