//! A working set: a mapped memfd, fully allocated, whose content depends on the position.

#![allow(unsafe_code)]

use anyhow::{Context as _, Result};
use citius_bench::Content;
use clap::ValueEnum;
use core::fmt;
use memmap2::{MmapMut, MmapOptions};
use rustix::fs::{FallocateFlags, MemfdFlags, fallocate, ftruncate, memfd_create};
use std::ops::Deref;

/// Size of the hugepages in use.
pub(crate) const HUGEPAGE_BYTES: usize = 2 << 20;

/// The kind of page that a working set uses.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum PageKind {
    /// 2 MiB pages from the hugepage pool.
    Hugetlb,
    /// Ordinary pages.
    Small,
}

impl PageKind {
    /// The name used on the command line.
    pub(crate) const fn name(self) -> &'static str {
        match self {
            Self::Hugetlb => "hugetlb",
            Self::Small => "small",
        }
    }
}

impl fmt::Display for PageKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Mapped memory, written once by [`WorkingSet::new`] and then only read. No other process has the memfd.
#[derive(Debug)]
pub(crate) struct WorkingSet(MmapMut);

impl WorkingSet {
    /// Allocates, maps and fills a working set.
    pub(crate) fn new(bytes: usize, pages: PageKind) -> Result<Self> {
        let flags = match pages {
            PageKind::Hugetlb => MemfdFlags::CLOEXEC | MemfdFlags::HUGETLB | MemfdFlags::HUGE_2MB,
            PageKind::Small => MemfdFlags::CLOEXEC,
        };
        let what = || format!("a working set of {bytes} bytes in {pages} pages");
        let memory = memfd_create("citius-perf", flags).with_context(what)?;
        ftruncate(&memory, bytes as u64).with_context(what)?;
        // If there are too few pages, this fails. Otherwise the first access to a missing page would raise a signal.
        fallocate(&memory, FallocateFlags::empty(), 0, bytes as u64).with_context(what)?;
        // SAFETY: nothing else refers to the memfd, so nothing else changes it.
        let mut set = unsafe { MmapOptions::new().populate().map_mut(&memory) }.with_context(what)?;
        Content(0).fill(&mut set, 0);
        Ok(Self(set))
    }
}

impl Deref for WorkingSet {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_word_matches_its_position() {
        let set = WorkingSet::new(HUGEPAGE_BYTES, PageKind::Small).unwrap();
        assert_eq!(set.len(), HUGEPAGE_BYTES);
        assert!(Content(0).matches(&set, 0));
    }

    #[test]
    fn reports_a_size_that_cannot_be_allocated() {
        // Longer than any file can be. A size that merely exceeds the memory would first use up all of it.
        let error = WorkingSet::new(usize::MAX & !(HUGEPAGE_BYTES - 1), PageKind::Small).unwrap_err();
        assert!(error.to_string().contains("working set"), "{error:#}");
    }
}
