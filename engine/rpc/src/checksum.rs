//! Verifies the checksums of sectors while their bytes arrive.

use citius_wire::units::SECTOR_BYTES;

/// Verifies consecutive sectors from a stream of bytes, which may be split anywhere.
pub(crate) struct SectorVerifier<'a> {
    crcs: &'a [rkyv::Archived<u32>],
    sector: usize,
    /// Bytes of the current sector already hashed.
    hashed_bytes: usize,
    hasher: crc32fast::Hasher,
    first_mismatch: Option<usize>,
}

impl<'a> SectorVerifier<'a> {
    /// `crcs` contains one checksum for each expected sector.
    pub(crate) fn new(crcs: &'a [rkyv::Archived<u32>]) -> Self {
        Self { crcs, sector: 0, hashed_bytes: 0, hasher: crc32fast::Hasher::new(), first_mismatch: None }
    }

    /// Processes the next bytes.
    pub(crate) fn update(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let (part, rest) = bytes.split_at(bytes.len().min(SECTOR_BYTES - self.hashed_bytes));
            self.hasher.update(part);
            self.hashed_bytes += part.len();
            bytes = rest;
            if self.hashed_bytes == SECTOR_BYTES {
                self.end_sector();
            }
        }
    }

    /// The index of the first sector that does not match its checksum, if any.
    pub(crate) fn finish(mut self) -> Option<usize> {
        if self.hashed_bytes > 0 {
            self.end_sector();
        }
        debug_assert_eq!(self.sector, self.crcs.len(), "the caller compared the lengths");
        self.first_mismatch
    }

    fn end_sector(&mut self) {
        let actual = core::mem::take(&mut self.hasher).finalize();
        self.hashed_bytes = 0;
        if self.crcs.get(self.sector).is_none_or(|expected| expected.to_native() != actual) {
            self.first_mismatch.get_or_insert(self.sector);
        }
        self.sector += 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        /// The result does not depend on where the bytes are split, and a flipped bit is found in its sector.
        #[test]
        fn finds_the_corrupt_sector_wherever_bytes_are_split(length in 1_usize..20_000, cuts in prop::collection::vec(0_usize..20_000, 0..6), flip in any::<prop::sample::Index>(), damaged: bool) {
            let mut bytes: Vec<u8> = (0..length).map(|i| (i * 31 % 251) as u8).collect();
            let crcs: Vec<rkyv::Archived<u32>> =
                bytes.chunks(SECTOR_BYTES).map(|sector| crc32fast::hash(sector).into()).collect();
            let flip = flip.index(length);
            if damaged {
                bytes[flip] ^= 0x10;
            }
            let mut cuts: Vec<usize> = cuts.into_iter().map(|cut| cut.min(length)).chain([0, length]).collect();
            cuts.sort_unstable();
            let mut check = SectorVerifier::new(&crcs);
            for pair in cuts.windows(2) {
                check.update(&bytes[pair[0]..pair[1]]);
            }
            prop_assert_eq!(check.finish(), damaged.then_some(flip / SECTOR_BYTES));
        }
    }
}
