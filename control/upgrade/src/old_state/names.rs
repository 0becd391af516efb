//! The names of inodes, packed into one string for each chunk of slots.

use citius_wire::NAME_BYTES_MAX;
use triomphe::Arc;

const CHUNK_SLOTS: u32 = 1024;
const COMPACT_BYTES_MIN: usize = 4 << 10;

const LENGTH_BITS: u32 = 8;
const _: () = assert!(NAME_BYTES_MAX < 1 << LENGTH_BITS);
const _: () = assert!(4 * CHUNK_SLOTS as usize * NAME_BYTES_MAX < 1 << (u32::BITS - LENGTH_BITS), "offsets fit");

#[derive(Clone, Default)]
pub(super) struct Names(Vec<Arc<Chunk>>);

impl Names {
    pub(super) fn get(&self, slot: u32) -> &str {
        self.0[(slot / CHUNK_SLOTS) as usize].get(slot % CHUNK_SLOTS)
    }

    pub(super) fn set(&mut self, slot: u32, name: &str) {
        self.chunk_mut(slot).set(slot % CHUNK_SLOTS, name);
    }

    pub(super) fn clear(&mut self, slot: u32) {
        self.chunk_mut(slot).clear(slot % CHUNK_SLOTS);
    }

    fn chunk_mut(&mut self, slot: u32) -> &mut Chunk {
        let number = (slot / CHUNK_SLOTS) as usize;
        if number >= self.0.len() {
            self.0.resize_with(number + 1, Arc::default);
        }
        Arc::make_mut(&mut self.0[number])
    }
}

#[derive(Clone, Default)]
struct Chunk {
    text: String,
    spans: Vec<u32>,
    dead_bytes: usize,
}

impl Chunk {
    fn get(&self, slot: u32) -> &str {
        let span = self.spans[slot as usize];
        let start = (span >> LENGTH_BITS) as usize;
        &self.text[start..start + length(span)]
    }

    fn set(&mut self, slot: u32, name: &str) {
        assert!(name.len() <= NAME_BYTES_MAX, "valid paths have no longer names");
        let slot = slot as usize;
        let is_new = slot >= self.spans.len();
        if is_new {
            self.spans.resize(slot + 1, 0);
        }
        assert!(length(self.spans[slot]) == 0, "slot {slot} has a name");
        self.spans[slot] = (self.text.len() as u32) << LENGTH_BITS | name.len() as u32;
        self.text.push_str(name);
        if is_new && self.spans.len() == CHUNK_SLOTS as usize {
            // The string has grown by doubling, and will seldom grow again.
            self.text = self.text.as_str().to_owned();
        }
    }

    fn clear(&mut self, slot: u32) {
        self.dead_bytes += length(std::mem::take(&mut self.spans[slot as usize]));
        if self.dead_bytes > COMPACT_BYTES_MIN.max(self.text.len() / 2) {
            self.compact();
        }
    }

    fn compact(&mut self) {
        let mut text = String::with_capacity(self.text.len() - self.dead_bytes);
        for span in &mut self.spans {
            let start = (*span >> LENGTH_BITS) as usize;
            let length = length(*span);
            *span = (text.len() as u32) << LENGTH_BITS | length as u32;
            text.push_str(&self.text[start..start + length]);
        }
        self.text = text;
        self.dead_bytes = 0;
    }
}

fn length(span: u32) -> usize {
    (span & ((1 << LENGTH_BITS) - 1)) as usize
}
