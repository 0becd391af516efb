//! The names of inodes, packed into one string for each chunk of slots. Chunks are copied on write, as in `cow`.
//!
//! ```text
//! spans[slot] = offset << 8 | length        text = "…alphabetagamma…"
//! ```
//!
//! A name has at most 255 bytes, so a span fits into a `u32`. Cleared names leave dead bytes in the string. When these
//! outweigh the live bytes, the string is rebuilt. So clearing takes amortised constant time, and at most half of the
//! string is wasted.

use citius_wire::NAME_BYTES_MAX;
use triomphe::Arc;

/// Slots in a chunk.
const CHUNK_SLOTS: u32 = 1024;
/// A string is not rebuilt while it has fewer dead bytes than this.
const COMPACT_BYTES_MIN: usize = 4 << 10;

const LENGTH_BITS: u32 = 8;
const _: () = assert!(NAME_BYTES_MAX < 1 << LENGTH_BITS);
const _: () = assert!(4 * CHUNK_SLOTS as usize * NAME_BYTES_MAX < 1 << (u32::BITS - LENGTH_BITS), "offsets fit");

/// Names by slot.
#[derive(Clone, Default)]
pub(crate) struct Names(Vec<Arc<Chunk>>);

impl Names {
    /// The name of `slot`; empty if it has none.
    #[inline]
    pub(crate) fn get(&self, slot: u32) -> &str {
        self.0[(slot / CHUNK_SLOTS) as usize].get(slot % CHUNK_SLOTS)
    }

    /// Sets the name of `slot`, which must not have one.
    pub(crate) fn set(&mut self, slot: u32, name: &str) {
        self.chunk_mut(slot).set(slot % CHUNK_SLOTS, name);
    }

    /// Clears the name of `slot`.
    pub(crate) fn clear(&mut self, slot: u32) {
        self.chunk_mut(slot).clear(slot % CHUNK_SLOTS);
    }

    /// Checks that the counts of live and dead bytes add up.
    pub(crate) fn validate(&self) {
        self.0.iter().for_each(|chunk| chunk.validate());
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
    #[inline]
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

    fn validate(&self) {
        let live: usize = self.spans.iter().map(|span| length(*span)).sum();
        assert_eq!(live + self.dead_bytes, self.text.len(), "every byte is live or dead");
    }
}

fn length(span: u32) -> usize {
    (span & ((1 << LENGTH_BITS) - 1)) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_survive_compaction() {
        let mut names = Chunk::default();
        let name = |slot: u32| format!("{slot}-ü-{}", "x".repeat(slot as usize % 200));
        for slot in 0..4_000 {
            names.set(slot, &name(slot));
        }
        let text_bytes = names.text.len();
        for slot in (0..4_000).filter(|slot| slot % 5 != 0) {
            names.clear(slot);
        }
        names.validate();
        assert!(names.text.len() < text_bytes / 2, "{} of {text_bytes} bytes are left", names.text.len());
        for slot in 0..4_000 {
            assert_eq!(names.get(slot), if slot % 5 == 0 { name(slot) } else { String::new() });
        }
        names.set(1, "again");
        assert_eq!(names.get(1), "again");
    }
}
