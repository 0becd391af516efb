//! Allocates slots in the state file that a mount keeps for a server restart. All slots of a page have the same size.
//! This module does no I/O.

use std::collections::BTreeSet;

pub(crate) const PAGE_BYTES: usize = 4096;
/// The smallest slot. A page can have only as many slots as `Page::used` has bits.
pub(crate) const SLOT_BYTES_MIN: usize = PAGE_BYTES / u64::BITS as usize;

/// The allocator of slots. A slot is identified by its offset in the file.
#[derive(Default)]
pub(crate) struct Slots {
    pages: Vec<Page>,
    /// The pages that have a free slot, as pairs of slot size and page number. Empty pages have the slot size 0.
    with_room: BTreeSet<(usize, usize)>,
}

#[derive(Clone, Copy, Default)]
struct Page {
    slot_bytes: usize,
    used: u64,
}

impl Slots {
    pub(crate) fn allocate(&mut self, slot_bytes: usize) -> usize {
        let first_with = |size| self.with_room.range((size, 0)..(size + 1, 0)).next().map(|(_, number)| *number);
        let number = first_with(slot_bytes).or_else(|| first_with(0)).unwrap_or(self.pages.len());
        let index = self.pages.get(number).map_or(0, |page| page.used.trailing_ones() as usize);
        let slot = number * PAGE_BYTES + index * slot_bytes;
        self.claim(slot, slot_bytes);
        slot
    }

    /// Marks a given slot as used.
    pub(crate) fn claim(&mut self, slot: usize, slot_bytes: usize) {
        let number = slot / PAGE_BYTES;
        while self.pages.len() <= number {
            self.with_room.insert((0, self.pages.len()));
            self.pages.push(Page::default());
        }
        self.set(number, Page { slot_bytes, used: self.pages[number].used | 1 << (slot % PAGE_BYTES / slot_bytes) });
    }

    pub(crate) fn free(&mut self, slot: usize) {
        let mut page = self.pages[slot / PAGE_BYTES];
        page.used &= !(1 << (slot % PAGE_BYTES / page.slot_bytes));
        self.set(slot / PAGE_BYTES, if page.used == 0 { Page::default() } else { page });
    }

    /// The size of a slot in bytes, or 0 if its page is empty.
    pub(crate) fn size_of(&self, slot: usize) -> usize {
        self.pages.get(slot / PAGE_BYTES).map_or(0, |page| page.slot_bytes)
    }

    fn set(&mut self, number: usize, page: Page) {
        self.with_room.remove(&(self.pages[number].slot_bytes, number));
        if (page.used.count_ones() as usize + 1) * page.slot_bytes <= PAGE_BYTES {
            self.with_room.insert((page.slot_bytes, number));
        }
        self.pages[number] = page;
    }
}
