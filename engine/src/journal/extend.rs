//! Journals a file that is a pending one with more bytes at its end, without writing the old bytes again.

use super::{Journal, block_file, remove_partial, sync_dir};
use crate::block_format::Footer;
use crate::index::sector_crcs;
use bytes::Bytes;
use citius_wire::units::block_length;
use citius_wire::{BlockId, Failure, FileKey, Right, Status};
use futures::future::join_all;
use std::sync::Arc;

impl Journal {
    /// Writes these blocks of the new file, and commits to it when they are synced. It can be repeated.
    ///
    /// # Errors
    /// `NotFound` if a block of the source is not here; the failure of the disk.
    pub(crate) async fn extend(
        self: &Arc<Self>,
        source: &Right,
        file: FileKey,
        indexes: Vec<u32>,
        added: Bytes,
    ) -> Result<(), Failure> {
        let added_before = |index: u32| {
            let start = u64::from(index) * u64::from(source.block_bytes);
            start.saturating_sub(source.length).min(added.len() as u64) as usize
        };
        let mut blocks = Vec::new();
        for index in indexes {
            let length = block_length(source.length, source.block_bytes, index);
            let old = Footer { block: BlockId { file: source.file, index }, length };
            blocks.push(self.extend_block(
                BlockId { file, index },
                old,
                added.slice(added_before(index)..added_before(index + 1)),
            ));
        }
        join_all(blocks).await.into_iter().collect::<Result<(), _>>()?;
        self.commit(file, true).await
    }

    /// Leaves a failure of the disk to the commit.
    async fn extend_block(self: &Arc<Self>, block: BlockId, old: Footer, added: Bytes) -> Result<(), Failure> {
        self.wait_for_append(old.block).await?;
        if old.length > 0 && !self.lock().is_synced(old.block) {
            return Err(Failure::new(Status::NotFound, format!("block {} is not in the journal", old.block)));
        }
        if !self.lock().begin_append(block, added.len() as u64)? {
            return Ok(());
        }
        let _slot = self.append_slots.acquire().await;
        let write = move |journal: &Self| {
            let path = journal.path(block);
            let written = match old.length {
                0 => block_file::write(&path, block, &added, &sector_crcs(&added)),
                _ => block_file::extend(&path, block, &journal.path(old.block), old, &added),
            };
            written.and_then(|()| sync_dir(&journal.dir)).inspect_err(|_| remove_partial(&path))
        };
        self.end_append(block, self.write_step(write).await);
        Ok(())
    }
}
