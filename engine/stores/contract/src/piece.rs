//! Carries the checksums that bytes got on arrival to the request that stores them.
//!
//! Bytes can be damaged while they wait in memory. A store that checks a CRC-32 gets one that is combined from those of
//! the sectors, which takes no pass over the bytes and leaves no moment unchecked. For any other store, the bytes are
//! compared with their checksums before they are sent.

use std::ops::Range;

use bytes::Bytes;
use citius_wire::units::SECTOR_BYTES;
use crc32fast::Hasher;

use crate::{Error, Result};

/// Bytes of a write. Those that come from plain [`Bytes`] count as verified.
#[derive(Debug, Clone, Default)]
pub struct Piece {
    bytes: Bytes,
    /// The checksums of its sectors, unless it is verified.
    crcs: Option<Box<[u32]>>,
}

impl From<Bytes> for Piece {
    fn from(bytes: Bytes) -> Self {
        Self { bytes, crcs: None }
    }
}

impl Piece {
    /// Bytes with one checksum for each of their sectors. The last sector may be short.
    pub fn of_sectors(bytes: Bytes, crcs: impl Into<Box<[u32]>>) -> Self {
        let crcs = crcs.into();
        assert_eq!(crcs.len(), bytes.len().div_ceil(SECTOR_BYTES), "each sector has a checksum");
        Self { bytes, crcs: Some(crcs) }
    }

    /// The bytes, which may be damaged. Send them only to a store that checks [`Piece::crc_of`].
    pub fn unverified(&self) -> &Bytes {
        &self.bytes
    }

    /// Compares the bytes with their checksums, and returns them.
    ///
    /// # Errors
    /// `Damaged`.
    pub fn verified(&self) -> Result<Bytes> {
        let found = self.bytes.chunks(SECTOR_BYTES).map(crc32fast::hash);
        let is_intact = self.crcs.as_ref().is_none_or(|crcs| found.eq(crcs.iter().copied()));
        is_intact.then(|| self.bytes.clone()).ok_or(Error::Damaged)
    }

    /// The same for several pieces.
    pub fn verify_all(pieces: &[Self]) -> Result<Vec<Bytes>> {
        pieces.iter().map(Self::verified).collect()
    }

    /// A range of the piece. If it cuts a sector, it is verified now, because its checksums would no longer fit.
    pub fn slice(&self, range: Range<usize>) -> Result<Self> {
        let Some(crcs) = &self.crcs else { return Ok(self.bytes.slice(range).into()) };
        let sectors = range.start / SECTOR_BYTES..range.end.div_ceil(SECTOR_BYTES);
        let whole = sectors.start * SECTOR_BYTES..self.bytes.len().min(sectors.end * SECTOR_BYTES);
        let piece = Self::of_sectors(self.bytes.slice(whole.clone()), &crcs[sectors]);
        if whole != range {
            piece.verified()?;
            return Ok(self.bytes.slice(range).into());
        }
        Ok(piece)
    }

    /// A copy that does not hold the memory of this piece.
    #[must_use]
    pub fn copied(&self) -> Self {
        Self { bytes: Bytes::copy_from_slice(&self.bytes), crcs: self.crcs.clone() }
    }

    /// The CRC-32 that these pieces have together if they are not damaged. It reads only the verified ones.
    pub async fn crc_of(pieces: &[Self]) -> u32 {
        let mut whole = Hasher::new();
        for Self { bytes, crcs } in pieces {
            match crcs {
                Some(crcs) => crcs.iter().zip(bytes.chunks(SECTOR_BYTES)).for_each(|(crc, sector)| {
                    whole.combine(&Hasher::new_with_initial_len(*crc, sector.len() as u64));
                }),
                None => whole.update(bytes),
            }
            tokio::task::yield_now().await;
        }
        whole.finalize()
    }
}

#[cfg(test)]
mod tests {
    use futures::executor::block_on;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        /// However a piece is cut, damage is either reported, or leaves the CRC at that of the right bytes.
        #[test]
        fn a_flipped_bit_never_reaches_the_crc(
            right in prop::collection::vec(any::<u8>(), 1..5 * SECTOR_BYTES),
            (cut, damaged) in any::<(prop::sample::Index, Option<prop::sample::Index>)>(),
            unit in prop::sample::select(vec![1, SECTOR_BYTES]),
        ) {
            let mut bytes = right.clone();
            damaged.iter().for_each(|at| *at.get_mut(&mut bytes) ^= 1);
            let crcs = Vec::from_iter(right.chunks(SECTOR_BYTES).map(crc32fast::hash));
            let piece = Piece::of_sectors(bytes.into(), crcs);
            let cut = cut.index(right.len()) / unit * unit;
            match (piece.slice(0..cut), piece.slice(cut..right.len())) {
                (Ok(head), Ok(tail)) => {
                    let pieces = [head.copied(), tail];
                    prop_assert_eq!(block_on(Piece::crc_of(&pieces)), crc32fast::hash(&right));
                    let verified = Piece::verify_all(&pieces).ok().map(|pieces| pieces.concat());
                    prop_assert_eq!(verified, damaged.is_none().then_some(right));
                }
                _ => prop_assert!(damaged.is_some() && unit == 1),
            }
        }
    }
}
