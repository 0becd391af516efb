//! The format of a block file in the journal or in a disk tier. The file is written once and never changed.
//!
//! ```text
//!  0       length
//!  | bytes | table: CRC32 of each sector, u32 … | footer: "CITIUSJ1", file key [16], index u32, length u32 |
//! ```
//!
//! Integers are little endian. The data has the same offsets in the file as in the block, which allows direct I/O. A
//! disk tier leaves holes for the bytes that it lacks, and pads the file to whole sectors. A file that a crash has torn
//! needs no recovery: it fails its checks when it is read.

use citius_wire::BlockId;
use citius_wire::units::SECTOR_BYTES;
use std::ops::Range;

const MAGIC: [u8; 8] = *b"CITIUSJ1";
const CRC_BYTES: usize = size_of::<u32>();
const FOOTER_BYTES: usize = 32;

/// The footer of a block file: the block's id and length. The length determines the layout of the file.
#[derive(Clone, Copy)]
pub(crate) struct Footer {
    pub(crate) block: BlockId,
    pub(crate) length: u32,
}

/// The length of the file for a block of `length` bytes.
pub(crate) fn file_bytes(length: u64) -> u64 {
    length + length.div_ceil(SECTOR_BYTES as u64) * CRC_BYTES as u64 + FOOTER_BYTES as u64
}

impl Footer {
    /// The byte range of the trailer, which consists of the checksum table and the footer.
    pub(crate) fn trailer_range(self) -> Range<usize> {
        self.length as usize..file_bytes(self.length.into()) as usize
    }

    pub(crate) fn encode_trailer(self, crcs: &[u32]) -> Vec<u8> {
        crcs.iter().flat_map(|crc| crc.to_le_bytes()).chain(self.to_bytes()).collect()
    }

    /// Returns the checksums in a trailer, or `None` if the trailer's footer does not match this one.
    pub(crate) fn decode_trailer(self, trailer: &[u8]) -> Option<Vec<u32>> {
        let table = trailer.strip_suffix(&self.to_bytes()[..])?;
        Some(table.as_chunks().0.iter().copied().map(u32::from_le_bytes).collect())
    }

    fn to_bytes(self) -> Vec<u8> {
        [&MAGIC[..], &self.block.file.0, &self.block.index.to_le_bytes(), &self.length.to_le_bytes()].concat()
    }
}
