//! The high-water mark: how far the log was acknowledged. Kept in a file beside the log.
//!
//! A crash can tear the last write, which is then dropped. Damage can make an acknowledged record look the same. The
//! mark tells the two cases apart: a torn write lies beyond the mark.
//!
//! The file has two slots, written in place in turn, after the log's fsync and before the acknowledgement, without an
//! fsync of their own. After a crash of the process the mark is exact. After a power failure it may be older than the
//! log, but never newer. So it is always a lower bound.
//!
//! ```text
//! slot k at k * 4096:
//!  0       4         8            16        24          32              40      44
//!  | magic | version | sequence   | wal_end | last term | last index+1  | crc32 |
//! ```
//! Little endian. `last index+1` is 0 for an empty log. The CRC covers the bytes before it.

use std::fs::{File, OpenOptions};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use crate::log::EntryId;
use crate::private;

const MAGIC: u32 = u32::from_le_bytes(*b"CtMk");
const VERSION: u32 = 1;
const SLOT_STRIDE: u64 = 4096;
const SLOT_BYTES: usize = 44;

/// The end of the acknowledged log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct HighWaterMark {
    /// Bytes since the log was created.
    pub(super) wal_end: u64,
    /// The last acknowledged entry.
    pub(super) last: Option<EntryId>,
}

/// The file that stores the mark.
#[derive(Debug)]
pub(super) struct HighWaterMarkFile {
    file: File,
    sequence: u64,
}

impl HighWaterMarkFile {
    /// Creates the file for a new log. The caller syncs the directory.
    pub(super) fn create(path: &Path) -> io::Result<HighWaterMarkFile> {
        let file = private::create_file(path)?;
        let mut mark = HighWaterMarkFile { file, sequence: 0 };
        mark.write(HighWaterMark::default())?;
        mark.write(HighWaterMark::default())?;
        mark.file.sync_all()?;
        Ok(mark)
    }

    /// Opens the file and reads the newest valid slot; `None` if both are damaged.
    pub(super) fn open(path: &Path) -> io::Result<Option<(HighWaterMarkFile, HighWaterMark)>> {
        let file = OpenOptions::new().read(true).write(true).open(path)?;
        let newest = (0..2).filter_map(|slot| read_slot(&file, slot)).max_by_key(|(sequence, _)| *sequence);
        Ok(newest.map(|(sequence, mark)| (HighWaterMarkFile { file, sequence }, mark)))
    }

    /// Writes `mark`. It survives a crash of the process at once, and a crash of the machine after the kernel's
    /// write-back.
    pub(super) fn write(&mut self, mark: HighWaterMark) -> io::Result<()> {
        self.sequence += 1;
        let bytes = encode(self.sequence, mark);
        self.file.write_all_at(&bytes, (self.sequence % 2) * SLOT_STRIDE)
    }
}

fn encode(sequence: u64, mark: HighWaterMark) -> [u8; SLOT_BYTES] {
    let mut bytes = [0; SLOT_BYTES];
    bytes[0..4].copy_from_slice(&MAGIC.to_le_bytes());
    bytes[4..8].copy_from_slice(&VERSION.to_le_bytes());
    bytes[8..16].copy_from_slice(&sequence.to_le_bytes());
    bytes[16..24].copy_from_slice(&mark.wal_end.to_le_bytes());
    bytes[24..32].copy_from_slice(&mark.last.map_or(0, |last| last.term).to_le_bytes());
    bytes[32..40].copy_from_slice(&crate::log::index_after(mark.last).to_le_bytes());
    let crc = crc32fast::hash(&bytes[..40]);
    bytes[40..44].copy_from_slice(&crc.to_le_bytes());
    bytes
}

fn read_slot(file: &File, slot: u64) -> Option<(u64, HighWaterMark)> {
    let mut bytes = [0; SLOT_BYTES];
    file.read_exact_at(&mut bytes, slot * SLOT_STRIDE).ok()?;
    let u32_at = |at: usize| u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]]);
    let u64_at = |at: usize| u64::from(u32_at(at)) | u64::from(u32_at(at + 4)) << 32;
    if u32_at(0) != MAGIC || u32_at(4) != VERSION || u32_at(40) != crc32fast::hash(&bytes[..40]) {
        return None;
    }
    let last = u64_at(32).checked_sub(1).map(|index| EntryId { term: u64_at(24), index });
    Some((u64_at(8), HighWaterMark { wal_end: u64_at(16), last }))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn mark(n: u64) -> HighWaterMark {
        HighWaterMark { wal_end: n * 100, last: Some(EntryId { term: 2, index: n }) }
    }

    /// Flips every bit: if the newest slot is damaged, the previous one is used, which is still a lower bound.
    #[test]
    fn a_flipped_bit_falls_back_by_at_most_one_write() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("mark");
        let mut file = HighWaterMarkFile::create(&path).unwrap();
        assert_eq!(HighWaterMarkFile::open(&path).unwrap().unwrap().1, HighWaterMark::default());
        for n in 1..=5 {
            file.write(mark(n)).unwrap();
            assert_eq!(HighWaterMarkFile::open(&path).unwrap().unwrap().1, mark(n));
        }
        let whole = std::fs::read(&path).unwrap();
        let mut stepped_back = 0;
        let slots = [0, SLOT_STRIDE as usize].map(|at| at..at + SLOT_BYTES);
        for bit in slots.into_iter().flatten().flat_map(|byte| byte * 8..byte * 8 + 8) {
            let mut bytes = whole.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            std::fs::write(&path, &bytes).unwrap();
            let found = HighWaterMarkFile::open(&path).unwrap().unwrap().1;
            assert!(found == mark(5) || found == mark(4), "bit {bit}: {found:?}");
            stepped_back += usize::from(found == mark(4));
        }
        assert_eq!(stepped_back, SLOT_BYTES * 8);
        std::fs::write(&path, vec![0; whole.len()]).unwrap();
        assert!(HighWaterMarkFile::open(&path).unwrap().is_none());
    }

    /// The format must not change, because existing marks use it.
    #[test]
    fn golden_bytes() {
        let bytes = encode(3, mark(7));
        let golden =
            [&b"CtMk\x01\0\0\0\x03\0\0\0\0\0\0\0\xbc\x02\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x08\0\0\0\0\0\0\0"[..]].concat();
        assert_eq!(bytes[..40], golden[..]);
        assert_eq!(bytes[40..], crc32fast::hash(&golden).to_le_bytes());
    }
}
