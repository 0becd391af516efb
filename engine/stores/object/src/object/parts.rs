//! Part sizes of multipart uploads.
//!
//! An upload has at most [`PARTS_MAX`] parts, and the length of a file is rarely known in advance. Parts therefore
//! begin small and grow with the number of bytes sent: each is about a thousandth of them, and the last parts of the
//! largest file have gigabytes.

use std::ops::RangeInclusive;

use citius_understore::PARTS_MAX;

/// The part size doubles each time after this many parts.
const PARTS_PER_GROWTH: usize = 1000;

const _: () =
    assert!(PARTS_MAX.is_multiple_of(PARTS_PER_GROWTH), "the last part size must apply to as many parts as the others");

/// The part sizes of one upload.
#[derive(Debug, Clone, Copy)]
pub(super) struct PartSizes {
    first_bytes: u64,
    bytes_max: u64,
}

impl PartSizes {
    /// Chooses the first part size between the given limits, for a file of about `len_hint` bytes if that is known.
    pub(super) fn new(part_bytes: RangeInclusive<u64>, len_hint: Option<u64>) -> Self {
        let (bytes_min, bytes_max) = part_bytes.into_inner();
        let fitting = len_hint.unwrap_or(0).div_ceil(PARTS_MAX as u64).next_multiple_of(1 << 20);
        Self { first_bytes: fitting.clamp(bytes_min, bytes_max), bytes_max }
    }

    /// Bytes of the part with this number. Part numbers begin at 1.
    pub(super) fn part_bytes(self, number: u32) -> u64 {
        self.doubled((number as usize - 1) / PARTS_PER_GROWTH)
    }

    fn doubled(self, times: usize) -> u64 {
        (self.first_bytes << times).min(self.bytes_max)
    }

    /// Bytes that all parts hold together.
    pub(super) fn file_bytes_max(self) -> u64 {
        (0..PARTS_MAX / PARTS_PER_GROWTH).map(|times| PARTS_PER_GROWTH as u64 * self.doubled(times)).sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The limits of Amazon S3.
    const PART_BYTES: RangeInclusive<u64> = 8 << 20..=5 << 30;

    #[test]
    fn largest_file_is_the_sum_of_its_parts() {
        for len_hint in [None, Some(1 << 30), Some(1 << 40), Some(u64::MAX)] {
            let sizes = PartSizes::new(PART_BYTES, len_hint);
            let sum: u64 = (1..=PARTS_MAX as u32).map(|number| sizes.part_bytes(number)).sum();
            assert_eq!(sizes.file_bytes_max(), sum);
            assert!(sum >= PartSizes::new(PART_BYTES, None).file_bytes_max(), "a hint never lowers the limit");
        }
        assert_eq!(PartSizes::new(PART_BYTES, None).file_bytes_max() >> 30, 7992);
    }
}
