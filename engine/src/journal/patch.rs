//! Writes a modified version of a block that is already in the journal, without writing the unchanged bytes of a
//! large block again. A small block is written whole, as a new record.

use super::block_file::{self, Changes};
use super::{COPY_EXTENSION, Journal, remove_partial, segment, sync_dir};
use crate::block_format::Footer;
use crate::index::sector_crcs;
use citius_wire::units::{SECTOR_BYTES, block_length};
use citius_wire::{BlockId, Claims, Failure, FileKey, PatchedBlock, Status};
use std::io;
use std::ops::Range;
use std::sync::Arc;

impl Journal {
    /// Writes and syncs a block of `file` that is a modified version of a journaled block of `source`. The call can be
    /// repeated. A disk error is reported later, when the file is committed.
    ///
    /// # Errors
    /// `NotFound` if the block of the source is not here.
    pub(crate) async fn patch(
        self: &Arc<Self>,
        source: &Claims,
        file: FileKey,
        PatchedBlock { index, length, changed }: PatchedBlock,
        bytes: Vec<u8>,
    ) -> Result<(), Failure> {
        let old_length = block_length(source.length, source.block_bytes, index);
        let old = Footer { block: BlockId { file: source.file, index }, length: old_length };
        self.patch_block(Footer { block: BlockId { file, index }, length }, old, changed, bytes).await
    }

    pub(super) async fn patch_block(
        self: &Arc<Self>,
        new: Footer,
        old: Footer,
        changed: Vec<Range<u32>>,
        bytes: Vec<u8>,
    ) -> Result<(), Failure> {
        self.wait_for_append(old.block).await?;
        if !self.table.lock().is_synced(old.block) {
            return Err(Failure::new(Status::NotFound, format!("block {} is not in the journal", old.block)));
        }
        let Footer { block, length } = new;
        if !self.table.lock().begin_append(block, bytes.len() as u64)? {
            return self.wait_for_append(block).await;
        }
        let _slot = self.append_slots.acquire().await;
        let written = if segment::is_small(length as usize) {
            let build = move |journal: &Self| {
                let kept = 0..old.length.min(length.next_multiple_of(SECTOR_BYTES as u32));
                let mut content = journal.read_verified(old.block, old.length, kept)?;
                content.resize(length as usize, 0);
                Changes { ranges: &changed, bytes: &bytes }.apply(&(0..length), &mut content);
                Ok(content)
            };
            match self.write_step(build).await {
                Ok(content) => self.append_record(block, crc32fast::hash(&content), Arc::new(content)).await.map(Some),
                Err(failure) => Err(failure),
            }
        } else {
            let write = move |journal: &Self| journal.patch_file(new, old, Changes { ranges: &changed, bytes: &bytes });
            self.write_step(write).await.map(|()| None)
        };
        self.end_append(block, written);
        Ok(())
    }

    fn patch_file(&self, new: Footer, old: Footer, changes: Changes<'_>) -> io::Result<()> {
        let path = self.path(new.block);
        let written = if segment::is_small(old.length as usize) {
            // A record cannot be linked as a base, so it gets a file first. That costs one more sync.
            let bytes = self.read_verified(old.block, old.length, 0..old.length)?;
            let from = path.with_extension(COPY_EXTENSION);
            let copied = block_file::write(&from, old.block, &bytes, &sector_crcs(&bytes));
            let written = copied.and_then(|()| block_file::patch(&path, new, &from, old, changes));
            drop(std::fs::remove_file(from));
            written
        } else {
            block_file::patch(&path, new, &self.path(old.block), old, changes)
        };
        written.and_then(|()| sync_dir(&self.dir)).inspect_err(|_| remove_partial(&path))
    }
}
