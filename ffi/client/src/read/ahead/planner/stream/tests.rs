use super::*;
use proptest::prelude::*;
use rangemap::{RangeMap, RangeSet};
use std::time::Duration;

const PAGE: u64 = 4096;
const GRAIN: u64 = 32 << 10;
const MIB: u64 = 1 << 20;

/// A cold file of 64 GiB.
const COLD: Conditions = Conditions {
    file_bytes: 64 << 30,
    block_bytes: 64 * MIB,
    blocks_ahead: 3,
    memory_bytes: u64::MAX,
    is_behind_kernel: false,
    may_prefetch: true,
    has_waited: true,
};

fn plans(reads: impl IntoIterator<Item = Range<u64>>, outlook: Outlook, at: Conditions) -> Vec<Plan> {
    let mut stream = Stream::default();
    let plan = |read| {
        let plan = stream.plan(&read, outlook, &at, Instant::now);
        stream.record_answer(&plan.advance);
        plan
    };
    reads.into_iter().map(plan).collect()
}

fn mibs(offsets_mib: impl IntoIterator<Item = u64>) -> impl Iterator<Item = Range<u64>> {
    offsets_mib.into_iter().map(|at| at * MIB..(at + 1) * MIB)
}

fn pages(offsets: impl IntoIterator<Item = u64>) -> impl Iterator<Item = Range<u64>> {
    offsets.into_iter().map(|offset| offset / PAGE * PAGE..(offset / PAGE + 1) * PAGE)
}

/// Reads 1 MiB at each offset, and returns the advances of the windows, in MiB.
fn advances(offsets_mib: impl IntoIterator<Item = u64>, outlook: Outlook) -> Vec<Range<u64>> {
    let all = plans(mibs(offsets_mib), outlook, COLD).into_iter().map(|plan| plan.advance);
    all.filter(|ahead| !ahead.is_empty()).map(|ahead| ahead.start / MIB..ahead.end / MIB).collect()
}

/// The round trips that a reader has waited for, and the bytes that were fetched ahead. Without `at.has_waited` the
/// store is quick, so no wait is reported.
fn replay(reads: impl Iterator<Item = Range<u64>>, at: Conditions) -> (u64, u64) {
    let (mut stream, mut arrivals) = (Stream::default(), RangeMap::new());
    let (mut trips, mut reported_trips, mut bytes) = (0, 0, 0);
    for read in reads {
        let has_waited = at.has_waited && core::mem::replace(&mut reported_trips, trips) < trips;
        let plan = stream.plan(&read, Outlook::Unknown, &Conditions { has_waited, ..at }, Instant::now);
        bytes += plan.ranges.iter().map(|range| range.end - range.start).sum::<u64>();
        for range in plan.ranges.iter().chain([&read]) {
            Vec::from_iter(arrivals.gaps(range)).into_iter().for_each(|gap| arrivals.insert(gap, trips + 1));
        }
        trips = arrivals.overlapping(&read).map(|(_, trip)| *trip).fold(trips, u64::max);
    }
    (trips, bytes)
}

/// The offsets of the headers in an archive whose members have 20 to 500 KB.
fn headers() -> Vec<u64> {
    let lengths = (0..600).map(|member: u64| 20_000 + member * member * 7919 % 480_000);
    lengths.scan(0, |end, length| Some(core::mem::replace(end, *end + length))).collect()
}

/// Scans 16 GiB, and returns the most requests of 16 MiB that were in flight at once. The program takes `per_mib` for
/// each MiB, and the store answers after 200 ms.
fn requests_in_flight(outlook: Outlook, per_mib: Duration) -> u64 {
    let (mut stream, mut now, mut most) = (Stream::default(), Instant::now(), 0);
    let mut in_flight: VecDeque<(Range<u64>, Instant)> = VecDeque::new();
    for read in mibs(0..16 << 10) {
        let ahead = stream.plan(&read, outlook, &COLD, || now).advance;
        in_flight.extend((!ahead.is_empty()).then_some((ahead, now + Duration::from_millis(200))));
        most = most.max(in_flight.iter().map(|(range, _)| range.end - range.start).sum());
        now += per_mib;
        while let Some((range, due)) = in_flight.pop_front_if(|(range, due)| range.start <= read.start || *due <= now) {
            now = now.max(due);
            stream.record_answer(&range);
        }
    }
    most / STEP_BYTES_MAX
}

#[test]
fn the_window_grows_beyond_its_blocks_only_for_a_reader_that_waits() {
    for outlook in [Outlook::Unknown, Outlook::StreamedUntil(u64::MAX)] {
        let [fast, slow] = [50, 10_000].map(|us| requests_in_flight(outlook, Duration::from_micros(us)));
        assert!(fast >= 128 && slow <= 16, "{fast} and {slow} requests");
    }
}

#[test]
fn a_sequential_reader_stays_within_a_step_of_its_credit() {
    for read_mib in 8..=80 {
        let (fetched_mib, limit_mib) = (advances(0..read_mib, Outlook::Unknown).pop().unwrap().end, 3 * read_mib + 16);
        let step_mib = step_of((limit_mib - read_mib) * MIB) / MIB;
        assert!(fetched_mib <= limit_mib && fetched_mib + step_mib > limit_mib, "{fetched_mib} MiB after {read_mib}");
    }
}

#[test]
fn a_reordered_sequence_among_other_reads_is_fetched_once_in_few_steps() {
    let fetched = advances((0..1000).flat_map(|at| [at ^ 1, 5000 + at * at % 499 * 100]), Outlook::Unknown);
    assert!(fetched.len() < 100 && fetched.windows(2).all(|pair| pair[0].end == pair[1].start));
    assert!((1064..=1256).contains(&fetched[fetched.len() - 1].end));
}

#[test]
fn short_sequences_fetch_no_more_than_they_have_read() {
    assert_eq!(advances([0, 1, 50, 51, 170], Outlook::Unknown), [2..4, 52..54]);
}

#[test]
fn a_second_pass_is_fetched_ahead_like_the_first() {
    assert_eq!(
        advances((0..50).chain(0..50), Outlook::Unknown),
        [0, 1].map(|_| advances(0..50, Outlook::Unknown)).concat()
    );
}

#[test]
fn the_guesses_of_the_kernel_earn_nothing() {
    let fetched_mib = |is_behind_kernel, read_mib| {
        let plans = plans(mibs(0..read_mib), Outlook::Unknown, Conditions { is_behind_kernel, ..COLD });
        plans.iter().map(|plan| plan.advance.end / MIB).max().unwrap()
    };
    assert_eq!([fetched_mib(false, 8), fetched_mib(true, 8), fetched_mib(true, 16)], [40, 32, 56]);
}

#[test]
fn a_window_has_small_requests_only_while_its_reader_waits() {
    let largest_mib = |has_answers| {
        let mut stream = Stream::default();
        let plan = |read| {
            let plan = stream.plan(&read, Outlook::Unknown, &COLD, Instant::now);
            stream.record_answer(if has_answers { &plan.advance } else { &(0..0) });
            plan.ranges
        };
        let later = mibs(0..200).flat_map(plan).filter(|range| range.start >= 256 * MIB);
        later.map(|range| (range.end - range.start) / MIB).max()
    };
    assert_eq!([true, false].map(largest_mib), [Some(8), Some(4)]);
}

#[test]
fn a_young_window_has_small_requests_only_after_a_wait() {
    let largest_mib = |has_waited, read_mib| {
        let plans = plans(mibs(0..read_mib), Outlook::Unknown, Conditions { has_waited, ..COLD });
        plans.iter().flat_map(|plan| &plan.ranges).map(|range| (range.end - range.start) / MIB).max().unwrap()
    };
    assert_eq!([true, false].map(|has_waited| [8, 63].map(|mib| largest_mib(has_waited, mib))), [[1, 2], [2, 8]]);
}

#[test]
fn blocks_are_mapped_ahead_only_up_to_the_bytes_that_a_slow_store_still_owes() {
    let mappable = |has_waited| {
        let (mut stream, at) = (Stream::default(), Conditions { has_waited, ..COLD });
        let plans = mibs(0..100).map(|read| stream.plan(&read, Outlook::Unknown, &at, Instant::now));
        plans.map(|plan| plan.mappable_until / MIB).max().unwrap()
    };
    assert!(mappable(true) == 2 && mappable(false) > 256);
}

#[test]
fn one_large_call_is_fetched_at_once_as_far_as_the_memory_allows() {
    let first_mib = |memory_bytes| {
        let at = Conditions { memory_bytes, ..COLD };
        plans(mibs(0..1), Outlook::NeededUntil(8000 * MIB), at)[0].advance.end / MIB
    };
    assert_eq!([500 * MIB, u64::MAX].map(first_mib), [501, 2049]);
}

#[test]
fn one_call_over_many_blocks_is_no_sequence() {
    assert_eq!(advances(0..300, Outlook::NeededUntil(300 * MIB)).pop().unwrap().end, 300);
}

#[test]
fn a_stream_is_fetched_from_its_first_read_and_only_to_its_end() {
    assert_eq!(advances(0..45, Outlook::StreamedUntil(45 * MIB)), [1..32, 32..36, 36..40, 40..44, 44..45]);
}

#[test]
fn short_skips_of_any_length_fetch_their_gaps_in_both_directions() {
    let headers = headers();
    let at = Conditions { file_bytes: headers[599] + PAGE, ..COLD };
    for (trips, bytes) in [replay(pages(headers.clone()), at), replay(pages(headers.into_iter().rev()), at)] {
        assert!(trips <= 20 && bytes <= at.file_bytes, "{trips} round trips, {bytes} bytes");
    }
}

#[test]
fn large_reads_are_fetched_ahead_backward_and_with_any_gap() {
    for step_mib in 1..8 {
        let offsets = (0..400).map(|step| step * step_mib);
        for (trips, _) in [replay(mibs(offsets.clone()), COLD), replay(mibs(offsets.rev()), COLD)] {
            assert!(trips <= 40, "{trips} round trips with steps of {step_mib} MiB");
        }
    }
}

#[test]
fn long_equal_skips_fetch_only_their_pieces_in_both_directions() {
    for stride in [MIB, 1_000_000, 37 * MIB + 1] {
        let offsets = (0..450).map(|step| 12_345 + step * stride);
        for (trips, bytes) in [replay(pages(offsets.clone()), COLD), replay(pages(offsets.rev()), COLD)] {
            assert!(trips <= 20 && bytes <= 450 * 6 * PAGE, "{stride}: {trips} round trips, {bytes} bytes");
        }
    }
}

#[test]
fn cursors_that_take_turns_are_each_kept_ahead_of() {
    let turns = |step: u64| [step * 3 * MIB, (10 << 30) + step * 5 * MIB, (20 << 30) + step * PAGE];
    let (trips, _) = replay(pages((0..400).flat_map(turns)), COLD);
    assert!(trips <= 30, "{trips} round trips");
}

#[test]
fn skips_fetch_nothing_without_waits_or_if_prefetching_is_off() {
    for at in [Conditions { has_waited: false, ..COLD }, Conditions { may_prefetch: false, ..COLD }] {
        assert_eq!(replay(pages(headers()), at).1, 0);
        assert_eq!(replay(pages((0..100).map(|step| step * MIB)), at).1, 0);
    }
}

#[test]
fn no_more_is_fetched_ahead_than_there_is_room_for() {
    let within = |memory_bytes| Conditions { memory_bytes, ..COLD };
    assert!(replay(pages(headers()), within(MIB)).1 <= headers()[599] + MIB);
    assert_eq!(replay(pages((0..100).map(|step| step * MIB)), within(4 * PAGE)).1, 100 * PAGE);
}

#[test]
fn only_many_reads_all_over_a_file_fetch_their_blocks() {
    let fetching = |file_mib: u64, offset: fn(u64) -> u64| {
        let at = Conditions { file_bytes: file_mib * MIB, has_waited: false, ..COLD };
        let plans = plans(pages((0..400).map(|read| offset(read) % at.file_bytes)), Outlook::Unknown, at);
        Vec::from_iter((0..400).filter(|read| plans[*read].wants_block))
    };
    assert!(matches!(fetching(256, |read| read * 3089 * GRAIN)[..], [200..240, _, _, 200..240]));
    assert_eq!(fetching(512, |read| (read ^ 7) * MIB), [0; 0], "eight threads scan a column");
    assert_eq!(fetching(25_600, |read| read * 9700 * MIB), [0; 0], "a few lookups in a large file");
    assert_eq!(fetching(256, |read| read % 20 * 97 * MIB), [0; 0], "the same lookups again and again");
}

#[test]
fn a_block_is_completed_only_with_credit_and_room() {
    let mut stream = Stream::default();
    stream.plan(&(0..8 * MIB), Outlook::Unknown, &COLD, Instant::now);
    assert!(!stream.try_complete(0, 8 * MIB, &COLD));
    assert!(stream.try_complete(0, 16 * MIB, &COLD), "other handles have read as much");
    stream.share_bytes = Some(MIB);
    stream.plan(&(64 * MIB..127 * MIB), Outlook::Unknown, &COLD, Instant::now);
    assert!(!stream.try_complete(1, 63 * MIB, &COLD));
}

#[test]
fn each_pass_over_a_file_and_each_large_piece_of_a_stride_gets_a_window() {
    for (step, length) in [(0, 1024), (1024, 300)] {
        let reads = mibs((0..6).flat_map(|piece| piece * step..piece * step + length));
        for piece in plans(reads, Outlook::Unknown, COLD).chunks(length as usize) {
            let ahead: u64 = piece.iter().flat_map(|plan| &plan.ranges).map(|range| range.end - range.start).sum();
            assert!(ahead >= length * MIB * 9 / 10, "{ahead} bytes of {length} MiB");
        }
    }
}

proptest! {
    /// Each run has an offset, a length of its reads, a step, and a number of reads. All reads wait, so gaps earn nothing.
    #[test]
    fn runs_that_save_no_waits_never_exceed_the_credit(
        runs in prop::collection::vec((1u64..1000, 1u64..64, -200i64..200, 1u64..16), 1..12),
    ) {
        let (mut stream, mut read, mut fetched) = (Stream::default(), RangeSet::new(), RangeSet::new());
        let bytes = |set: &RangeSet<u64>| set.iter().map(|range| range.end - range.start).sum::<u64>();
        for (number, (block, grains, step, reads)) in (0..).zip(runs) {
            let at = Conditions { file_bytes: 1 << 40, ..COLD };
            for index in 0..reads as i64 {
                let start = ((number * 1100 + block + 4) * 64 * MIB).strict_add_signed(index * step * GRAIN as i64);
                let range = start..(start + grains * GRAIN).min((start + 1).next_multiple_of(64 * MIB));
                fetched.extend(stream.plan(&range, Outlook::Unknown, &at, Instant::now).ranges);
                fetched.insert(range.clone());
                read.insert(range);
                if stream.try_complete(start / (64 * MIB), 0, &at) {
                    fetched.insert(at.block(start / (64 * MIB)));
                }
                prop_assert!(bytes(&fetched) <= 3 * bytes(&read) + 16 * MIB);
            }
        }
    }
}
