//! Writes, syncs and reads the files of the journal, whose layout is in `block_format`.
//!
//! A block that extends another one shares its first sectors, so that an append does not write them again:
//!
//! ```text
//!  NAME.base   | whole sectors | rest | trailer |              a hard link to a file without a base
//!  NAME        | hole          | rest, added bytes | trailer |      the checksums cover the base's sectors too
//! ```
//!
//! Invariant: a base is linked before its block is written, and removed after it. So code that looks for the base first never takes
//! a hole for content.

use super::pieces;
use crate::block_format::Footer;
use crate::index::{SectorCrcs, sectors_of, verify_sectors};
use citius_wire::BlockId;
use citius_wire::units::SECTOR_BYTES;
use rustix::fs::{OFlags, fcntl_setfl};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

/// The extension of a base.
pub(super) const BASE_EXTENSION: &str = "base";
/// Each extension of a block copies the bytes after its base. With more of them, it writes a file that can be the next base.
const UNSHARED_BYTES_MAX: u32 = 2 << 20;
/// Shorter blocks go through the page cache, where one write to the disk takes bytes and checksums together.
const DIRECT_BYTES_MIN: usize = 1 << 20;

/// Writes and syncs the file of a block. The caller syncs its folder.
pub(super) fn write(path: &Path, block: BlockId, bytes: &[u8], crcs: &[u32]) -> io::Result<()> {
    let file = create(path)?;
    let written = write_direct(&file, bytes)?;
    file.write_all_at(&bytes[written..], written as u64)?;
    finish(&file, block, bytes.len() as u32, crcs)
}

/// Creates an empty file for a block.
pub(super) fn create(path: &Path) -> io::Result<File> {
    File::options().write(true).create(true).truncate(true).mode(0o600).open(path)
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

/// Writes and syncs the file of a block that is the one at `from` with bytes added. The caller syncs its folder.
///
/// Budget: one link, one sync, and the table of checksums, which is a thousandth of the block.
pub(super) fn extend(path: &Path, block: BlockId, from: &Path, old: Footer, added: &[u8]) -> io::Result<()> {
    let source = Reader::open(from, old.block, old.length)?;
    let shared = match source.base {
        Some((_, shared)) if old.length - shared > UNSHARED_BYTES_MAX => 0,
        Some((_, shared)) => std::fs::hard_link(base_of(from), base_of(path)).map(|()| shared)?,
        None => std::fs::hard_link(from, base_of(path)).map(|()| whole_sectors(old.length))?,
    };
    let (file, mut own_crcs) = (create(path)?, SectorCrcs::default());
    for piece in pieces(old.length - shared) {
        let bytes = source.read(shared + piece.start..shared + piece.end)?;
        own_crcs.push(&bytes);
        file.write_all_at(&bytes, (shared + piece.start).into())?;
    }
    own_crcs.push(added);
    file.write_all_at(added, old.length.into())?;
    let crcs = [&source.crcs[..shared as usize / SECTOR_BYTES], &own_crcs.finish()].concat();
    finish(&file, block, old.length + added.len() as u32, &crcs)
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
    /// With the number of bytes that come from it.
    base: Option<(File, u32)>,
    crcs: Vec<u32>,
}

impl Reader {
    fn open(path: &Path, block: BlockId, length: u32) -> io::Result<Self> {
        let with_length = |base| length_in_footer(&base).map(|shared| (base, whole_sectors(shared.min(length))));
        let base = if_there(File::open(base_of(path)))?.map(with_length).transpose()?;
        let (file, footer) = (File::open(path)?, Footer { block, length });
        let mut trailer = vec![0; footer.trailer_range().len()];
        file.read_exact_at(&mut trailer, length.into())?;
        let foreign = || io::Error::new(ErrorKind::InvalidData, "it does not hold this block");
        Ok(Self { file, base, crcs: footer.decode_trailer(&trailer).ok_or_else(foreign)? })
    }

    fn read(&self, range: Range<u32>) -> io::Result<Vec<u8>> {
        let (mut bytes, mut filled) = (vec![0; range.len()], 0);
        if let Some((base, shared)) = &self.base {
            filled = (range.start..range.end.min(*shared)).len();
            base.read_exact_at(&mut bytes[..filled], range.start.into())?;
        }
        self.file.read_exact_at(&mut bytes[filled..], u64::from(range.start) + filled as u64)?;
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

fn whole_sectors(bytes: u32) -> u32 {
    bytes - bytes % SECTOR_BYTES as u32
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
    use crate::index::sector_crcs;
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
    fn an_extended_block_outlives_its_source_and_shares_all_but_its_end() {
        let (folder, mut bytes) = (tempfile::tempdir().unwrap(), vec![9; 10_000]);
        let path = |version: u8| folder.path().join(version.to_string());
        write(&path(0), BLOCK, &bytes, &sector_crcs(&bytes)).unwrap();
        let long = UNSHARED_BYTES_MAX as usize;
        let steps = [(1, 8192), (0, 8192), (2287, 8192), (long, 8192), (5, 0), (5, 12_288 + UNSHARED_BYTES_MAX)];
        for (version, (count, shared)) in (1..).zip(steps) {
            let (old, added) = (Footer { block: BLOCK, length: bytes.len() as u32 }, vec![version; count]);
            extend(&path(version), BLOCK, &path(version - 1), old, &added).unwrap();
            remove(&path(version - 1)).unwrap();
            bytes.extend(added);
            assert!(read_whole(&path(version), BLOCK).unwrap() == bytes, "version {version}");
            let base = Reader::open(&path(version), BLOCK, bytes.len() as u32).unwrap().base;
            assert_eq!(base.map_or(0, |(_, shared)| shared), shared);
        }
        remove_base(&path(6)).unwrap();
        assert_eq!(read_whole(&path(6), BLOCK).unwrap_err().kind(), ErrorKind::InvalidData);
        assert_eq!(folder.path().read_dir().unwrap().count(), 1);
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
