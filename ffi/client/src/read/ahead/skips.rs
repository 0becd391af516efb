//! Predicts the reads of a program that skips through a file, forward or backward. This module does no I/O.
//!
//! - After many short skips in one direction, as `tar t` makes them, it fetches as far ahead as the reader has come, with
//!   the gaps. Those arrive sooner than a request for each piece would.
//! - After skips of equal length, as for a time series in an array, it fetches as many further pieces as were read.
//!
//! Only a reader whose skips are slow gets either, so a quick reader of a cached file sends no further requests.

use super::{SLOW_READ_MIN, step_of};
use core::ops::Range;
use std::time::Instant;

/// The longest gap that is fetched along with the pieces around it.
const GAP_BYTES_MAX: u64 = 512 << 10;
const SHORT_SKIPS_MIN: u64 = 8;
const EQUAL_SKIPS_MIN: u64 = 3;
/// Equal skips may differ by two pages, because a POSIX mount gets whole pages to read.
const DEVIATION_BYTES_MAX: u64 = 8 << 10;
/// The most pieces that are fetched ahead. Each takes a request.
const PIECES_MAX: u64 = 64;
/// The slow skips after which a run gets read-ahead.
const WAITS_MIN: u64 = 3;

/// The skips in one open file.
#[derive(Default)]
pub(super) struct Skips {
    /// The adjacent reads since the last skip, and the time of that skip.
    piece: Option<(Range<u64>, Instant)>,
    short: Run,
    /// The offset up to which, or down to which, the short skips have been fetched ahead.
    frontier: u64,
    equal: Run,
    /// The largest error so far in predicting an equal skip.
    deviation_bytes: u64,
    /// The number of the last equal skip that has been fetched ahead.
    fetched_skips: u64,
}

/// Consecutive skips of one kind, from the offset `first` to `last`.
#[derive(Default)]
struct Run {
    first: u64,
    last: u64,
    skips: u64,
    waits: u64,
}

impl Run {
    fn at(offset: u64) -> Self {
        Self { first: offset, last: offset, skips: 0, waits: 0 }
    }

    fn add(&mut self, offset: u64, has_waited: bool) {
        (self.last, self.skips, self.waits) = (offset, self.skips + 1, self.waits + u64::from(has_waited));
    }

    fn is_backward(&self) -> bool {
        self.last < self.first
    }

    fn has(&self, skips_min: u64) -> bool {
        self.skips >= skips_min && self.waits >= WAITS_MIN
    }

    /// The offset after this many skips of the mean length, unless that is outside any file.
    fn offset_after(&self, skips: u64) -> Option<u64> {
        let distance = (i128::from(self.last) - i128::from(self.first)) * i128::from(skips);
        u64::try_from(i128::from(self.first) + distance.checked_div(self.skips.into())?).ok()
    }
}

impl Skips {
    /// Records a read, and returns the ranges to fetch now. At most `room_bytes` are ever fetched ahead.
    pub(super) fn record(
        &mut self,
        read: &Range<u64>,
        room_bytes: u64,
        now: impl FnOnce() -> Instant,
    ) -> Vec<Range<u64>> {
        if let Some((piece, _)) = &mut self.piece
            && (piece.start..=piece.end).contains(&read.start)
        {
            piece.end = piece.end.max(read.end);
            return Vec::new();
        }
        let now = now();
        let Some((left, entered)) = self.piece.replace((read.clone(), now)) else { return Vec::new() };
        let has_waited = now >= entered + SLOW_READ_MIN;
        self.count_short(&left, read, has_waited);
        self.count_equal(left.start, read.start, has_waited);
        if self.short.has(SHORT_SKIPS_MIN) {
            Vec::from_iter(Some(self.window(read, room_bytes)).filter(|window| !window.is_empty()))
        } else if self.equal.has(EQUAL_SKIPS_MIN) {
            self.pieces(left.end - left.start, room_bytes)
        } else {
            Vec::new()
        }
    }

    fn count_short(&mut self, left: &Range<u64>, read: &Range<u64>, has_waited: bool) {
        let gap_bytes = read.start.saturating_sub(left.end) + left.start.saturating_sub(read.end);
        if self.short.last != left.start || self.short.is_backward() != (read.start < left.start) {
            (self.short, self.frontier) = (Run::at(left.start), read.start);
        }
        match gap_bytes {
            0..=GAP_BYTES_MAX => self.short.add(read.start, has_waited),
            _ => (self.short, self.frontier) = (Run::at(read.start), read.start),
        }
    }

    fn count_equal(&mut self, left: u64, offset: u64, has_waited: bool) {
        match self.equal.offset_after(self.equal.skips + 1).map(|expected| expected.abs_diff(offset)) {
            Some(error @ 0..=DEVIATION_BYTES_MAX) => self.deviation_bytes = self.deviation_bytes.max(error),
            _ => (self.equal, self.deviation_bytes, self.fetched_skips) = (Run::at(left), 0, 0),
        }
        self.equal.add(offset, has_waited);
    }

    /// Moves the frontier of the short skips on, in whole steps.
    fn window(&mut self, read: &Range<u64>, room_bytes: u64) -> Range<u64> {
        let window_bytes = self.short.last.abs_diff(self.short.first).max(GAP_BYTES_MAX).min(room_bytes);
        let (step, known) = (step_of(window_bytes), self.frontier);
        if self.short.is_backward() {
            self.frontier = known.min(read.start.saturating_sub(window_bytes).next_multiple_of(step));
            self.frontier..known.min(read.start)
        } else {
            self.frontier = known.max((read.end + window_bytes) / step * step);
            known.max(read.end)..self.frontier
        }
    }

    /// The pieces after equal skips that have not been fetched yet.
    fn pieces(&mut self, piece_bytes: u64, room_bytes: u64) -> Vec<Range<u64>> {
        let (skips, margin) = (self.equal.skips, self.deviation_bytes);
        let next = self.fetched_skips.max(skips) + 1;
        let affordable = room_bytes / (piece_bytes + 2 * margin).max(1);
        self.fetched_skips = self.fetched_skips.max(skips + skips.min(PIECES_MAX).min(affordable));
        let starts = (next..=self.fetched_skips).filter_map(|skips| self.equal.offset_after(skips));
        starts.map(|start| start.saturating_sub(margin)..start.saturating_add(piece_bytes + margin)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;
    use std::time::Duration;

    const PAGE: u64 = 4096;
    const MIB: u64 = 1 << 20;

    /// The round trips that a reader has waited for, and the bytes that were fetched ahead.
    fn replay(offsets: impl Iterator<Item = u64>, room_bytes: u64, round_trip: Duration) -> (u64, u64) {
        let (mut skips, began) = (Skips::default(), Instant::now());
        let (mut trips, mut bytes) = (0, 0);
        // The round trip with which each page arrives.
        let mut arrivals = BTreeMap::new();
        for read in offsets.map(|offset| offset / PAGE * PAGE..(offset / PAGE + 1) * PAGE) {
            let ahead = skips.record(&read, room_bytes, || began + round_trip * trips);
            bytes += ahead.iter().map(|range| range.end - range.start).sum::<u64>();
            for range in ahead.into_iter().chain([read.clone()]) {
                for page in range.start / PAGE..range.end.div_ceil(PAGE) {
                    arrivals.entry(page).or_insert(trips + 1);
                }
            }
            trips = trips.max(arrivals[&(read.start / PAGE)]);
        }
        (trips.into(), bytes)
    }

    fn cold(offsets: impl Iterator<Item = u64>) -> (u64, u64) {
        replay(offsets, 256 * MIB, Duration::from_millis(20))
    }

    /// The offsets of the headers in an archive whose members have 20 to 200 KB.
    fn headers() -> Vec<u64> {
        let lengths = (0..600).map(|member: u64| 20_000 + member * member * 7919 % 180_000);
        lengths.scan(0, |end, length| Some(core::mem::replace(end, *end + length))).collect()
    }

    #[test]
    fn short_skips_of_any_length_fetch_their_gaps_in_both_directions() {
        let headers = headers();
        for (trips, bytes) in [cold(headers.iter().copied()), cold(headers.iter().rev().copied())] {
            assert!(trips <= 20 && bytes <= 2 * headers[599], "{trips} round trips, {bytes} bytes");
        }
    }

    #[test]
    fn long_equal_skips_fetch_only_their_pieces_in_both_directions() {
        for stride in [MIB, 1_000_000, 37 * MIB + 1] {
            let offsets = (0..450).map(|step| 12_345 + step * stride);
            for (trips, bytes) in [cold(offsets.clone()), cold(offsets.rev())] {
                assert!(trips <= 20 && bytes <= 450 * 6 * PAGE, "{stride}: {trips} round trips, {bytes} bytes");
            }
        }
    }

    #[test]
    fn random_reads_and_cached_files_fetch_nothing() {
        assert_eq!(cold((0..500).map(|read: u64| read * read * 104_729 % 4093 * MIB)).1, 0);
        assert_eq!(replay(headers().into_iter(), 256 * MIB, Duration::from_micros(100)).1, 0);
    }

    #[test]
    fn no_more_is_fetched_ahead_than_there_is_room_for() {
        let slow = Duration::from_millis(20);
        assert!(replay(headers().into_iter(), MIB, slow).1 <= headers()[599] + MIB);
        assert_eq!(replay((0..100).map(|step| step * MIB), 4 * PAGE, slow).1, 100 * PAGE);
    }
}
