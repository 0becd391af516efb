//! Predicts the next reads of an open file from its earlier reads. This module does no I/O.
//!
//! - For sequential reads (a *sequence*), it fetches a window that grows with the sequence.
//! - For reads within a range whose end is known, it fetches a window inside that range.
//! - For reads that skip through the file, `skips` decides.
//! - For random reads, it fetches each block that they touch.
//!
//! A window ends at a [`Horizon`], which moves further away while the reader catches up with what is being fetched.

use super::skips::Skips;
use super::{STEP_BYTES_MAX, STEP_BYTES_MIN, step_of};
use citius_wire::Window;
use core::ops::Range;
use std::collections::{BTreeSet, VecDeque};
use std::time::Instant;

/// A sequential run counts as steady after this many reads. A shorter run may come from a single page fault, so its
/// read-ahead window is only as large as the run itself.
const STEADY_READS_MIN: u64 = 5;
/// The smallest read-ahead window for a sequential run of at least `STEADY_READS_MIN` reads. Above this minimum, the
/// window is twice the run's length, until the run reaches `SCAN_BYTES_MIN`.
const STEADY_WINDOW_BYTES_MIN: u64 = 1 << 20;
/// A sequential run of this length and at least `STEADY_READS_MIN` reads is probably a full scan. Its read-ahead window
/// is 16 times its length.
const SCAN_BYTES_MIN: u64 = 4 << 20;
/// A run of this length gets the whole window. A local reader then waits for its block, and could not widen it meanwhile.
const FULL_WINDOW_BYTES_MIN: u64 = 8 << 20;
/// The first read-ahead window when the caller consumes a known byte range as a stream. If the caller stops early, the
/// window was fetched in vain.
const STREAM_WINDOW_BYTES: u64 = 32 << 20;
/// The most concurrent sequences of reads that are tracked per file.
const SEQUENCES_MAX: usize = 8;
/// Reads from a POSIX mount arrive out of order. A read still continues a sequence if it is within this many read
/// lengths of the sequence's end, and within `REORDERED_BYTES_MAX`.
const REORDERED_READS_MAX: u64 = 4;
const REORDERED_BYTES_MAX: u64 = 4 << 20;
/// The kernel reads up to this many of its requests ahead of a program, and up to two thirds of a sequence. That part of a
/// POSIX mount's reads is a guess already, and earns no window.
const KERNEL_READS_AHEAD: u64 = 8;
/// Access counts as random after this many backward jumps of over a quarter of the file. Reading shuffled records
/// reaches that after about 30 reads, while a scan of some columns never does.
const JUMPS_BACK_MIN: u32 = 8;

/// Describes what the caller knows about the bytes that follow a read.
#[derive(Clone, Copy)]
pub(crate) enum Outlook {
    Unknown,
    /// This read is one piece of a larger read call, which ends at this offset.
    NeededUntil(u64),
    /// The caller is consuming a byte range as a stream. The range ends at this offset.
    StreamedUntil(u64),
}

/// The offset beyond which nothing is fetched ahead.
#[derive(Clone, Copy)]
pub(super) struct Horizon {
    /// For a reader that has not waited lately.
    pub(super) near: u64,
    /// For any reader.
    pub(super) far: u64,
    pub(super) block_bytes: u64,
    /// Whether the reads include the kernel's own read-ahead.
    pub(super) is_behind_kernel: bool,
}

/// The read-ahead decision after one read.
pub(super) struct Forecast {
    /// The range to fetch now, which is usually empty.
    pub(super) ahead: Range<u64>,
    /// The bytes of the sequential run that the program has read, including this read. It is 0 if the read continues no
    /// run, or if gaps make up more than a quarter of the run.
    pub(super) sequence_bytes: u64,
}

#[derive(Default)]
pub(crate) struct Pattern {
    /// The tracked sequences, most recently used first.
    sequences: VecDeque<Sequence>,
    /// The ranges that were asked for ahead, and have not arrived yet.
    unanswered: Vec<Range<u64>>,
    /// The time from which the windows count.
    began: Option<Instant>,
    pub(super) skips: Skips,
    /// How far this file may fetch ahead, while other files take the rest of the memory for that.
    pub(super) share_bytes: Option<u64>,
    /// The last block that was larger than that share.
    pub(super) crowded_block: Option<u32>,
    last_miss: u64,
    misses: u64,
    jumps_back: u32,
    /// The blocks that were fetched whole for random reads. None is fetched whole a second time. Otherwise, in a file
    /// larger than the cache, every small read could fetch an evicted block again.
    fetched_blocks: BTreeSet<u32>,
}

#[derive(Default)]
struct Sequence {
    span: Range<u64>,
    reads: u64,
    read_bytes: u64,
    fetched_until: u64,
    /// The end offset of the program's last call. A call that spans several blocks counts as one read of the sequence.
    needed_until: u64,
    /// Counts the blocks that the reader has had to wait for.
    window: Window,
}

impl Pattern {
    /// Records a read within one block. The clock is asked only once for each block. If the forecast has a range, call
    /// [`Pattern::record_answer`] when that has arrived.
    pub(super) fn record(
        &mut self,
        read: &Range<u64>,
        outlook: Outlook,
        horizon: Horizon,
        now: impl FnOnce() -> Instant,
    ) -> Forecast {
        let slack = (REORDERED_READS_MAX * (read.end - read.start)).min(REORDERED_BYTES_MAX);
        let is_near = |known: &Sequence| read.start <= known.span.end + slack && known.span.end <= read.end + slack;
        let found = self.sequences.iter().position(is_near).and_then(|at| self.sequences.remove(at));
        let mut sequence = found.unwrap_or(Sequence { span: read.start..read.start, ..Sequence::default() });
        let block_end = read.end.next_multiple_of(horizon.block_bytes);
        if sequence.span.end + horizon.block_bytes <= block_end {
            let is_waiting = self.unanswered.iter().any(|range| range.start < block_end && read.start < range.end);
            let now = now();
            let elapsed = now.saturating_duration_since(*self.began.get_or_insert(now));
            sequence.window.record(if is_waiting { sequence.read_bytes.min(horizon.block_bytes) } else { 0 }, elapsed);
        }
        let forecast = sequence.advance(read, outlook, horizon);
        self.unanswered.extend((!forecast.ahead.is_empty()).then(|| forecast.ahead.clone()));
        self.sequences.truncate(SEQUENCES_MAX - 1);
        self.sequences.push_front(sequence);
        forecast
    }

    /// Records that the range of a forecast has arrived, or never will.
    pub(super) fn record_answer(&mut self, range: &Range<u64>) {
        self.unanswered.retain(|unanswered| unanswered != range);
    }

    /// Records a non-sequential read that has to go to a worker. Returns whether to fetch the whole block that contains
    /// it.
    pub(super) fn record_miss(&mut self, offset: u64, block: u32, file_bytes: u64) -> bool {
        self.misses += 1;
        let is_jump_back = offset + file_bytes / 4 < core::mem::replace(&mut self.last_miss, offset);
        self.jumps_back = self.jumps_back.saturating_add(is_jump_back.into());
        // Fetch whole blocks only once the misses have cost as many requests as fetching the whole file would.
        let are_many = self.misses >= file_bytes / STEP_BYTES_MAX;
        self.jumps_back >= JUMPS_BACK_MIN && are_many && self.fetched_blocks.insert(block)
    }
}

impl Sequence {
    fn advance(
        &mut self,
        read: &Range<u64>,
        outlook: Outlook,
        Horizon { near, far, is_behind_kernel, .. }: Horizon,
    ) -> Forecast {
        let horizon = (near + self.window.growth_bytes()).min(far);
        // A read that is repeated counts once.
        if read.end != self.span.end {
            self.reads += u64::from(read.start != self.span.end || read.end > self.needed_until);
            self.read_bytes += read.end - read.start;
        }
        self.span = self.span.start.min(read.start)..self.span.end.max(read.end);
        if let Outlook::NeededUntil(end) = outlook {
            self.needed_until = end;
        }
        let length = self.span.end - self.span.start;
        let is_dense = self.read_bytes >= length - length / 4;
        let lead_bytes = if is_behind_kernel { KERNEL_READS_AHEAD * (read.end - read.start) } else { 0 };
        let length = length.saturating_sub(lead_bytes).max(length / 3);
        let sequence_bytes = if self.reads > 1 && is_dense { length } else { 0 };
        let guessed = match sequence_bytes {
            0 => 0,
            _ if self.reads < STEADY_READS_MIN => {
                self.window_end(length.clamp(STEP_BYTES_MIN, STEP_BYTES_MAX), horizon)
            }
            1..SCAN_BYTES_MIN => self.window_end((2 * length).max(STEADY_WINDOW_BYTES_MIN), horizon),
            SCAN_BYTES_MIN..FULL_WINDOW_BYTES_MIN => self.window_end(16 * length, horizon),
            _ => self.window_end(u64::MAX, horizon),
        };
        let end = match outlook {
            Outlook::Unknown => guessed,
            Outlook::NeededUntil(end) => guessed.max(end.min(horizon)),
            Outlook::StreamedUntil(end) => {
                self.window_end(STREAM_WINDOW_BYTES + self.window.growth_bytes(), horizon).min(end)
            }
        };
        let ahead = self.fetched_until.max(self.span.end)..end;
        self.fetched_until = self.fetched_until.max(end);
        Forecast { ahead, sequence_bytes }
    }

    fn window_end(&self, wanted_bytes: u64, horizon: u64) -> u64 {
        let window = wanted_bytes.min(horizon.saturating_sub(self.span.end));
        let step = step_of(window);
        (self.span.end + window) / step * step
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const MIB: u64 = 1 << 20;

    /// Reads 1 MiB at each offset, and returns the ranges that are fetched ahead, in MiB.
    fn fetches(offsets_mib: impl Iterator<Item = u64>, outlook: Outlook) -> Vec<Range<u64>> {
        let mut pattern = Pattern::default();
        let all = offsets_mib.map(|at| {
            let horizon = Horizon {
                near: (at + 256) * MIB,
                far: (at + 256) * MIB,
                block_bytes: 64 * MIB,
                is_behind_kernel: false,
            };
            pattern.record(&(at * MIB..(at + 1) * MIB), outlook, horizon, Instant::now).ahead
        });
        all.filter(|ahead| !ahead.is_empty()).map(|ahead| ahead.start / MIB..ahead.end / MIB).collect()
    }

    /// Scans 16 GiB, and returns the most requests of 16 MiB that were in flight at once. The program takes `per_mib`
    /// for each MiB, and the store answers after 200 ms.
    fn requests_in_flight(outlook: Outlook, per_mib: Duration) -> u64 {
        let (mut pattern, mut now, mut most) = (Pattern::default(), Instant::now(), 0);
        let mut in_flight: VecDeque<(Range<u64>, Instant)> = VecDeque::new();
        for at in (0..16 << 10).map(|mib| mib * MIB) {
            let horizon =
                Horizon { near: at + 256 * MIB, far: u64::MAX, block_bytes: 64 * MIB, is_behind_kernel: false };
            let ahead = pattern.record(&(at..at + MIB), outlook, horizon, || now).ahead;
            in_flight.extend((!ahead.is_empty()).then_some((ahead, now + Duration::from_millis(200))));
            most = most.max(in_flight.iter().map(|(range, _)| range.end - range.start).sum());
            now += per_mib;
            while let Some((range, due)) = in_flight.pop_front_if(|(range, due)| range.start <= at || *due <= now) {
                now = now.max(due);
                pattern.record_answer(&range);
            }
        }
        most / STEP_BYTES_MAX
    }

    #[test]
    fn the_window_grows_only_for_a_reader_that_waits() {
        for outlook in [Outlook::Unknown, Outlook::StreamedUntil(u64::MAX)] {
            let [fast, slow] = [50, 10_000].map(|us| requests_in_flight(outlook, Duration::from_micros(us)));
            assert!(fast >= 128 && slow <= 16, "{fast} and {slow} requests");
        }
    }

    #[test]
    fn a_reordered_sequence_among_other_reads_is_fetched_once_in_few_steps() {
        let fetched = fetches((0..1000).flat_map(|at| [at ^ 1, 5000 + 100 * at]), Outlook::Unknown);
        assert!(fetched.len() < 100 && fetched.windows(2).all(|pair| pair[0].end == pair[1].start));
        assert!((1064..=1256).contains(&fetched[fetched.len() - 1].end));
    }

    #[test]
    fn short_sequences_fetch_no_more_than_they_have_read_and_sparse_ones_nothing() {
        assert_eq!(fetches([0, 1, 50, 51, 100].into_iter(), Outlook::Unknown), [2..4, 52..54]);
        assert_eq!(fetches((0..100).step_by(2), Outlook::Unknown), []);
    }

    #[test]
    fn the_guesses_of_the_kernel_are_not_multiplied() {
        let fetched_mib = |is_behind_kernel, read_mib: u64| {
            let horizon = Horizon { near: 256 * MIB, far: 256 * MIB, block_bytes: 64 * MIB, is_behind_kernel };
            let mut pattern = Pattern::default();
            let record = |at| pattern.record(&(at * MIB..(at + 1) * MIB), Outlook::Unknown, horizon, Instant::now);
            (0..read_mib).map(record).map(|forecast| forecast.ahead.end / MIB).max().unwrap()
        };
        assert_eq!([fetched_mib(false, 8), fetched_mib(true, 8), fetched_mib(true, 16)], [256, 12, 256]);
    }

    #[test]
    fn one_call_over_many_blocks_is_no_sequence() {
        assert_eq!(fetches(0..300, Outlook::NeededUntil(300 * MIB)).pop(), Some(299..300));
    }

    #[test]
    fn a_stream_is_fetched_from_its_first_read_and_only_to_its_end() {
        assert_eq!(fetches(0..45, Outlook::StreamedUntil(45 * MIB)), [1..32, 32..40, 40..45]);
    }

    #[test]
    fn only_many_random_misses_fetch_their_blocks() {
        let fetching = |file_mib: u64, offset_mib: fn(u64) -> u64| {
            let mut pattern = Pattern::default();
            let mut record = |at: u64| pattern.record_miss(at * MIB, (at / 64) as u32, file_mib * MIB);
            (0..200).filter(|read| record(offset_mib(*read) % file_mib)).collect::<Vec<_>>()
        };
        assert!(matches!(fetching(256, |read| read * 97)[..], [16..40, _, _, 16..40]));
        assert_eq!(fetching(256, |read| read ^ 7), [0; 0], "eight threads scan a column");
        assert_eq!(fetching(25_600, |read| read * 9700), [0; 0], "a few lookups in a large file");
    }
}
