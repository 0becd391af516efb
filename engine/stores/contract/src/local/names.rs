//! The names in a local directory.
//!
//! The first name in byte order is known only after all names have been read. Two things shorten that wait: a large
//! ext4 directory is read by several threads, and names are sorted only as far as the caller has asked for them.
//!
//! Each name takes eight bytes of memory besides its own: 100,000 names of 20 bytes take 2.8 MB.

use std::{
    ops::Range,
    os::fd::{AsFd, OwnedFd},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use parking_lot::Mutex;
use rustix::{
    fs::{self, Mode, OFlags, RawDir, SeekFrom},
    process::{getpid, nice},
    thread::{sched_getaffinity, sched_getcpu, sched_setaffinity},
};

use super::{file_system::orders_names_by_hash, root::io_error};
use crate::{Error, Result, is_reserved};

/// Maximum length of all names of one directory in bytes: some 60 million short names.
const BYTES_MAX: usize = 1 << 30;
const READ_BUFFER_BYTES: usize = 64 << 10;
/// A large directory is split into parts of this size, which threads read in parallel. A part holds about 30,000 names,
/// and takes about 10 ms to read.
const PART_BYTES: u64 = 1 << 20;
const THREADS_MAX: u64 = 4;
/// The niceness of helper threads. It gives a helper a tenth of a busy core. With a smaller share, the caller would
/// wait a long time for a helper to finish its last part.
const HELPER_NICENESS: i32 = 10;
/// The offset that a seek to the end returns for a directory whose offsets are hashes of names.
const HASHES_END: u64 = i64::MAX as u64;
/// Each sorting step has to pass over all unsorted names. To need fewer steps, it sorts this many times more names than
/// were asked for.
const SORT_AHEAD_FACTOR: usize = 8;

/// The names in a directory, except those of Citius' temporary files. A name that was created or removed while the
/// directory was being read may be missing.
#[derive(Default)]
pub(super) struct Names {
    bytes: Vec<u8>,
    /// Start and length of each name in `bytes`.
    spans: Vec<(u32, u16)>,
    /// The number of leading `spans` that are already in their final sorted position.
    sorted: usize,
}

impl Names {
    /// Reads the names that come after `after`, from a directory that was just opened.
    pub(super) fn read(dir: &OwnedFd, shown: &str, after: &str) -> Result<Self> {
        let bytes = fs::fstat(dir).map_err(|errno| io_error(shown, "list", errno))?.st_size as u64;
        match bytes / PART_BYTES {
            parts @ 2.. => Self::read_in_parts(dir, shown, after, parts),
            _ => Self::read_until(dir, shown, after, None, BYTES_MAX),
        }
    }

    /// Reads a directory with several threads, each taking ranges of name hashes. If the directory's offsets are not
    /// hashes, this thread reads it alone.
    fn read_in_parts(dir: &OwnedFd, shown: &str, after: &str, parts: u64) -> Result<Self> {
        let has_hashes = fs::fstatfs(dir).is_ok_and(|statfs| orders_names_by_hash(statfs.f_type))
            && reopen(dir).and_then(|own| fs::seek(own, SeekFrom::End(0))) == Ok(HASHES_END);
        if !has_hashes {
            return Self::read_until(dir, shown, after, None, BYTES_MAX);
        }
        let step = HASHES_END.div_ceil(parts);
        let read_part = |part: u64| {
            let own = reopen(dir).and_then(|own| fs::seek(&own, SeekFrom::Start(part * step)).map(|_| own));
            let own = own.map_err(|errno| io_error(shown, "list", errno))?;
            Self::read_until(own, shown, after, Some((part + 1) * step), BYTES_MAX / parts as usize)
        };
        let all = Mutex::new(Self::default());
        let next = AtomicU64::new(0);
        run_on_idle_cores(parts.min(THREADS_MAX), || {
            for part in std::iter::repeat_with(|| next.fetch_add(1, Relaxed)).take_while(|part| *part < parts) {
                let more = read_part(part)?;
                let mut all = all.lock();
                more.iter().for_each(|name| all.push(name));
            }
            Ok(())
        })?;
        Ok(all.into_inner())
    }

    /// Reads entries up to the directory offset `end`. The kernel reports only the offset of the following entry, so
    /// the first entry is always kept, even if it lies beyond `end`.
    fn read_until(dir: impl AsFd, shown: &str, after: &str, end: Option<u64>, bytes_max: usize) -> Result<Self> {
        let mut names = Self::default();
        let mut buffer = Vec::with_capacity(READ_BUFFER_BYTES);
        let mut entries = RawDir::new(dir, buffer.spare_capacity_mut());
        while let Some(entry) = entries.next() {
            let entry = entry.map_err(|errno| io_error(shown, "list", errno))?;
            let name = entry.file_name().to_bytes();
            let is_hidden = matches!(name, b"." | b"..") || std::str::from_utf8(name).is_ok_and(is_reserved);
            if !is_hidden && name > after.as_bytes() {
                names.push(name);
            }
            if names.bytes.len() > bytes_max {
                return Err(Error::Busy { what: "bytes of names in one directory", limit: BYTES_MAX });
            }
            if end.is_some_and(|end| entry.next_entry_cookie() >= end) {
                break;
            }
        }
        Ok(names)
    }

    fn push(&mut self, name: &[u8]) {
        self.spans.push((self.bytes.len() as u32, name.len() as u16));
        self.bytes.extend_from_slice(name);
    }

    /// The number of names. A name that was read twice counts twice.
    pub(super) fn len(&self) -> usize {
        self.spans.len()
    }

    /// All names, in any order. One may appear twice.
    fn iter(&self) -> impl Iterator<Item = &[u8]> {
        self.spans.iter().map(|at| span(&self.bytes, *at))
    }

    /// The names at `positions` in the sorted list. A name that was read twice is returned only for its first position.
    pub(super) fn in_order(&mut self, positions: Range<usize>) -> impl Iterator<Item = &[u8]> {
        let end = positions.end.min(self.len());
        if end > self.sorted {
            self.sort_until(self.len().min(end * SORT_AHEAD_FACTOR));
        }
        let name = |at: usize| span(&self.bytes, self.spans[at]);
        (positions.start..end).filter(move |at| *at == 0 || name(at - 1) != name(*at)).map(name)
    }

    fn sort_until(&mut self, end: usize) {
        let name = |at: &(u32, u16)| span(&self.bytes, *at);
        let (before_last, ..) = self.spans[self.sorted..].select_nth_unstable_by_key(end - self.sorted - 1, name);
        before_last.sort_unstable_by_key(name);
        self.sorted = end;
    }
}

/// Runs `work` on this thread and on helper threads, at most `threads_max` in total. The caller may be pinned to the
/// only core without a shard thread, so the helpers run on the process's other cores, at a low priority.
fn run_on_idle_cores(threads_max: u64, work: impl Fn() -> Result<()> + Sync) -> Result<()> {
    let Ok(cores) = sched_getaffinity(Some(getpid())) else { return work() };
    let mut other_cores = cores;
    other_cores.unset(sched_getcpu());
    let prepare = || sched_setaffinity(None, &other_cores).and_then(|()| nice(HELPER_NICENESS));
    let help = || if prepare().is_ok() { work() } else { Ok(()) };
    std::thread::scope(|scope| {
        let spawn = |_| std::thread::Builder::new().name("citius-readdir".to_owned()).spawn_scoped(scope, help).ok();
        let helpers: Vec<_> = (1..threads_max.min(cores.count().into())).map_while(spawn).collect();
        work()?;
        helpers
            .into_iter()
            .try_for_each(|helper| helper.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
    })
}

/// Opens a directory again. The new descriptor has its own read offset.
fn reopen(dir: &OwnedFd) -> rustix::io::Result<OwnedFd> {
    fs::openat(dir, ".", OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC, Mode::empty())
}

fn span(bytes: &[u8], (start, len): (u32, u16)) -> &[u8] {
    &bytes[start as usize..start as usize + len as usize]
}

#[cfg(test)]
mod tests {
    use std::{collections::BTreeSet, fs::File};

    use super::*;

    /// In a small directory most hash ranges are empty. Reading such a range returns the first name of a later range,
    /// which must not be listed twice.
    #[test]
    fn pages_have_each_name_once_however_many_parts_are_read() {
        let folder = tempfile::tempdir().unwrap();
        let mut all = BTreeSet::new();
        for count in [0, 1, 5, 3000] {
            for name in (all.len()..count).map(|number| number.to_string()) {
                File::create_new(folder.path().join(&name)).unwrap();
                all.insert(name);
            }
            for (parts, after) in [1, 2, 3, 7, 100].into_iter().flat_map(|parts| [(parts, ""), (parts, "2")]) {
                let dir = File::open(folder.path()).unwrap().into();
                let mut names = Names::read_in_parts(&dir, "", after, parts).unwrap();
                assert!(names.len() < count + parts as usize, "the parts overlap");
                let mut listed = Vec::new();
                for start in (0..names.len()).step_by(3) {
                    listed.extend(names.in_order(start..start + 3).map(<[u8]>::to_vec));
                }
                let expected = all.iter().filter(|name| name.as_str() > after).map(String::as_bytes);
                assert!(expected.eq(&listed), "{count} names, {parts} parts, after {after:?}");
            }
        }
    }

    #[test]
    fn the_bytes_of_names_are_limited() {
        let folder = tempfile::tempdir().unwrap();
        File::create_new(folder.path().join("four")).unwrap();
        let read = |bytes_max| Names::read_until(File::open(folder.path()).unwrap(), "", "", None, bytes_max);
        assert!(read(4).is_ok() && matches!(read(3), Err(Error::Busy { .. })));
    }
}
