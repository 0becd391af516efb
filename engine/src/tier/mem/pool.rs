//! The page pool of a shard: how many pages there are, and the state of each.
//!
//! ```text
//!          take                         retire, release
//! free ------------> used (in extents) ------------------> returning (a kernel thread frees them)
//!   ^                  | refused by the system                 |
//!   |                  v                                       v
//!   +------------- unreserved <-------------------------- with hugepages
//!    reserved again
//! ```
//!
//! Invariant: free + used + returning + unreserved is the capacity that was granted at start.
//!
//! Hugepages that another process took, or that a client still maps, are unreserved. They reduce the capacity until the
//! system lets the shard reserve them again. No access faults because of them.

use super::backing::{Backing, BackingChoice, hugepages_available, hugepages_total, is_thp_granted};
use super::changes::{Changes, Next};
use super::error::MemError;
use super::extent::{Extent, ExtentParts};
use super::mapping::Mapping;
use super::memfd::Memfd;
use super::pages::Pages;
use super::reservation::HugepageReservation;
use crate::uring::{Fd, UringHandle};
use citius_wire::units::PAGE_BYTES;
use rustix::fs::{FallocateFlags, SealFlags};
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;

/// Freed blocks that are kept with their pages for the next block of their size, which saves allocating again.
const RECYCLED_BLOCKS_MAX: usize = 8;
/// Hugepages are chosen if at least one in this many of the wanted pages is available. Otherwise another kind provides
/// all of them.
const HUGETLB_PART_MIN: u32 = 2;

/// The memory that a shard got at start.
#[derive(Clone, Debug)]
pub struct Grant {
    /// Kind of page.
    pub backing: Backing,
    /// Number of pages.
    pub pages: u32,
    /// Advice for the operator, if these are not hugepages or fewer than wanted.
    pub note: Option<String>,
}

/// Number of pages in each state.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PoolUsage {
    /// All pages, as granted at start.
    pub pages_granted: u32,
    /// Free pages.
    pub pages_free: u32,
    /// Pages in blocks, slabs and recycled blocks.
    pub pages_used: u32,
    /// Pages that are being freed.
    pub pages_returning: u32,
    /// Pages that other processes took or clients still map. They cannot be used until they are reserved again.
    pub pages_unreserved: u32,
    /// The part of `pages_used` that is in recycled blocks.
    pub pages_recycled: u32,
}

impl PoolUsage {
    /// Bytes of all pages.
    pub fn bytes_granted(&self) -> u64 {
        u64::from(self.pages_granted) * PAGE_BYTES as u64
    }

    /// Bytes of the unreserved pages.
    pub fn bytes_unreserved(&self) -> u64 {
        u64::from(self.pages_unreserved) * PAGE_BYTES as u64
    }
}

/// The page pool of a shard. A clone is the same pool.
#[derive(Clone)]
pub struct PagePool {
    core: Rc<PoolCore>,
}

pub(super) struct PoolCore {
    uring: UringHandle,
    backing: Backing,
    granted: u32,
    reservation: RefCell<Option<HugepageReservation>>,
    free: Cell<u32>,
    used: Cell<u32>,
    returning: Cell<u32>,
    unreserved: Cell<u32>,
    recycled: RefCell<VecDeque<ExtentParts>>,
    changes: Changes,
}

impl PagePool {
    /// Takes the pages for a shard: as many as fit into `bytes`, or as the machine has.
    ///
    /// Hugepages are reserved and not touched; other pages are only counted. So this takes microseconds for any size.
    /// The advice in [`Grant::note`] assumes that all `shards` of the worker want the same amount.
    ///
    /// # Errors
    /// If the configured kind of page is not available at all.
    pub fn start(
        uring: UringHandle,
        choice: BackingChoice,
        bytes: u64,
        shards: u32,
    ) -> Result<(Self, Grant), MemError> {
        let wanted = u32::try_from(bytes / PAGE_BYTES as u64).unwrap_or(u32::MAX).max(1);
        let system = HugepageCounts { total: hugepages_total(), available: hugepages_available() };
        let (backing, pages, reservation) = choose_backing(choice, wanted)?;
        let note = system.advice(backing, pages, wanted, shards);
        let core = PoolCore {
            uring,
            backing,
            granted: pages,
            reservation: RefCell::new(reservation),
            free: Cell::new(pages),
            used: Cell::new(0),
            returning: Cell::new(0),
            unreserved: Cell::new(0),
            recycled: RefCell::default(),
            changes: Changes::default(),
        };
        Ok((Self { core: Rc::new(core) }, Grant { backing, pages, note }))
    }

    /// The kind of page that the shard got.
    pub fn backing(&self) -> Backing {
        self.core.backing
    }

    /// The current number of pages in each state.
    pub fn usage(&self) -> PoolUsage {
        let core = &self.core;
        let recycled = core.recycled.borrow().iter().map(|parts| parts.pages.present_count()).sum();
        let usage = PoolUsage {
            pages_granted: core.granted,
            pages_free: core.free.get(),
            pages_used: core.used.get(),
            pages_returning: core.returning.get(),
            pages_unreserved: core.unreserved.get(),
            pages_recycled: recycled,
        };
        assert_eq!(
            usage.pages_free + usage.pages_used + usage.pages_returning + usage.pages_unreserved,
            usage.pages_granted,
            "each page has exactly one state: {usage:?}"
        );
        usage
    }

    /// Waits until `pages` are free, and frees recycled blocks for it. Returns false if too few pages are being freed,
    /// so that a block must be evicted first.
    pub async fn wait_free(&self, pages: u32) -> bool {
        loop {
            if self.core.make_free(pages) {
                return true;
            }
            if self.core.returning.get() == 0 {
                return false;
            }
            self.core.returned().await;
        }
    }

    /// Waits until a block that is being freed has returned its pages, descriptor and mapping. Returns false if none is
    /// being freed.
    pub async fn wait_returned(&self) -> bool {
        let is_returning = self.core.is_returning();
        if is_returning {
            self.core.returned().await;
        }
        is_returning
    }

    pub(super) fn core(&self) -> &Rc<PoolCore> {
        &self.core
    }
}

impl PoolCore {
    pub(super) fn uring(&self) -> &UringHandle {
        &self.uring
    }

    pub(super) fn backing(&self) -> Backing {
        self.backing
    }

    /// Creates an extent of `pages` pages. They are zero, and not allocated yet.
    pub(super) fn extent(self: &Rc<Self>, pages: u32) -> Result<Rc<Extent>, MemError> {
        let bytes = pages as usize * PAGE_BYTES;
        let memfd = Memfd::create(self.backing, "citius-block", bytes).map_err(MemError::system("memfd_create"))?;
        let map = Mapping::writable(&memfd).map_err(MemError::system("mmap"))?;
        Ok(Extent::new(Rc::clone(self), ExtentParts { memfd, map: Some(map), pages: Pages::new(pages) }))
    }

    /// Reuses an extent of `pages` pages from a freed block, if there is one. It still contains the old bytes.
    pub(super) fn extent_recycled(self: &Rc<Self>, pages: u32) -> Option<Rc<Extent>> {
        let mut recycled = self.recycled.borrow_mut();
        let at = recycled.iter().position(|parts| parts.pages.count() == pages)?;
        let parts = recycled.remove(at).expect("position names an element");
        Some(Extent::new(Rc::clone(self), parts))
    }

    /// Takes free pages. The caller must allocate them in an extent at once.
    pub(super) fn take(self: &Rc<Self>, pages: u32) -> Result<(), MemError> {
        if !self.make_free(pages) {
            return Err(MemError::NoPages { wanted_pages: pages, free_pages: self.free.get() });
        }
        if let Some(reservation) = self.reservation.borrow_mut().as_mut() {
            reservation.shrink(pages).map_err(MemError::system("ftruncate"))?;
        }
        self.free.set(self.free.get() - pages);
        self.used.set(self.used.get() + pages);
        Ok(())
    }

    /// Whether any pages are being freed.
    pub(super) fn is_returning(&self) -> bool {
        self.returning.get() > 0
    }

    /// Completes when pages have been freed.
    pub(super) fn returned(&self) -> Next<'_> {
        self.changes.next()
    }

    /// Moves pages from used to returning.
    pub(super) fn begin_return(&self, pages: u32) {
        self.used.set(self.used.get() - pages);
        self.returning.set(self.returning.get() + pages);
    }

    /// Moves pages from returning back to used, because they could not be freed.
    pub(super) fn cancel_return(&self, pages: u32) {
        self.returning.set(self.returning.get() - pages);
        self.used.set(self.used.get() + pages);
        self.changes.notify();
    }

    /// Ends the return of pages. The system has them now, so hugepages must be reserved again.
    pub(super) fn finish_return(&self, pages: u32) {
        self.returning.set(self.returning.get() - pages);
        if self.reservation.borrow().is_some() {
            self.unreserved.set(self.unreserved.get() + pages);
            self.reserve_again();
        } else {
            self.free.set(self.free.get() + pages);
        }
        self.changes.notify();
    }

    /// Recycles or frees the contents of a dropped extent.
    pub(super) fn retire(self: &Rc<Self>, parts: ExtentParts, may_recycle: bool) {
        let mut recycled = self.recycled.borrow_mut();
        if may_recycle && parts.map.is_some() && recycled.len() < RECYCLED_BLOCKS_MAX {
            recycled.push_back(parts);
            return;
        }
        drop(recycled);
        self.free_parts(parts);
    }

    /// Frees the pages of a memfd on a kernel thread, and closes the memfd.
    fn free_parts(self: &Rc<Self>, parts: ExtentParts) {
        let ExtentParts { memfd, map, pages } = parts;
        let count = pages.present_count();
        // Unmapped before the close, because a mapping would keep the file alive.
        drop(map);
        if count == 0 {
            return;
        }
        self.begin_return(count);
        let pool = Rc::clone(self);
        let done = move |_| pool.finish_return(count);
        // Holes cannot be punched into a sealed file. Only its last close frees the pages.
        let is_sealed = memfd.seals().map_or(true, |seals| seals.contains(SealFlags::WRITE));
        let started = match Rc::try_unwrap(memfd.into_fd()) {
            Ok(fd) if is_sealed => self.uring.close_then(fd, done),
            Ok(fd) => {
                let mode = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
                let bytes = u64::from(pages.count()) * PAGE_BYTES as u64;
                self.uring.fallocate_then(Fd::from(fd), mode, 0..bytes, None, done)
            }
            Err(_shared) => unreachable!("no operation refers to an extent that is dropped"),
        };
        if started.is_err() {
            // The operation was refused, and the file was closed on this thread.
            self.finish_return(count);
        }
    }

    /// Whether `pages` are free. Before giving up, reserves missing hugepages and starts to free recycled blocks.
    fn make_free(self: &Rc<Self>, pages: u32) -> bool {
        if self.free.get() < pages {
            self.reserve_again();
        }
        while self.free.get() + self.returning.get() < pages {
            let Some(parts) = self.recycled.borrow_mut().pop_front() else { break };
            self.free_parts(parts);
        }
        self.free.get() >= pages
    }

    fn reserve_again(&self) {
        if self.unreserved.get() == 0 {
            return;
        }
        if let Some(reservation) = self.reservation.borrow_mut().as_mut() {
            let got = reservation.grow(self.unreserved.get());
            self.unreserved.set(self.unreserved.get() - got);
            self.free.set(self.free.get() + got);
        }
    }
}

/// The system's hugepages before the shard reserved its own.
struct HugepageCounts {
    total: usize,
    available: usize,
}

impl HugepageCounts {
    /// Advice for the operator, if the shard did not get all of its memory as hugepages.
    fn advice(&self, backing: Backing, got: u32, wanted: u32, shards: u32) -> Option<String> {
        if backing == Backing::Hugetlb && got == wanted {
            return None;
        }
        let needed = self.total - self.available.min(self.total) + wanted as usize * shards.max(1) as usize;
        let what = match backing {
            Backing::Hugetlb => format!("only {got} of {wanted} hugepages were free, so the memory tier is smaller"),
            Backing::Thp | Backing::Collapsed => {
                "no hugepage pool, so memory is backed by transparent hugepages where the kernel can".to_owned()
            }
            Backing::Small => "no hugepages, so memory is backed by 4 KiB pages".to_owned(),
        };
        Some(format!("{what}; for hugepages run `sysctl vm.nr_hugepages={needed}` and restart"))
    }
}

fn choose_backing(choice: BackingChoice, wanted: u32) -> Result<(Backing, u32, Option<HugepageReservation>), MemError> {
    let is_allowed = |backing| matches!(choice, BackingChoice::Best) || choice == BackingChoice::Only(backing);
    if is_allowed(Backing::Hugetlb) {
        let least = if choice == BackingChoice::Best { wanted.div_ceil(HUGETLB_PART_MIN) } else { 1 };
        let refused = match reserve_hugepages(wanted) {
            Ok((reservation, got)) if got >= least => return Ok((Backing::Hugetlb, got, Some(reservation))),
            Ok(_) => std::io::Error::from_raw_os_error(libc::ENOMEM),
            Err(error) => error,
        };
        if choice != BackingChoice::Best {
            return Err(MemError::System { call: "reserving hugepages", source: refused });
        }
    }
    let is_chosen =
        |backing: &Backing| choice == BackingChoice::Only(*backing) || is_allowed(*backing) && is_thp_granted(*backing);
    Ok(([Backing::Thp, Backing::Collapsed].into_iter().find(is_chosen).unwrap_or(Backing::Small), wanted, None))
}

fn reserve_hugepages(wanted: u32) -> std::io::Result<(HugepageReservation, u32)> {
    let mut reservation = HugepageReservation::new()?;
    let got = reservation.grow(wanted);
    Ok((reservation, got))
}
