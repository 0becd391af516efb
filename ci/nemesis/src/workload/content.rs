//! Generates file contents. Each write in a directory has a unique length, so even a stat shows which write a file came
//! from.

use std::sync::LazyLock;

use citius_client::{Attributes, Time};

use crate::history::{ContentId, Seen};
use crate::random::Random;

/// The maximum number of writes in one directory. A file's length modulo this number is the id of its content.
pub(super) const CONTENTS_MAX: usize = 128;
/// The smallest allowed block size. It makes even files of a few MiB span several workers.
pub(super) const BLOCK_BYTES: usize = 2 << 20;
const POOL_BYTES: usize = 16 << 20;

/// Random bytes that are generated once. Each file's content is a slice of them, because generating new bytes for every
/// file would be slow in a debug build.
static POOL: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut pool = vec![0; POOL_BYTES];
    Random::new(0).fill(&mut pool);
    pool
});

#[derive(Clone, Copy)]
pub(super) enum Size {
    Small,
    Medium,
    SeveralBlocks,
}

/// The file contents that were written in one directory, indexed by content id.
#[derive(Default)]
pub(super) struct Contents(Vec<&'static [u8]>);

impl Contents {
    pub(super) fn add(&mut self, size: Size, random: &mut Random) -> (ContentId, &'static [u8]) {
        let id = self.0.len();
        assert!(id < CONTENTS_MAX, "a directory has too many writes");
        let about = random.within(match size {
            Size::Small => CONTENTS_MAX..10_000,
            Size::Medium => 10_000..400_000,
            Size::SeveralBlocks => BLOCK_BYTES + CONTENTS_MAX..BLOCK_BYTES * 2,
        });
        let length = about / CONTENTS_MAX * CONTENTS_MAX + id;
        self.0.push(&POOL[random.within(0..POOL_BYTES - length)..][..length]);
        (id as ContentId, self.0[id])
    }

    pub(super) fn by_length(&self, length: u64) -> Seen {
        let id = length as usize % CONTENTS_MAX;
        match self.0.get(id) {
            Some(bytes) if bytes.len() as u64 == length => Seen::File(id as ContentId),
            _ => Seen::WrongBytes,
        }
    }

    pub(super) fn by_bytes(&self, bytes: &[u8]) -> Seen {
        match self.by_length(bytes.len() as u64) {
            Seen::File(id) if self.0[usize::from(id)] == bytes => Seen::File(id),
            _ => Seen::WrongBytes,
        }
    }
}

/// The attributes that a Rust client gives a file of this length. Files of odd length are private (mode 600).
pub(super) fn attributes_of(length: u64) -> Attributes {
    let mode = if length.is_multiple_of(2) { 0o644 } else { 0o600 };
    Attributes { mode: Some(mode), modified: Some(Time::from_ns(length * 1_000_001)), ..Attributes::default() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tells_contents_apart_and_notices_one_wrong_bit_or_a_missing_end() {
        let mut contents = Contents::default();
        let mut random = Random::new(1);
        for size in [Size::Small, Size::Medium, Size::SeveralBlocks] {
            let (id, bytes) = contents.add(size, &mut random);
            assert_eq!(contents.by_bytes(bytes), Seen::File(id));
            assert_eq!(contents.by_bytes(&bytes[..bytes.len() - CONTENTS_MAX]), Seen::WrongBytes);
            let mut damaged = bytes.to_vec();
            damaged[bytes.len() / 2] ^= 1;
            assert_eq!(contents.by_bytes(&damaged), Seen::WrongBytes);
        }
    }
}
