//! The bytes of a draft that differ from its published version: a sparse file, in memory while it is short.

use citius_client::{Error, Status};
use core::ops::Range;
use core::sync::atomic::{AtomicU64, Ordering::Relaxed};
use rangemap::RangeSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;
use std::sync::Arc;

/// A spool moves to disk with its first byte beyond this offset.
const IN_MEMORY_BYTES_MAX: u64 = 1 << 20;
/// Memory of all spools of a space.
const MEMORY_BYTES_MAX: u64 = 128 << 20;

/// The room that the spools of some drafts share. Cloning is cheap.
#[derive(Clone)]
pub struct SpoolSpace(Arc<Space>);

struct Space {
    folder: PathBuf,
    bytes_max: u64,
    bytes: AtomicU64,
    memory_bytes: AtomicU64,
}

/// Why bytes are spooled.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    /// They are nowhere else.
    OnlyCopy,
    /// They are on their way to the cluster too. Such bytes leave a quarter of the space to the others.
    SpareCopy,
}

impl SpoolSpace {
    /// Space for files without names in `folder`. The default limit is half of what is free there now.
    pub fn new(folder: PathBuf, bytes_max: Option<u64>) -> Self {
        let half_of_free = || rustix::fs::statvfs(&folder).map_or(0, |it| it.f_bavail * it.f_frsize / 2);
        let bytes_max = bytes_max.unwrap_or_else(half_of_free);
        Self(Arc::new(Space { folder, bytes_max, bytes: 0.into(), memory_bytes: 0.into() }))
    }

    /// Space in the folder that `TMPDIR` names.
    pub fn temporary() -> Self {
        Self::new(std::env::temp_dir(), None)
    }

    /// No space, for drafts that are written in order and not read.
    pub fn none() -> Self {
        Self::new(PathBuf::new(), Some(0))
    }
}

pub(super) struct Spool {
    space: SpoolSpace,
    ranges: RangeSet<u64>,
    /// The length of `ranges`, which is taken from the space.
    bytes: u64,
    /// Empty once there is a file.
    memory: Vec<u8>,
    file: Option<File>,
}

impl Spool {
    pub(super) fn new(space: SpoolSpace) -> Self {
        Self { space, ranges: RangeSet::new(), bytes: 0, memory: Vec::new(), file: None }
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn has_room(&self, bytes: u64) -> bool {
        self.space.0.bytes.load(Relaxed) + bytes <= self.space.0.bytes_max
    }

    /// The parts of a range that it lacks.
    pub(super) fn gaps(&self, range: Range<u64>) -> Vec<Range<u64>> {
        if range.is_empty() { Vec::new() } else { self.ranges.gaps(&range).collect() }
    }

    /// After a failure, the range of `bytes` has unspecified content.
    pub(super) fn write(&mut self, offset: u64, bytes: &[u8], need: Need) -> Result<(), Error> {
        let range = offset..offset + bytes.len() as u64;
        if range.is_empty() {
            return Ok(());
        }
        let (added, space) = (self.ranges.gaps(&range).map(|gap| gap.end - gap.start).sum(), &self.space.0);
        if !take(&space.bytes, added, if need == Need::OnlyCopy { space.bytes_max } else { space.bytes_max / 4 * 3 }) {
            return Err(self.full());
        }
        if let Err(error) = self.store(range.clone(), bytes) {
            self.space.0.bytes.fetch_sub(added, Relaxed);
            return Err(self.failed(&error));
        }
        self.bytes += added;
        self.ranges.insert(range);
        Ok(())
    }

    /// Copies what it has of a range over `buffer`.
    pub(super) fn overlay(&self, offset: u64, buffer: &mut [u8]) -> Result<(), Error> {
        let wanted = offset..offset + buffer.len() as u64;
        for range in self.ranges.overlapping(&wanted) {
            let (start, end) = (range.start.max(wanted.start), range.end.min(wanted.end));
            let part = &mut buffer[(start - offset) as usize..(end - offset) as usize];
            match &self.file {
                Some(file) => file.read_exact_at(part, start).map_err(|error| self.failed(&error))?,
                None => part.copy_from_slice(&self.memory[start as usize..end as usize]),
            }
        }
        Ok(())
    }

    /// Drops the bytes from `length` on.
    pub(super) fn truncate(&mut self, length: u64) -> Result<(), Error> {
        self.ranges.remove(length..u64::MAX);
        let left = self.ranges.iter().map(|range| range.end - range.start).sum();
        self.space.0.bytes.fetch_sub(core::mem::replace(&mut self.bytes, left) - left, Relaxed);
        self.file.as_ref().map_or(Ok(()), |file| file.set_len(length)).map_err(|error| self.failed(&error))
    }

    pub(super) fn clear(&mut self) {
        *self = Self::new(self.space.clone());
    }

    /// The error for a call that needs more room.
    pub(super) fn full(&self) -> Error {
        let Space { folder, bytes_max, .. } = &*self.space.0;
        let text = format!(
            "the file does not fit into the spool of {bytes_max} bytes in {folder:?}, so it can only be written in order: \
             give the spool more room, by --spool-size and --spool-dir for a mount and by TMPDIR otherwise"
        );
        Error::new(Status::NoSpace, text)
    }

    fn store(&mut self, range: Range<u64>, bytes: &[u8]) -> io::Result<()> {
        if let Some(file) = &self.file {
            return file.write_all_at(bytes, range.start);
        }
        let (space, growth) = (&self.space.0, range.end.saturating_sub(self.memory.len() as u64));
        if range.end <= IN_MEMORY_BYTES_MAX && take(&space.memory_bytes, growth, MEMORY_BYTES_MAX) {
            self.memory.extend_from_slice(&vec![0; growth as usize]);
            self.memory[range.start as usize..range.end as usize].copy_from_slice(bytes);
            return Ok(());
        }
        let file = tempfile::tempfile_in(&space.folder)?;
        file.write_all_at(&self.memory, 0)?;
        space.memory_bytes.fetch_sub(core::mem::take(&mut self.memory).len() as u64, Relaxed);
        self.file.insert(file).write_all_at(bytes, range.start)
    }

    fn failed(&self, error: &io::Error) -> Error {
        let is_full = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
        let text = format!("cannot use the spool in {:?}: {error}", self.space.0.folder);
        Error::new(if is_full { Status::NoSpace } else { Status::DataLost }, text)
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        self.space.0.bytes.fetch_sub(self.bytes, Relaxed);
        self.space.0.memory_bytes.fetch_sub(self.memory.len() as u64, Relaxed);
    }
}

/// Adds to a counter, unless that would pass a limit.
fn take(used: &AtomicU64, bytes: u64, limit: u64) -> bool {
    used.fetch_update(Relaxed, Relaxed, |used| Some(used + bytes).filter(|sum| *sum <= limit)).is_ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn bytes_move_to_disk_and_truncated_ones_do_not_come_back() {
        let mut spool = Spool::new(SpoolSpace::temporary());
        spool.write(1, b"abc", Need::OnlyCopy).unwrap();
        spool.truncate(3).unwrap();
        spool.write(IN_MEMORY_BYTES_MAX, b"z", Need::OnlyCopy).unwrap();
        let mut read = *b".....";
        spool.overlay(0, &mut read).unwrap();
        assert_eq!((&read, spool.gaps(0..5), spool.file.is_some()), (b".ab..", vec![0..1, 3..5], true));
    }

    #[test]
    fn spools_share_their_limit_and_spare_copies_leave_room() {
        let space = SpoolSpace::new(std::env::temp_dir(), Some(8));
        let (mut one, mut other) = (Spool::new(space.clone()), Spool::new(space));
        one.write(0, &[1; 6], Need::SpareCopy).unwrap();
        assert!(one.write(6, &[1], Need::SpareCopy).is_err());
        other.write(0, &[1; 2], Need::OnlyCopy).unwrap();
        other.write(1, &[2], Need::OnlyCopy).unwrap();
        assert_eq!(other.write(2, &[1], Need::OnlyCopy).unwrap_err().status(), Status::NoSpace);
        drop(one);
        other.write(2, &[1; 6], Need::OnlyCopy).unwrap();
    }
}
