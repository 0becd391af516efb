//! A memfd whose pages are allocated and freed one by one. A kernel thread allocates each page before it is touched.

use super::backing::{Backing, MADV_COLLAPSE};
use super::error::MemError;
use super::mapping::Mapping;
use super::memfd::Memfd;
use super::pages::Pages;
use super::pool::PoolCore;
use crate::io_queue::{Fd, Owner, Span};
use crate::warm_restart::HeldMemfd;
use citius_wire::units::PAGE_BYTES;
use core::ops::Range;
use core::ptr::NonNull;
use rustix::fs::FallocateFlags;
use std::cell::{Cell, Ref, RefCell, RefMut};
use std::io;
use std::rc::Rc;
use tokio::sync::Notify;

/// Attempts for an allocation that a signal or a temporary shortage interrupts.
const ALLOCATE_ATTEMPTS_MAX: u32 = 4;

/// The contents of an extent, without its pool.
pub(super) struct ExtentParts {
    pub(super) memfd: Memfd,
    /// `None` while a local writer has the block.
    pub(super) map: Option<Mapping>,
    pub(super) pages: Pages,
    /// Set once the keeper has a duplicate of the memfd.
    pub(super) held: Option<HeldMemfd>,
}

/// A memfd with the state of its pages. Whoever touches its memory must hold a reference to it or to its owner.
pub(super) struct Extent {
    pool: Rc<PoolCore>,
    /// `None` only during drop.
    parts: RefCell<Option<ExtentParts>>,
    changes: Notify,
    /// Whether the next block may reuse the extent with its old bytes. Only if no client ever had its descriptor.
    may_recycle: Cell<bool>,
}

/// How pages are allocated.
#[derive(Clone, Copy)]
enum Method {
    /// fallocate(2), for hugepages.
    Allocate,
    /// MADV_POPULATE_WRITE, for all other backings. fallocate does not see the mapping's advice, so it would allocate
    /// small pages, and the first touch would then cost 512 faults for each 2 MiB.
    Populate,
    /// Allocates the first 4 KiB of this page, because the kernel does not collapse an empty range. Continues with the
    /// next page, and after the last with `Collapse`.
    Seed(u32),
    /// Turns the pages into hugepages. Continues with `Populate`, which gives 4 KiB pages to those for
    /// which the kernel has no hugepage.
    Collapse,
}

impl Extent {
    pub(super) fn new(pool: Rc<PoolCore>, parts: ExtentParts) -> Rc<Self> {
        let parts = RefCell::new(Some(parts));
        Rc::new(Self { pool, parts, changes: Notify::new(), may_recycle: Cell::new(false) })
    }

    pub(super) fn parts(&self) -> Ref<'_, ExtentParts> {
        Ref::map(self.parts.borrow(), |parts| parts.as_ref().expect("only drop takes the parts"))
    }

    pub(super) fn parts_mut(&self) -> RefMut<'_, ExtentParts> {
        RefMut::map(self.parts.borrow_mut(), |parts| parts.as_mut().expect("only drop takes the parts"))
    }

    pub(super) fn bytes(&self) -> usize {
        self.parts().memfd.bytes()
    }

    pub(super) fn set_may_recycle(&self, may_recycle: bool) {
        self.may_recycle.set(may_recycle);
    }

    /// The address of the bytes at `range`.
    ///
    /// # Panics
    /// If a page of the range is not present, because touching it could kill the process.
    pub(super) fn address(&self, range: &Range<usize>) -> NonNull<u8> {
        let parts = self.parts();
        let map = parts.map.as_ref().expect("a block that a local writer has is not read");
        assert!(range.start <= range.end && range.end <= map.bytes(), "bytes {range:?} of {}", map.bytes());
        assert!(parts.pages.all_present(pages_of(range)), "bytes {range:?} have pages that are not allocated");
        // SAFETY: the range lies within the mapping, as was just checked.
        unsafe { map.start().add(range.start) }
    }

    /// A span of the bytes at `range`. `owner` must hold this extent.
    pub(super) fn span(&self, range: Range<usize>, owner: Owner) -> Span {
        let start = self.address(&range);
        // SAFETY: the pages are present, so readable, and stay while `owner` holds the extent; memfds are zeroed.
        unsafe { Span::new(start, range.end - range.start, owner) }
    }

    /// Allocates the missing pages of `range`, and waits until all of its pages are present.
    ///
    /// Allocations continue if the future is dropped; `owner` is held until they end.
    pub(super) async fn ensure_present(self: &Rc<Self>, range: Range<u32>, owner: Owner) -> Result<(), MemError> {
        let failure = Rc::new(RefCell::new(None));
        loop {
            if let Some(error) = failure.take() {
                return Err(error);
            }
            if self.parts().pages.all_present(range.clone()) {
                return Ok(());
            }
            let changed = self.changes.notified();
            self.allocate_absent(range.clone(), u32::MAX, &owner, &failure)?;
            changed.await;
        }
    }

    /// Starts to allocate the missing pages of `range`, each by itself, so that the first can be used before the last
    /// exists. [`Extent::ensure_present`] waits for them, and repeats those that fail.
    pub(super) fn begin_allocation(self: &Rc<Self>, range: Range<u32>, owner: &Owner) -> Result<(), MemError> {
        self.allocate_absent(range, 1, owner, &FailureSlot::default())
    }

    /// Takes all missing pages of `range` from the pool, or none, and allocates them in runs.
    fn allocate_absent(
        self: &Rc<Self>,
        mut range: Range<u32>,
        run_pages_max: u32,
        owner: &Owner,
        failure: &FailureSlot,
    ) -> Result<(), MemError> {
        let is_absent = |page: &u32| self.parts().pages.first_absent(*page..page + 1).is_some();
        self.pool.check_free(range.clone().filter(is_absent).count() as u32)?;
        loop {
            let Some(absent) = self.parts().pages.first_absent(range.clone()) else { return Ok(()) };
            let run = absent.start..absent.end.min(absent.start.saturating_add(run_pages_max));
            range.start = run.end;
            self.pool.take(run.end - run.start)?;
            self.allocate(run, Rc::clone(owner), failure)?;
        }
    }

    /// Frees unused pages, on a kernel thread.
    pub(super) fn release(self: &Rc<Self>, range: Range<u32>) {
        let count = range.end - range.start;
        self.parts_mut().pages.begin_change(range.clone());
        self.pool.begin_return(count);
        let extent = Rc::clone(self);
        let changed_pages = range.clone();
        let done = move |result: io::Result<u32>| {
            extent.parts_mut().pages.finish_change(changed_pages, result.is_err());
            match result {
                Ok(_) => extent.pool.finish_return(count),
                // The pages are still present, and the next user finds them so.
                Err(_) => extent.pool.cancel_return(count),
            }
            extent.changes.notify_waiters();
        };
        if self.punch(range.clone(), done).is_err() {
            self.parts_mut().pages.finish_change(range, true);
            self.pool.cancel_return(count);
            self.changes.notify_waiters();
        }
    }

    fn allocate(self: &Rc<Self>, run: Range<u32>, owner: Owner, failure: &FailureSlot) -> Result<(), MemError> {
        self.parts_mut().pages.begin_change(run.clone());
        let method = match self.pool.backing() {
            Backing::Hugetlb => Method::Allocate,
            Backing::Collapsed if self.parts().map.is_some() => Method::Seed(run.start),
            Backing::Thp | Backing::Collapsed | Backing::Small => Method::Populate,
        };
        let allocation = Allocation { run: run.clone(), method, owner, failure: Rc::clone(failure), count: 1 };
        self.start(allocation).map_err(|source| {
            self.mark_absent(run);
            MemError::System { call: "allocating pages", source }
        })
    }

    fn start(self: &Rc<Self>, allocation: Allocation) -> io::Result<()> {
        let bytes = match allocation.method {
            Method::Seed(page) => {
                let start = u64::from(page) * PAGE_BYTES as u64;
                start..start + 1
            }
            _ => bytes_of(&allocation.run),
        };
        let extent = Rc::clone(self);
        let memory: Owner = Rc::new((Rc::clone(self), Rc::clone(&allocation.owner)));
        let method = allocation.method;
        let done = move |result| extent.allocated(allocation, result);
        let parts = self.parts();
        match (method, &parts.map) {
            (Method::Populate | Method::Collapse, Some(map)) => {
                let advice = if matches!(method, Method::Collapse) { MADV_COLLAPSE } else { libc::MADV_POPULATE_WRITE };
                let len = (bytes.end - bytes.start) as usize;
                // SAFETY: the run lies within the mapping, which lives as long as the extent, which `memory` holds.
                unsafe {
                    let start = map.start().as_ptr().add(bytes.start as usize);
                    self.pool.io().madvise_then(advice, start, len, memory, done)
                }
            }
            _ => {
                let fd = Fd::from(parts.memfd.fd());
                self.pool.io().fallocate_then(fd, FallocateFlags::empty(), bytes, Some(memory), done)
            }
        }
    }

    /// Handles the result of an allocation.
    fn allocated(self: &Rc<Self>, mut allocation: Allocation, result: io::Result<u32>) {
        let run = allocation.run.clone();
        // The steps towards hugepages may fail: only the last step decides whether there is memory.
        let next = match allocation.method {
            Method::Seed(page) if page + 1 < run.end => Some(Method::Seed(page + 1)),
            Method::Seed(_) => Some(Method::Collapse),
            Method::Collapse => Some(Method::Populate),
            Method::Allocate | Method::Populate => None,
        };
        if let Some(method) = next {
            return self.resume(Allocation { method, ..allocation });
        }
        let Err(error) = result else {
            self.parts_mut().pages.finish_change(run, true);
            self.changes.notify_waiters();
            return;
        };
        let again = match error.raw_os_error() {
            Some(libc::EINTR | libc::EAGAIN) => allocation.count < ALLOCATE_ATTEMPTS_MAX,
            // Kernels before 5.14 have no MADV_POPULATE_WRITE.
            Some(libc::EINVAL) => matches!(allocation.method, Method::Populate),
            _ => false,
        };
        if again {
            allocation.count += 1;
            if error.raw_os_error() == Some(libc::EINVAL) {
                allocation.method = Method::Allocate;
            }
            return self.resume(allocation);
        }
        let pages = run.end - run.start;
        tracing::warn!(pages, %error, "the system refused pages that this shard was granted");
        *allocation.failure.borrow_mut() = Some(MemError::PagesLost { pages, source: error });
        self.roll_back(run);
    }

    fn resume(self: &Rc<Self>, allocation: Allocation) {
        let run = allocation.run.clone();
        if self.start(allocation).is_err() {
            self.roll_back(run);
        }
    }

    /// Frees the whole run of a failed allocation, because it is unknown which of its pages were allocated.
    fn roll_back(self: &Rc<Self>, run: Range<u32>) {
        let extent = Rc::clone(self);
        let changed_pages = run.clone();
        if self.punch(run.clone(), move |_| extent.mark_absent(changed_pages)).is_err() {
            self.mark_absent(run);
        }
    }

    fn mark_absent(self: &Rc<Self>, run: Range<u32>) {
        let count = run.end - run.start;
        self.parts_mut().pages.finish_change(run, false);
        self.pool.begin_return(count);
        self.pool.finish_return(count);
        self.changes.notify_waiters();
    }

    fn punch(self: &Rc<Self>, range: Range<u32>, done: impl FnOnce(io::Result<u32>) + 'static) -> io::Result<()> {
        let mode = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
        let fd = Fd::from(self.parts().memfd.fd());
        self.pool.io().fallocate_then(fd, mode, bytes_of(&range), Some(Rc::clone(self) as Owner), done)
    }
}

impl Drop for Extent {
    fn drop(&mut self) {
        let parts = self.parts.take().expect("dropped once");
        debug_assert!(!parts.pages.any_changing(0..parts.pages.count()), "an operation holds its extent");
        self.pool.retire(parts, self.may_recycle.get());
    }
}

type FailureSlot = Rc<RefCell<Option<MemError>>>;

/// An allocation in flight.
struct Allocation {
    run: Range<u32>,
    method: Method,
    owner: Owner,
    failure: FailureSlot,
    count: u32,
}

/// The pages that contain the bytes at `range`.
pub(super) fn pages_of(range: &Range<usize>) -> Range<u32> {
    if range.is_empty() {
        return 0..0;
    }
    (range.start / PAGE_BYTES) as u32..range.end.div_ceil(PAGE_BYTES) as u32
}

pub(super) fn bytes_of(pages: &Range<u32>) -> Range<u64> {
    u64::from(pages.start) * PAGE_BYTES as u64..u64::from(pages.end) * PAGE_BYTES as u64
}
