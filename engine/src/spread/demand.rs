//! Measures the read traffic for one block at its owner, and decides how many workers should serve copies of the block.
//!
//! The owner counts the bytes that it serves itself, but not those that copies serve. For every [`BYTES_PER_COPY`]
//! bytes in that count, it spreads the readers over one more worker. Each new copy takes load off the owner, so the
//! number of copies grows more slowly than the demand, and each copy has several readers.

use citius_wire::ClientId;

/// In each period of `HALF_LIFE_MS`, the owner of a block serves this many readers itself before it redirects any to a
/// copy. Their reads do not count as demand for copies. With so few readers a copy saves little, because sending the
/// block to another worker costs the owner as much as serving one reader.
const FIRST_READERS_MAX: usize = 3;
const BYTES_PER_COPY: u64 = 16 << 20;
/// The half-life with which the count of served bytes decays.
const HALF_LIFE_MS: u64 = 10_000;

#[derive(Default)]
pub(crate) struct Demand {
    first_readers: [Option<ClientId>; FIRST_READERS_MAX],
    bytes: u64,
    /// The time of the last read, in units of `HALF_LIFE_MS`.
    period: u64,
}

impl Demand {
    /// Chooses which worker should serve a read. Returns its position in the block's placement order, which is less
    /// than `workers`. Position 0 is the owner.
    pub(crate) fn rank_for(&mut self, reader: ClientId, bytes: u32, workers: usize, now_ms: u64) -> usize {
        let period = now_ms / HALF_LIFE_MS;
        if period > self.period {
            let bytes = self.bytes >> (period - self.period).min(63);
            *self = Self { bytes, period, ..Self::default() };
        }
        if self.first_readers.iter_mut().any(|first| *first.get_or_insert(reader) == reader) {
            return 0;
        }
        let holders = (1 + self.bytes / BYTES_PER_COPY).min(workers as u64);
        // Client ids are random, so they spread the readers evenly without hashing.
        let rank = (u128::from_le_bytes(reader.0) % u128::from(holders)) as usize;
        self.bytes += if rank == 0 { bytes.into() } else { 0 };
        rank
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    /// Lets each reader read 10 MiB, and returns the ranks of the workers that serve them. The owner has rank 0.
    fn ranks(demand: &mut Demand, readers: impl Iterator<Item = u128>, now_ms: u64) -> BTreeSet<usize> {
        readers.map(|reader| demand.rank_for(ClientId(reader.to_le_bytes()), 10 << 20, 4, now_ms)).collect()
    }

    #[test]
    fn only_many_readers_are_spread_and_only_while_they_read() {
        let mut demand = Demand::default();
        assert_eq!(ranks(&mut demand, (1..4).cycle().take(1000), 0), [0].into());
        assert_eq!(ranks(&mut demand, 1..40, 0), [0, 1, 2, 3].into());
        assert_eq!(ranks(&mut demand, 1..6, 10 * HALF_LIFE_MS), [0].into());
    }
}
