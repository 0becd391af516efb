//! Writes, syncs and reads the files of the journal, whose layout is in `block_format`.

use crate::block_format::Footer;
use crate::index::{sectors_of, verify_sectors};
use citius_wire::BlockId;
use citius_wire::units::SECTOR_BYTES;
use rustix::fs::{OFlags, fcntl_setfl};
use std::fs::File;
use std::io::{self, ErrorKind};
use std::ops::Range;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;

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
    let file = File::open(path)?;
    let read = |offset: usize, count: usize| {
        let mut bytes = vec![0; count];
        file.read_exact_at(&mut bytes, offset as u64).map(|()| bytes)
    };
    let (footer, start) = (Footer { block, length }, range.start as usize);
    let trailer = footer.trailer_range();
    let crcs = footer.decode_trailer(&read(trailer.start, trailer.len())?);
    let crcs = crcs.as_ref().and_then(|crcs| crcs.get(sectors_of(&range)));
    let crcs = crcs.ok_or_else(|| io::Error::new(ErrorKind::InvalidData, "it does not hold this block"))?;
    let bytes = read(start, range.len())?;
    verify_sectors(&bytes, crcs).map_err(|sector| {
        let sector = start / SECTOR_BYTES + sector;
        io::Error::new(ErrorKind::InvalidData, format!("sector {sector} does not match its checksum"))
    })?;
    Ok(bytes)
}

/// Reads and verifies a block whose length only its footer tells.
pub(super) fn read_whole(path: &Path, block: BlockId) -> io::Result<Vec<u8>> {
    let (file, mut length) = (File::open(path)?, [0; size_of::<u32>()]);
    file.read_exact_at(&mut length, file.metadata()?.len().saturating_sub(size_of::<u32>() as u64))?;
    let length = u32::from_le_bytes(length);
    read(path, block, length, 0..length)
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
