//! Collects the statistics of one fault-injection run.

use std::collections::BTreeMap;

use crate::checker;
use crate::faults::{self, Fault};
use crate::history::{Call, History, Operation, Outcome, Seen};

/// The statistics of one run.
#[derive(Clone, Debug, Default)]
pub struct Record {
    pub(crate) seed: u64,
    pub(crate) violations: BTreeMap<checker::Kind, u64>,
    pub(crate) operations: BTreeMap<String, Counts>,
    /// The number of file names that the final audit read directly from an under-store.
    pub(crate) names_compared: u64,
    /// Files that Citius reported as lost at the end. Each one that is not `must-cache` is also a violation.
    pub(crate) reported_lost: u64,
    pub(crate) faults: BTreeMap<faults::Kind, Times>,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Counts {
    pub(crate) acknowledged: u64,
    pub(crate) refused: u64,
    pub(crate) unknown: u64,
}

/// The stall and recovery times for one kind of fault. Each list has one entry per injected fault.
#[derive(Clone, Debug, Default)]
pub(crate) struct Times {
    /// The longest time without an acknowledged change, from the beginning of the fault until the recovery.
    pub(crate) stall_ms: Vec<u64>,
    /// The time from the end of the fault until the affected processes have rejoined the cluster, and a new file has
    /// been persisted to each under-store.
    pub(crate) recovery_ms: Vec<u64>,
}

impl Counts {
    pub(crate) fn add(&mut self, call: &Call) {
        match call.outcome {
            Outcome::Done | Outcome::Saw(_) | Outcome::Listed(_) | Outcome::Entries(_) => self.acknowledged += 1,
            Outcome::Exists | Outcome::Missing | Outcome::Refused(_) => self.refused += 1,
            Outcome::Unknown(_) | Outcome::Hung => self.unknown += 1,
        }
    }
}

impl Record {
    /// Whether the run had no violation.
    pub fn has_passed(&self) -> bool {
        self.violations.is_empty()
    }

    pub(crate) fn count(&mut self, histories: &[History], faults: &[Fault]) {
        let mut writes_by_mount = BTreeMap::<_, Vec<_>>::new();
        for history in histories {
            let writes = history.calls.iter().filter(|call| call.is_persisted_write());
            writes_by_mount.entry(history.directory.split('/').nth(1)).or_default().extend(writes);
        }
        let mut changes_us = Vec::new();
        for call in histories.iter().flat_map(|history| &history.calls) {
            if let Some(label) = call.operation.label() {
                self.operations.entry(label.to_owned()).or_default().add(call);
            }
            match (call.operation, &call.outcome) {
                (Operation::FinalStoreRead(_) | Operation::FinalStoreEntries, _) => self.names_compared += 1,
                (Operation::FinalRead(_), Outcome::Saw(Seen::Lost(_))) => self.reported_lost += 1,
                (operation, Outcome::Done) if operation.is_change() => changes_us.push(call.ended_us),
                _ => {}
            }
        }
        changes_us.sort_unstable();
        for fault in faults {
            let [began_us, ended_us, rejoined_us] =
                [fault.began, fault.ended, fault.rejoined].map(|time| time.as_micros() as u64);
            let first_writes = writes_by_mount.values().filter_map(|writes| {
                writes.iter().filter(|call| call.began_us >= ended_us).map(|call| call.ended_us).min()
            });
            let recovered_us = first_writes.fold(rejoined_us, u64::max);
            let times = self.faults.entry(fault.kind).or_default();
            times.stall_ms.push(longest_gap(&changes_us, began_us, recovered_us) / 1000);
            times.recovery_ms.push((recovered_us - ended_us) / 1000);
        }
    }
}

/// The longest part of `from..to` that contains none of the sorted `times`.
fn longest_gap(times: &[u64], from: u64, to: u64) -> u64 {
    let inside = &times[times.partition_point(|time| *time < from)..times.partition_point(|time| *time < to)];
    let starts = std::iter::once(&from).chain(inside);
    starts.zip(inside.iter().chain([&to])).map(|(start, end)| end - start).max().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_is_the_longest_gap_within_the_fault() {
        let times = [0, 50, 52, 60, 61, 200];
        assert_eq!(longest_gap(&times, 45, 65), 8);
        assert_eq!(longest_gap(&times, 45, 90), 29);
        assert_eq!(longest_gap(&times, 100, 130), 30);
    }
}
