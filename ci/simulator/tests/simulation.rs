//! The histories of every test run, and tests of the simulator itself. All times here are simulated.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::ops::Range;

use citius_simulator::{Bug, Options, Report, Scenario, Violation, simulate_in};

/// Events without which a run would prove little.
const EXPECTED_EVENTS: &[&str] = &[
    "async-through",
    "block copied",
    "cache-through",
    "connection reset",
    "log truncated",
    "member added",
    "member removed",
    "message duplicated",
    "monotonic clock jump",
    "must-cache",
    "operation failed",
    "partition",
    "pause",
    "power failure",
    "shutdown",
    "slow disk",
    "snapshot installed",
    "snapshot loaded",
    "store answer lost",
    "store request late",
    "store request lost",
    "store request repeated",
    "through",
    "unsynced writes lost",
    "wall clock jump",
    "worker crash",
    "worker drained",
];

fn simulate(seed: u64, options: Options) -> Report {
    simulate_in(env!("CARGO_BIN_EXE_citius-simulator").as_ref(), seed, options)
}

fn correct_histories(scenario: Scenario, seeds: Range<u64>) -> impl Iterator<Item = Report> {
    seeds.map(move |seed| {
        let report = simulate(seed, Options { scenario, ..Options::default() });
        if let Some(violation) = &report.violation {
            panic!("seed {seed} of the scenario {scenario:?}: {violation}\ndocs/simulator.md shows how to replay it");
        }
        report
    })
}

fn check_random_histories(seeds: Range<u64>) {
    let seen: BTreeSet<_> =
        correct_histories(Scenario::Random, seeds).flat_map(|report| report.events.into_keys()).collect();
    for kind in EXPECTED_EVENTS {
        assert!(seen.contains(*kind), "no history had the event `{kind}`");
    }
}

#[test]
fn histories_0_to_499_are_correct() {
    check_random_histories(0..500);
}

#[test]
fn histories_500_to_999_are_correct() {
    check_random_histories(500..1000);
}

#[test]
fn a_seed_gives_the_same_run_again_with_and_without_a_trace() {
    let fingerprints = (0..20).map(|seed| {
        let [first, second, untraced] =
            [true, true, false].map(|trace| simulate(seed, Options { trace, ..Options::default() }));
        assert_eq!(first, second, "seed {seed}");
        assert_eq!(first.fingerprint, untraced.fingerprint, "seed {seed}");
        first.fingerprint
    });
    assert_eq!(fingerprints.collect::<BTreeSet<_>>().len(), 20);
}

/// The bug must be found by the seeds of every test run, and for the right reason.
fn assert_is_found(bug: Bug, is_expected: impl Fn(Violation) -> bool) {
    let options = Options { bug: Some(bug), ..Options::default() };
    let seed =
        (0..1000).find(|seed| simulate(*seed, options).violation.is_some_and(&is_expected)).expect("no seed finds it");
    assert_eq!(simulate(seed, Options::default()).violation, None, "seed {seed} fails without the bug too");
}

#[test]
fn a_dropped_deduplication_is_found() {
    assert_is_found(Bug::DroppedDeduplication, |violation| matches!(violation, Violation::NotLinearizable(_)));
}

/// A committed entry is lost, and another takes its index.
#[test]
fn a_skipped_fsync_is_found() {
    assert_is_found(Bug::SkippedFsync, |violation| matches!(violation, Violation::Diverged(_)));
}

#[test]
fn a_stale_read_is_found() {
    assert_is_found(Bug::StaleRead, |violation| matches!(violation, Violation::NotLinearizable(_)));
}

#[test]
fn a_deposed_leader_that_deletes_is_found() {
    assert_is_found(Bug::DeposedLeaderDeletes, |violation| matches!(violation, Violation::Unfenced(_)));
}

#[test]
fn a_late_upload_is_found() {
    assert_is_found(Bug::LateUpload, |violation| matches!(violation, Violation::StoreDiffers(_)));
}

#[test]
fn two_winners_of_an_exclusive_create_are_found() {
    assert_is_found(Bug::TwoWinners, |violation| matches!(violation, Violation::TwoWinners(_)));
}

/// A worker sends a heartbeat each second, and its time every five.
#[test]
fn idle_clients_send_no_requests() {
    let report = simulate(0, Options { scenario: Scenario::Scale, workers: 10, ..Options::default() });
    assert_eq!(report.violation, None);
    let requests = report.measurements["3. clients are idle: requests per second"];
    assert!((10..=14).contains(&requests), "{requests}");
}

#[test]
fn a_crashed_leader_is_replaced_within_two_seconds() {
    let slow =
        correct_histories(Scenario::LeaderCrash, 0..100).filter(|report| report.measurements["failover in ms"] > 2000);
    assert!(slow.count() <= 1);
}

#[test]
fn a_leader_that_shuts_down_hands_over_before_its_lease_would_end() {
    let slow =
        correct_histories(Scenario::LeaderShutdown, 0..20).filter(|report| report.measurements["failover in ms"] > 300);
    assert!(slow.count() <= 2);
}

/// The only leaders are the founder and, after its crash, one successor.
#[test]
fn slow_disks_neither_cause_nor_prevent_an_election() {
    correct_histories(Scenario::SlowDisks, 0..10).for_each(|report| assert_eq!(report.events["leader"], 2));
}
