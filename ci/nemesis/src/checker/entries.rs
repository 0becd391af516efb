//! Checks what the test programs on FUSE mounts observed against the guarantees in docs/mount.md.
//!
//! All of these programs add entries to a list that only grows: lines to a log, to a counter or to a lock file, rows to
//! a table, commits to a branch. Each entry is unique, so a read shows which additions have taken effect and in which
//! order, and no search is needed. The idea is that of Elle (Kingsbury and Alvaro, 2020).

use std::collections::{HashMap, HashSet};

use super::{Kind, Violation};
use crate::history::{Call, Entry, History, Operation, Outcome, Seen};

struct Addition<'a> {
    call: &'a Call,
    entry: Entry,
    position: Option<usize>,
}

struct Read<'a> {
    call: &'a Call,
    entries: &'a [Entry],
}

/// Checks the history of one append-only list. Before `calm_until_us`, faults hit only FUSE server processes, not the
/// cluster.
pub(super) fn check(history: &History, calm_until_us: u64) -> Result<(), Violation> {
    let mut additions = Vec::new();
    let mut reads = Vec::new();
    for call in &history.calls {
        match (call.operation, &call.outcome) {
            (_, Outcome::Hung) => return Err(Violation::at(Kind::NoRecovery, call)),
            (_, Outcome::Saw(Seen::Lost(_))) => return Err(Violation::at(Kind::Lost, call)),
            (_, Outcome::Entries(entries)) => reads.push(Read { call, entries }),
            (Operation::Add { entry, position, .. }, _) => additions.push(Addition { call, entry, position }),
            _ => {}
        }
    }
    check_positions(&additions, calm_until_us)?;
    // Check the final reads first, because a lost entry is a worse violation than a stale read.
    reads.sort_by_key(|read| !read.call.operation.is_final());
    let origins = additions.iter().map(|addition| (addition.entry, addition.call)).collect();
    for read in &reads {
        check_origins(read, &origins)?;
        check_completeness(read, &additions, &reads)?;
    }
    check_failures(history, &additions, calm_until_us)
}

/// Checks mutual exclusion: no two lock holders saw the same counter value, and no two exclusive creates of one file
/// succeeded. A fault of the cluster may take a lock or a newly created file away from a program. That is allowed if
/// the program gets an error, so after `calm_until_us` only acknowledged additions are compared.
fn check_positions(additions: &[Addition<'_>], calm_until_us: u64) -> Result<(), Violation> {
    let is_holder = |addition: &&Addition<'_>| {
        addition.position.is_some()
            && (addition.call.outcome == Outcome::Done || addition.call.ended_us < calm_until_us)
    };
    let holders: Vec<_> = additions.iter().filter(is_holder).collect();
    for (index, holder) in holders.iter().enumerate() {
        if let Some(rival) = holders[..index].iter().find(|rival| rival.position == holder.position) {
            return Err(Violation::between(Kind::TwoWinners, holder.call, rival.call));
        }
    }
    Ok(())
}

/// Checks each list entry that a read returned. The entry must appear once, its append must not have been refused, and
/// it must come after all entries that were acknowledged before its append began.
fn check_origins(read: &Read<'_>, origins: &HashMap<Entry, &Call>) -> Result<(), Violation> {
    let mut latest_begin_us = 0;
    let mut seen = HashSet::new();
    for entry in read.entries {
        let Some(call) = origins.get(entry) else {
            return Err(Violation::at(Kind::WrongBytes, read.call));
        };
        let kind = match call.outcome {
            _ if !seen.insert(entry) => Kind::Repeated,
            Outcome::Refused(_) => Kind::Resurrected,
            Outcome::Done if call.ended_us < latest_begin_us => Kind::OutOfOrder,
            _ => {
                latest_begin_us = latest_begin_us.max(call.began_us);
                continue;
            }
        };
        return Err(Violation::between(kind, read.call, call));
    }
    Ok(())
}

/// Checks that a read is not stale. It must return every entry that was acknowledged before the read began. Also, the
/// list that any earlier read returned must be a prefix of this read's list.
fn check_completeness(read: &Read<'_>, additions: &[Addition<'_>], reads: &[Read<'_>]) -> Result<(), Violation> {
    let seen: HashSet<_> = read.entries.iter().collect();
    let unseen = additions.iter().filter(|addition| !seen.contains(&addition.entry));
    let acknowledged = unseen.map(|addition| addition.call).filter(|call| call.outcome == Outcome::Done);
    let contradicted = reads.iter().filter(|other| !read.entries.starts_with(other.entries)).map(|other| other.call);
    let kind = if read.call.operation.is_final() { Kind::Lost } else { Kind::StaleRead };
    let missed = acknowledged.chain(contradicted).find(|call| call.ended_us < read.call.began_us);
    missed.map_or(Ok(()), |call| Err(Violation::between(kind, read.call, call)))
}

/// Checks that pausing or replacing a FUSE server only makes programs wait. Until `calm_until_us`, the cluster itself
/// has no faults. In that period no system call may fail, and an exclusive create may be refused only if another one
/// has succeeded.
fn check_failures(history: &History, additions: &[Addition<'_>], calm_until_us: u64) -> Result<(), Violation> {
    let mut system_calls = history.calls.iter().filter(|call| matches!(call.operation, Operation::SystemCall(_)));
    let has_no_winner = additions.is_empty() && system_calls.clone().all(|call| call.ended_us < calm_until_us);
    let failed = system_calls.find(|call| match call.outcome {
        Outcome::Unknown(_) => call.ended_us < calm_until_us,
        Outcome::Exists => has_no_winner,
        _ => false,
    });
    failed.map_or(Ok(()), |call| Err(Violation::at(Kind::NeedlessError, call)))
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use citius_client::WriteType;

    use super::*;
    use crate::history::Outcome::{Done, Entries, Exists, Hung, Saw};

    /// In these tests, faults before this time hit only FUSE servers. Later faults can also hit masters and workers.
    const STORM: u64 = 100;

    fn call(time: Range<u64>, operation: Operation, outcome: Outcome) -> Call {
        Call { client: "c1", operation, outcome, began_us: time.start, ended_us: time.end }
    }

    fn add(time: Range<u64>, entry: Entry, position: Option<usize>, outcome: Outcome) -> Call {
        call(time, Operation::Add { entry, position, write_type: WriteType::CacheThrough }, outcome)
    }

    fn read(time: Range<u64>, entries: &[Entry]) -> Call {
        call(time, Operation::ReadEntries, Entries(entries.to_vec()))
    }

    fn end(entries: &[Entry]) -> Call {
        call(900..901, Operation::FinalEntries, Entries(entries.to_vec()))
    }

    fn open(time: Range<u64>, outcome: Outcome) -> Call {
        call(time, Operation::SystemCall("open"), outcome)
    }

    fn unknown() -> Outcome {
        Outcome::Unknown("EIO".into())
    }

    fn verdict(calls: &[Call]) -> Option<Kind> {
        let history = History { calls: [&[open(0..0, Done)], calls].concat(), ..History::default() };
        crate::checker::check(&history, STORM).err().map(|violation| violation.kind)
    }

    #[test]
    fn each_acknowledged_entry_is_there_once_and_in_order() {
        let ends_with = |entries| verdict(&[add(0..1, 1, None, Done), add(2..3, 2, None, Done), end(entries)]);
        assert_eq!(ends_with(&[1, 2]), None);
        assert_eq!(ends_with(&[2]), Some(Kind::Lost));
        assert_eq!(ends_with(&[1, 2, 2]), Some(Kind::Repeated));
        assert_eq!(ends_with(&[2, 1]), Some(Kind::OutOfOrder));
        assert_eq!(ends_with(&[1, 2, 3]), Some(Kind::WrongBytes));
        assert_eq!(verdict(&[add(0..2, 1, None, Done), add(1..3, 2, None, Done), end(&[2, 1])]), None);
    }

    #[test]
    fn a_failed_addition_takes_effect_at_most_once_and_a_refused_one_never() {
        let ends_with =
            |outcome, entries| verdict(&[add(200..201, 1, None, outcome), add(202..203, 2, None, Done), end(entries)]);
        assert_eq!(ends_with(unknown(), &[2]), None);
        assert_eq!(ends_with(unknown(), &[2, 1]), None);
        assert_eq!(ends_with(unknown(), &[1, 2, 1]), Some(Kind::Repeated));
        assert_eq!(ends_with(Outcome::Refused("locked".into()), &[1, 2]), Some(Kind::Resurrected));
    }

    #[test]
    fn a_read_has_all_that_was_acknowledged_or_read_before() {
        let after = |outcome, reads: &[Call]| verdict(&[&[add(200..205, 1, None, outcome), end(&[1])], reads].concat());
        assert_eq!(after(Done, &[read(204..207, &[])]), None);
        assert_eq!(after(Done, &[read(206..207, &[])]), Some(Kind::StaleRead));
        assert_eq!(after(unknown(), &[read(206..207, &[]), read(208..209, &[1])]), None);
        assert_eq!(after(unknown(), &[read(206..207, &[1]), read(208..209, &[])]), Some(Kind::StaleRead));
        assert_eq!(verdict(&[add(200..205, 1, None, unknown()), read(206..207, &[1]), end(&[])]), Some(Kind::Lost));
    }

    #[test]
    fn a_position_has_one_holder_unless_a_fault_of_the_cluster_has_failed_the_other() {
        let rivals =
            |at: u64, outcome| verdict(&[add(at..at + 5, 1, Some(0), outcome), add(at..at + 3, 2, Some(0), Done)]);
        assert_eq!(rivals(STORM, Done), Some(Kind::TwoWinners));
        assert_eq!(rivals(STORM, unknown()), None);
        assert_eq!(rivals(0, unknown()), Some(Kind::TwoWinners));
        assert_eq!(verdict(&[add(0..5, 1, Some(0), Done), add(0..6, 2, Some(1), Done), end(&[1, 2])]), None);
    }

    #[test]
    fn only_a_fault_of_the_cluster_excuses_an_error_and_nothing_excuses_a_hang() {
        assert_eq!(verdict(&[open(1..2, unknown())]), Some(Kind::NeedlessError));
        assert_eq!(verdict(&[open(1..STORM, unknown())]), None);
        assert_eq!(verdict(&[open(1..2, Exists)]), Some(Kind::NeedlessError));
        assert_eq!(verdict(&[open(1..2, Exists), add(0..3, 1, Some(0), Done)]), None);
        assert_eq!(verdict(&[open(200..500, Hung)]), Some(Kind::NoRecovery));
    }

    #[test]
    fn a_torn_line_and_a_failed_integrity_check_are_found() {
        assert_eq!(verdict(&[call(1..2, Operation::ReadEntries, Saw(Seen::WrongBytes))]), Some(Kind::WrongBytes));
        assert_eq!(verdict(&[call(1..2, Operation::FinalEntries, Saw(Seen::Lost(None)))]), Some(Kind::Lost));
    }
}
