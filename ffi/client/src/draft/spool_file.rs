//! The file behind a spool. A spool holds the unpublished writes of an open file (a draft). Its file is either
//! anonymous or *named*. A named file also stores the draft's state and a log of the written ranges, so that the mount
//! can restore the draft after a restart.
//!
//! ```text
//!  0                                              4 KiB                     64 MiB
//!  | logged u64 | entry | length u16 | state    | entry | entry | …       | the content, each byte at its offset
//!  entry:  | start u64 | end u64 |    a range that was written; an end of 2^64 - 1 truncates at the start
//! ```
//!
//! A save writes the first 4 KiB page last. That write is atomic even if the process is killed. The page holds the
//! number of valid log entries and the newest entry, so sequential writes do not grow the log. Nothing is synced,
//! because no open file survives a reboot.
//!
//! Cost: saving takes one create and one unlink per draft, and one write of the first page per change.

use core::ops::Range;
use core::sync::atomic::{AtomicU64, Ordering::Relaxed};
use memmap2::{Advice, Mmap, MmapOptions};
use rangemap::RangeSet;
use rustix::fs::{AtFlags, Dir, Mode, OFlags};
use rustix::process::{Resource, geteuid, getrlimit};
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

const PAGE_BYTES: usize = 4096;
const ENTRY_BYTES: usize = 16;
const STATE_START: usize = 8 + ENTRY_BYTES + 2;
const CONTENT_START: u64 = 64 << 20;
/// The capacity of the log of written ranges, about four million entries. A draft that needs more is no longer saved
/// for a restart of the mount.
const ENTRIES_MAX: u64 = (CONTENT_START - PAGE_BYTES as u64) / ENTRY_BYTES as u64;
/// A mapping takes three system calls, so fewer bytes are read instead.
const MAPPED_BYTES_MIN: usize = 64 << 10;
const TRUNCATION: u64 = u64::MAX;

/// The local directory with the saved drafts of one mount. Each draft is a file whose name is a number.
pub(super) struct DraftFolder {
    path: PathBuf,
    dir: OwnedFd,
    number_next: AtomicU64,
}

impl DraftFolder {
    /// Opens the folder, and creates it if it is missing.
    pub(super) fn open(path: &Path) -> io::Result<Self> {
        match rustix::fs::mkdir(path, Mode::RWXU) {
            Ok(()) | Err(rustix::io::Errno::EXIST) => {}
            Err(error) => return Err(error.into()),
        }
        let dir = rustix::fs::open(path, OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())?;
        if rustix::fs::fstat(&dir)?.st_uid != geteuid().as_raw() {
            return Err(io::Error::other("it belongs to another user"));
        }
        let folder = Self { path: path.to_owned(), dir, number_next: 0.into() };
        folder.number_next.store(folder.numbers()?.into_iter().max().map_or(0, |last| last + 1), Relaxed);
        Ok(folder)
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn numbers(&self) -> io::Result<Vec<u64>> {
        let entries = Dir::read_from(&self.dir)?.collect::<Result<Vec<_>, _>>()?;
        Ok(entries.iter().filter_map(|entry| entry.file_name().to_str().ok()?.parse().ok()).collect())
    }

    /// Deletes the file of a saved draft. Errors are ignored: after a restart the mount restores only the drafts that
    /// its inode table refers to, so a leftover file is harmless.
    pub(super) fn remove(&self, number: u64) {
        let _ = rustix::fs::unlinkat(&self.dir, number.to_string(), AtFlags::empty());
    }

    fn file(&self, number: u64, flags: OFlags) -> io::Result<File> {
        let flags = flags | OFlags::RDWR | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Ok(rustix::fs::openat(&self.dir, number.to_string(), flags, Mode::RUSR | Mode::WUSR)?.into())
    }
}

pub(super) struct SpoolFile {
    file: File,
    name: Option<Name>,
}

/// The extra state of a spool file that can outlive the process: its file name and its log of written ranges. Dropping
/// this removes the file, unless the file has been saved.
struct Name {
    folder: Arc<DraftFolder>,
    number: u64,
    is_saved: bool,
    /// Whether the content was truncated since the last save.
    is_cut: bool,
    /// The number of entries in the log on disk. `unlogged` holds the entries after them.
    logged: u64,
    unlogged: Vec<Range<u64>>,
}

/// The contents of a spool file that an earlier process of the mount has saved.
pub(super) struct Loaded {
    pub(super) file: SpoolFile,
    pub(super) ranges: RangeSet<u64>,
    pub(super) state: Vec<u8>,
}

impl SpoolFile {
    pub(super) fn unnamed(dir: &Path) -> io::Result<Self> {
        Ok(Self { file: tempfile::tempfile_in(dir)?, name: None })
    }

    /// Creates a named spool file. Fails if half of the process's descriptors are in use, to leave the rest for
    /// connections. The kernel assigns the lowest free descriptor, so the new descriptor's number shows how many are in
    /// use.
    pub(super) fn named(folder: &Arc<DraftFolder>) -> io::Result<Self> {
        let number = folder.number_next.fetch_add(1, Relaxed);
        let file = folder.file(number, OFlags::CREATE | OFlags::EXCL)?;
        let name = Name {
            folder: Arc::clone(folder),
            number,
            is_saved: false,
            is_cut: false,
            logged: 0,
            unlogged: Vec::new(),
        };
        if file.as_raw_fd() as u64 > descriptors_max() {
            return Err(rustix::io::Errno::MFILE.into());
        }
        Ok(Self { file, name: Some(name) })
    }

    pub(super) fn load(folder: &Arc<DraftFolder>, number: u64) -> io::Result<Loaded> {
        let file = folder.file(number, OFlags::empty())?;
        let mut page = [0; PAGE_BYTES];
        let damaged = || io::Error::from(io::ErrorKind::InvalidData);
        let count = file.read_at(&mut page, 0)?;
        let (logged, rest) = page[..count].split_first_chunk().ok_or_else(damaged)?;
        let (newest, rest) = rest.split_first_chunk().ok_or_else(damaged)?;
        let (length, rest) = rest.split_first_chunk().ok_or_else(damaged)?;
        let state = rest.get(..u16::from_le_bytes(*length).into()).ok_or_else(damaged)?.to_vec();
        let logged = Some(u64::from_le_bytes(*logged)).filter(|logged| *logged <= ENTRIES_MAX).ok_or_else(damaged)?;
        let mut log = vec![0; logged as usize * ENTRY_BYTES];
        let mut ranges = RangeSet::new();
        file.read_exact_at(&mut log, PAGE_BYTES as u64)?;
        for entry in log.as_chunks().0.iter().chain([newest]).map(decode).filter(|entry| !entry.is_empty()) {
            if entry.end == TRUNCATION { ranges.remove(entry) } else { ranges.insert(entry) }
        }
        let name = Name {
            folder: Arc::clone(folder),
            number,
            is_saved: true,
            is_cut: false,
            logged,
            unlogged: vec![decode(newest)],
        };
        Ok(Loaded { file: Self { file, name: Some(name) }, ranges, state })
    }

    pub(super) fn read(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buffer, CONTENT_START + offset)
    }

    /// Maps a range, unless a read is cheaper or the disk fails. The mapping must not outlast a change of the content.
    #[allow(unsafe_code)]
    pub(super) fn map(&self, range: Range<u64>) -> Option<Mmap> {
        let length = Some((range.end - range.start) as usize).filter(|length| *length >= MAPPED_BYTES_MIN)?;
        // SAFETY: The file is private to one draft, which keeps a mapping only while it sends it, and does not write then.
        let map = unsafe { MmapOptions::new().offset(CONTENT_START + range.start).len(length).map(&self.file) }.ok()?;
        // This gives an error where the first access would give SIGBUS.
        map.advise(Advice::PopulateRead).ok().map(|()| map)
    }

    pub(super) fn write(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(bytes, CONTENT_START + offset)
    }

    /// Queues a log entry for a written range, to be stored by the next save. Does nothing for an unnamed file.
    pub(super) fn add_range(&mut self, range: Range<u64>) {
        let Some(Name { unlogged, .. }) = &mut self.name else { return };
        match unlogged
            .last_mut()
            .filter(|last| last.end != TRUNCATION && (last.start..=last.end).contains(&range.start))
        {
            Some(last) => last.end = last.end.max(range.end),
            None => unlogged.push(range),
        }
    }

    /// Truncates the content. If the file is saved for a restart of the mount, the bytes stay on disk until the next
    /// save, because the last saved state still refers to them.
    pub(super) fn truncate(&mut self, length: u64) -> io::Result<()> {
        let Some(name) = &mut self.name else { return self.file.set_len(CONTENT_START + length) };
        name.unlogged.push(length..TRUNCATION);
        name.is_cut = true;
        Ok(())
    }

    /// Saves the draft's state and the list of written ranges, the last of which ends at `content_end`. Returns the
    /// number that names the file. After one failure, the file is never saved again.
    pub(super) fn save(&mut self, state: &[u8], content_end: u64) -> Option<u64> {
        let mut name = self.name.take()?;
        let newest = name.unlogged.pop().unwrap_or_default();
        let log_end = PAGE_BYTES as u64 + name.logged * ENTRY_BYTES as u64;
        let added = name.unlogged.len() as u64;
        name.logged += added;
        if name.logged > ENTRIES_MAX || STATE_START + state.len() > PAGE_BYTES {
            return None;
        }
        self.file.write_all_at(&name.unlogged.drain(..).flat_map(encode).collect::<Vec<_>>(), log_end).ok()?;
        let length = (state.len() as u16).to_le_bytes();
        self.file
            .write_all_at(&[&name.logged.to_le_bytes()[..], &encode(newest.clone()), &length, state].concat(), 0)
            .ok()?;
        if core::mem::take(&mut name.is_cut) {
            // A failure is harmless, because this truncation only frees disk space.
            drop(self.file.set_len(CONTENT_START + content_end));
        }
        name.unlogged.push(newest);
        name.is_saved = true;
        Some(self.name.insert(name).number)
    }

    /// Disables further saves of this file. If it has never been saved, it is also unlinked, because a restarted mount
    /// would have nothing to restore from it.
    pub(super) fn drop_name(&mut self) {
        self.name = None;
    }
}

impl Drop for Name {
    fn drop(&mut self) {
        if !self.is_saved {
            self.folder.remove(self.number);
        }
    }
}

/// The number of file descriptors that are budgeted for spool files: half of the process's limit.
pub(super) fn descriptors_max() -> u64 {
    getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX) / 2
}

fn encode(entry: Range<u64>) -> [u8; ENTRY_BYTES] {
    (u128::from(entry.end) << 64 | u128::from(entry.start)).to_le_bytes()
}

fn decode(entry: &[u8; ENTRY_BYTES]) -> Range<u64> {
    let both = u128::from_le_bytes(*entry);
    both as u64..(both >> 64) as u64
}
