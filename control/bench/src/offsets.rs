//! The offsets to read: a seeded random sequence over a working set, the same for both sides of a comparison.

/// An endless sequence of offsets. They are uniformly distributed multiples of the read's length.
#[derive(Clone, Debug)]
pub struct Offsets {
    state: u64,
    slots: u64,
    length: u64,
}

impl Offsets {
    /// Offsets for reads of `length` bytes from a working set of `bytes`.
    ///
    /// # Panics
    /// If the working set is smaller than one read.
    pub fn new(seed: u64, bytes: usize, length: usize) -> Self {
        assert!(length > 0 && bytes >= length, "reads of {length} bytes in {bytes}");
        Self { state: seed, slots: (bytes / length) as u64, length: length as u64 }
    }

    /// The next offset.
    pub fn next_offset(&mut self) -> u64 {
        // SplitMix64 (Steele, Lea and Flood 2014), scaled without a division.
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        ((u128::from(mix(self.state)) * u128::from(self.slots)) >> 64) as u64 * self.length
    }
}

/// The finalizer of SplitMix64.
pub(crate) const fn mix(mut x: u64) -> u64 {
    x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn a_seed_gives_one_sequence_that_covers_the_working_set() {
        let mut first = Offsets::new(3, 10 * 4096 + 5, 4096);
        let mut second = Offsets::new(3, 10 * 4096 + 5, 4096);
        let mut seen = BTreeSet::new();
        for _ in 0..1_000 {
            let offset = first.next_offset();
            assert_eq!(offset, second.next_offset());
            seen.insert(offset);
        }
        assert_eq!(seen, (0..10).map(|slot| slot * 4096).collect());
        assert_ne!(Offsets::new(3, 1 << 30, 4096).next_offset(), Offsets::new(4, 1 << 30, 4096).next_offset());
    }
}
