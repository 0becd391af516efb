//! Checks a history against the model, using only what the clients saw.
//!
//! This is the search of Wing and Gong (1993) with Lowe's cache of visited states (2017). A state of the search is the
//! calls that are not ordered yet, and the model. A call with an unknown outcome never ends, and may be left out.

use std::collections::BTreeSet;

use citius_wire::Status;

use crate::Violation;
use crate::model::{Model, Operation, Outcome};

/// An operation from its first attempt to its answer. Its times are numbers of events, because a cached answer takes no
/// time.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Call {
    pub(crate) operation: Operation,
    pub(crate) outcome: Outcome,
    pub(crate) began: u64,
    pub(crate) ended: u64,
}

/// Looks for an order of the calls that respects real time and in which the model gives the same outcomes. `calls` is
/// in the order of their ends.
pub(crate) fn check(calls: &[Call]) -> Result<(), Violation> {
    let start = (
        (0..calls.len()).filter(|i| !is_refused_during_a_close(&calls[*i], calls)).collect::<Vec<_>>(),
        Model::default(),
    );
    let mut visited = BTreeSet::new();
    let mut stack = vec![start];
    let mut furthest = (0, Model::default());
    while let Some((mut left, model)) = stack.pop() {
        let Some(&first) = left.iter().find(|i| calls[**i].outcome != Outcome::Unknown) else { return Ok(()) };
        furthest = furthest.max((first, model));
        let count = left.len();
        let can_be_next = |i: usize| calls[i].began < calls[first].ended;
        // A call that changes nothing loses no order by going first.
        left.retain(|&i| !(can_be_next(i) && model.explains(calls[i].operation, calls[i].outcome)));
        if left.len() < count {
            stack.push((left, model));
        } else if visited.insert((left.clone(), model)) {
            // The stack tries the calls that have succeeded first.
            for outcome in [Outcome::Unknown, Outcome::Done] {
                for (at, &i) in
                    left.iter().enumerate().rev().filter(|(_, i)| can_be_next(**i) && calls[**i].outcome == outcome)
                {
                    stack.extend(
                        model.after(calls[i].operation).map(|next| ([&left[..at], &left[at + 1..]].concat(), next)),
                    );
                }
            }
        }
    }
    let (first, model) = furthest;
    Err(Violation::NotLinearizable(format!("no order explains {:?}; one ends in {model:?}", calls[first])))
}

/// A writer keeps its path until its close has ended, although readers may see its file a moment earlier.
fn is_refused_during_a_close(call: &Call, calls: &[Call]) -> bool {
    let (Operation::Create { name, .. }, Outcome::Refused(Status::FileBusy)) = (call.operation, call.outcome) else {
        return false;
    };
    calls.iter().any(|close| {
        matches!(close.operation, Operation::Close { name: closed, .. } if closed == name)
            && close.began < call.ended
            && (call.began < close.ended || close.outcome == Outcome::Unknown)
    })
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    /// Whether these reads are possible while a file is closed between the times 10 and 20.
    fn is_possible(close: Outcome, reads: &[(Range<u64>, bool)]) -> bool {
        let call =
            |operation, outcome, time: Range<u64>| Call { operation, outcome, began: time.start, ended: time.end };
        let mut calls = vec![
            call(Operation::Create { name: 0, file: 7, overwrite: false }, Outcome::Done, 0..1),
            call(Operation::Close { name: 0, file: 7 }, close, 10..20),
        ];
        for (time, is_seen) in reads {
            let outcome = if *is_seen { Outcome::Found(7) } else { Outcome::Refused(Status::NotFound) };
            calls.push(call(Operation::Look { name: 0 }, outcome, time.clone()));
        }
        calls.sort_by_key(|call| call.ended);
        check(&calls).is_ok()
    }

    #[test]
    fn a_write_takes_effect_at_one_moment_of_its_call() {
        assert!(is_possible(Outcome::Done, &[(11..12, false), (13..14, true)]));
        assert!(is_possible(Outcome::Done, &[(11..14, true), (13..25, false)]));
        assert!(!is_possible(Outcome::Done, &[(11..12, true), (13..14, false)]), "it was undone");
        assert!(!is_possible(Outcome::Done, &[(21..22, false)]), "a stale read");
        assert!(!is_possible(Outcome::Done, &[(2..9, true)]), "a read from the future");
    }

    #[test]
    fn a_failed_write_takes_effect_later_or_never() {
        assert!(is_possible(Outcome::Unknown, &[(21..22, false)]));
        assert!(is_possible(Outcome::Unknown, &[(21..22, false), (23..24, true)]));
        assert!(!is_possible(Outcome::Unknown, &[(21..22, true), (23..24, false)]), "it was undone");
        assert!(!is_possible(Outcome::Unknown, &[(2..9, true)]), "a read from the future");
    }
}
