//! The histories of every test run, and tests of the simulator itself. All times here are simulated.
#![allow(clippy::unwrap_used)]

use std::collections::BTreeSet;
use std::ops::Range;
use std::process::Command;

use citius_simulator::{Bug, Options, Report, Scenario, Violation, simulate};

/// Events without which a run would prove little.
const EXPECTED_EVENTS: &[&str] = &[
    "log truncated",
    "member added",
    "member removed",
    "message duplicated",
    "monotonic clock jump",
    "partition",
    "pause",
    "power failure",
    "retry deduplicated",
    "shutdown",
    "slow disk",
    "snapshot installed",
    "snapshot loaded",
    "unsynced writes lost",
    "wall clock jump",
];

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
        assert!(seen.contains(kind), "no history had the event `{kind}`");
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
fn a_seed_gives_the_same_run_again_and_in_another_process() {
    let run = |seed| simulate(seed, Options { trace: true, ..Options::default() });
    let reports: Vec<_> = (0..20).map(run).collect();
    for (seed, report) in reports.iter().enumerate().rev() {
        assert_eq!(run(seed as u64), *report, "seed {seed}");
    }
    assert_ne!(reports[0].fingerprint, reports[1].fingerprint);

    let output =
        Command::new(env!("CARGO_BIN_EXE_citius-simulator")).args(["--histories", "20", "--trace"]).output().unwrap();
    let output = String::from_utf8(output.stdout).unwrap();
    let trace: Vec<_> = reports.iter().flat_map(|report| report.trace.clone()).collect();
    let fingerprint = reports.iter().fold(0, |all, report| all ^ report.fingerprint);
    assert!(output.starts_with(&trace.join("\n")) && output.ends_with(&format!("{fingerprint:016x}\n")), "{output}");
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
fn a_crashed_leader_is_replaced_within_two_seconds() {
    let slow = correct_histories(Scenario::LeaderCrash, 0..100).filter(|report| report.failover_ms.unwrap() > 2000);
    assert!(slow.count() <= 1);
}

#[test]
fn a_leader_that_shuts_down_hands_over_before_its_lease_would_end() {
    let slow = correct_histories(Scenario::LeaderShutdown, 0..20).filter(|report| report.failover_ms.unwrap() > 300);
    assert!(slow.count() <= 2);
}

/// The only leaders are the founder and, after its crash, one successor.
#[test]
fn slow_disks_neither_cause_nor_prevent_an_election() {
    correct_histories(Scenario::SlowDisks, 0..10).for_each(|report| assert_eq!(report.events["leader"], 2));
}
