//! A copy of an open file in the spool, for a file that the cluster may lose.

use super::spool::{Need, Spool, SpoolSpace};
use crate::error::Error;
use crate::read::file::AsyncFile;
use citius_rpc::{boxed, yield_now};
use citius_wire::FileKey;

const PIECE_BYTES: u64 = 1 << 20;

/// All bytes of one version of a file. They count against the spool's limit, and end with the process.
pub struct LocalCopy {
    pub(super) version: FileKey,
    spool: Spool,
}

impl LocalCopy {
    /// Copies a file.
    ///
    /// # Errors
    /// `NoSpace` if too little of the spool would be left for writers; otherwise as [`AsyncFile::read_at`].
    #[boxed]
    pub async fn of(file: &AsyncFile, space: &SpoolSpace) -> Result<Self, Error> {
        let length = file.len();
        let mut spool = Spool::new(space.for_local_copy(length)?);
        let mut buffer = vec![0; length.min(PIECE_BYTES) as usize];
        for offset in (0..length).step_by(PIECE_BYTES as usize) {
            let piece = &mut buffer[..(length - offset).min(PIECE_BYTES) as usize];
            file.read_exact_at(piece, offset).await?;
            spool.write(offset, piece, Need::SpareCopy)?;
            yield_now().await;
        }
        Ok(Self { version: file.info().version, spool })
    }

    /// Returns fewer than `length` bytes only at the end of the file.
    ///
    /// # Errors
    /// `DataLost` if the spool's disk fails.
    pub fn read(&self, offset: u64, length: usize) -> Result<Vec<u8>, Error> {
        let end = offset.saturating_add(length as u64).min(self.spool.bytes());
        self.spool.read(offset.min(end)..end)
    }
}
