//! A joined file: one sealed memfd that holds a whole cached file. Each block is stored as a range of that memfd.
//!
//! ```text
//!  JoinedFile   | block 0 | block 1 | block 2 |      has exactly the length of the file, and is shared by all shards
//!  FilePart       shard 1   shard 0   shard 1
//! ```
//!
//! No hole can be punched into a sealed memfd. So all of its pages count against the cache's capacity until the last
//! `FilePart` is dropped. The shard that drops that part frees them.

use super::backing::{Backing, MADV_COLLAPSE};
use super::error::MemError;
use super::extent::ExtentParts;
use super::mapping::Mapping;
use super::memfd::{Memfd, SEALS_IMMUTABLE};
use super::pages::Pages;
use super::pool::PagePool;
use super::range_lock::{RangeLock, RangeLocks};
use crate::io_queue::{Span, SpanMut};
use crate::warm_restart::{HeldMemfd, Keeper, MemfdId, Record};
use citius_wire::units::PAGE_BYTES;
use core::ops::Range;
use parking_lot::Mutex;
use rustix::fs::{self, FallocateFlags};
use rustix::mm::{Advice, madvise};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::watch;

/// The maximum number of threads that copy a block into a memfd. One thread is used for every `PAGES_PER_THREAD` pages.
const THREADS_MAX: usize = 8;
const PAGES_PER_THREAD: usize = 4;
/// The maximum number of attempts to seal a memfd against writes. The kernel refuses while it is using one of the
/// pages.
const SEAL_ATTEMPTS_MAX: usize = 20;
/// From `asm-generic/fcntl.h`; the crate libc lacks it.
const F_SETSIG: i32 = 10;

/// One memfd that holds all blocks of a cached file. The last `Arc` that refers to it must be one in a `FilePart`,
/// because only `FilePart::drop` returns the memfd's pages to the cache.
pub(crate) struct JoinedFile {
    /// The only open file description that the worker keeps of the sealed memfd. It is shared with the keeper process,
    /// which preserves it across restarts. The lock keeps a shard from reopening the memfd while another tests whether
    /// clients have it open.
    fd: Mutex<OwnedFd>,
    map: Mapping,
    length: usize,
    inode: u64,
    held: OnceLock<HeldMemfd>,
    is_leaving: AtomicBool,
    granted_pages: AtomicU32,
    /// Set to true by the [`Filler`] when the file is sealed.
    is_sealed: watch::Receiver<bool>,
    /// Set while loads fetch straight into the memfd.
    filler_of_loads: Mutex<Option<Arc<Filler>>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum JoinState {
    /// Loads fetch into the memfd. Nobody may wait for that to end, because a load can be cancelled.
    Loading,
    Filling,
    /// The file is complete, and may be given to clients.
    Sealed,
    /// Filling the memfd was given up, so clients never get it. The worker still serves the blocks that were moved into
    /// it.
    Abandoned,
}

/// Writes a file's blocks into its memfd. If it is dropped before sealing the memfd, clients never get the
/// memfd. Its methods block the thread.
pub(crate) struct Filler {
    fd: OwnedFd,
    map: Mapping,
    backing: Backing,
    /// The offsets of the blocks that have got their range. Each gets it once, because readers may outlast a block.
    taken: Mutex<BTreeSet<usize>>,
    is_sealed: watch::Sender<bool>,
}

// SAFETY: a memory mapping is not tied to the thread that created it.
unsafe impl Send for Filler {}
// SAFETY: each range of the mapping is given to one writer.
unsafe impl Sync for Filler {}

// SAFETY: a memory mapping is not tied to the thread that created it.
unsafe impl Send for JoinedFile {}
// SAFETY: the valid bytes of a part never change, and all other fields are `Sync`.
unsafe impl Sync for JoinedFile {}

impl JoinedFile {
    /// Creates a memfd of `length` bytes with no pages allocated yet, and the `Filler` that writes its content.
    pub(crate) fn create(length: usize, backing: Backing) -> io::Result<(Self, Filler)> {
        let fd = Memfd::create(backing, "citius-file", length)?.duplicate()?;
        let memfd = Memfd::adopt(fd.try_clone()?, backing, length.next_multiple_of(PAGE_BYTES));
        let map = Mapping::writable(&memfd)?;
        // Keep forked children from inheriting this writable mapping, which would make sealing the memfd fail.
        // SAFETY: `MADV_DONTFORK` does not change the mapped bytes.
        unsafe { madvise(map.start().as_ptr().cast(), map.bytes(), Advice::LinuxDontFork)? };
        let (sender, is_sealed) = watch::channel(false);
        let opened = Self::open(memfd.reopen_read_only()?.duplicate()?, None, backing)?;
        let file = Self { granted_pages: AtomicU32::new(0), is_sealed, ..opened };
        Ok((file, Filler { fd, map, backing, taken: Mutex::default(), is_sealed: sender }))
    }

    /// Maps a sealed, read-only memfd whose pages are already counted against the cache's capacity.
    pub(super) fn open(fd: OwnedFd, held: Option<HeldMemfd>, backing: Backing) -> io::Result<Self> {
        let stat = fs::fstat(&fd)?;
        let length = stat.st_size as usize;
        let map = Mapping::read_only(&Memfd::adopt(fd.try_clone()?, backing, length.next_multiple_of(PAGE_BYTES)))?;
        let held = held.map_or_else(OnceLock::new, OnceLock::from);
        Ok(Self {
            fd: Mutex::new(fd),
            map,
            length,
            inode: stat.st_ino,
            held,
            is_leaving: AtomicBool::new(false),
            granted_pages: AtomicU32::new(length.div_ceil(PAGE_BYTES) as u32),
            is_sealed: watch::channel(true).1,
            filler_of_loads: Mutex::default(),
        })
    }

    pub(crate) fn state(&self) -> JoinState {
        let has_ended = self.is_sealed.has_changed().is_err();
        match *self.is_sealed.borrow() {
            true => JoinState::Sealed,
            false if has_ended => JoinState::Abandoned,
            false if self.filler_of_loads.lock().is_some() => JoinState::Loading,
            false => JoinState::Filling,
        }
    }

    /// Lets the parts of this file be written, until `end_loading`.
    pub(crate) fn for_loads(self, filler: Filler) -> Self {
        Self { filler_of_loads: Mutex::new(Some(Arc::new(filler))), ..self }
    }

    /// Returns `None` unless loads fill this file, and none of its blocks was evicted.
    pub(crate) fn filler_of_loads(&self) -> Option<Arc<Filler>> {
        self.filler_of_loads.lock().clone().filter(|_| !self.is_leaving.load(Ordering::Relaxed))
    }

    /// Returns the filler for sealing. If a writer still has it, the file is abandoned instead.
    pub(crate) fn end_loading(&self) -> Option<Filler> {
        Arc::into_inner(self.filler_of_loads.lock().take()?)
    }

    /// Waits until the file is sealed or abandoned.
    pub(crate) async fn until_ended(&self) {
        drop(self.is_sealed.clone().wait_for(|is_sealed| *is_sealed).await);
    }

    /// Records the pages that the cache has granted for the file's next block.
    pub(crate) fn add_granted(&self, pages: u32) {
        self.granted_pages.fetch_add(pages, Ordering::Relaxed);
    }

    /// Whether file leases work on this system. They are needed to detect that no client has a memfd open any more.
    pub(crate) fn is_supported() -> bool {
        Memfd::create(Backing::Small, "citius-probe", 0).is_ok_and(|memfd| is_open_elsewhere(memfd.fd()).is_ok())
    }

    pub(crate) fn length(&self) -> usize {
        self.length
    }

    pub(crate) fn page_count(&self) -> u32 {
        self.granted_pages.load(Ordering::Relaxed)
    }

    pub(crate) fn inode(&self) -> u64 {
        self.inode
    }

    /// A read-only descriptor for a client.
    pub(crate) fn descriptor(&self) -> Result<OwnedFd, MemError> {
        let fd = self.fd.lock();
        let reopened = File::open(format!("/proc/self/fd/{}", fd.as_raw_fd()));
        reopened.map(Into::into).map_err(MemError::system("open /proc/self/fd"))
    }

    /// Records that one of the file's blocks is being evicted. Returns true for the first such block.
    pub(crate) fn begin_eviction(&self) -> bool {
        !self.is_leaving.swap(true, Ordering::Relaxed)
    }

    /// Whether a client, or a program on a mount, has any part of the file open or mapped.
    pub(super) fn is_in_use(&self) -> bool {
        self.state() == JoinState::Sealed && is_open_elsewhere(&self.fd.lock()).unwrap_or(false)
    }

    /// Passes the memfd to the keeper process, which keeps it open across a worker restart. Returns `None` if the memfd
    /// is not sealed, or its descriptor cannot be duplicated.
    pub(super) fn hold_in(&self, keeper: &Arc<Keeper>) -> Option<MemfdId> {
        if self.state() != JoinState::Sealed {
            return None;
        }
        let duplicate = self.fd.lock().try_clone().ok()?;
        Some(self.held.get_or_init(|| keeper.hold(duplicate)).id)
    }
}

/// The memory of one block, as a range of a memfd that holds the whole file.
pub struct FilePart {
    pub(super) record: RefCell<Option<Record>>,
    /// `None` only during drop.
    file: Option<Arc<JoinedFile>>,
    range: Range<usize>,
    range_locks: RangeLocks,
    pool: PagePool,
}

impl FilePart {
    /// Creates a block's view of `range` in a whole-file memfd. These bytes must have been written or allocated, and
    /// their pages must have been reserved from the cache.
    pub(crate) fn new(pool: &PagePool, file: Arc<JoinedFile>, range: Range<usize>) -> Rc<Self> {
        assert!(range.start.is_multiple_of(PAGE_BYTES) && range.end <= file.length, "{range:?} of {}", file.length);
        let (record, range_locks) = Default::default();
        let part = Self { record, file: Some(file), range, range_locks, pool: pool.clone() };
        pool.core().add_used(part.page_count());
        Rc::new(part)
    }

    pub(crate) fn file(&self) -> &Arc<JoinedFile> {
        self.file.as_ref().expect("only drop takes the file")
    }

    /// The offset of this part in the file, in bytes.
    pub(crate) fn offset(&self) -> usize {
        self.range.start
    }

    pub(super) fn length(&self) -> usize {
        self.range.len()
    }

    pub(super) fn page_count(&self) -> u32 {
        self.length().div_ceil(PAGE_BYTES) as u32
    }

    pub(super) fn span(self: &Rc<Self>, range: Range<usize>) -> Span {
        assert!(range.start <= range.end && range.end <= self.length(), "bytes {range:?} of {}", self.length());
        // SAFETY: users of a `Span` read only valid bytes, which never change, and the file is mapped while the span holds this part.
        unsafe {
            Span::new(self.file().map.start().add(self.offset() + range.start), range.len(), Rc::clone(self) as _)
        }
    }

    pub(super) fn span_mut(self: &Rc<Self>, range: Range<usize>) -> Result<SpanMut, MemError> {
        assert!(range.start <= range.end && range.end <= self.length(), "bytes {range:?} of {}", self.length());
        let filler = self.file().filler_of_loads.lock().clone().ok_or(MemError::Busy)?;
        let lock = RangeLock::new(self, |part| &part.range_locks, range.clone())?;
        // SAFETY: this part alone has the range, whose pages are allocated, and the lock excludes its other writers. The
        // span holds the writable mapping, so the memfd cannot be sealed meanwhile.
        Ok(unsafe {
            SpanMut::new(filler.map.start().add(self.offset() + range.start), range.len(), Rc::new((lock, filler)))
        })
    }
}

impl Drop for FilePart {
    fn drop(&mut self) {
        let pool = self.pool.core();
        pool.remove_used(self.page_count());
        let Some(file) = self.file.take().and_then(Arc::into_inner) else { return };
        let count = file.page_count();
        let mut pages = Pages::new(count);
        pages.begin_change(0..count);
        pages.finish_change(0..count, true);
        let fd = file.fd.into_inner();
        let memfd = Memfd::adopt(fd, pool.backing(), file.map.bytes());
        pool.add_used(count);
        pool.retire(ExtentParts { memfd, map: Some(file.map), pages, held: file.held.into_inner() }, false);
    }
}

impl Filler {
    /// Allocates the pages of a block, and gives each to `fill` with its offset in the block. All blocks but the last
    /// consist of whole pages.
    ///
    /// # Errors
    /// The error of `fill`, or of the system.
    pub(crate) fn write(
        &self,
        Taken(range): Taken,
        fill: impl Fn(usize, &mut [u8]) -> io::Result<()> + Sync,
    ) -> io::Result<()> {
        // SAFETY: the range lies within the memfd, which cannot shrink. It is taken once, and no `FilePart` refers to it
        // yet.
        let block = unsafe { core::slice::from_raw_parts_mut(self.map.start().as_ptr().add(range.start), range.len()) };
        let pages = Mutex::new((0..).step_by(PAGE_BYTES).zip(block.chunks_mut(PAGE_BYTES)));
        let next = || pages.lock().next();
        let work = || -> io::Result<()> {
            while let Some((offset, page)) = next() {
                if self.backing == Backing::Collapsed {
                    // Allocate one byte first, because `MADV_COLLAPSE` makes no hugepage from an empty range. If no
                    // hugepage is available, small pages work too.
                    let _ = fs::fallocate(&self.fd, FallocateFlags::empty(), (range.start + offset) as u64, 1);
                    let _ = advise(page, MADV_COLLAPSE);
                }
                advise(page, libc::MADV_POPULATE_WRITE)?;
                fill(offset, page)?;
            }
            Ok(())
        };
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let count = (range.len() / PAGE_BYTES / PAGES_PER_THREAD).min(cores).min(THREADS_MAX);
        std::thread::scope(|scope| {
            let others: Vec<_> =
                (1..count).flat_map(|_| std::thread::Builder::new().spawn_scoped(scope, work)).collect();
            work()?;
            others
                .into_iter()
                .try_for_each(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        })
    }

    /// Takes the range of a block for writing. Returns `None` if it was taken before.
    pub(crate) fn take(&self, range: Range<usize>) -> Option<Taken> {
        assert!(range.start.is_multiple_of(PAGE_BYTES) && range.end <= self.map.bytes(), "bytes {range:?}");
        self.taken.lock().insert(range.start).then_some(Taken(range))
    }

    pub(crate) fn seal(self) -> io::Result<()> {
        drop(self.map);
        let mut attempts = 1..SEAL_ATTEMPTS_MAX;
        while let Err(error) = fs::fcntl_add_seals(&self.fd, SEALS_IMMUTABLE) {
            attempts.next().filter(|_| error == rustix::io::Errno::BUSY).ok_or(error)?;
        }
        // Close this writable descriptor. Otherwise `is_in_use` would mistake it for a client's.
        drop(self.fd);
        self.is_sealed.send_replace(true);
        Ok(())
    }
}

/// The range of a block in a [`Filler`]. Only the holder may write it.
pub(crate) struct Taken(Range<usize>);

fn advise(bytes: &mut [u8], advice: i32) -> io::Result<()> {
    // SAFETY: the range is mapped, and this module passes only `madvise` values that leave its content unchanged.
    let result = unsafe { libc::madvise(bytes.as_mut_ptr().cast(), bytes.len(), advice) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Tests whether anybody else has the file open, by trying to take a write lease, which the kernel grants only to the
/// sole opener. A file lock, as used for single blocks, would miss mappings made through FUSE passthrough, which
/// outlive all descriptors.
fn is_open_elsewhere(fd: &OwnedFd) -> io::Result<bool> {
    // SAFETY: the descriptor is open, and these commands take an integer.
    let control = |command, argument: i32| match unsafe { libc::fcntl(fd.as_raw_fd(), command, argument) } {
        -1 => Err(io::Error::last_os_error()),
        _ => Ok(()),
    };
    // If somebody opens the file while this process holds the lease taken below, the kernel sends SIGIO, which would
    // kill this process. Ask for SIGURG instead, which is ignored by default.
    control(F_SETSIG, libc::SIGURG)?;
    match control(libc::F_SETLEASE, libc::F_WRLCK) {
        Ok(()) => control(libc::F_SETLEASE, libc::F_UNLCK).map(|()| false),
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(true),
        Err(error) => Err(error),
    }
}
