//! The spool: a sparse local file with the bytes that were written to an open file but are not published yet. A small
//! spool stays in memory, unless it must be saved to survive a restart.

use super::spool_file::{DraftFolder, Loaded, SpoolFile, descriptors_max};
use super::spool_usage::{Holder, Usage};
use crate::activity::meter::TrafficMeter;
use crate::error::Error;
use citius_rpc::{memory_budget, usable_memory};
use citius_wire::Status;
use core::ops::Range;
use core::sync::atomic::AtomicU64;
use core::sync::atomic::Ordering::Relaxed;
use memmap2::Mmap;
use parking_lot::Mutex;
use rangemap::RangeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A spool moves from memory to disk when a byte beyond this offset is written.
const IN_MEMORY_BYTES_MAX: u64 = 1 << 20;
/// The most memory that all spools of one `SpoolSpace` use together.
const MEMORY_BYTES_MAX: usize = 128 << 20;
/// From `linux/magic.h`.
const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;

/// A pool of local disk space and memory for spools, which buffer the unpublished writes of open files. Cloning is
/// cheap.
#[derive(Clone)]
pub struct SpoolSpace {
    shared: Arc<Space>,
    saved: Option<Arc<DraftFolder>>,
    holder: Holder,
}

struct Space {
    folder: PathBuf,
    bytes_max: u64,
    bytes: Mutex<Usage>,
    /// Counts the spools that have a file, because each takes a descriptor.
    files: Mutex<Usage>,
    /// The memory that all spools use. It is not limited per user, because a spool that gets no memory uses a file.
    memory_bytes: AtomicU64,
}

impl Space {
    fn bytes_max_for(&self, need: Need) -> u64 {
        match need {
            Need::OnlyCopy => self.bytes_max,
            Need::SpareCopy => self.bytes_max / 4 * 3,
            Need::Moved => u64::MAX,
        }
    }
}

/// Why bytes are spooled.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Need {
    /// The spool holds the only copy of the bytes.
    OnlyCopy,
    /// The bytes could be sent straight to the cluster, so keeping them locally is optional. They are accepted only
    /// while a quarter of the spool space stays free.
    SpareCopy,
    /// The bytes are being moved from another offset of the spool. They are accepted even if the user or volume is now
    /// over its quota.
    Moved,
}

fn default_size(folder: &std::path::Path) -> u64 {
    let Ok(space) = rustix::fs::statfs(folder) else { return 0 };
    let half_of_free = space.f_bavail * space.f_frsize.unsigned_abs() / 2;
    // The files of a tmpfs count against the container's limit, whatever size it reports.
    if space.f_type == TMPFS_MAGIC { half_of_free.min(usable_memory() / 4) } else { half_of_free }
}

impl SpoolSpace {
    /// Creates a spool space that keeps unnamed temporary files in `folder`. `bytes_max` defaults to half of the free
    /// disk space there, but on a tmpfs to at most a quarter of the memory of this machine or container.
    pub fn new(folder: PathBuf, bytes_max: Option<u64>) -> Self {
        let bytes_max = bytes_max.unwrap_or_else(|| default_size(&folder));
        let space =
            Space { folder, bytes_max, bytes: Mutex::default(), files: Mutex::default(), memory_bytes: 0.into() };
        Self { shared: Arc::new(space), saved: None, holder: Holder::Administrator }
    }

    /// Creates a spool space in the system's temporary directory (`TMPDIR`).
    pub fn temporary() -> Self {
        Self::new(std::env::temp_dir(), None)
    }

    /// Creates a spool space of zero bytes. Files that are written sequentially and not read back need none, because
    /// their bytes go straight to the cluster.
    pub fn none() -> Self {
        Self::new(PathBuf::new(), Some(0))
    }

    /// Returns a handle that shares this space's limits, but saves unpublished changes in `folder`. A restarted FUSE
    /// server can restore them from there.
    ///
    /// # Errors
    /// If the folder is missing and cannot be created, or belongs to another user.
    pub fn saving_in(&self, folder: &Path) -> io::Result<Self> {
        let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", folder.display()));
        Ok(Self { saved: Some(Arc::new(DraftFolder::open(folder).map_err(named)?)), ..self.clone() })
    }

    /// Returns a handle whose spooled bytes count against the quota of user `uid`. Root may use all of the mount's
    /// space.
    #[must_use]
    pub fn for_user(&self, uid: u32) -> Self {
        if uid == 0 { self.clone() } else { Self { holder: Holder::User(uid), ..self.clone() } }
    }

    /// Returns a handle whose spooled bytes count against the quota of one CSI volume. All mounts of the same path
    /// share that quota.
    #[must_use]
    pub fn for_volume(&self, path: &str) -> Self {
        Self { holder: Holder::Volume(path.into()), ..self.clone() }
    }

    /// Whether there is room to spool this many more bytes as an optional local copy of streamed data.
    pub fn has_spare_room(&self, bytes: u64) -> bool {
        self.has_room(bytes, Need::SpareCopy)
    }

    /// Returns a handle for an optional copy of this many bytes, which is not saved for a restart.
    pub(super) fn for_local_copy(&self, bytes: u64) -> Result<Self, Error> {
        let has_descriptor = self.shared.files.lock().has_room(&self.holder, 1, descriptors_max() / 2);
        if !self.has_spare_room(bytes) || !has_descriptor {
            let text = "the spool has no room for a copy: raise --spool-size, or `ulimit -n` for the mount";
            return Err(Error::new(Status::NoSpace, text));
        }
        Ok(Self { saved: None, ..self.clone() })
    }

    /// Lists the drafts that are saved on disk, by the numbers that name their files.
    pub fn saved(&self) -> Vec<u64> {
        self.saved.iter().flat_map(|folder| folder.numbers()).flatten().collect()
    }

    /// Removes the file of a saved draft.
    pub fn remove_saved(&self, number: u64) {
        self.saved.iter().for_each(|folder| folder.remove(number));
    }

    /// The folder in which drafts are saved.
    pub fn saved_folder(&self) -> Option<&Path> {
        self.saved.as_ref().map(|folder| folder.path())
    }

    /// Counts the bytes of a saved draft that is not loaded.
    pub(crate) fn hold(&self, bytes: u64) -> SpoolHold {
        self.shared.bytes.lock().add(&self.holder, bytes);
        SpoolHold { space: self.clone(), bytes }
    }

    /// Whether a saved draft is certainly gone, or has another content than the one with this checksum and length.
    pub(crate) fn is_damaged(&self, number: u64, crc: u32, length: u64) -> bool {
        use io::ErrorKind::{InvalidData, NotFound, UnexpectedEof};
        match Spool::load(self, number) {
            Ok((spool, _)) => spool.checksum(length).ok() != Some(crc),
            Err(error) => matches!(error.kind(), NotFound | InvalidData | UnexpectedEof),
        }
    }

    fn has_room(&self, bytes: u64, need: Need) -> bool {
        self.shared.bytes.lock().has_room(&self.holder, bytes, self.shared.bytes_max_for(need))
    }

    fn release_bytes(&self, bytes: u64) {
        self.shared.bytes.lock().remove(&self.holder, bytes);
    }

    /// Fails if the user or volume has used up its share of the file descriptors.
    fn check_descriptors(&self) -> io::Result<()> {
        if self.holder == Holder::Administrator {
            return Ok(());
        }
        let limit = descriptors_max();
        let files = self.shared.files.lock();
        if files.has_room(&self.holder, 1, limit) {
            return Ok(());
        }
        let usage = files.describe(&self.holder, limit);
        let text = format!("it may have {limit} files open ({usage}): close files, or raise `ulimit -n` for the mount");
        Err(io::Error::new(io::ErrorKind::QuotaExceeded, text))
    }
}

impl TrafficMeter {
    /// Records, for the next report, who uses the most of a FUSE mount's spool (its disk space for unpublished writes).
    /// A handle from [`SpoolSpace::for_volume`] reports only its own volume.
    pub fn note_spool(&self, spool: &SpoolSpace) {
        let is_own = |holder: &Holder| match spool.holder {
            Holder::Volume(_) => *holder == spool.holder,
            _ => matches!(holder, Holder::User(_)),
        };
        let uses = spool.shared.bytes.lock().largest_uses(is_own, spool.shared.bytes_max);
        self.0.lock().spool = uses;
    }
}

/// Room in a [`SpoolSpace`], until this is dropped.
pub(crate) struct SpoolHold {
    space: SpoolSpace,
    bytes: u64,
}

impl Drop for SpoolHold {
    fn drop(&mut self) {
        self.space.release_bytes(self.bytes);
    }
}

/// A range of a draft's content. It must be dropped before the spool is changed.
pub(super) enum Chunk {
    Memory(Range<usize>, Arc<Vec<u8>>),
    Mapped(Mmap),
}

impl core::ops::Deref for Chunk {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match self {
            Self::Memory(range, bytes) => &bytes[range.clone()],
            Self::Mapped(map) => map,
        }
    }
}

pub(super) struct Spool {
    space: SpoolSpace,
    ranges: RangeSet<u64>,
    /// The total length of `ranges`, which counts against the spool space limit.
    bytes: u64,
    /// The content while the spool is in memory. Empty after the spool has moved to a file.
    memory: Arc<Vec<u8>>,
    file: Option<SpoolFile>,
    /// The length of a prefix of the content, and its CRC32, so that a checksum need not read that prefix again.
    hashed: (u64, crc32fast::Hasher),
}

impl Spool {
    pub(super) fn new(space: SpoolSpace) -> Self {
        Self {
            space,
            ranges: RangeSet::new(),
            bytes: 0,
            memory: Arc::default(),
            file: None,
            hashed: Default::default(),
        }
    }

    /// Loads a spool that an earlier process saved, and the state of its draft. The spool is accepted even if it
    /// exceeds the limit.
    pub(super) fn load(space: &SpoolSpace, number: u64) -> io::Result<(Self, Vec<u8>)> {
        let folder = space.saved.as_ref().ok_or(io::ErrorKind::Unsupported)?;
        let Loaded { file, ranges, state } = SpoolFile::load(folder, number)?;
        let bytes = total(&ranges);
        let spool = Self {
            space: space.clone(),
            ranges,
            bytes,
            memory: Arc::default(),
            file: Some(file),
            hashed: Default::default(),
        };
        spool.count_with(Usage::add);
        Ok((spool, state))
    }

    /// Transfers this spool's usage to the user or volume that `space` belongs to, even if that exceeds their quota.
    pub(super) fn switch_space(&mut self, space: SpoolSpace) {
        assert!(Arc::ptr_eq(&self.space.shared, &space.shared), "a spool stays in its folder");
        self.count_with(Usage::remove);
        self.space = space;
        self.count_with(Usage::add);
    }

    /// Saves the draft's `state` in the spool file for use after a restart. Returns the number that names the file. If
    /// the write fails or `state` is `None`, saving is permanently disabled for that file.
    pub(super) fn save(&mut self, state: Option<&[u8]>) -> Option<u64> {
        let Some(state) = state else {
            self.file.iter_mut().for_each(SpoolFile::drop_name);
            return None;
        };
        if self.file.is_none() {
            self.space.check_descriptors().ok()?;
            self.move_to(SpoolFile::named(self.space.saved.as_ref()?).ok()?).ok()?;
        }
        self.file.as_mut()?.save(state, self.ranges.last().map_or(0, |range| range.end))
    }

    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(super) fn has_room(&self, bytes: u64) -> bool {
        self.space.has_room(bytes, Need::OnlyCopy)
    }

    /// The parts of `range` that are not in the spool.
    pub(super) fn gaps(&self, range: Range<u64>) -> Vec<Range<u64>> {
        if range.is_empty() { Vec::new() } else { self.ranges.gaps(&range).collect() }
    }

    /// The parts of `range` that are in the spool.
    pub(super) fn written(&self, range: Range<u64>) -> Vec<Range<u64>> {
        let parts = self.ranges.overlapping(&range).map(|part| part.start.max(range.start)..part.end.min(range.end));
        parts.filter(|part| !part.is_empty()).collect()
    }

    /// Stores `bytes` at `offset`. After a failure, the content of that range is unspecified.
    pub(super) fn write(&mut self, offset: u64, bytes: &[u8], need: Need) -> Result<(), Error> {
        let range = offset..offset + bytes.len() as u64;
        if range.is_empty() {
            return Ok(());
        }
        self.forget_checksum_from(offset);
        let added = self.ranges.gaps(&range).map(|gap| gap.end - gap.start).sum();
        let SpoolSpace { shared, holder, .. } = &self.space;
        if !shared.bytes.lock().try_add(holder, added, shared.bytes_max_for(need)) {
            return Err(self.full());
        }
        if let Err(error) = self.store(range.clone(), bytes, need) {
            self.space.release_bytes(added);
            return Err(self.failed(&error));
        }
        if let Some(file) = self.file.as_mut().filter(|_| added > 0) {
            file.add_range(range.clone());
        }
        self.bytes += added;
        self.ranges.insert(range);
        Ok(())
    }

    /// Copies the spooled parts of the range at `offset` into `buffer`, and leaves the rest of `buffer` unchanged.
    pub(super) fn overlay(&self, offset: u64, buffer: &mut [u8]) -> Result<(), Error> {
        let wanted = offset..offset + buffer.len() as u64;
        for range in self.ranges.overlapping(&wanted) {
            let start = range.start.max(wanted.start);
            let end = range.end.min(wanted.end);
            let part = &mut buffer[(start - offset) as usize..(end - offset) as usize];
            match &self.file {
                Some(file) => file.read(part, start).map_err(|error| self.failed(&error))?,
                None => part.copy_from_slice(&self.memory[start as usize..end as usize]),
            }
        }
        Ok(())
    }

    /// A range without a copy, if the spool has all of it.
    pub(super) fn lend(&self, range: Range<u64>) -> Option<Chunk> {
        self.ranges.get(&range.start).filter(|written| range.end <= written.end)?;
        match &self.file {
            Some(file) => file.map(range).map(Chunk::Mapped),
            None => Some(Chunk::Memory(range.start as usize..range.end as usize, Arc::clone(&self.memory))),
        }
    }

    /// Reads a range of a new file, whose gaps are zeros.
    pub(super) fn read(&self, range: Range<u64>) -> Result<Vec<u8>, Error> {
        let mut bytes = vec![0; (range.end - range.start) as usize];
        self.overlay(range.start, &mut bytes).map(|()| bytes)
    }

    /// Calls `take` with a range of a new file, piece by piece.
    fn read_all(&self, range: Range<u64>, mut take: impl FnMut(&[u8]) -> io::Result<()>) -> Result<(), Error> {
        range.clone().step_by(IN_MEMORY_BYTES_MAX as usize).try_for_each(|start| {
            take(&self.read(start..range.end.min(start + IN_MEMORY_BYTES_MAX))?).map_err(|error| self.failed(&error))
        })
    }

    /// Adds the bytes that were just written at `offset` to the checksum, if they continue it.
    pub(super) fn extend_checksum(&mut self, offset: u64, bytes: &[u8]) {
        if offset == self.hashed.0 {
            self.hashed.0 += bytes.len() as u64;
            self.hashed.1.update(bytes);
        }
    }

    fn forget_checksum_from(&mut self, offset: u64) {
        if offset < self.hashed.0 {
            self.hashed = Default::default();
        }
    }

    /// The CRC32 of a new file of `length` bytes.
    pub(super) fn checksum(&self, length: u64) -> Result<u32, Error> {
        let (start, mut crc) = self.hashed.clone();
        let update = |bytes: &[u8]| {
            crc.update(bytes);
            Ok(())
        };
        self.read_all(start..length, update).map(|()| crc.finalize())
    }

    /// Copies a new file into a plain, private file in the spool's folder, which nothing removes.
    pub(super) fn export(&self, length: u64, name: &str) -> Result<PathBuf, Error> {
        let failed = |error| self.failed(&error);
        let name = format!("-{}", &name[..name.floor_char_boundary(200)]);
        let copy =
            tempfile::Builder::new().prefix("citius-refused-").suffix(&name).tempfile_in(&self.space.shared.folder);
        let mut copy = copy.map_err(failed)?;
        self.read_all(0..length, |bytes| io::Write::write_all(&mut copy, bytes))?;
        copy.as_file().sync_all().map_err(failed)?;
        copy.keep().map(|(_, path)| path).map_err(|error| failed(error.error))
    }

    /// Drops the bytes from `length` on.
    pub(super) fn truncate(&mut self, length: u64) -> Result<(), Error> {
        self.forget_checksum_from(length);
        if !self.ranges.overlaps(&(length..u64::MAX)) {
            return Ok(());
        }
        self.ranges.remove(length..u64::MAX);
        let left = total(&self.ranges);
        self.space.release_bytes(core::mem::replace(&mut self.bytes, left) - left);
        self.file.as_mut().map_or(Ok(()), |file| file.truncate(length)).map_err(|error| self.failed(&error))
    }

    pub(super) fn clear(&mut self) {
        drop(self.take());
    }

    /// Empties the spool and returns its old content, which can still be read but no longer counts against the limit.
    pub(super) fn take(&mut self) -> Self {
        self.space.release_bytes(core::mem::take(&mut self.bytes));
        core::mem::replace(self, Self::new(self.space.clone()))
    }

    /// Builds the error that reports that the spool space is full.
    pub(super) fn full(&self) -> Error {
        let Space { folder, bytes_max, bytes, .. } = &*self.space.shared;
        let usage = bytes.lock().describe(&self.space.holder, *bytes_max);
        let text = format!(
            "the file does not fit into the spool of {bytes_max} bytes in {folder:?} ({usage}), so it can only be \
             written in order: give the spool more room, by --spool-size and --spool-dir for a mount and by TMPDIR \
             otherwise"
        );
        Error::new(Status::NoSpace, text)
    }

    /// Updates the byte count and file count of this spool's user or volume. `change` is the function that adds or
    /// subtracts.
    fn count_with(&self, change: fn(&mut Usage, &Holder, u64)) {
        let SpoolSpace { shared, holder, .. } = &self.space;
        change(&mut shared.bytes.lock(), holder, self.bytes);
        change(&mut shared.files.lock(), holder, self.file.is_some().into());
    }

    fn store(&mut self, range: Range<u64>, bytes: &[u8], need: Need) -> io::Result<()> {
        if let Some(file) = &self.file {
            return file.write(bytes, range.start);
        }
        let space = &self.space.shared;
        let growth = range.end.saturating_sub(self.memory.len() as u64);
        if range.end <= IN_MEMORY_BYTES_MAX && take(&space.memory_bytes, growth, memory_budget(MEMORY_BYTES_MAX) as u64)
        {
            let memory = Arc::make_mut(&mut self.memory);
            memory.resize(memory.len() + growth as usize, 0);
            memory[range.start as usize..range.end as usize].copy_from_slice(bytes);
            return Ok(());
        }
        if need != Need::Moved {
            self.space.check_descriptors()?;
        }
        let named = self.space.saved.as_ref().and_then(|folder| SpoolFile::named(folder).ok());
        let file = named.map_or_else(|| SpoolFile::unnamed(&space.folder), Ok)?;
        self.move_to(file)?.write(bytes, range.start)
    }

    fn move_to(&mut self, mut file: SpoolFile) -> io::Result<&SpoolFile> {
        file.write(&self.memory, 0)?;
        self.ranges.iter().for_each(|range| file.add_range(range.clone()));
        self.space.shared.memory_bytes.fetch_sub(core::mem::take(&mut self.memory).len() as u64, Relaxed);
        self.space.shared.files.lock().add(&self.space.holder, 1);
        Ok(self.file.insert(file))
    }

    fn failed(&self, error: &io::Error) -> Error {
        let is_full = matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
        let text = format!("cannot use the spool in {:?}: {error}", self.space.shared.folder);
        Error::new(if is_full { Status::NoSpace } else { Status::DataLost }, text)
    }
}

impl Drop for Spool {
    fn drop(&mut self) {
        self.count_with(Usage::remove);
        self.space.shared.memory_bytes.fetch_sub(self.memory.len() as u64, Relaxed);
    }
}

fn total(ranges: &RangeSet<u64>) -> u64 {
    ranges.iter().map(|range| range.end - range.start).sum()
}

/// Adds `bytes` to `used`, unless the sum would exceed `limit`. Returns whether they were added.
fn take(used: &AtomicU64, bytes: u64, limit: u64) -> bool {
    used.try_update(Relaxed, Relaxed, |used| Some(used + bytes).filter(|sum| *sum <= limit)).is_ok()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn the_checksum_follows_overwrites_gaps_and_truncations() {
        let mut spool = Spool::new(SpoolSpace::new(std::env::temp_dir(), None));
        let mut content = Vec::new();
        for (offset, bytes) in [(0, "ab"), (2, "cd"), (6, "ef"), (1, "X"), (0, "ghi"), (2, ""), (2, "j")] {
            if bytes.is_empty() {
                spool.truncate(offset as u64).unwrap();
                content.truncate(offset);
            }
            spool.write(offset as u64, bytes.as_bytes(), Need::OnlyCopy).unwrap();
            spool.extend_checksum(offset as u64, bytes.as_bytes());
            content.resize(content.len().max(offset + bytes.len()), 0);
            content[offset..offset + bytes.len()].copy_from_slice(bytes.as_bytes());
            assert_eq!(spool.checksum(content.len() as u64).unwrap(), crc32fast::hash(&content));
        }
    }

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
    fn written_ranges_are_lent_from_memory_and_from_a_file() {
        let folder = tempfile::tempdir().unwrap();
        let mut spool = Spool::new(SpoolSpace::temporary().saving_in(folder.path()).unwrap());
        let content: Vec<u8> = (0..200_000_u32).map(|i| (i % 251) as u8).collect();
        spool.write(7, &content, Need::OnlyCopy).unwrap();
        assert_eq!(spool.lend(7..200_007).unwrap().as_ptr(), spool.memory[7..].as_ptr());
        let number = spool.save(Some(b"state")).unwrap();
        assert!(matches!(spool.lend(8..200_007), Some(Chunk::Mapped(map)) if *map == content[1..]));
        assert!(spool.lend(6..100_000).is_none() && spool.lend(7..200_008).is_none(), "gaps are not in the spool");
        // A damaged file is left to a read, which gives an error.
        std::fs::write(folder.path().join(number.to_string()), []).unwrap();
        assert!(spool.lend(7..200_007).is_none() && spool.read(7..200_007).is_err());
    }

    /// Compares the spool with an array for every sequence of three writes and truncations within four bytes, with and
    /// without a restart after each step.
    #[test]
    fn the_next_process_finds_what_was_saved_last() {
        let folder = tempfile::tempdir().unwrap();
        let space = SpoolSpace::temporary().saving_in(&folder.path().join("drafts")).unwrap();
        let changes: Vec<_> = (0..4).flat_map(|start| (start..=4).map(move |end| start..end)).collect();
        for sequence in 0..changes.len().pow(3) {
            let mut spool = Spool::new(space.clone());
            let mut model = [0; 4];
            let mut number = 0;
            for step in 0..3 {
                let Range { start, end } = changes[sequence / changes.len().pow(step) % changes.len()].clone();
                let byte = step as u8 + 1;
                if start == end {
                    spool.truncate(start as u64).unwrap();
                    model[start..].fill(0);
                } else {
                    model[start..end].fill(byte);
                    spool.write(start as u64, &model[start..end], Need::OnlyCopy).unwrap();
                }
                number = spool.save(Some(&[byte])).unwrap();
                let (next, state) = Spool::load(&space, number).unwrap();
                let mut read = [0; 4];
                next.overlay(0, &mut read).unwrap();
                assert_eq!((read, &next.ranges, state), (model, &spool.ranges, vec![byte]));
                spool = if sequence % 3 == step as usize { spool } else { next };
            }
            space.remove_saved(number);
        }
        assert!(space.saved().is_empty() && space.has_room(space.shared.bytes_max, Need::OnlyCopy));
    }

    #[test]
    fn a_saved_file_outlasts_its_spool_and_others_leave_nothing() {
        let folder = tempfile::tempdir().unwrap();
        let space = SpoolSpace::temporary().saving_in(folder.path()).unwrap();
        let mut spool = Spool::new(space.clone());
        let number = spool.save(Some(b"state")).unwrap();
        spool.write(0, b"kept", Need::OnlyCopy).unwrap();
        spool.save(Some(b"state")).unwrap();
        spool.truncate(0).unwrap();
        let mut read = [0; 4];
        Spool::load(&space, number).unwrap().0.overlay(0, &mut read).unwrap();
        assert_eq!(&read, b"kept");
        let crc = crc32fast::hash(b"kept");
        assert!(!space.is_damaged(number, crc, 4) && space.is_damaged(number, !crc, 4));
        assert_eq!([spool.save(Some(&[0; 4096])), spool.save(Some(b"state"))], [None; 2]);
        spool.clear();
        spool.write(IN_MEMORY_BYTES_MAX, b"z", Need::OnlyCopy).unwrap();
        assert_eq!([spool.save(None), spool.save(Some(b"state"))], [None; 2]);
        assert_eq!(space.saved(), [number]);
        std::fs::write(folder.path().join(number.to_string()), [0xff; 4096]).unwrap();
        assert!(Spool::load(&space, number).is_err() && space.is_damaged(number, crc, 4));
    }

    #[test]
    fn each_user_gets_half_of_what_is_left_and_root_gets_the_reserve() {
        let space = SpoolSpace::new(std::env::temp_dir(), Some(64));
        let mut spools = [1, 1, 2, 3, 4, 5, 6, 7, 0].map(|uid| {
            let mut spool = Spool::new(space.for_user(uid));
            while spool.write(spool.bytes(), &[1], Need::OnlyCopy).is_ok() {}
            spool
        });
        assert_eq!(spools.each_ref().map(Spool::bytes), [28, 0, 14, 7, 3, 2, 1, 0, 9]);

        // The first user is now over quota, but can still overwrite and move the bytes already spooled.
        spools[0].write(0, &[2; 28], Need::OnlyCopy).unwrap();
        spools[0].clear();
        spools[0].write(100, &[2; 28], Need::Moved).unwrap();
        spools[0].switch_space(space.for_user(8));
        assert!(spools[1].full().to_string().contains("(uid 1 uses 0 and may use 0, uid 8 uses 28, uid 2 uses 14,"));
        drop(spools);
        assert!(space.has_room(64, Need::OnlyCopy));
    }

    #[test]
    fn spools_share_their_limit_and_spare_copies_leave_room() {
        let space = SpoolSpace::new(std::env::temp_dir(), Some(8));
        let mut one = Spool::new(space.clone());
        let mut other = Spool::new(space);
        one.write(0, &[1; 6], Need::SpareCopy).unwrap();
        assert!(one.write(6, &[1], Need::SpareCopy).is_err());
        other.write(0, &[1; 2], Need::OnlyCopy).unwrap();
        other.write(1, &[2], Need::OnlyCopy).unwrap();
        assert_eq!(other.write(2, &[1], Need::OnlyCopy).unwrap_err().status(), Status::NoSpace);
        drop(one);
        other.write(2, &[1; 6], Need::OnlyCopy).unwrap();
    }
}
