//! The allocator for slots in slab segments. Pure bookkeeping: it never touches memory.
//!
//! ```text
//! segment  | page 0   | page 1   | page 2   | page 3   | ...      SEGMENT_PAGES pages of address space
//! slots     aaabb..cccccccccdd...   (idle)    ....eee...          whole units; a slot may cross pages
//! ```
//! An object takes the smallest hole that fits, and idle pages only if none does. Size classes were rejected: each
//! keeps a page partly empty, and it takes more than a hundred of them to waste less than a tenth of a slot.
//!
//! Invariant: each unit of a page that is not idle is in one slot or one hole, and holes do not touch each other.

use citius_wire::units::{PACKED_BYTES_MAX, PAGE_BYTES};
use core::ops::Range;
use std::collections::{BTreeMap, BTreeSet};

/// Slots are multiples of this. Whole sectors would add a quarter to an object of 16 KiB and one byte.
const UNIT_BYTES: usize = 1 << 10;
/// Pages of address space in a segment.
pub(super) const SEGMENT_PAGES: u32 = 512;
const PAGE_UNITS: u32 = (PAGE_BYTES / UNIT_BYTES) as u32;

/// The location of an object, or of a hole. Ordered by size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ObjectSlot {
    units: u32,
    pub(super) segment: u32,
    start: u32,
}

fn units_for(length: usize) -> u32 {
    assert!(length < PACKED_BYTES_MAX, "an object of {length} bytes belongs in a block");
    length.div_ceil(UNIT_BYTES).max(1) as u32
}

impl ObjectSlot {
    fn new(segment: u32, units: Range<u32>) -> Self {
        Self { units: units.len() as u32, segment, start: units.start }
    }

    fn end(self) -> u32 {
        self.start + self.units
    }

    /// Identifies the slot within its segment, together with the length of its object.
    pub(super) fn number(self) -> u32 {
        self.start
    }

    /// The inverse of [`ObjectSlot::number`]; `None` if there is no such slot.
    pub(super) fn from_number(segment: u32, start: u32, length: usize) -> Option<Self> {
        let units = (length < PACKED_BYTES_MAX).then(|| units_for(length))?;
        (start <= SEGMENT_PAGES * PAGE_UNITS - units).then_some(Self { units, segment, start })
    }

    /// Byte range of the slot within its segment.
    pub(super) fn bytes(self) -> Range<usize> {
        self.start as usize * UNIT_BYTES..self.end() as usize * UNIT_BYTES
    }

    /// Pages that the slot touches, within its segment.
    pub(super) fn pages(self) -> Range<u32> {
        self.start / PAGE_UNITS..self.end().div_ceil(PAGE_UNITS)
    }

    pub(super) fn page_ids(self) -> impl Iterator<Item = PageId> {
        self.pages().map(move |index| PageId { segment: self.segment, index })
    }

    fn part_in(self, page: PageId) -> Self {
        Self::new(self.segment, self.start.max(page.whole().start)..self.end().min(page.whole().end()))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PageId {
    segment: u32,
    index: u32,
}

impl PageId {
    fn whole(self) -> ObjectSlot {
        ObjectSlot { units: PAGE_UNITS, segment: self.segment, start: self.index * PAGE_UNITS }
    }
}

/// Memory that became unused when a slot was freed.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct FreedSlot {
    /// Pages that no live slot touches any more.
    pub(super) idle_pages: Vec<u32>,
    /// Whether the segment has no object left.
    pub(super) is_segment_empty: bool,
}

#[derive(Default)]
pub(super) struct Arena {
    segments: Vec<Option<Segment>>,
    holes: Holes,
}

struct Segment {
    /// The units of each page that are in slots; 0 if it is idle.
    used: Vec<u32>,
    idle_pages: u32,
    objects: u32,
}

#[derive(Default)]
struct Holes {
    /// By segment and start.
    by_address: BTreeMap<(u32, u32), ObjectSlot>,
    by_size: BTreeSet<ObjectSlot>,
    units: u64,
}

impl Holes {
    fn at(&self, segment: u32, unit: u32) -> Option<ObjectSlot> {
        let (_, hole) = self.by_address.range((segment, 0)..=(segment, unit)).next_back()?;
        (unit < hole.end()).then_some(*hole)
    }

    /// Units that are in no hole, together with the holes on both sides.
    fn widen(&self, slot: ObjectSlot) -> ObjectSlot {
        let before = slot.start.checked_sub(1).and_then(|unit| self.at(slot.segment, unit));
        ObjectSlot::new(
            slot.segment,
            before.unwrap_or(slot).start..self.at(slot.segment, slot.end()).unwrap_or(slot).end(),
        )
    }

    fn add(&mut self, slot: ObjectSlot) {
        let hole = self.widen(slot);
        self.remove_at(slot.segment, hole.start);
        self.remove_at(slot.segment, slot.end());
        self.insert(hole);
    }

    /// Takes units out of their hole. Returns false if they are not in one.
    fn cut_out(&mut self, slot: ObjectSlot) -> bool {
        let Some(hole) = self.at(slot.segment, slot.start).filter(|hole| slot.end() <= hole.end()) else {
            return false;
        };
        self.remove_at(hole.segment, hole.start);
        for rest in [hole.start..slot.start, slot.end()..hole.end()].into_iter().filter(|rest| !rest.is_empty()) {
            self.insert(ObjectSlot::new(hole.segment, rest));
        }
        true
    }

    fn insert(&mut self, hole: ObjectSlot) {
        self.by_address.insert((hole.segment, hole.start), hole);
        self.by_size.insert(hole);
        self.units += u64::from(hole.units);
    }

    fn remove_at(&mut self, segment: u32, start: u32) {
        if let Some(hole) = self.by_address.remove(&(segment, start)) {
            self.by_size.remove(&hole);
            self.units -= u64::from(hole.units);
        }
    }
}

impl Arena {
    /// Allocates a slot for an object. Returns `None` if a segment must be added first.
    pub(super) fn allocate(&mut self, length: usize) -> Option<ObjectSlot> {
        self.allocate_in_hole(length).or_else(|| self.find_idle(units_for(length)).filter(|slot| self.claim(*slot)))
    }

    /// Allocates a slot that needs no further page.
    pub(super) fn allocate_in_hole(&mut self, length: usize) -> Option<ObjectSlot> {
        let units = units_for(length);
        let slot = ObjectSlot { units, ..*self.holes.by_size.range(ObjectSlot::new(0, 0..units)..).next()? };
        self.claim(slot).then_some(slot)
    }

    /// The first idle pages that have room, together with the holes beside them.
    fn find_idle(&self, units: u32) -> Option<ObjectSlot> {
        self.numbered_segments().filter(|(_, segment)| segment.idle_pages > 0).find_map(
            |(segment, Segment { used, .. })| {
                let mut end = 0;
                used.chunk_by(|a, b| (*a == 0) == (*b == 0)).find_map(|pages| {
                    let run = ObjectSlot { units: pages.len() as u32 * PAGE_UNITS, segment, start: end };
                    end = run.end();
                    let room = (pages[0] == 0).then(|| self.holes.widen(run))?;
                    (room.units >= units).then_some(ObjectSlot { units, ..room })
                })
            },
        )
    }

    /// Allocates a given slot. Returns false if it overlaps another.
    pub(super) fn claim(&mut self, slot: ObjectSlot) -> bool {
        let segment = self.segments[slot.segment as usize].as_mut().expect("a slot is in a segment");
        for page in slot.page_ids().filter(|page| segment.used[page.index as usize] == 0) {
            self.holes.add(page.whole());
            segment.idle_pages -= 1;
        }
        if !self.holes.cut_out(slot) {
            self.retire_unused_pages(slot);
            return false;
        }
        slot.page_ids().for_each(|page| segment.used[page.index as usize] += slot.part_in(page).units);
        segment.objects += 1;
        true
    }

    pub(super) fn free(&mut self, slot: ObjectSlot) -> FreedSlot {
        assert!(self.holes.at(slot.segment, slot.start).is_none(), "{slot:?} is freed twice");
        let segment = self.segments[slot.segment as usize].as_mut().expect("a slot is in a segment");
        slot.page_ids().for_each(|page| segment.used[page.index as usize] -= slot.part_in(page).units);
        segment.objects -= 1;
        self.holes.add(slot);
        FreedSlot { is_segment_empty: segment.objects == 0, idle_pages: self.retire_unused_pages(slot) }
    }

    fn retire_unused_pages(&mut self, slot: ObjectSlot) -> Vec<u32> {
        let segment = self.segments[slot.segment as usize].as_mut().expect("a slot is in a segment");
        let unused: Vec<_> =
            slot.page_ids().filter(|page| self.holes.cut_out(page.whole())).map(|page| page.index).collect();
        segment.idle_pages += unused.len() as u32;
        unused
    }

    /// The pages that are not idle.
    pub(super) fn page_count(&self) -> usize {
        self.segments.iter().flatten().map(|segment| (SEGMENT_PAGES - segment.idle_pages) as usize).sum()
    }

    /// The size of all holes together, in whole pages.
    pub(super) fn wasted_pages(&self) -> usize {
        (self.holes.units / u64::from(PAGE_UNITS)) as usize
    }

    pub(super) fn sparsest_pages(&self, count: usize) -> BTreeSet<PageId> {
        let mut pages = Vec::new();
        for (segment, Segment { used, .. }) in self.numbered_segments() {
            pages.extend(
                (0..).zip(used).filter(|(_, used)| **used > 0).map(|(index, used)| (used, PageId { segment, index })),
            );
        }
        pages.sort_unstable();
        pages.into_iter().take(count).map(|(_, page)| page).collect()
    }

    /// Allocates all that is free in a page.
    pub(super) fn claim_holes(&mut self, page: PageId) -> Vec<ObjectSlot> {
        let holes = self.holes.by_address.range((page.segment, 0)..(page.segment, page.whole().end())).rev();
        let mut slots: Vec<_> = holes.map(|(_, hole)| hole.part_in(page)).take_while(|part| part.units > 0).collect();
        slots.retain(|slot| self.claim(*slot));
        slots
    }

    /// Adds a segment and returns its number.
    pub(super) fn add_segment(&mut self) -> u32 {
        let at = self.segments.iter().position(Option::is_none).unwrap_or(self.segments.len());
        self.segments.resize_with(self.segments.len().max(at + 1), || None);
        self.segments[at] =
            Some(Segment { used: vec![0; SEGMENT_PAGES as usize], idle_pages: SEGMENT_PAGES, objects: 0 });
        at as u32
    }

    pub(super) fn remove_segment(&mut self, segment: u32) {
        let removed = self.segments[segment as usize].take().expect("only existing segments are removed");
        assert_eq!(removed.objects, 0, "only empty segments are removed");
    }

    pub(super) fn segment_count(&self) -> usize {
        self.segments.iter().flatten().count()
    }

    pub(super) fn object_count(&self) -> usize {
        self.segments.iter().flatten().map(|segment| segment.objects as usize).sum()
    }

    fn numbered_segments(&self) -> impl Iterator<Item = (u32, &Segment)> {
        (0..).zip(&self.segments).filter_map(|(number, segment)| Some((number, segment.as_ref()?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn allocate(arena: &mut Arena, length: usize) -> ObjectSlot {
        arena.allocate(length).unwrap_or_else(|| {
            arena.add_segment();
            arena.allocate(length).unwrap()
        })
    }

    /// Compares with the simplest model: a list of slots.
    fn validate(arena: &Arena, live: &[ObjectSlot]) {
        let mut all: Vec<_> = live.iter().chain(&arena.holes.by_size).collect();
        all.sort_by_key(|slot| (slot.segment, slot.start));
        assert!(all.is_sorted_by(|a, b| (a.segment, a.end()) <= (b.segment, b.start)), "overlap");
        assert!(arena.holes.by_size.iter().all(|hole| arena.holes.widen(*hole) == *hole), "holes touch");
        let pages: BTreeSet<_> = live.iter().flat_map(|slot| slot.page_ids()).collect();
        assert_eq!(all.iter().map(|slot| slot.bytes().len()).sum::<usize>(), pages.len() * PAGE_BYTES);
        assert_eq!((arena.page_count(), arena.object_count()), (pages.len(), live.len()));
    }

    #[test]
    fn objects_of_one_size_leave_no_gaps() {
        for length in [4096, 16 << 10, 41_000, 300_000, 1_100_000, 2_200_000, PACKED_BYTES_MAX - 1] {
            let mut arena = Arena::default();
            let count = (100 << 20) / length;
            let bytes: usize = (0..count).map(|_| allocate(&mut arena, length).bytes().len()).sum();
            assert_eq!(
                (bytes / count, arena.page_count()),
                (length.next_multiple_of(UNIT_BYTES), bytes.div_ceil(PAGE_BYTES))
            );
        }
    }

    #[test]
    fn no_block_from_16_kib_on_takes_a_tenth_more_than_its_length() {
        let mut arena = Arena::default();
        for length in (16 << 10..80 << 20).step_by(4 << 10).flat_map(|length| [length, length + 1]) {
            let bytes = if citius_wire::units::is_packed(length) {
                let slot = allocate(&mut arena, length);
                arena.free(slot);
                slot.bytes().len()
            } else {
                length.next_multiple_of(PAGE_BYTES)
            };
            assert!(bytes * 10 <= length * 11, "{length} bytes take {bytes}");
        }
    }

    #[test]
    fn objects_of_all_sizes_that_replace_each_other_waste_less_than_a_tenth() {
        let mut arena = Arena::default();
        let mut live = Vec::new();
        let mut state = 1_usize;
        let mut random = |below: usize| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 33) % below
        };
        for _ in 0..20_000 {
            live.push(allocate(&mut arena, (16 << 10) + random(PAGE_BYTES)));
            while arena.page_count() > 1000 {
                arena.free(live.swap_remove(random(live.len())));
            }
        }
        assert!(arena.wasted_pages() < 90, "{}", arena.wasted_pages());
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn slots_never_overlap(steps in prop::collection::vec((0..6, 0..PACKED_BYTES_MAX, any::<prop::sample::Index>()), 1..300)) {
            let mut arena = Arena::default();
            let mut live = Vec::new();
            for (kind, bytes, which) in steps {
                if kind < 3 || live.is_empty() {
                    live.push(allocate(&mut arena, bytes >> (4 * kind)));
                } else if kind == 3 {
                    arena.sparsest_pages(1).into_iter().for_each(|page| live.extend(arena.claim_holes(page)));
                } else {
                    let slot = live.swap_remove(which.index(live.len()));
                    let mates: Vec<_> = live.iter().filter(|other| other.segment == slot.segment).collect();
                    let idle: Vec<u32> = slot.pages().filter(|page| !mates.iter().any(|mate| mate.pages().contains(page))).collect();
                    prop_assert_eq!(arena.free(slot), FreedSlot { idle_pages: idle, is_segment_empty: mates.is_empty() });
                }
                validate(&arena, &live);
            }
            // The next worker gets the same slots from their numbers.
            let mut adopted = Arena::default();
            while adopted.segment_count() < arena.segment_count() {
                adopted.add_segment();
            }
            for &slot in &live {
                let from_number = |length| ObjectSlot::from_number(slot.segment, slot.number(), length);
                prop_assert_eq!(from_number(slot.bytes().len() - 1), Some(slot));
                prop_assert!(
                    adopted.claim(slot) && !from_number(PACKED_BYTES_MAX - 1).is_some_and(|other| adopted.claim(other))
                );
            }
            validate(&adopted, &live);
        }
    }
}
