//! Cuts appended bytes into blocks, sends them to their workers, and tells the publisher what it can upload.

use super::AsyncWriter;
use crate::config::WRITE_PIECE_BYTES;
use crate::error::Error;
use crate::write::block_writer::{BlockWriter, Target};
use crate::write::replication;
use citius_rpc::{Deadline, boxed, yield_now};
use citius_wire::units::BLOCK_BYTES_DEFAULT;
use citius_wire::{Status, TRANSFER_BYTES_MAX, WriteType};
use core::pin::pin;
use std::sync::Arc;

/// Less than the smallest part of a multipart upload.
const EARLY_UPLOAD_BYTES_MIN: u32 = 4 << 20;
/// Somewhat beyond this length, the parts of an upload grow. A worker would have to hold their first bytes in memory.
const EARLY_PARTS_LENGTH_MAX: u64 = 32 << 30;

impl AsyncWriter {
    /// Appends all of `bytes` to the file.
    ///
    /// Waits while the worker has no room for the data, or while the under-store is behind by several blocks, for at
    /// most [`Config::transfer_timeout`](crate::Config::transfer_timeout).
    ///
    /// # Errors
    /// The first failure of this writer. All later calls return the same error.
    pub async fn append(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let client = Arc::clone(&self.client);
        let (result, spent) = client.timed(pin!(self.fill_blocks(bytes))).await;
        client.count_write(&self.path, spent, if result.is_ok() { bytes.len() } else { 0 });
        result
    }

    async fn fill_blocks(&mut self, mut bytes: &[u8]) -> Result<(), Error> {
        while !bytes.is_empty() {
            self.begin_step()?;
            let room = (self.created.block_bytes - self.block_filled) as usize;
            let (part, rest) = bytes.split_at(bytes.len().min(room));
            let mut result = if self.reused.has_unread() { self.send_unread().await } else { Ok(()) };
            if result.is_ok() {
                result = self.fill_block(part).await;
            }
            self.record_failure(result).await?;
            bytes = rest;
        }
        Ok(())
    }

    /// Whether `more` bytes take the file past the length from which its upload may begin before the close.
    pub(crate) fn starts_upload(&self, more: usize) -> bool {
        let threshold = self.created.block_bytes.min(EARLY_UPLOAD_BYTES_MIN).into();
        self.created.write_type.is_persisted_at_close()
            && (self.length + 1..=self.length + more as u64).contains(&threshold)
    }

    /// Writes bytes that fit into the current block, and ends the block when it is full.
    pub(super) async fn fill_block(&mut self, mut bytes: &[u8]) -> Result<(), Error> {
        if self.is_with_workers || self.length < u64::from(self.index) * u64::from(self.created.block_bytes) {
            return Err(Error::new(Status::InvalidArgument, "the file has all of its content: close it"));
        }
        // Use the long deadline, because the worker may have no room until other writers' blocks have reached their
        // under-store.
        let deadline = self.client.transfer_deadline();
        self.block_filled += bytes.len() as u32;
        self.length += bytes.len() as u64;
        while !bytes.is_empty() {
            if self.is_mapped() {
                debug_assert!(self.buffer.is_empty());
                self.send(bytes, true, deadline).await?;
                break;
            }
            if self.buffer.is_empty() && bytes.len() >= WRITE_PIECE_BYTES {
                // This write may be a whole `must-cache` file. Sending it in one frame tells the worker how much memory
                // to allocate.
                let is_whole = self.created.write_type == WriteType::MustCache
                    && self.length == bytes.len() as u64
                    && self.length <= TRANSFER_BYTES_MAX.into();
                let (piece, rest) = bytes.split_at(if is_whole { bytes.len() } else { WRITE_PIECE_BYTES });
                self.send(piece, true, deadline).await?;
                bytes = rest;
                // Let other tasks run, because this loop never waits while the worker keeps accepting bytes.
                yield_now().await;
                continue;
            }
            let (part, rest) = bytes.split_at(bytes.len().min(WRITE_PIECE_BYTES - self.buffer.len()));
            self.buffer.extend_from_slice(part);
            bytes = rest;
            if self.buffer.len() == WRITE_PIECE_BYTES {
                self.flush_buffer(true, deadline).await?;
            }
        }
        if self.block_filled == self.created.block_bytes {
            self.end_block().await?;
        }
        Ok(())
    }

    /// Whether all copies of the current block are mapped, so that small writes need no buffering.
    fn is_mapped(&self) -> bool {
        !self.copies.is_empty() && self.copies.iter().all(BlockWriter::is_mapped)
    }

    /// Sends bytes to all replicas of the current block, and first opens them on their workers if needed. `use_map`
    /// allows newly opened replicas to be written through mapped memory.
    #[boxed]
    async fn send(&mut self, bytes: &[u8], use_map: bool, deadline: Deadline) -> Result<(), Error> {
        let is_early = self.uploads_parts_early();
        let Self { client, routes, created, copies, index, block_filled, early_parts, .. } = self;
        if !copies.is_empty() {
            for copy in copies {
                copy.append(client, bytes, deadline).await?;
            }
            return self.report_parts(deadline).await;
        }
        // Map a block only once the file has proved to be large, because a mapped block takes all of its memory at once
        // and cannot be spilled to disk.
        let is_large = *index > 0 || *block_filled >= created.block_bytes / 2;
        let is_fast = early_parts.open_block(client.config.runtime.now());
        let use_map = use_map && is_large && (is_fast || !is_early) && client.config.map;
        for holder in replication::holders(routes, created, *index)? {
            // Workers grant memory when the first bytes arrive. Wait for the previous worker's grant before asking the
            // next worker. All writers thus take memory in the same order, and cannot deadlock.
            if let Some(previous) = copies.last_mut() {
                previous.flush(client, deadline).await?;
            }
            let target = Target { client, routes, created };
            let mut copy = BlockWriter::open(target, holder, *index, use_map, deadline).await?;
            copy.append(client, bytes, deadline).await?;
            copies.push(copy);
        }
        Ok(())
    }

    async fn flush_buffer(&mut self, use_map: bool, deadline: Deadline) -> Result<(), Error> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let buffer = core::mem::take(&mut self.buffer);
        let result = self.send(&buffer, use_map, deadline).await;
        self.buffer = buffer;
        self.buffer.clear();
        result
    }

    /// Seals the current block and, if the write type requires it, starts its upload to the under-store. The next write
    /// starts a new block.
    #[boxed]
    pub(super) async fn end_block(&mut self) -> Result<(), Error> {
        // Use the long deadline, because the last writes of a block may have to wait for memory too.
        let deadline = self.client.transfer_deadline();
        self.flush_buffer(false, deadline).await?;
        if !self.reused.forget_unread() && self.copies.is_empty() {
            return Err(Error::new(Status::Internal, "tried to seal a block without data"));
        }
        for copy in self.copies.drain(..) {
            let length = copy.seal(&self.client).await?;
            debug_assert_eq!(length, self.block_filled);
        }
        if self.created.write_type.is_persisted_at_close() {
            let target = Target { client: &self.client, routes: &self.routes, created: &self.created };
            self.publisher.stage(target, self.index, self.block_filled, self.reused.take_ranges()).await?;
        }
        self.block_filled = 0;
        self.index = self.index.checked_add(1).ok_or_else(|| {
            Error::new(Status::InvalidArgument, "the file has too many blocks: use a larger block size")
        })?;
        Ok(())
    }

    /// Whether the file goes to a bucket in parts, none of which spans two blocks.
    pub(super) fn has_parts(&self) -> bool {
        self.created.part_bytes > 0 && self.created.block_bytes == BLOCK_BYTES_DEFAULT
    }

    /// Whether parts are uploaded before their block is sealed. After a copied range they no longer begin at multiples of
    /// their size.
    fn uploads_parts_early(&self) -> bool {
        self.has_parts() && !self.reused.has_any && self.length < EARLY_PARTS_LENGTH_MAX
    }

    /// Whether the bucket may have bytes of the file.
    pub(super) fn has_begun_upload(&self) -> bool {
        self.index > 0 || self.early_parts.has_reported()
    }

    /// Tells the publisher if the bytes just sent complete a part. With many open files it does not, because that takes
    /// another connection for each.
    async fn report_parts(&mut self, deadline: Deadline) -> Result<(), Error> {
        let is_early = self.uploads_parts_early();
        let Self { client, routes, created, copies, early_parts, publisher, index, .. } = self;
        let target = Target { client, routes, created };
        let [block] = &mut copies[..] else { return Ok(()) };
        if !is_early
            || block.is_mapped()
            || target.is_crowded()
            || !early_parts.advance(block.filled(), created.part_bytes)
        {
            return Ok(());
        }
        block.flush(client, deadline).await?;
        publisher.stage_parts(target, *index, block.filled()).await
    }
}
