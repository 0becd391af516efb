//! Reads that wait only for the requested bytes. They are for servers whose clients time out after a few seconds of
//! silence. Ordinary reads may wait for a whole block to be fetched.

use crate::config::READ_PIECE_BYTES;
use crate::error::Error;
use crate::mapped::view::View;
use crate::read::ahead::planner::Outlook;
use crate::read::file::AsyncFile;
use crate::read::version::Version;
use crate::read::version::dispatch::{Tracked, dispatch};
use crate::read::version::requests::ReadRequest;
use citius_rpc::boxed;
use citius_wire::units::SECTOR_BYTES;
use core::ops::Range;

impl AsyncFile {
    /// Returns a view of up to `length` bytes of one block. If the block is not mapped yet, tries to map it, provided
    /// that it is fully cached on this host and is not too small. Returns `None` if the block stays unmapped.
    pub async fn view_if_cached(&self, offset: u64, length: usize) -> Option<View> {
        let version = self.0.pinned();
        let length = version.block_end(offset).checked_sub(offset)?.min(length as u64) as usize;
        if let Some(view) = self.view_without_read_ahead(offset, length) {
            return Some(view);
        }
        self.0.map_if_cached(version, offset, length as u64).await?;
        self.0.record_read(version.info.length as usize, self.0.client.config.runtime.now());
        self.view_without_read_ahead(offset, length)
    }

    /// Reads the first piece of `range` with one request. `range` is everything that the caller plans to read. Returns
    /// at most `length` bytes and at most 1 MiB, and stops at the end of the block. Workers fetch ahead within the
    /// range. Pins the handle to the file's current version, as [`AsyncFile::len`] does.
    ///
    /// # Errors
    /// As [`AsyncFile::read_at`].
    #[boxed]
    pub async fn read_piece(&self, range: Range<u64>, length: usize) -> Result<Vec<u8>, Error> {
        let offset = range.start;
        let length = range.end.saturating_sub(offset).min(length as u64) as usize;
        if offset >= self.len() || length == 0 {
            return Ok(Vec::new());
        }
        let client = &*self.0.client;
        let length = length.min(READ_PIECE_BYTES - offset as usize % SECTOR_BYTES);
        let read = |version| async move {
            let mut piece = vec![0; length.min((Version::block_end(version, offset) - offset) as usize)];
            self.0.note_read(version, &(offset..offset + piece.len() as u64), Outlook::StreamedUntil(range.end));
            let request = ReadRequest::new(&client.stats, version, offset, &mut piece, version.read_type.mode());
            dispatch(client, version, vec![Tracked::new(request)], client.deadline()).await?;
            Ok(piece)
        };
        let began = client.config.runtime.now();
        let piece = core::pin::pin!(self.0.with_version(client.deadline(), read, |_| true));
        let piece = self.0.counted(piece, |piece| Some(piece.as_ref().map_or(0, Vec::len))).await?;
        self.0.record_read(piece.len(), began);
        Ok(piece)
    }
}
