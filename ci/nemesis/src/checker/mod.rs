//! Checks a history against docs/guarantees.md, docs/mount.md and docs/s3.md, using only what clients saw, and names
//! the kind of a violation.

mod entries;
mod model;
mod search;
#[cfg(test)]
mod tests;

use citius_client::WriteType;

use self::model::{Effect, Step};
use self::search::Verdict;
use crate::history::{Call, ContentId, History, Name, Operation, Outcome, SUCCESS, Seen};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Lost,
    Resurrected,
    WrongBytes,
    WrongAttributes,
    TwoWinners,
    StaleRead,
    OutOfOrder,
    Repeated,
    /// A program got an error although only FUSE servers were paused or restarted, which should merely delay it.
    NeedlessError,
    /// A process ended or panicked by itself.
    Crash,
    NoRecovery,
    /// The linearizability search hit its limit of states, so the history may or may not be valid.
    Undecided,
}

#[derive(Clone, Debug)]
pub(crate) struct Violation {
    pub(crate) kind: Kind,
    pub(crate) evidence: String,
}

impl Violation {
    fn at(kind: Kind, call: &Call) -> Self {
        Self { kind, evidence: call.to_string() }
    }

    fn between(kind: Kind, call: &Call, other: &Call) -> Self {
        Self { kind, evidence: format!("{call} contradicts {}", other.to_string().trim_start()) }
    }
}

/// Checks a history, and returns the first violation found. Before the time `calm_until_us`, faults were injected only
/// into FUSE servers, and not into the cluster.
pub(crate) fn check(history: &History, calm_until_us: u64) -> Result<(), Violation> {
    check_contents(history)?;
    if history.calls.iter().any(|call| matches!(call.operation, Operation::SystemCall(_))) {
        return entries::check(history, calm_until_us);
    }
    check_order(history)?;
    // The linearizability model assumes a single view of the files. If another program writes the under-store directly,
    // Citius and the store differ until the file is persisted, so a separate check applies.
    if history.calls.iter().any(|call| matches!(call.operation, Operation::StoreCreate { .. })) {
        return check_conflict(history);
    }
    check_linearizable(history)
}

/// Checks that every content that was seen was also written, and that only `must-cache` files are reported as lost.
fn check_contents(history: &History) -> Result<(), Violation> {
    let is_written = |id: ContentId| {
        history.calls.iter().any(|call| match call.operation {
            Operation::Write { content, .. }
            | Operation::StoreCreate { content, .. }
            | Operation::Put { content, .. } => content == id,
            _ => false,
        })
    };
    for call in &history.calls {
        let seen = match &call.outcome {
            Outcome::Saw(seen) => std::slice::from_ref(seen),
            Outcome::Listed(seen) => seen,
            _ => &[],
        };
        for seen in seen {
            match *seen {
                Seen::WrongBytes => return Err(Violation::at(Kind::WrongBytes, call)),
                Seen::WrongAttributes => return Err(Violation::at(Kind::WrongAttributes, call)),
                Seen::File(id) | Seen::Lost(Some(id)) if !is_written(id) => {
                    return Err(Violation::at(Kind::WrongBytes, call));
                }
                Seen::Lost(Some(id)) if !may_be_lost(history, id) => return Err(Violation::at(Kind::Lost, call)),
                _ => {}
            }
        }
    }
    Ok(())
}

pub(crate) fn may_be_lost(history: &History, id: ContentId) -> bool {
    history.calls.iter().any(|call| {
        matches!(call.operation, Operation::Write { content, write_type: WriteType::MustCache, .. } if content == id)
    })
}

/// Checks that no file is missing from the under-store once `_SUCCESS` has been seen there. The check can be this
/// simple because only one scenario reads the under-store during a run. That scenario writes all its files before
/// `_SUCCESS`, and never changes them afterwards.
fn check_order(history: &History) -> Result<(), Violation> {
    let store_reads = history.calls.iter().filter_map(|call| match (call.operation, &call.outcome) {
        (Operation::StoreRead(name), Outcome::Saw(seen)) => Some((call, name, *seen != Seen::Absent)),
        _ => None,
    });
    let marker = store_reads.clone().find(|(_, name, is_there)| *name == SUCCESS && *is_there);
    let Some((marker, ..)) = marker else { return Ok(()) };
    let mut missing = store_reads.filter(|(call, _, is_there)| call.began_us >= marker.ended_us && !is_there);
    missing.next().map_or(Ok(()), |(call, ..)| Err(Violation::at(Kind::OutOfOrder, call)))
}

/// Checks a write conflict: a Citius client and a program that bypasses Citius both created the same name exclusively.
/// The program's file must keep that name, and the client's file must survive under some name.
fn check_conflict(history: &History) -> Result<(), Violation> {
    let finally_seen = |id, is_place: &dyn Fn(Operation) -> bool| {
        history.calls.iter().any(|call| is_place(call.operation) && call.outcome == Outcome::Saw(Seen::File(id)))
    };
    for call in history.calls.iter().filter(|call| call.outcome == Outcome::Done) {
        let is_kept = match call.operation {
            Operation::StoreCreate { name, content } => {
                finally_seen(content, &|place| place == Operation::FinalStoreRead(name))
            }
            Operation::Write { content, .. } => finally_seen(content, &Operation::is_final),
            _ => true,
        };
        if !is_kept {
            return Err(Violation::at(Kind::Lost, call));
        }
    }
    Ok(())
}

/// Checks that the history is linearizable. A violation is classified by the smallest set of calls that shows it: the
/// changes alone, the changes and the final reads, or all calls.
fn check_linearizable(history: &History) -> Result<(), Violation> {
    let search = |is_included: &dyn Fn(&Call) -> bool| {
        let steps = model::steps(history, is_included);
        match search::find_order(&steps) {
            Verdict::Found => Ok(None),
            Verdict::Blocked { step, files } => Ok(Some((steps[step], files))),
            Verdict::Undecided => Err(Violation { kind: Kind::Undecided, evidence: "too many orders".into() }),
        }
    };
    let at = |kind, step: Step| Err(Violation::at(kind, &history.calls[step.call]));
    let is_change =
        |call: &Call| call.operation.is_change() && matches!(call.outcome, Outcome::Done | Outcome::Unknown(_));
    let Some((stale, _)) = search(&|_| true)? else { return Ok(()) };
    if let Some((step, _)) = search(&is_change)? {
        return at(Kind::TwoWinners, step);
    }
    match search(&|call| is_change(call) || call.operation.is_final())? {
        Some((step, files)) if is_resurrection(step, |name| files[name].is_none()) => at(Kind::Resurrected, step),
        Some((step, _)) => at(Kind::Lost, step),
        None => at(Kind::StaleRead, stale),
    }
}

fn is_resurrection(step: Step, should_be_absent: impl Fn(Name) -> bool) -> bool {
    matches!(step.effect, Effect::Expect { name, .. } if should_be_absent(name))
}
