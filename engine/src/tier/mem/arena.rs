//! The allocator for slots in slab segments. Pure bookkeeping: it never touches memory.
//!
//! ```text
//! segment  |p0|p1|p2|p3|p4|p5|...                 SEGMENT_PAGES pages of address space
//! runs      [  4 KiB  ][ 2.5 MiB       ]           each of one size class, on whole pages
//! slots     ssssss....  s      s                   slot i at i * class bytes; may cross pages within its run
//! ```
//!
//! Invariants:
//! - Runs do not overlap.
//! - The count of a page is the number of live slots that touch it.
//! - A run with a free slot is in the open list of its class exactly once.
//! - A run without live slots does not exist.

use super::size_class::{CLASSES, OBJECT_BYTES_MAX, RUN_SLOTS_MAX, SizeClass};
use citius_wire::units::PAGE_BYTES;
use core::ops::Range;

/// Pages of address space in a segment.
pub(super) const SEGMENT_PAGES: u32 = 512;

const WORDS: usize = RUN_SLOTS_MAX / u64::BITS as usize;

/// The location of an object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ObjectSlot {
    pub(super) segment: u32,
    run_page: u32,
    index: u16,
    class: SizeClass,
}

impl ObjectSlot {
    pub(super) fn run(self) -> RunId {
        RunId { segment: self.segment, page: self.run_page }
    }

    /// Identifies the slot within its segment, together with the length of its object.
    pub(super) fn number(self) -> u32 {
        self.run_page * RUN_SLOTS_MAX as u32 + u32::from(self.index)
    }

    /// The inverse of [`ObjectSlot::number`]; `None` if there is no such slot.
    pub(super) fn from_number(segment: u32, number: u32, length: usize) -> Option<Self> {
        let class = (length < OBJECT_BYTES_MAX).then(|| SizeClass::of(length))?;
        let (run_page, index) = (number / RUN_SLOTS_MAX as u32, (number % RUN_SLOTS_MAX as u32) as u16);
        let exists = run_page + class.run_pages() <= SEGMENT_PAGES && index < class.run_slots();
        exists.then_some(Self { segment, run_page, index, class })
    }

    /// Byte range of the slot within its segment.
    pub(super) fn bytes(self) -> Range<usize> {
        let start = self.run_page as usize * PAGE_BYTES + usize::from(self.index) * self.class.bytes();
        start..start + self.class.bytes()
    }

    /// Pages that the slot touches, within its segment.
    pub(super) fn pages(self) -> Range<u32> {
        let bytes = self.bytes();
        (bytes.start / PAGE_BYTES) as u32..bytes.end.div_ceil(PAGE_BYTES) as u32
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

pub(super) struct Arena {
    segments: Vec<Option<Segment>>,
    open: [Vec<RunId>; CLASSES],
}

impl Default for Arena {
    fn default() -> Self {
        Self { segments: Vec::new(), open: [const { Vec::new() }; CLASSES] }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct RunId {
    segment: u32,
    page: u32,
}

struct Segment {
    /// Indexed by the first page of the run.
    runs: Vec<Option<Box<Run>>>,
    /// Pages of address space that belong to a run.
    taken: Vec<bool>,
    /// Number of live slots that touch each page.
    live: Vec<u16>,
    objects: u32,
}

struct Run {
    class: SizeClass,
    used: [u64; WORDS],
    live: u16,
    /// Position in the list of open runs, while the run has a free slot.
    open_at: Option<u32>,
}

impl Arena {
    /// Allocates a slot for an object of a size class. Returns `None` if a segment must be added first.
    pub(super) fn allocate(&mut self, class: SizeClass) -> Option<ObjectSlot> {
        let id = match self.open[class.index()].last() {
            Some(id) => *id,
            None => self.open_run(class)?,
        };
        let index = first_free(&self.run_mut(id).used);
        let slot = ObjectSlot { segment: id.segment, run_page: id.page, index, class };
        assert!(self.claim(slot), "a run is listed under its own class");
        Some(slot)
    }

    /// Allocates a given slot. Returns false if it is in use, or if its run would overlap another.
    pub(super) fn claim(&mut self, slot: ObjectSlot) -> bool {
        let id = RunId { segment: slot.segment, page: slot.run_page };
        if !self.segment_mut(id).taken[run_range(id.page, slot.class)].contains(&true) {
            self.add_run(id, slot.class);
        }
        let segment = self.segment_mut(id);
        let (word, bit) = (usize::from(slot.index) / 64, 1 << (slot.index % 64));
        let run = segment.runs[id.page as usize].as_mut();
        let Some(run) = run.filter(|run| run.class == slot.class && run.used[word] & bit == 0) else { return false };
        run.used[word] |= bit;
        run.live += 1;
        for page in slot.pages() {
            segment.live[page as usize] += 1;
        }
        segment.objects += 1;
        if let Some(at) = run.open_at.take_if(|_| run.live == slot.class.run_slots()) {
            self.unlist(slot.class, at);
        }
        true
    }

    pub(super) fn free(&mut self, slot: ObjectSlot) -> FreedSlot {
        let segment = self.segments[slot.segment as usize].as_mut().expect("an object is in a segment");
        let run = segment.runs[slot.run_page as usize].as_mut().expect("an object is in a run");
        let bit = 1 << (slot.index % 64);
        let word = &mut run.used[usize::from(slot.index) / 64];
        assert!(*word & bit != 0, "{slot:?} is removed twice");
        *word &= !bit;
        run.live -= 1;
        segment.objects -= 1;
        let (is_run_empty, was_open) = (run.live == 0, run.open_at);
        let mut idle_pages = Vec::new();
        for page in slot.pages() {
            segment.live[page as usize] -= 1;
            if segment.live[page as usize] == 0 {
                idle_pages.push(page);
            }
        }
        let is_segment_empty = segment.objects == 0;
        let id = RunId { segment: slot.segment, page: slot.run_page };
        match (is_run_empty, was_open) {
            (true, at) => {
                if let Some(at) = at {
                    self.unlist(slot.class, at);
                }
                let segment = self.segments[id.segment as usize].as_mut().expect("checked above");
                segment.runs[id.page as usize] = None;
                segment.taken[run_range(id.page, slot.class)].fill(false);
            }
            (false, None) => self.list(id, slot.class),
            (false, Some(_)) => {}
        }
        FreedSlot { idle_pages, is_segment_empty }
    }

    /// The runs of one page whose objects fit into the free slots of fuller runs. Until a slot is freed, allocations take the
    /// fullest runs first.
    pub(super) fn sparse_runs(&mut self) -> Vec<RunId> {
        let mut sparse = Vec::new();
        for index in 0..CLASSES {
            let Some(&first) = self.open[index].first() else { continue };
            let class = self.run_mut(first).class;
            if class.run_pages() > 1 {
                continue;
            }
            let mut runs = std::mem::take(&mut self.open[index]);
            runs.sort_by_cached_key(|id| self.run_mut(*id).live);
            let live: usize = runs.iter().map(|id| usize::from(self.run_mut(*id).live)).sum();
            sparse.extend(&runs[..runs.len() - live.div_ceil(class.run_slots().into())]);
            runs.into_iter().for_each(|id| self.list(id, class));
        }
        sparse
    }

    /// Adds a segment and returns its number.
    pub(super) fn add_segment(&mut self) -> u32 {
        let pages = SEGMENT_PAGES as usize;
        let runs = std::iter::repeat_with(|| None).take(pages).collect();
        let segment = Some(Segment { runs, taken: vec![false; pages], live: vec![0; pages], objects: 0 });
        match self.segments.iter().position(Option::is_none) {
            Some(at) => {
                self.segments[at] = segment;
                at as u32
            }
            None => {
                self.segments.push(segment);
                self.segments.len() as u32 - 1
            }
        }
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

    fn open_run(&mut self, class: SizeClass) -> Option<RunId> {
        let pages = class.run_pages() as usize;
        let id = self.segments.iter().enumerate().find_map(|(index, segment)| {
            let taken = &segment.as_ref()?.taken;
            let page = taken.windows(pages).position(|window| !window.contains(&true))?;
            Some(RunId { segment: index as u32, page: page as u32 })
        })?;
        self.add_run(id, class);
        Some(id)
    }

    fn add_run(&mut self, id: RunId, class: SizeClass) {
        let segment = self.segment_mut(id);
        segment.taken[run_range(id.page, class)].fill(true);
        segment.runs[id.page as usize] = Some(Box::new(Run { class, used: [0; WORDS], live: 0, open_at: None }));
        self.list(id, class);
    }

    fn list(&mut self, id: RunId, class: SizeClass) {
        let open = &mut self.open[class.index()];
        open.push(id);
        let at = open.len() as u32 - 1;
        self.run_mut(id).open_at = Some(at);
    }

    fn unlist(&mut self, class: SizeClass, at: u32) {
        let open = &mut self.open[class.index()];
        open.swap_remove(at as usize);
        if let Some(moved) = open.get(at as usize).copied() {
            self.run_mut(moved).open_at = Some(at);
        }
    }

    fn segment_mut(&mut self, id: RunId) -> &mut Segment {
        self.segments[id.segment as usize].as_mut().expect("a run is in a segment")
    }

    fn run_mut(&mut self, id: RunId) -> &mut Run {
        self.segment_mut(id).runs[id.page as usize].as_mut().expect("a listed run exists")
    }

    #[cfg(test)]
    fn validate(&self) {
        for (index, segment) in self.segments.iter().enumerate().filter_map(|(i, s)| Some((i, s.as_ref()?))) {
            let mut live = vec![0u16; SEGMENT_PAGES as usize];
            let mut taken = vec![false; SEGMENT_PAGES as usize];
            let mut objects = 0;
            for (page, run) in segment.runs.iter().enumerate().filter_map(|(p, r)| Some((p, r.as_ref()?))) {
                let id = RunId { segment: index as u32, page: page as u32 };
                assert!(run.live > 0, "a run with no live slot does not exist");
                assert_eq!(run.open_at.is_some(), run.live < run.class.run_slots());
                if let Some(at) = run.open_at {
                    assert_eq!(self.open[run.class.index()][at as usize], id);
                }
                for taken in &mut taken[run_range(page as u32, run.class)] {
                    assert!(!std::mem::replace(taken, true), "runs do not overlap");
                }
                let used = (0..run.class.run_slots())
                    .filter(|slot| run.used[usize::from(*slot) / 64] & (1 << (slot % 64)) != 0);
                for slot in used {
                    let slot = ObjectSlot { segment: id.segment, run_page: id.page, index: slot, class: run.class };
                    objects += 1;
                    slot.pages().for_each(|page| live[page as usize] += 1);
                }
            }
            assert_eq!((live, taken, objects), (segment.live.clone(), segment.taken.clone(), segment.objects));
        }
    }
}

fn run_range(page: u32, class: SizeClass) -> Range<usize> {
    page as usize..(page + class.run_pages()) as usize
}

fn first_free(used: &[u64; WORDS]) -> u16 {
    let word = used.iter().position(|word| *word != u64::MAX).expect("an open run has a free slot");
    (word * 64) as u16 + used[word].trailing_ones() as u16
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn small_objects_share_pages() {
        let mut arena = Arena::default();
        arena.add_segment();
        let slots: Vec<_> = (0..100_000).map(|_| arena.allocate(SizeClass::of(4096)).unwrap()).collect();
        let pages: std::collections::BTreeSet<u32> = slots.iter().flat_map(|slot| slot.pages()).collect();
        assert_eq!(pages.len(), 100_000usize.div_ceil(512), "100,000 files of 4 KiB take 196 pages");
        arena.validate();
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        /// Compares with the simplest model: a list of slots that never overlap.
        #[test]
        fn slots_never_overlap(steps in prop::collection::vec((any::<bool>(), 0..OBJECT_BYTES_MAX, any::<prop::sample::Index>()), 1..300)) {
            let mut arena = Arena::default();
            let mut live: Vec<ObjectSlot> = Vec::new();
            for (is_add, bytes, which) in steps {
                if is_add || live.is_empty() {
                    let class = SizeClass::of(bytes);
                    let slot = arena.allocate(class).unwrap_or_else(|| {
                        arena.add_segment();
                        arena.allocate(class).unwrap()
                    });
                    let range = slot.bytes();
                    prop_assert!(range.len() >= bytes && range.end <= SEGMENT_PAGES as usize * PAGE_BYTES);
                    for other in &live {
                        let apart = other.bytes().end <= range.start || range.end <= other.bytes().start;
                        prop_assert!(other.segment != slot.segment || apart, "{:?} over {:?}", slot, other);
                    }
                    live.push(slot);
                } else {
                    let slot = live.swap_remove(which.index(live.len()));
                    let removed = arena.free(slot);
                    let mates: Vec<_> = live.iter().filter(|other| other.segment == slot.segment).collect();
                    let idle: Vec<u32> = slot.pages().filter(|page| !mates.iter().any(|mate| mate.pages().contains(page))).collect();
                    prop_assert_eq!(removed, FreedSlot { idle_pages: idle, is_segment_empty: mates.is_empty() });
                }
                arena.validate();
                prop_assert_eq!(arena.object_count(), live.len());
            }
            // The next worker gets the same slots from their numbers.
            let mut adopted = Arena::default();
            while adopted.segment_count() < arena.segment_count() {
                adopted.add_segment();
            }
            for slot in live {
                prop_assert_eq!(ObjectSlot::from_number(slot.segment, slot.number(), slot.class.bytes() - 1), Some(slot));
                prop_assert!(adopted.claim(slot) && !adopted.claim(slot));
                prop_assert!(!adopted.claim(ObjectSlot { class: SizeClass::of(0), index: 500, ..slot }) || slot.class.index() == 0, "another class");
            }
            adopted.validate();
        }
    }
}
