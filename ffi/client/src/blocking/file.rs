//! An open file, for blocking code.

use super::{forward, is_interrupted, wait};
use crate::error::Error;
use crate::mapped::file_map::FileMap;
use crate::mapped::view::View;
use crate::read::file::AsyncFile;
use crate::read::residency::{BlockLocation, BlockResidence};
use citius_wire::{FileInfo, FileKey, NamespacePath};
use core::ops::Range;

/// A file open for reading, as an [`AsyncFile`] whose calls block. Any number of threads can use it at the same time.
#[derive(Clone)]
pub struct File(pub(super) AsyncFile);

#[allow(clippy::len_without_is_empty)]
impl File {
    /// The same handle, for async code.
    pub fn as_async(&self) -> &AsyncFile {
        &self.0
    }

    forward! { AsyncFile:
        fn len() -> u64;
        fn info() -> FileInfo;
        fn path() -> &NamespacePath;
        fn read_mapped(buffer: &mut [u8], offset: u64) -> Option<usize>;
        fn read_ahead(range: Range<u64>) -> ();
        async fn read_exact_at(buffer: &mut [u8], offset: u64) -> ();
        async fn readv(ranges: &mut [(u64, &mut [u8])]) -> usize;
        async fn view(offset: u64, length: usize) -> View;
        async fn read_link() -> String;
        async fn map() -> FileMap;
        async fn load() -> ();
        async fn free() -> u64;
        async fn resident() -> Vec<BlockResidence>;
        async fn locations(range: Range<u64>) -> Vec<BlockLocation>;
    }

    /// As [`AsyncFile::read_at`], blocking. It has the same errors.
    pub fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize, Error> {
        match self.0.0.read_warm(buffer, offset, is_interrupted) {
            Some(count) => Ok(count),
            None => wait(self.0.0.read_cold(&mut [(offset, buffer)]))?,
        }
    }

    /// As [`AsyncFile::has_content_of`], blocking.
    pub fn has_content_of(&self, earlier: FileKey) -> bool {
        wait(self.0.has_content_of(earlier)).unwrap_or(false)
    }
}

impl From<AsyncFile> for File {
    fn from(file: AsyncFile) -> Self {
        Self(file)
    }
}

impl core::fmt::Debug for File {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        self.0.fmt(f)
    }
}
