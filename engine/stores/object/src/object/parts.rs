//! Part sizes of multipart uploads.
//!
//! An upload has at most [`PARTS_MAX`] parts, and the length of a file is rarely known in advance. Some stores take
//! only parts of one size, and not all of them can be recognized. So parts are equal up to the known length, and for at
//! least half of the numbers. Then they grow, unless the store is known to refuse that, and the last parts of the
//! largest file have gigabytes.

use super::protocol::Rules;
use citius_understore::PARTS_MAX;

/// Parts of the first size, at least.
const EQUAL_PARTS_MIN: u32 = PARTS_MAX as u32 / 2;
/// After them, the part size doubles each time after this many parts.
const PARTS_PER_GROWTH: u32 = 400;
/// The largest file in any object store. Parts that begin with 8 MiB hold more.
const FILE_BYTES_MAX: u64 = 7992 << 30;

/// The part sizes of one upload.
#[derive(Debug, Clone, Copy)]
pub(super) struct PartSizes {
    first_bytes: u64,
    equal_parts: u32,
    bytes_max: u64,
}

impl PartSizes {
    /// Chooses the sizes for a file of about `len_hint` bytes, if that is known.
    pub(super) fn new(rules: &Rules, len_hint: Option<u64>) -> Self {
        let len = len_hint.unwrap_or(0);
        let fitting = len.div_ceil(PARTS_MAX as u64).next_multiple_of(1 << 20);
        let first_bytes = fitting.clamp(rules.part_bytes, rules.part_bytes_max);
        let equal_parts = if rules.has_equal_parts { u64::MAX } else { len.div_ceil(first_bytes) };
        let equal_parts = equal_parts.clamp(EQUAL_PARTS_MIN.into(), PARTS_MAX as u64) as u32;
        Self { first_bytes, equal_parts, bytes_max: rules.part_bytes_max }
    }

    /// Bytes of the part with this number. Part numbers begin at 1.
    pub(super) fn part_bytes(self, number: u32) -> u64 {
        (self.first_bytes << number.saturating_sub(self.equal_parts).div_ceil(PARTS_PER_GROWTH)).min(self.bytes_max)
    }

    /// The largest file that these parts may be used for.
    pub(super) fn file_bytes_max(self) -> u64 {
        let last = PARTS_MAX as u32;
        let firsts = (self.equal_parts + 1..=last).step_by(PARTS_PER_GROWTH as usize);
        let grown = firsts.map(|first| u64::from(PARTS_PER_GROWTH.min(last + 1 - first)) * self.part_bytes(first));
        FILE_BYTES_MAX.min(u64::from(self.equal_parts) * self.first_bytes + grown.sum::<u64>())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_largest_file_fits_into_its_parts() {
        for (first_mib, equal_parts, gib) in [(1, 5000, 4204), (8, 5000, 7992), (8, 9999, 78), (64, 10_000, 625)] {
            let sizes = PartSizes { first_bytes: first_mib << 20, equal_parts, bytes_max: 5 << 30 };
            let sum: u64 = (1..=PARTS_MAX as u32).map(|number| sizes.part_bytes(number)).sum();
            assert_eq!(sizes.file_bytes_max(), sum.min(FILE_BYTES_MAX));
            assert_eq!(sizes.file_bytes_max() >> 30, gib);
        }
    }
}
