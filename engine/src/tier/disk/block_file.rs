//! The file of one block on a device, whose layout is in `block_format`. The index knows which ranges exist, and the
//! checksum of the trailer.

use super::buffer::{Buffer, is_aligned};
use super::folder::{DiskError, Folder};
use crate::block_format::Footer;
use crate::index::{sectors_of, verify_sectors};
use citius_understore::DiskClaim;
use citius_wire::units::SECTOR_BYTES;
use citius_wire::{BlockId, FileKey};
use rkyv::{Archive, Deserialize, Serialize};
use rustix::fs::OFlags;
use std::fs::File;
use std::ops::Range;

/// Describes a file.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) struct BlockFile {
    /// Its name.
    pub(super) number: u64,
    /// Length of the whole block.
    pub(crate) length: u32,
    /// The bytes that it has: whole grains, sorted, not adjacent.
    pub(crate) ranges: Vec<Range<u32>>,
    pub(super) trailer_crc: u32,
}

/// Valid bytes of a block in memory.
pub(crate) struct Piece {
    pub(crate) range: Range<u32>,
    pub(crate) bytes: Box<dyn AsRef<[u8]> + Send>,
    pub(crate) crcs: Vec<u32>,
}

pub(super) fn name_of(number: u64) -> String {
    format!("{number:016x}")
}

pub(super) fn number_of(name: &str) -> Option<u64> {
    u64::from_str_radix(name, 16).ok().filter(|number| name_of(*number) == name)
}

/// Compares bytes of a block with the checksums of their sectors.
pub(crate) fn verify(bytes: &[u8], crcs: &[u32]) -> Result<(), DiskError> {
    verify_sectors(bytes, crcs).map_err(|_| DiskError::Damaged("a sector does not match its checksum"))
}

impl BlockFile {
    /// Bytes of the block that it has.
    pub(crate) fn valid_bytes(&self) -> u64 {
        self.ranges.iter().map(|range| range.len() as u64).sum()
    }

    /// The space that it takes.
    pub(crate) fn disk_bytes(&self) -> u64 {
        let end = self.end_range();
        self.valid_bytes() / SECTOR_BYTES as u64 * SECTOR_BYTES as u64 + end.len().next_multiple_of(SECTOR_BYTES) as u64
    }

    pub(crate) fn contains(&self, range: &Range<u32>) -> bool {
        let at = self.ranges.partition_point(|own| own.end <= range.start);
        self.ranges.get(at).is_some_and(|own| own.start <= range.start && range.end <= own.end)
    }

    /// Cuts a range into parts that the file has either completely or not at all.
    pub(crate) fn cut(&self, range: Range<u32>) -> Vec<Range<u32>> {
        let edges = self.ranges.iter().flat_map(|own| [own.start, own.end]);
        let ends = edges.filter(|edge| range.start < *edge && *edge < range.end).chain([range.end]);
        ends.scan(range.start, |start, end| Some(std::mem::replace(start, end)..end)).collect()
    }

    /// Opens the file, and reads the checksums of its sectors. Blocks.
    pub(crate) fn open(&self, folder: &Folder) -> Result<(File, Vec<u32>), DiskError> {
        let file = folder.open(&name_of(self.number), OFlags::RDONLY | OFlags::DIRECT | OFlags::NOATIME)?;
        let end = self.end_range();
        let mut buffer = Buffer::new(end.len());
        folder.read(&file, &mut buffer, end.start as u64)?;
        let trailer = &buffer[self.length as usize - end.start..end.len()];
        let crcs = self.footer().decode_trailer(trailer).filter(|_| crc32fast::hash(trailer) == self.trailer_crc);
        Ok((file, crcs.ok_or(DiskError::Damaged("its table of checksums is corrupt"))?))
    }

    /// A block gets another key when its file is persisted, so the number of this file stands for it.
    fn footer(&self) -> Footer {
        Footer {
            block: BlockId { file: FileKey(u128::from(self.number).to_le_bytes()), index: 0 },
            length: self.length,
        }
    }

    /// The trailer, and the bytes of the block that share a sector with it.
    fn end_range(&self) -> Range<usize> {
        self.length as usize / SECTOR_BYTES * SECTOR_BYTES..self.footer().trailer_range().end
    }
}

/// A file that is being written.
pub(super) struct FileWriter<'a> {
    folder: &'a Folder,
    file: File,
    crcs: Vec<u32>,
    /// The bytes after the last whole sector, which are written with the trailer.
    tail: Vec<u8>,
    /// Its content so far.
    pub(super) written: BlockFile,
}

impl<'a> FileWriter<'a> {
    pub(super) fn create(folder: &'a Folder, number: u64, length: u32) -> Result<Self, DiskError> {
        let file = folder.open(&name_of(number), OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC | OFlags::DIRECT)?;
        let crcs = vec![0; (length as usize).div_ceil(SECTOR_BYTES)];
        let tail = vec![0; length as usize % SECTOR_BYTES];
        Ok(Self { folder, file, crcs, tail, written: BlockFile { number, length, ranges: Vec::new(), trailer_crc: 0 } })
    }

    /// Verifies and writes bytes that the file does not have yet. Only the last sector of a block is copied, and a
    /// packed block that is not aligned.
    pub(super) fn write(&mut self, offset: u32, bytes: &[u8], crcs: &[u32]) -> Result<(), DiskError> {
        verify(bytes, crcs)?;
        let _claim = DiskClaim::take(&self.file, bytes.len() as u64)?;
        let (sectors, tail) = bytes.split_at(bytes.len() / SECTOR_BYTES * SECTOR_BYTES);
        if !sectors.is_empty() {
            let copy = (!is_aligned(sectors)).then(|| Buffer::padded(sectors));
            self.folder.write(&self.file, copy.as_deref().unwrap_or(sectors), u64::from(offset))?;
        }
        if !tail.is_empty() {
            self.tail.copy_from_slice(tail);
        }
        let range = offset..offset + bytes.len() as u32;
        self.crcs[sectors_of(&range)].copy_from_slice(crcs);
        let ranges = &mut self.written.ranges;
        ranges.insert(ranges.partition_point(|other| other.start < offset), range);
        ranges.dedup_by(|next, before| (before.end == next.start).then(|| before.end = next.end).is_some());
        Ok(())
    }

    pub(super) fn finish(self) -> Result<BlockFile, DiskError> {
        if self.written.ranges.is_empty() {
            return Err(DiskError::Damaged("none of its bytes could be read"));
        }
        let trailer = self.written.footer().encode_trailer(&self.crcs);
        let end = Buffer::padded(&[&self.tail[..], &trailer].concat());
        self.folder.write(&self.file, &end, self.written.end_range().start as u64)?;
        Ok(BlockFile { trailer_crc: crc32fast::hash(&trailer), ..self.written })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cuts_ranges_at_the_edges_of_its_parts() {
        let file = BlockFile { number: 1, length: 50, ranges: vec![10..20, 30..50], trailer_crc: 0 };
        let parts = file.cut(5..40);
        assert_eq!(parts, [5..10, 10..20, 20..30, 30..40]);
        assert_eq!(parts.iter().map(|part| file.contains(part)).collect::<Vec<_>>(), [false, true, false, true]);
        assert!(!file.contains(&(15..35)));
    }

    #[test]
    fn takes_only_its_own_names_for_blocks() {
        assert_eq!(number_of(&name_of(0xabc)), Some(0xabc));
        assert_eq!(["abc", "index", "+000000000000abc"].map(number_of), [None; 3]);
    }
}
