//! Reserves the hugepages that a worker does not use yet.
//!
//! Any process may take unreserved pages from the system's pool. So each worker has a hugepage memfd in which nothing
//! is allocated. Mapping a part of it *reserves* its pages: the kernel gives them to no other process. The reservation
//! stays with the file when the mapping is removed. Shrinking the file releases reservations, so a page moves to a
//! block by shrinking this file by one page and allocating one page in the block's memfd.
//!
//! Rejected: allocating the pages in this file. It guarantees no more, but zeroes every page at start and again when a
//! block takes it. That delays the start of a worker by seconds per 10 GiB, instead of microseconds.

use super::backing::Backing;
use super::memfd::Memfd;
use citius_wire::units::PAGE_BYTES;
use rustix::fs::ftruncate;
use rustix::mm::{MapFlags, ProtFlags, mmap, munmap};
use std::io;
use std::os::fd::OwnedFd;

/// The reserved hugepages of one worker.
#[derive(Debug)]
pub(super) struct HugepageReservation {
    memfd: OwnedFd,
    pages: u32,
}

impl HugepageReservation {
    /// An empty reservation.
    pub(super) fn new() -> io::Result<Self> {
        Ok(Self { memfd: Memfd::create_growable(Backing::Hugetlb, "citius-reservation")?.duplicate()?, pages: 0 })
    }

    /// Reserves up to `wanted` more pages, and returns how many the system could reserve.
    pub(super) fn grow(&mut self, wanted: u32) -> u32 {
        let mut got = 0;
        let mut step = wanted;
        while step > 0 && got < wanted {
            if self.reserve(step).is_ok() {
                got += step;
                step = step.min(wanted - got);
            } else {
                step /= 2;
            }
        }
        got
    }

    /// Releases the reservation of `pages` pages. The caller must allocate them for a block at once.
    ///
    /// # Panics
    /// If fewer pages are reserved.
    pub(super) fn shrink(&mut self, pages: u32) -> io::Result<()> {
        let left = self.pages.checked_sub(pages).expect("the pool takes at most the reserved pages");
        ftruncate(&self.memfd, u64::from(left) * PAGE_BYTES as u64)?;
        self.pages = left;
        Ok(())
    }

    fn reserve(&mut self, pages: u32) -> io::Result<()> {
        let start = u64::from(self.pages) * PAGE_BYTES as u64;
        let bytes = pages as usize * PAGE_BYTES;
        ftruncate(&self.memfd, start + bytes as u64)?;
        let protection = ProtFlags::READ | ProtFlags::WRITE;
        // SAFETY: the kernel chooses the address, and nothing is ever touched through it.
        let mapped = unsafe { mmap(core::ptr::null_mut(), bytes, protection, MapFlags::SHARED, &self.memfd, start) };
        match mapped {
            Ok(address) => {
                // SAFETY: the range mapped above, to which nothing refers.
                unsafe { munmap(address, bytes)? };
                self.pages += pages;
                Ok(())
            }
            Err(error) => {
                ftruncate(&self.memfd, start)?;
                Err(error.into())
            }
        }
    }
}
