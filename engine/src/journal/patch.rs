//! Writes a modified version of a block that is already in the journal, without writing its unchanged bytes again.

use super::block_file::{self, Changes};
use super::{Journal, remove_partial, sync_dir};
use crate::block_format::Footer;
use citius_wire::units::block_length;
use citius_wire::{BlockId, Claims, Failure, FileKey, PatchedBlock, Status};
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
        self.wait_for_append(old.block).await?;
        if !self.lock().is_synced(old.block) {
            return Err(Failure::new(Status::NotFound, format!("block {} is not in the journal", old.block)));
        }
        let block = BlockId { file, index };
        if !self.lock().begin_append(block, bytes.len() as u64)? {
            return self.wait_for_append(block).await;
        }
        let _slot = self.append_slots.acquire().await;
        let write = move |journal: &Self| {
            let path = journal.path(block);
            let changes = Changes { ranges: &changed, bytes: &bytes };
            let written = block_file::patch(&path, Footer { block, length }, &journal.path(old.block), old, changes);
            written.and_then(|()| sync_dir(&journal.dir)).inspect_err(|_| remove_partial(&path))
        };
        self.end_append(block, self.write_step(write).await);
        Ok(())
    }
}
