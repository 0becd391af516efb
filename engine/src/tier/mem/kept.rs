//! Memory that the keeper holds: how it gets there, and how the next worker turns it into blocks and objects again. No
//! byte is copied or touched.

use super::arena::{ObjectSlot, SEGMENT_PAGES};
use super::backing::Backing;
use super::block::BlockMem;
use super::extent::{Extent, ExtentParts, bytes_of, pages_of};
use super::joined::{FilePart, JoinedFile};
use super::mapping::Mapping;
use super::memfd::{Memfd, SEALS_IMMUTABLE, bytes_allocated};
use super::memory::Memory;
use super::pages::Pages;
use super::pool::PagePool;
use super::slab::Slab;
use crate::warm_restart::{HeldMemfd, Keeper, Label, MemfdId, Record};
use citius_wire::units::PAGE_BYTES;
use rustix::fs::{self, FallocateFlags};
use std::cell::RefCell;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;

/// The slot number of a block that has a memfd of its own. That of a block in a joined file is its first page.
const NO_SLOT: u32 = u32::MAX;

impl Memory {
    /// Has the keeper hold the memfd. Returns its id and the slot in it; `None` if the process is out of descriptors.
    pub(crate) fn hold_in(&self, keeper: &Arc<Keeper>) -> Option<(MemfdId, u32)> {
        let (mut parts, slot) = match self {
            Self::Block(block) => (block.extent.parts_mut(), NO_SLOT),
            Self::Object(object) => (object.extent.parts_mut(), object.slot.number()),
            Self::Part(part) => return Some((part.file().hold_in(keeper)?, (part.offset() / PAGE_BYTES) as u32)),
        };
        if parts.held.is_none() {
            parts.held = Some(keeper.hold(parts.memfd.duplicate().ok()?));
        }
        parts.held.as_ref().map(|held| (held.id, slot))
    }

    /// The record in the keeper's catalog. It belongs to the memory, so it is erased before a slot or an extent is
    /// reused.
    pub(crate) fn record(&self) -> &RefCell<Option<Record>> {
        match self {
            Self::Block(block) => &block.record,
            Self::Object(object) => &object.record,
            Self::Part(part) => &part.record,
        }
    }
}

/// A block in a joined file of the previous worker.
pub(crate) struct KeptPart {
    pub(crate) file: Arc<JoinedFile>,
    pub(crate) label: Label,
    pub(crate) record: Record,
}

impl KeptPart {
    /// Returns its memory. A range that the file does not have is cut to nothing, and not returned.
    pub(crate) fn adopt(self, pool: &PagePool) -> Option<(Label, Memory)> {
        let start = self.label.slot as usize * PAGE_BYTES;
        let range = Some(start..start + self.label.length as usize).filter(|range| range.end <= self.file.length());
        let part = FilePart::new(pool, self.file, range.clone().unwrap_or_default());
        part.record.replace(Some(self.record));
        range.map(|_| (self.label, Memory::Part(part)))
    }
}

/// A memfd of the previous worker, with the blocks that stay in it.
pub(crate) struct KeptMemfd {
    fd: OwnedFd,
    held: HeldMemfd,
    is_sealed: bool,
    pages: Pages,
    /// One block, or any number of objects.
    blocks: Vec<(Label, Record)>,
}

impl KeptMemfd {
    /// Returns `None` if its pages cannot be mixed with those of `backing`.
    pub(crate) fn open(fd: OwnedFd, held: HeldMemfd, backing: Backing) -> Option<Self> {
        let pages = Pages::new((fs::fstat(&fd).ok()?.st_size as usize / PAGE_BYTES) as u32);
        let is_sealed = fs::fcntl_get_seals(&fd).ok()?.contains(SEALS_IMMUTABLE);
        (is_hugetlb(&fd) == (backing == Backing::Hugetlb)).then(|| Self {
            fd,
            held,
            is_sealed,
            pages,
            blocks: Vec::new(),
        })
    }

    pub(crate) fn page_count(&self) -> u32 {
        self.pages.present_count()
    }

    /// Whether this is a joined file, given one of its blocks. Slabs are never sealed.
    pub(crate) fn is_joined(&self, label: &Label) -> bool {
        self.is_sealed && label.slot != NO_SLOT
    }

    /// Maps a joined file if all of it fits into `pages_left`, and subtracts its pages.
    pub(crate) fn into_joined(self, backing: Backing, pages_left: &mut u32) -> Option<Arc<JoinedFile>> {
        let file = JoinedFile::open(self.fd, Some(self.held), backing).ok()?;
        *pages_left = pages_left.checked_sub(file.page_count())?;
        Some(Arc::new(file))
    }

    /// Adds a block if it fits into `pages_left`, and subtracts the pages that it needs.
    pub(crate) fn add(&mut self, label: Label, record: Record, pages_left: &mut u32) {
        let Some(mut pages) = self.pages_for(&label, &record).filter(|pages| !pages.is_empty()) else { return };
        pages.retain(|page| !self.pages.all_present(*page..page + 1));
        let Some(left) = pages_left.checked_sub(pages.len() as u32) else { return };
        *pages_left = left;
        for page in pages {
            self.pages.begin_change(page..page + 1);
            self.pages.finish_change(page..page + 1, true);
        }
        self.blocks.push((label, record));
    }

    /// The pages that a block needs; `None` if it cannot be in this memfd.
    fn pages_for(&self, label: &Label, record: &Record) -> Option<Vec<u32>> {
        let count = self.pages.count();
        if label.slot != NO_SLOT {
            let is_segment = count == SEGMENT_PAGES && !self.is_sealed && !self.is_one_block();
            return Some(
                ObjectSlot::from_number(0, label.slot, label.length as usize).filter(|_| is_segment)?.pages().collect(),
            );
        }
        if !self.blocks.is_empty() || pages_of(&(0..label.length as usize)).end > count {
            return None;
        }
        if self.is_sealed {
            return Some((0..count).collect());
        }
        let ranges = record.cached_ranges(label.length).into_iter();
        let mut pages: Vec<_> =
            ranges.flat_map(|range| pages_of(&(range.start as usize..range.end as usize))).collect();
        pages.dedup();
        Some(pages)
    }

    fn is_one_block(&self) -> bool {
        self.blocks.first().is_some_and(|(label, _)| label.slot == NO_SLOT)
    }

    /// Frees the pages that no block needs. Returns `None` if none is left, or if one is missing: touching it could
    /// kill the process.
    pub(crate) fn free_unused_pages(self) -> Option<Self> {
        let mut page = 0;
        while let Some(unused) = self.pages.first_absent(page..self.pages.count()) {
            let bytes = bytes_of(&unused);
            let mode = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
            fs::fallocate(&self.fd, mode, bytes.start, bytes.end - bytes.start).ok()?;
            page = unused.end;
        }
        let needed_bytes = bytes_of(&(0..self.page_count())).end;
        (needed_bytes > 0 && bytes_allocated(&self.fd).ok()? == needed_bytes).then_some(self)
    }

    /// Maps the memfd, and returns the memory of its blocks. From here on, they give its pages back to `pool`.
    fn adopt(self, pool: &PagePool, slab: &Slab) -> std::io::Result<Vec<(Label, Memory)>> {
        let is_one_block = self.is_one_block();
        let Self { fd, held, is_sealed, pages, blocks } = self;
        let memfd = Memfd::adopt(fd, pool.backing(), pages.count() as usize * PAGE_BYTES);
        let memfd = if is_sealed { memfd.reopen_read_only()? } else { memfd };
        let map = if is_sealed { Mapping::read_only(&memfd)? } else { Mapping::writable(&memfd)? };
        let extent =
            Extent::new(Rc::clone(pool.core()), ExtentParts { memfd, map: Some(map), pages, held: Some(held) });
        let segment = (!is_one_block).then(|| slab.adopt_segment(Rc::clone(&extent)));
        let adopt = |(label, record): (Label, Record)| {
            let length = label.length as usize;
            let memory = match segment {
                Some(segment) => {
                    Memory::Object(slab.adopt_object(ObjectSlot::from_number(segment, label.slot, length)?, length)?)
                }
                None => Memory::Block(BlockMem::adopt(Rc::clone(&extent), length, is_sealed)),
            };
            memory.record().replace(Some(record));
            Some((label, memory))
        };
        Ok(blocks.into_iter().filter_map(adopt).collect())
    }
}

impl PagePool {
    /// Adds `pages` pages that the previous worker has allocated, and returns the memory of the blocks in `memfds`. The
    /// pages that are not in these become free.
    pub(crate) fn adopt(&self, slab: &Slab, memfds: Vec<KeptMemfd>, pages: u32) -> Vec<(Label, Memory)> {
        self.core().add_used(pages);
        let mut blocks = Vec::new();
        let mut pages_unused = pages;
        for memfd in memfds {
            let count = memfd.page_count();
            match memfd.adopt(self, slab) {
                Ok(adopted) => {
                    blocks.extend(adopted);
                    pages_unused -= count;
                }
                Err(error) => tracing::warn!(%error, "cannot map memory of the previous worker"),
            }
        }
        self.core().begin_return(pages_unused);
        self.core().finish_return(pages_unused);
        blocks
    }
}

/// The pages that a memfd has taken from the system's hugepage pool.
pub(crate) fn hugepages_in(memfd: &OwnedFd) -> u32 {
    if is_hugetlb(memfd) { bytes_allocated(memfd).map_or(0, |bytes| (bytes / PAGE_BYTES as u64) as u32) } else { 0 }
}

fn is_hugetlb(memfd: &OwnedFd) -> bool {
    fs::fstatfs(memfd).is_ok_and(|stat| stat.f_type as u32 == libc::HUGETLBFS_MAGIC as u32)
}
