//! Finds the sequences in which a file is read, and fetches the further ahead of each, the more it has read. Pure.
//!
//! A shard sees only the reads of its own blocks, and the requests of a POSIX mount overtake each other, so workers miss them.

use core::ops::Range;
use std::collections::VecDeque;

/// Bytes ahead of a reader: at least, and at most.
const WINDOW_BYTES_MIN: u64 = 1 << 20;
const WINDOW_BYTES_MAX: u64 = 256 << 20;
/// A window takes at most one of this many parts of the workers' memory.
const MEMORY_PARTS: u64 = 4;
/// The largest request of a worker to its under-store.
const STEP_BYTES_MAX: u64 = 16 << 20;
/// From this length on, a sequence gets 16 times as much, as it does from a worker on its own host.
const LONG_BYTES_MIN: u64 = 8 << 20;
/// Sequences of one file that are followed.
const SEQUENCES_MAX: usize = 8;
/// Requests that one may overtake.
const REORDERING_MAX: u64 = 4;
/// Requests that make a sequence. A single page fault causes up to four.
const REQUESTS_MIN: u64 = 5;

/// The sequences in which a file is read, the latest first.
#[derive(Default)]
pub(super) struct Sequences(VecDeque<Sequence>);

struct Sequence {
    read: Range<u64>,
    requests: u64,
    fetched_until: u64,
}

impl Sequences {
    /// Records a read, and returns the bytes to fetch now; mostly none.
    pub(super) fn record(&mut self, read: Range<u64>, memory_bytes: u64) -> Range<u64> {
        let is_near = |it: &Sequence| it.read.end.abs_diff(read.start) <= REORDERING_MAX * (read.end - read.start);
        let found = self.0.iter().position(is_near).and_then(|at| self.0.remove(at));
        let mut sequence = found.unwrap_or(Sequence { read: read.clone(), requests: 1, fetched_until: 0 });
        let ahead = sequence.advance(read.end, (memory_bytes / MEMORY_PARTS).clamp(WINDOW_BYTES_MIN, WINDOW_BYTES_MAX));
        self.0.truncate(SEQUENCES_MAX - 1);
        self.0.push_front(sequence);
        ahead
    }
}

impl Sequence {
    fn advance(&mut self, end: u64, window_max: u64) -> Range<u64> {
        // A read may be announced before it is sent.
        self.requests += u64::from(end != self.read.end);
        self.read.end = self.read.end.max(end);
        let length = self.read.end - self.read.start;
        let window =
            length.saturating_mul(if length < LONG_BYTES_MIN { 2 } else { 16 }).clamp(WINDOW_BYTES_MIN, window_max);
        // Under-stores bill each request, so the window moves in large steps.
        let step = (window / 4).next_power_of_two().min(STEP_BYTES_MAX);
        let ahead = self.fetched_until.max(self.read.end)..(self.read.end + window) / step * step;
        if self.requests < REQUESTS_MIN || ahead.is_empty() {
            return 0..0;
        }
        self.fetched_until = ahead.end;
        ahead
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn fetches(offsets_mib: impl Iterator<Item = u64>) -> Vec<Range<u64>> {
        let mut sequences = Sequences::default();
        offsets_mib.map(|at| sequences.record(at * MIB..(at + 1) * MIB, u64::MAX)).filter(|it| !it.is_empty()).collect()
    }

    #[test]
    fn a_reordered_sequence_among_other_reads_is_fetched_once_in_few_steps() {
        let fetched = fetches((0..1000).flat_map(|at| [at ^ 1, 5000 + 100 * at]));
        assert!(fetched.len() < 100 && fetched.windows(2).all(|pair| pair[0].end == pair[1].start));
        assert!((1064 * MIB..=1000 * MIB + WINDOW_BYTES_MAX).contains(&fetched[fetched.len() - 1].end));
    }

    #[test]
    fn scattered_page_faults_fetch_nothing() {
        assert_eq!(fetches((0..100).flat_map(|fault| fault * 50..fault * 50 + 4)), []);
    }
}
