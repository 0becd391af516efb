//! Writes, syncs and reads the files of the journal's large blocks, whose layout is in `block_format`.
//!
//! A block that was made from another one shares its unchanged sectors, so that a change does not write them again:
//!
//! ```text
//!  NAME.base   | all sectors               | trailer |                  a hard link to a file without a base
//!  NAME        | hole | own | hole | own   | trailer | map | length |   the checksums cover the base's sectors too
//! ```
//!
//! The map has a bit for each sector, which is set for its own ones. A file from before 0.2.0 may have none, and shares
//! all whole sectors of its base.
//!
//! Invariant: a base is linked before its block is written, and removed after it. So code that looks for the base first
//! never takes a hole for content.

use crate::block_format::Footer;
use crate::index::{sector_crcs, sectors_of, verify_sectors};
use citius_understore::DiskClaim;
use citius_wire::BlockId;
use citius_wire::units::{PAGE_BYTES, SECTOR_BYTES};
use rustix::fs::{OFlags, fcntl_setfl};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The extension of a base.
pub(super) const BASE_EXTENSION: &str = "base";
/// Each patch copies the own sectors of its source. With more of them, it writes a file that can be the next base.
const UNSHARED_BYTES_MAX: usize = 2 << 20;
/// Shorter blocks go through the page cache, where one write to the disk takes bytes and checksums together.
const DIRECT_BYTES_MIN: usize = 1 << 20;

/// Writes and syncs the file of a block. The caller syncs its folder.
pub(super) fn write(path: &Path, block: BlockId, bytes: &[u8], crcs: &[u32]) -> io::Result<()> {
    let file = create(path)?;
    let _claim = DiskClaim::take(&file, bytes.len() as u64)?;
    let written = write_direct(&file, bytes)?;
    file.write_all_at(&bytes[written..], written as u64)?;
    finish(&file, block, bytes.len() as u32, crcs)
}

/// Creates an empty file for a block.
pub(super) fn create(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(true).mode(0o600).open(path)
}

/// Writes some of the bytes of a block.
pub(super) fn write_piece(file: &File, bytes: &[u8], offset: u64) -> io::Result<()> {
    let _claim = DiskClaim::take(file, bytes.len() as u64)?;
    file.write_all_at(bytes, offset)
}

/// Adds checksums and footer to a file that has the bytes of a block, and syncs it.
pub(super) fn finish(file: &File, block: BlockId, length: u32, crcs: &[u32]) -> io::Result<()> {
    file.write_all_at(&Footer { block, length }.encode_trailer(crcs), u64::from(length))?;
    file.sync_data()
}

/// Writes the whole sectors past the page cache, if the file system can. Returns the number of bytes written.
fn write_direct(file: &File, bytes: &[u8]) -> io::Result<usize> {
    if bytes.len() < DIRECT_BYTES_MIN || fcntl_setfl(file, OFlags::DIRECT).is_err() {
        return Ok(0);
    }
    let length = bytes.len() / SECTOR_BYTES * SECTOR_BYTES;
    let written = match file.write_all_at(&bytes[..length], 0) {
        Ok(()) => length,
        // The device needs another alignment.
        Err(error) if error.kind() == ErrorKind::InvalidInput => 0,
        Err(error) => return Err(error),
    };
    fcntl_setfl(file, OFlags::empty())?;
    Ok(written)
}

/// Reads and verifies whole sectors of a block of `length` bytes.
///
/// # Errors
/// `InvalidData` or `UnexpectedEof` if the file is damaged.
pub(super) fn read(path: &Path, block: BlockId, length: u32, range: Range<u32>) -> io::Result<Vec<u8>> {
    Reader::open(path, block, length)?.read(range)
}

/// Reads and verifies a block whose length only its footer tells.
pub(super) fn read_whole(path: &Path, block: BlockId) -> io::Result<Vec<u8>> {
    let length = length_in_footer(&File::open(path)?)?;
    read(path, block, length, 0..length)
}

/// Ranges of a block, and their new content.
#[derive(Clone, Copy)]
pub(super) struct Changes<'a> {
    pub(super) ranges: &'a [Range<u32>],
    pub(super) bytes: &'a [u8],
}

impl Changes<'_> {
    /// Copies those within `piece` over its content.
    pub(super) fn apply(mut self, piece: &Range<u32>, content: &mut [u8]) {
        for range in self.ranges {
            let bytes = self.bytes.split_off(..range.len()).expect("the ranges add up to the bytes");
            let common = range.start.max(piece.start)..range.end.min(piece.end);
            if !common.is_empty() {
                let new = &bytes[(common.start - range.start) as usize..][..common.len()];
                content[(common.start - piece.start) as usize..][..common.len()].copy_from_slice(new);
            }
        }
    }
}

/// Writes and syncs the file of a block that is the one at `from` with changes. The caller syncs its folder.
///
/// Budget: one link, one sync, the sectors that have changed since the base, and the table of checksums, which is a
/// thousandth of the block.
pub(super) fn patch(path: &Path, new: Footer, from: &Path, old: Footer, changes: Changes<'_>) -> io::Result<()> {
    let source = Reader::open(from, old.block, old.length)?;
    let mut is_own = match &source.base {
        None => std::fs::hard_link(from, base_of(path)).map(|()| vec![false; source.is_own.len()])?,
        Some(_) if source.own_bytes() > UNSHARED_BYTES_MAX => Vec::new(),
        Some(_) => std::fs::hard_link(base_of(from), base_of(path)).map(|()| source.is_own.clone())?,
    };
    let sectors = sectors_of(&(0..new.length)).len();
    is_own.truncate(old.length.min(new.length) as usize / SECTOR_BYTES);
    is_own.resize(sectors, true);
    changes.ranges.iter().for_each(|range| is_own[sectors_of(range)].fill(true));
    let file = create(path)?;
    let _claim = DiskClaim::take(&file, new.trailer_range().len() as u64)?;
    let mut crcs = source.crcs.clone();
    crcs.resize(sectors, 0);
    for (piece, _) in runs(&is_own, 0..new.length).filter(|(_, is_own)| *is_own) {
        let end_in_source = piece.end.next_multiple_of(SECTOR_BYTES as u32).min(old.length);
        let mut bytes = if piece.start < old.length { source.read(piece.start..end_in_source)? } else { Vec::new() };
        bytes.resize(piece.len(), 0);
        changes.apply(&piece, &mut bytes);
        crcs[sectors_of(&piece)].copy_from_slice(&sector_crcs(&bytes));
        write_piece(&file, &bytes, piece.start.into())?;
    }
    let byte_of = |flags: &[bool]| flags.iter().rev().fold(0, |byte, flag| byte << 1 | u8::from(*flag));
    let map: Vec<u8> = is_own.chunks(8).map(byte_of).chain(new.length.to_le_bytes()).collect();
    file.write_all_at(&map, new.trailer_range().end as u64)?;
    finish(&file, new.block, new.length, &crcs)
}

/// Cuts whole sectors into pieces of at most a page, in each of which all are own or all shared.
fn runs(is_own: &[bool], range: Range<u32>) -> impl Iterator<Item = (Range<u32>, bool)> {
    let mut start = range.start;
    let alike = is_own.get(sectors_of(&range)).unwrap_or_default().chunk_by(|one, next| one == next);
    alike.flat_map(|run| run.chunks(PAGE_BYTES / SECTOR_BYTES)).map(move |run| {
        let end = range.end.min(start + (run.len() * SECTOR_BYTES) as u32);
        (std::mem::replace(&mut start, end)..end, run[0])
    })
}

/// Removes the file of a block, if there is one.
pub(super) fn remove(path: &Path) -> io::Result<()> {
    if_there(std::fs::remove_file(path)).and_then(|_| remove_base(path))
}

/// Removes the base of a block that is gone, or was replaced by a file without holes.
pub(super) fn remove_base(path: &Path) -> io::Result<()> {
    if_there(std::fs::remove_file(base_of(path))).map(drop)
}

/// An open block.
struct Reader {
    file: File,
    base: Option<File>,
    /// For each sector: whether it is in `file`.
    is_own: Vec<bool>,
    crcs: Vec<u32>,
}

impl Reader {
    fn open(path: &Path, block: BlockId, length: u32) -> io::Result<Self> {
        let base = if_there(File::open(base_of(path)))?;
        let file = File::open(path)?;
        let footer = Footer { block, length };
        let mut trailer = vec![0; footer.trailer_range().len()];
        file.read_exact_at(&mut trailer, length.into())?;
        let foreign = || io::Error::new(ErrorKind::InvalidData, "it does not hold this block");
        let crcs = footer.decode_trailer(&trailer).ok_or_else(foreign)?;
        let mut is_own = vec![true; crcs.len()];
        let map_offset = footer.trailer_range().end as u64;
        match &base {
            None => {}
            Some(_) if file.metadata()?.len() > map_offset => {
                let mut map = vec![0; crcs.len().div_ceil(8)];
                file.read_exact_at(&mut map, map_offset)?;
                is_own = (0..crcs.len()).map(|sector| map[sector / 8] >> (sector % 8) & 1 == 1).collect();
            }
            Some(base) => is_own[..length_in_footer(base)?.min(length) as usize / SECTOR_BYTES].fill(false),
        }
        Ok(Self { file, base, is_own, crcs })
    }

    fn own_bytes(&self) -> usize {
        self.is_own.iter().filter(|is_own| **is_own).count() * SECTOR_BYTES
    }

    fn read(&self, range: Range<u32>) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; range.len()];
        for (piece, is_own) in runs(&self.is_own, range.clone()) {
            let file = self.base.as_ref().filter(|_| !is_own).unwrap_or(&self.file);
            file.read_exact_at(&mut bytes[(piece.start - range.start) as usize..][..piece.len()], piece.start.into())?;
        }
        verify_sectors(&bytes, self.crcs.get(sectors_of(&range)).unwrap_or_default()).map_err(|sector| {
            let sector = range.start as usize / SECTOR_BYTES + sector;
            io::Error::new(ErrorKind::InvalidData, format!("sector {sector} does not match its checksum"))
        })?;
        Ok(bytes)
    }
}

fn length_in_footer(file: &File) -> io::Result<u32> {
    let mut length = [0; size_of::<u32>()];
    file.read_exact_at(&mut length, file.metadata()?.len().saturating_sub(size_of::<u32>() as u64))?;
    Ok(u32::from_le_bytes(length))
}

fn base_of(path: &Path) -> PathBuf {
    path.with_extension(BASE_EXTENSION)
}

fn if_there<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use citius_wire::FileKey;

    const BLOCK: BlockId = BlockId { file: FileKey([b'k'; 16]), index: 2 };

    #[test]
    fn golden_bytes() {
        let file = tempfile::NamedTempFile::new().unwrap();
        write(file.path(), BLOCK, b"abc", &sector_crcs(b"abc")).unwrap();
        let golden = b"abc\xc2\x41\x24\x35CITIUSJ1kkkkkkkkkkkkkkkk\x02\0\0\0\x03\0\0\0";
        assert_eq!(std::fs::read(file.path()).unwrap(), golden);
    }

    #[test]
    fn a_patched_block_outlives_its_source_and_shares_what_has_not_changed() {
        let folder = tempfile::tempdir().unwrap();
        let mut bytes = vec![9; 50_000];
        let path = |version: u8| folder.path().join(version.to_string());
        write(&path(0), BLOCK, &bytes, &sector_crcs(&bytes)).unwrap();
        let long = 50_000 + UNSHARED_BYTES_MAX as u32;
        // The new length, the changes, and the sectors that are still shared.
        let steps: [(u32, &[Range<u32>], usize); 8] = [
            (50_001, &[0..1, 50_000..50_001], 11),
            (50_001, &[], 11),
            (50_001, &[8191..8193, 20_480..24_576], 8),
            (30_000, &[], 3),
            (50_000, &[1..2, 40_000..40_001], 3),
            (long, &[3..4, 50_000..long], 3),
            (long, &[], 0),
            (long + 5, &[5..6, long..long + 2], long as usize / SECTOR_BYTES - 1),
        ];
        for (version, (length, ranges, shared)) in (1..).zip(steps) {
            let old = Footer { block: BLOCK, length: bytes.len() as u32 };
            let new: Vec<u8> = ranges.iter().cloned().flatten().map(|at| (at % 251) as u8 ^ version).collect();
            let changes = Changes { ranges, bytes: &new };
            patch(&path(version), Footer { block: BLOCK, length }, &path(version - 1), old, changes).unwrap();
            remove(&path(version - 1)).unwrap();
            bytes.resize(length as usize, 0);
            ranges.iter().cloned().flatten().zip(new).for_each(|(at, byte)| bytes[at as usize] = byte);
            assert!(read_whole(&path(version), BLOCK).unwrap() == bytes, "version {version}");
            let is_own = Reader::open(&path(version), BLOCK, length).unwrap().is_own;
            assert_eq!(is_own.iter().filter(|is_own| !**is_own).count(), shared, "version {version}");
        }
        remove_base(&path(8)).unwrap();
        assert_eq!(read_whole(&path(8), BLOCK).unwrap_err().kind(), ErrorKind::InvalidData);
        assert_eq!(folder.path().read_dir().unwrap().count(), 1);
    }

    #[test]
    fn a_block_that_an_earlier_release_has_extended_shares_the_whole_sectors_of_its_base() {
        let folder = tempfile::tempdir().unwrap();
        let bytes = [9; 10_000];
        let path = folder.path().join("block");
        write(&base_of(&path), BLOCK, &bytes[..9000], &sector_crcs(&bytes[..9000])).unwrap();
        write(&path, BLOCK, &[&[0; 8192], &bytes[8192..]].concat(), &sector_crcs(&bytes)).unwrap();
        assert_eq!(read_whole(&path, BLOCK).unwrap(), bytes);
    }

    #[test]
    fn notices_damage_and_truncation_at_every_byte() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let bytes: Vec<u8> = (0..5000_u32).map(|i| (i % 251) as u8).collect();
        write(file.path(), BLOCK, &bytes, &sector_crcs(&bytes)).unwrap();
        assert_eq!(read(file.path(), BLOCK, 5000, 4096..5000).unwrap(), bytes[4096..]);
        let good = std::fs::read(file.path()).unwrap();
        for (at, byte) in (0..).zip(&good) {
            file.as_file().write_all_at(&[byte ^ 1], at).unwrap();
            assert!(read(file.path(), BLOCK, 5000, 0..5000).is_err(), "a flipped bit at {at}");
            file.as_file().write_all_at(&[*byte], at).unwrap();
        }
        assert_eq!(read(file.path(), BLOCK, 5000, 0..5000).unwrap(), bytes);
        for length in (0..good.len() as u64).rev() {
            file.as_file().set_len(length).unwrap();
            assert!(read(file.path(), BLOCK, 5000, 0..4096).is_err(), "cut at {length}");
        }
    }
}
