//! The format of a segment: a file in which many small blocks are records, each of them whole sectors long.
//!
//! ```text
//!  0                                                                              40              4096
//!  | "CITIUSS1" | file key [16] | index | length | CRC32 of block | CRC32 of 0..36 | block ...     |  first sector
//!  | zeros                                                                         | ... | zeros   |  further sectors
//! ```
//!
//! Integers are `u32`, little endian. Between and after the records are holes or zeros.
//!
//! Invariants: no two records share a sector, so a torn write damages no earlier record, and a hole can replace a
//! record. No sector starts with bytes of a block, so a scan that has lost its place never takes content for a header.

use citius_wire::units::SECTOR_BYTES;
use citius_wire::{BlockId, FileKey, PUT_BYTES_MAX};
use rustix::fs::{Advice, FallocateFlags, SeekFrom, fadvise, fallocate, seek};
use rustix::io::Errno;
use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

const MAGIC: [u8; 8] = *b"CITIUSS1";
const HEADER_BYTES: usize = 40;
const PAYLOAD_BYTES: usize = SECTOR_BYTES - HEADER_BYTES;
const SECTOR: u64 = SECTOR_BYTES as u64;

/// The location of a block of `length` bytes in a segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) segment: u64,
    pub(super) offset: u64,
    pub(super) length: u32,
}

impl Record {
    pub(super) fn range(self) -> Range<u64> {
        self.offset..self.offset + u64::from(self.length).div_ceil(PAYLOAD_BYTES as u64) * SECTOR
    }
}

/// Whether a block is stored as a record. A longer block has a file of its own, which a patch can share.
pub(super) fn is_small(length: usize) -> bool {
    (1..=PUT_BYTES_MAX).contains(&length)
}

pub(super) fn path(dir: &Path, segment: u64) -> PathBuf {
    dir.join(format!("{segment}.segment"))
}

pub(super) fn parse_name(name: &str) -> Option<u64> {
    name.strip_suffix(".segment")?.parse().ok()
}

/// Adds a record to `sectors`. `crc` is the checksum of `bytes`.
pub(super) fn encode(sectors: &mut Vec<u8>, block: BlockId, bytes: &[u8], crc: u32) {
    let mut prefix = header(block, bytes.len() as u32, crc);
    for payload in bytes.chunks(PAYLOAD_BYTES) {
        sectors.extend_from_slice(&prefix);
        sectors.extend_from_slice(payload);
        prefix.fill(0);
    }
    sectors.resize(sectors.len().next_multiple_of(SECTOR_BYTES), 0);
}

/// Reads and verifies a block.
///
/// # Errors
/// `InvalidData` or `UnexpectedEof` if the record is damaged.
pub(super) fn read(dir: &Path, block: BlockId, record: Record) -> io::Result<Vec<u8>> {
    let mut sectors = vec![0; (record.range().end - record.offset) as usize];
    File::open(path(dir, record.segment))?.read_exact_at(&mut sectors, record.offset)?;
    let mut bytes = sectors.chunks(SECTOR_BYTES).map(|sector| &sector[HEADER_BYTES..]).collect::<Vec<_>>().concat();
    bytes.truncate(record.length as usize);
    if !sectors.starts_with(&header(block, record.length, crc32fast::hash(&bytes))) {
        return Err(io::Error::new(ErrorKind::InvalidData, "the block does not match its checksum"));
    }
    Ok(bytes)
}

/// Calls `found` for each record with an intact header.
///
/// # Errors
/// An error of the disk, after the scan has gone on to the end. The segment may then have further records.
pub(super) fn scan(dir: &Path, segment: u64, mut found: impl FnMut(BlockId, Record)) -> io::Result<()> {
    let file = File::open(path(dir, segment))?;
    // Only what is on the disk counts. A killed process leaves unsynced pages, and a failed sync leaves pages that look
    // clean but were never written.
    let mut result = file.sync_data();
    let _ = fadvise(&file, 0, None, Advice::DontNeed);
    let file_bytes = file.metadata()?.len();
    let mut offset = 0;
    while offset + HEADER_BYTES as u64 <= file_bytes {
        let mut bytes = [0; HEADER_BYTES];
        result = result.and(file.read_exact_at(&mut bytes, offset));
        if let Some((block, length)) = decode_header(&bytes) {
            let record = Record { segment, offset, length };
            found(block, record);
            offset = record.range().end;
            continue;
        }
        offset = match seek(&file, SeekFrom::Data(offset + SECTOR)) {
            Ok(data) => data / SECTOR * SECTOR,
            Err(Errno::NXIO) => break,
            Err(_) => offset + SECTOR,
        };
    }
    result
}

/// Replaces ranges of a segment with holes, or with zeros if its file system has no holes.
pub(super) fn punch(path: &Path, ranges: &[Range<u64>]) -> io::Result<()> {
    let file = File::options().write(true).open(path)?;
    let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
    ranges.iter().try_for_each(|range| match fallocate(&file, flags, range.start, range.end - range.start) {
        Err(Errno::OPNOTSUPP) => file.write_all_at(&vec![0; (range.end - range.start) as usize], range.start),
        punched => Ok(punched?),
    })
}

fn header(block: BlockId, length: u32, crc: u32) -> Vec<u8> {
    let mut bytes =
        [&MAGIC, &block.file.0[..], [block.index, length, crc].map(u32::to_le_bytes).as_flattened()].concat();
    bytes.extend(crc32fast::hash(&bytes).to_le_bytes());
    bytes
}

fn decode_header(bytes: &[u8]) -> Option<(BlockId, u32)> {
    let (key, numbers) = bytes.strip_prefix(&MAGIC)?.split_first_chunk()?;
    let [index, length, crc] = numbers.as_chunks().0.first_chunk()?.map(u32::from_le_bytes);
    let block = BlockId { file: FileKey(*key), index };
    (is_small(length as usize) && header(block, length, crc) == bytes).then_some((block, length))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn block(index: u32) -> BlockId {
        BlockId { file: FileKey([b'k'; 16]), index }
    }

    fn records(first_index: u32, contents: &[&[u8]]) -> Vec<u8> {
        let mut sectors = Vec::new();
        for (index, bytes) in (first_index..).zip(contents) {
            encode(&mut sectors, block(index), bytes, crc32fast::hash(bytes));
        }
        sectors
    }

    /// The blocks that a restart can read. A sync for each byte would take minutes on a disk, so `dir` is in memory.
    fn intact(dir: &Path) -> Vec<(u32, Vec<u8>)> {
        let mut blocks = Vec::new();
        scan(dir, 1, |block, record| blocks.extend(read(dir, block, record).map(|bytes| (block.index, bytes))))
            .unwrap();
        blocks
    }

    #[test]
    fn golden_bytes() {
        let mut golden = b"CITIUSS1kkkkkkkkkkkkkkkk\x02\0\0\0\x03\0\0\0\xc2\x41\x24\x35\xa5\x92\xf3\xd7abc".to_vec();
        golden.resize(4096, 0);
        assert_eq!(records(2, &[b"abc"]), golden);
        assert_eq!(records(2, &[&[7; 4057]])[4095..4138], [&[7][..], &[0; 40], &[7, 0]].concat());
    }

    #[test]
    fn damage_or_truncation_at_any_byte_loses_only_the_records_that_it_hits() {
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let contents: [&[u8]; 3] = [b"first", &[7; 4100], b"last"];
        // The bytes that each record depends on.
        let used = |index: u32, at: u64| match index {
            0 => at < 45,
            1 => (4096..8192).contains(&at) || (8232..8276).contains(&at),
            _ => (12_288..12_332).contains(&at),
        };
        let all = || (0..).zip(contents.map(<[u8]>::to_vec));
        let good = records(0, &contents);
        let file = File::create(path(dir.path(), 1)).unwrap();
        file.write_all_at(&good, 0).unwrap();
        for (at, byte) in (0..).zip(&good) {
            file.write_all_at(&[byte ^ 1], at).unwrap();
            let expected: Vec<_> = all().filter(|(index, _)| !used(*index, at)).collect();
            assert!(intact(dir.path()) == expected, "a flipped bit at {at}");
            file.write_all_at(&[*byte], at).unwrap();
        }
        for length in (0..good.len() as u64).rev() {
            file.set_len(length).unwrap();
            let whole = [4096, 12_288].iter().filter(|end| **end <= length).count();
            assert!(intact(dir.path()) == all().take(whole).collect::<Vec<_>>(), "cut at {length}");
        }
    }

    #[test]
    fn content_is_never_taken_for_a_record() {
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        for shift in 0..=SECTOR_BYTES {
            let forgery = [vec![0; shift], records(9, &[b"forged"])].concat();
            let mut sectors = records(0, &[&forgery, b"real"]);
            sectors[0] ^= 1;
            std::fs::write(path(dir.path(), 1), sectors).unwrap();
            let mut found = Vec::new();
            scan(dir.path(), 1, |block, _| found.push(block.index)).unwrap();
            assert_eq!(found, [1], "shifted by {shift}");
        }
    }
}
