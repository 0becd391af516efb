//! The units of data in Citius, and their sizes.
//!
//! ```text
//! sector   4 KiB   unit of checksum
//! grain   32 KiB   unit of validity and of fetch from an under-store (one u64 bitmap covers the 64 grains of a page)
//! page     2 MiB   unit of allocation: one hugepage
//! block   64 MiB   unit of placement, mapping and eviction (the default; each file stores its own block size)
//! ```

use parse_size::{Config as SizeParser, Error as SizeError, UnitSystem};

/// Bytes of a sector, the unit of checksum.
pub const SECTOR_BYTES: usize = 4 << 10;
/// Bytes of a grain, the unit of validity and of fetching.
pub const GRAIN_BYTES: usize = 32 << 10;
/// Bytes of a page, the unit of allocation.
pub const PAGE_BYTES: usize = 2 << 20;
/// Bytes of a part of a multipart upload, in a bucket that copies ranges. The parts of huge files are larger.
pub const PART_BYTES: u32 = 8 << 20;
/// Bytes of a block, unless its file has another block size.
pub const BLOCK_BYTES_DEFAULT: u32 = 64 << 20;
/// The smallest block size that a file can have: one page.
pub const BLOCK_BYTES_MIN: u32 = PAGE_BYTES as u32;
/// The largest block size that a file can have.
pub const BLOCK_BYTES_MAX: u32 = 1 << 30;

/// The bytes that a worker can cache. Its disks also have the blocks that are in its memory, so the two do not add up.
pub fn room_bytes(memory_bytes: u64, disk_bytes: u64) -> u64 {
    memory_bytes.max(disk_bytes)
}

/// Sectors in a grain.
pub const SECTORS_PER_GRAIN: usize = GRAIN_BYTES / SECTOR_BYTES;
/// Grains in a page: the width of the validity bitmap.
pub const GRAINS_PER_PAGE: usize = PAGE_BYTES / GRAIN_BYTES;

const _: () = {
    assert!(GRAIN_BYTES.is_multiple_of(SECTOR_BYTES));
    assert!(PAGE_BYTES.is_multiple_of(GRAIN_BYTES));
    assert!(GRAINS_PER_PAGE == u64::BITS as usize);
    assert!((BLOCK_BYTES_DEFAULT as usize).is_multiple_of(PAGE_BYTES));
    assert!((BLOCK_BYTES_MAX as usize).is_multiple_of(PAGE_BYTES));
};

/// Whether this is a valid block size: a multiple of the page size, within the limits.
pub const fn is_block_bytes(bytes: u32) -> bool {
    bytes >= BLOCK_BYTES_MIN && bytes <= BLOCK_BYTES_MAX && (bytes as usize).is_multiple_of(PAGE_BYTES)
}

/// From this length on, rounding up to whole pages adds at most a tenth.
pub const PACKED_BYTES_MAX: usize = 10 * PAGE_BYTES;
/// The shortest file that is joined for passthrough. A shorter one would waste too much of its last page.
pub const JOINED_BYTES_MIN: u64 = 8 << 20;

/// Whether whole pages would take over 1.1 times the bytes of a block.
pub const fn wastes_pages(length: usize) -> bool {
    length + length / 10 < length.next_multiple_of(PAGE_BYTES)
}

/// Whether a worker packs a block into pages that it shares with others. Short ones are packed even if they fill their
/// pages, because a memfd for each would exhaust descriptors.
pub const fn is_packed(length: usize) -> bool {
    length < 4 * PAGE_BYTES || wastes_pages(length)
}

/// Number of blocks in a file of `length` bytes; 0 for an empty file.
///
/// # Panics
/// If `block_bytes` is 0, as it is for a directory.
pub const fn block_count(length: u64, block_bytes: u32) -> u64 {
    length.div_ceil(block_bytes as u64)
}

/// Bytes of block `index` in a file of `length` bytes. The last block may be shorter than the others; past it, the
/// result is 0.
pub const fn block_length(length: u64, block_bytes: u32, index: u32) -> u32 {
    let start = index as u64 * block_bytes as u64;
    let rest = length.saturating_sub(start);
    if rest < block_bytes as u64 { rest as u32 } else { block_bytes }
}

/// Parses a size in bytes: 512, 4KiB, 10Gi, 8G, 1GB. Only kB, MB and their like are decimal.
///
/// # Errors
/// A sentence that says what is wrong.
pub fn parse_size(text: &str) -> Result<u64, String> {
    let text = text.trim();
    let units = if text.ends_with(['b', 'B']) { UnitSystem::Decimal } else { UnitSystem::Binary };
    // The library wants a digit before the point.
    let text = if text.starts_with('.') { format!("0{text}") } else { text.to_owned() };
    match SizeParser::new().with_unit_system(units).parse_size(text) {
        Ok(bytes) if bytes < 1 << 63 => Ok(bytes),
        Ok(_) | Err(SizeError::PosOverflow) => Err("must be less than 8 EiB".to_owned()),
        Err(_) => Err("expected a size such as 512, 64MiB or 8GiB".to_owned()),
    }
}

/// Formats a size for people: 1536 as 1.5 KiB.
pub fn human_bytes(bytes: u64) -> String {
    const UNITS: [&str; 6] = ["B", "KiB", "MiB", "GiB", "TiB", "PiB"];
    let mut value = bytes as f64;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    match unit {
        0 => format!("{bytes} B"),
        _ if value < 10.0 => format!("{value:.1} {}", UNITS[unit]),
        _ => format!("{value:.0} {}", UNITS[unit]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn block_lengths_sum_to_file_length() {
        for length in [0, 1, 4096, (2 << 20) - 1, 64 << 20, (64 << 20) + 1, 1 << 30] {
            let count = block_count(length, BLOCK_BYTES_DEFAULT);
            let sum: u64 = (0..count).map(|i| u64::from(block_length(length, BLOCK_BYTES_DEFAULT, i as u32))).sum();
            assert_eq!(sum, length);
            assert_eq!(block_length(length, BLOCK_BYTES_DEFAULT, count as u32), 0);
        }
    }

    /// Masters store sizes as text, so each spelling must keep its meaning.
    #[test]
    fn units_are_binary_unless_they_are_those_of_si() {
        for (letter, power) in [("k", 1), ("M", 2), ("G", 3), ("t", 4)] {
            for (rest, base) in [("", 1024_u64), ("i", 1024), ("iB", 1024), ("ib", 1024), ("B", 1000), ("b", 1000)] {
                for (number, halves) in [("3", 6), (" 3 ", 6), ("1.5", 3), (".5", 1), ("3.", 6)] {
                    let text = format!("{number}{letter}{rest}");
                    assert_eq!(parse_size(&text), Ok(halves * base.pow(power) / 2), "{text}");
                }
            }
        }
        assert_eq!(["0", "512", "5B", "1048576"].map(parse_size), [0, 512, 5, 1 << 20].map(Ok));
        for text in ["", "x", "much", "big", "G", "1q", "-1", "1,5G", "1G5", "8EiB", "99999999TiB"] {
            assert!(parse_size(text).is_err(), "{text}");
        }
    }

    #[test]
    fn long_blocks_are_never_packed() {
        assert!(is_packed(8_500_000) && !is_packed(10_000_000) && is_packed((18 << 20) + 1));
        assert!((PACKED_BYTES_MAX..4 * PACKED_BYTES_MAX).step_by(4099).all(|length| !is_packed(length)));
    }

    #[test]
    fn accepts_block_sizes_within_limits() {
        assert!(is_block_bytes(BLOCK_BYTES_MIN) && is_block_bytes(BLOCK_BYTES_MAX));
        assert!(!is_block_bytes(BLOCK_BYTES_MIN - 1) && !is_block_bytes(BLOCK_BYTES_MIN + 1));
        assert!(!is_block_bytes(0));
    }
}
