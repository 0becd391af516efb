//! Short blocks, packed as objects into shared memfds. One memfd for each would exhaust descriptors, and waste the rest
//! of its last page.
//!
//! Each object has consecutive addresses in a segment. A page is allocated with the first object that touches it, and
//! freed with the last. Segments are never exported to clients. An object that a client wants to map first moves to a
//! memfd of its own; this is the only copy that a map may cost.

use super::arena::{Arena, ObjectSlot, PageId, SEGMENT_PAGES};
use super::error::MemError;
use super::extent::Extent;
use super::pool::PagePool;
use super::range_lock::{RangeLock, RangeLocks};
use crate::io_queue::{Span, SpanMut};
use crate::warm_restart::Record;
use citius_wire::units::PAGE_BYTES;
use core::ops::Range;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::io;
use std::rc::Rc;

/// Segments of one shard: room for 1 TiB of objects. Each needs a descriptor and a mapping.
const SEGMENTS_MAX: usize = 1024;
/// A compaction is worth its time if it frees one in this many pages of the slab.
const COMPACTION_PART: usize = 16;
/// Pages that one compaction empties, which bounds its time.
const COMPACTION_PAGES_MAX: usize = 64;

/// The small objects of one shard. A clone is the same slab.
#[derive(Clone)]
pub struct Slab {
    core: Rc<SlabCore>,
}

struct SlabCore {
    pool: PagePool,
    arena: RefCell<Arena>,
    /// Indexed by the segment number of the arena.
    extents: RefCell<Vec<Option<Rc<Extent>>>>,
    /// Bytes that must be freed before the next compaction, because the last one was in vain.
    compaction_pause_bytes: Cell<usize>,
}

/// Contents of a slab.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SlabUsage {
    /// Number of objects.
    pub objects: usize,
    /// Number of memfds.
    pub segments: usize,
    /// Number of allocated pages.
    pub pages: u32,
}

impl Slab {
    /// An empty slab that takes its pages from `pool`.
    pub fn new(pool: PagePool) -> Self {
        Self {
            core: Rc::new(SlabCore {
                pool,
                arena: RefCell::default(),
                extents: RefCell::default(),
                compaction_pause_bytes: Cell::default(),
            }),
        }
    }

    /// Allocates memory for an object of `length` bytes. It may contain old bytes of another object.
    ///
    /// # Errors
    /// As [`BlockMem::allocate`](super::BlockMem::allocate), and if there are too many segments.
    ///
    /// # Panics
    /// If `length` is not below [`PACKED_BYTES_MAX`](citius_wire::units::PACKED_BYTES_MAX).
    pub async fn object(&self, length: usize) -> Result<Rc<SlabObject>, MemError> {
        let slot = self.core.allocate_slot(length)?;
        let object = self.object_in(slot, length);
        // The allocation holds the object, so its slot cannot be reused while its pages are being allocated.
        object.extent.ensure_present(slot.pages(), Rc::clone(&object) as _).await?;
        Ok(object)
    }

    /// Adds a segment of the previous worker, and returns its number.
    pub(super) fn adopt_segment(&self, extent: Rc<Extent>) -> u32 {
        self.core.add_segment(&mut self.core.arena.borrow_mut(), extent)
    }

    /// The object in a slot of an adopted segment; `None` if the slot overlaps another.
    pub(super) fn adopt_object(&self, slot: ObjectSlot, length: usize) -> Option<Rc<SlabObject>> {
        let is_claimed = self.core.arena.borrow_mut().claim(slot);
        is_claimed.then(|| self.object_in(slot, length))
    }

    fn object_in(&self, slot: ObjectSlot, length: usize) -> Rc<SlabObject> {
        let core = Rc::clone(&self.core);
        let extent = self.core.extent(slot.segment);
        Rc::new(SlabObject {
            record: RefCell::default(),
            core,
            extent,
            slot,
            length,
            range_locks: RangeLocks::default(),
        })
    }

    /// Chooses pages to empty. `None` if too few can be freed that way.
    pub fn plan_compaction(&self) -> Option<Compaction> {
        let mut arena = self.core.arena.borrow_mut();
        let page_count = arena.page_count();
        let wasted = arena.wasted_pages();
        if wasted <= page_count / COMPACTION_PART || self.core.compaction_pause_bytes.get() > 0 {
            return None;
        }
        let pages = arena.sparsest_pages(wasted.min(COMPACTION_PAGES_MAX));
        let fillers =
            pages.iter().flat_map(|page| arena.claim_holes(*page)).map(|slot| self.object_in(slot, 0)).collect();
        Some(Compaction { slab: self.clone(), pages, fillers, page_count })
    }

    /// The current contents.
    pub fn usage(&self) -> SlabUsage {
        let arena = self.core.arena.borrow();
        let extents = self.core.extents.borrow();
        let pages = extents.iter().flatten().map(|extent| extent.parts().pages.present_count()).sum();
        SlabUsage { objects: arena.object_count(), segments: arena.segment_count(), pages }
    }
}

/// Pages of a slab that are to be emptied.
pub struct Compaction {
    slab: Slab,
    pages: BTreeSet<PageId>,
    /// Keep the copies out of these pages.
    fillers: Vec<Rc<SlabObject>>,
    /// The number of pages that the whole slab had at the beginning.
    page_count: usize,
}

impl Compaction {
    /// Copies an object out of these pages. `None` if it is elsewhere, if anybody else refers to it, or if it fits no
    /// hole.
    pub fn relocate(&self, object: &Rc<SlabObject>) -> Option<Rc<SlabObject>> {
        if !object.slot.page_ids().any(|page| self.pages.contains(&page)) || Rc::strong_count(object) > 1 {
            return None;
        }
        let slot = object.core.arena.borrow_mut().allocate_in_hole(object.length)?;
        let copy = self.slab.object_in(slot, object.length);
        let all = 0..object.length;
        if !copy.extent.parts().pages.all_present(slot.pages()) {
            return None;
        }
        let from = object.span(all.clone());
        // SAFETY: a writer of the object would have a reference to it.
        copy.span_mut(all).ok()?.bytes_mut().copy_from_slice(unsafe { from.bytes() });
        Some(copy)
    }

    /// Call this when the relocated objects are dropped. Returns whether that has freed a page.
    pub fn finish(self) -> bool {
        drop(self.fillers);
        let has_freed = self.slab.core.arena.borrow().page_count() < self.page_count;
        if !has_freed {
            self.slab.core.compaction_pause_bytes.set(self.page_count / (2 * COMPACTION_PART) * PAGE_BYTES);
        }
        has_freed
    }
}

impl SlabCore {
    fn allocate_slot(&self, length: usize) -> Result<ObjectSlot, MemError> {
        let mut arena = self.arena.borrow_mut();
        if let Some(slot) = arena.allocate(length) {
            return Ok(slot);
        }
        if arena.segment_count() >= SEGMENTS_MAX {
            let source = io::Error::from_raw_os_error(libc::ENOSPC);
            return Err(MemError::System { call: "adding a slab segment", source });
        }
        let extent = self.pool.core().extent(SEGMENT_PAGES)?;
        self.add_segment(&mut arena, extent);
        Ok(arena.allocate(length).expect("an empty segment has room for any object"))
    }

    fn add_segment(&self, arena: &mut Arena, extent: Rc<Extent>) -> u32 {
        let segment = arena.add_segment() as usize;
        let mut extents = self.extents.borrow_mut();
        if segment == extents.len() {
            extents.push(None);
        }
        extents[segment] = Some(extent);
        segment as u32
    }

    fn extent(&self, segment: u32) -> Rc<Extent> {
        Rc::clone(self.extents.borrow()[segment as usize].as_ref().expect("an allocated slot has a segment"))
    }
}

/// The memory of a small object. Whoever uses the bytes must hold an `Rc` of it.
pub struct SlabObject {
    pub(super) record: RefCell<Option<Record>>,
    core: Rc<SlabCore>,
    pub(super) extent: Rc<Extent>,
    pub(super) slot: ObjectSlot,
    length: usize,
    range_locks: RangeLocks,
}

impl SlabObject {
    /// Length of the object in bytes.
    pub fn length(&self) -> usize {
        self.length
    }

    /// Bytes of allocated memory: the size of its slot.
    pub fn bytes_allocated(&self) -> u64 {
        self.slot.bytes().len() as u64
    }

    /// The bytes at `range`, for sending or verifying.
    ///
    /// # Panics
    /// If `range` is not within the object.
    pub fn span(self: &Rc<Self>, range: Range<usize>) -> Span {
        self.extent.span(self.within_segment(&range), Rc::clone(self) as _)
    }

    /// Exclusive access to the bytes at `range`, until the last part of the span is dropped.
    ///
    /// # Errors
    /// [`MemError::Busy`] if a part of the range is being written.
    ///
    /// # Panics
    /// If `range` is not within the object.
    pub fn span_mut(self: &Rc<Self>, range: Range<usize>) -> Result<SpanMut, MemError> {
        let start = self.extent.address(&self.within_segment(&range));
        let lock = RangeLock::new(self, |object| &object.range_locks, range.clone())?;
        // SAFETY: the pages are present and writable while the range lock holds the object. The lock excludes other
        // writers, and users of a `Span` must read only valid bytes.
        Ok(unsafe { SpanMut::new(start, range.end - range.start, lock) })
    }

    fn within_segment(&self, range: &Range<usize>) -> Range<usize> {
        assert!(range.start <= range.end && range.end <= self.length, "bytes {range:?} of {}", self.length);
        let start = self.slot.bytes().start;
        start + range.start..start + range.end
    }
}

impl Drop for SlabObject {
    fn drop(&mut self) {
        let freed = self.core.arena.borrow_mut().free(self.slot);
        self.core.compaction_pause_bytes.update(|bytes| bytes.saturating_sub(self.length));
        for page in freed.idle_pages {
            // The page is absent if its allocation failed, and changing if it is still being freed after an earlier
            // object.
            let is_present = self.extent.parts().pages.all_present(page..page + 1);
            if is_present {
                self.extent.release(page..page + 1);
            }
        }
        let mut arena = self.core.arena.borrow_mut();
        if freed.is_segment_empty && arena.segment_count() > 1 {
            arena.remove_segment(self.slot.segment);
            self.core.extents.borrow_mut()[self.slot.segment as usize] = None;
        }
    }
}
