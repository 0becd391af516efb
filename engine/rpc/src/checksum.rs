//! Checksums of sectors: CRC-32 (ISO-HDLC, as in gzip) of the bytes of each sector. The last sector may be short.
//!
//! A checksum is computed once, on the thread that receives the bytes, and then stays with them.

use citius_wire::units::SECTOR_BYTES;

/// The checksums of the sectors of `bytes`, which must start at a sector boundary. The last sector may be short.
pub fn sector_crcs(bytes: &[u8]) -> Vec<u32> {
    bytes.chunks(SECTOR_BYTES).map(crc32fast::hash).collect()
}

/// Compares bytes, which must start at a sector boundary, with their checksums.
///
/// # Errors
/// The number of the first sector that differs, counted from the start of `bytes`. A missing checksum counts as
/// different.
pub fn verify_sectors(bytes: &[u8], crcs: &[u32]) -> Result<(), usize> {
    let differs = |(sector, chunk): (usize, &[u8])| crcs.get(sector) != Some(&crc32fast::hash(chunk));
    bytes.chunks(SECTOR_BYTES).enumerate().position(differs).map_or(Ok(()), Err)
}

/// Computes the checksums of sectors whose bytes arrive in pieces of any size. Allocates nothing.
#[derive(Clone, Default)]
pub(crate) struct SectorHasher {
    sector: crc32fast::Hasher,
    sector_bytes: usize,
}

impl SectorHasher {
    /// Adds the next bytes, and passes on the checksum of each sector that they complete.
    pub(crate) fn push(&mut self, mut bytes: &[u8], mut on_sector: impl FnMut(u32)) {
        while !bytes.is_empty() {
            let (part, rest) = bytes.split_at(bytes.len().min(SECTOR_BYTES - self.sector_bytes));
            self.sector.update(part);
            self.sector_bytes += part.len();
            bytes = rest;
            if self.sector_bytes == SECTOR_BYTES {
                on_sector(std::mem::take(self).sector.finalize());
            }
        }
    }

    /// The checksum of the last sector, if it is short.
    pub(crate) fn finish(self) -> Option<u32> {
        (self.sector_bytes > 0).then(|| self.sector.finalize())
    }
}

/// Collects the checksums of sectors whose bytes arrive in pieces of any size.
#[derive(Clone, Default)]
pub struct SectorCrcs {
    crcs: Vec<u32>,
    hasher: SectorHasher,
}

impl SectorCrcs {
    /// Reserves space for the checksums of `bytes` bytes.
    pub fn with_capacity(bytes: usize) -> Self {
        Self { crcs: Vec::with_capacity(bytes.div_ceil(SECTOR_BYTES)), ..Self::default() }
    }

    /// Adds the next bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        self.hasher.push(bytes, |crc| self.crcs.push(crc));
    }

    /// The checksums of the whole sectors so far.
    pub fn whole_sectors(&self) -> &[u32] {
        &self.crcs
    }

    /// Removes and returns the checksums of the first `bytes` bytes, which must be whole sectors that were added.
    pub fn take_first(&mut self, bytes: usize) -> Vec<u32> {
        self.crcs.drain(..bytes / SECTOR_BYTES).collect()
    }

    /// Returns the checksums of all added bytes. The last sector may be short.
    pub fn finish(mut self) -> Vec<u32> {
        self.crcs.extend(self.hasher.finish());
        self.crcs
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn known_values() {
        assert_eq!(sector_crcs(b"123456789"), [0xCBF4_3926]);
        assert_eq!(sector_crcs(b""), [0u32; 0]);
        assert_eq!(sector_crcs(&[0; SECTOR_BYTES + 1]).len(), 2);
    }

    #[test]
    fn one_flipped_bit_is_found_in_its_sector() {
        let mut bytes = vec![7u8; 3 * SECTOR_BYTES + 5];
        let crcs = sector_crcs(&bytes);
        assert_eq!(verify_sectors(&bytes, &crcs), Ok(()));
        bytes[2 * SECTOR_BYTES + 100] ^= 4;
        assert_eq!(verify_sectors(&bytes, &crcs), Err(2));
        assert_eq!(verify_sectors(&bytes[..SECTOR_BYTES + 1], &crcs), Err(1), "a short sector is not the whole one");
        assert_eq!(verify_sectors(&bytes[..2 * SECTOR_BYTES], &crcs[..1]), Err(1));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn pieces_have_the_same_checksums_as_the_whole(bytes in prop::collection::vec(any::<u8>(), 0..20_000), cuts in prop::collection::vec(0usize..6000, 0..20)) {
            let mut crcs = SectorCrcs::with_capacity(bytes.len());
            let mut rest = bytes.as_slice();
            for cut in cuts {
                let (head, tail) = rest.split_at(cut.min(rest.len()));
                crcs.push(head);
                rest = tail;
            }
            crcs.push(rest);
            prop_assert_eq!(crcs.finish(), sector_crcs(&bytes));
        }
    }
}
