//! Checks a history against the model, using only what the clients saw.
//!
//! This is the search of Wing and Gong (1993) with Lowe's cache of visited states (2017). Each client has one operation in
//! flight and retries it until it is answered, so a state of the search is a count for each client, and the model.

use std::collections::BTreeSet;

use crate::Violation;
use crate::model::{Model, Operation, Outcome};

/// An operation from its first attempt to its answer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Call {
    pub(crate) operation: Operation,
    pub(crate) outcome: Outcome,
    pub(crate) began_us: u64,
    pub(crate) ended_us: u64,
}

/// Looks for an order of all calls that respects real time and in which the model gives the same outcomes.
pub(crate) fn check(clients: &[Vec<Call>]) -> Result<(), Violation> {
    let next_calls = |counts: &[usize]| -> Vec<(usize, &Call)> {
        clients
            .iter()
            .zip(counts)
            .enumerate()
            .filter_map(|(client, (calls, count))| Some((client, calls.get(*count)?)))
            .collect()
    };
    let start = (vec![0; clients.len()], Model::default());
    let (mut visited, mut stack) = (BTreeSet::from([start.clone()]), vec![start]);
    while let Some((counts, model)) = stack.pop() {
        let candidates = next_calls(&counts);
        let Some(first_end_us) = candidates.iter().map(|(_, call)| call.ended_us).min() else { return Ok(()) };
        for (client, call) in candidates {
            let (mut counts, mut model) = (counts.clone(), model);
            counts[client] += 1;
            if call.began_us < first_end_us
                && model.execute(call.operation) == call.outcome
                && visited.insert((counts.clone(), model))
            {
                stack.push((counts, model));
            }
        }
    }
    let (counts, model) =
        visited.iter().max_by_key(|(counts, _)| counts.iter().sum::<usize>()).expect("the start is there");
    let calls: Vec<_> =
        next_calls(counts).iter().map(|(client, call)| format!("\n  client {client}: {call:?}")).collect();
    Err(Violation::NotLinearizable(format!(
        "the longest order ends in {model:?}, where none of these fits:{}",
        calls.concat()
    )))
}

#[cfg(test)]
mod tests {
    use std::ops::Range;

    use super::*;

    /// Whether these reads are possible while a file is completed between the times 10 and 20.
    fn is_possible(reads: &[(Range<u64>, bool)]) -> bool {
        let call = |operation, outcome, time: Range<u64>| Call {
            operation,
            outcome,
            began_us: time.start,
            ended_us: time.end,
        };
        let mut clients = vec![vec![
            call(Operation::Create { name: 0, file: 7, overwrite: false }, Outcome::Done, 0..1),
            call(Operation::Complete { file: 7 }, Outcome::Done, 10..20),
        ]];
        for (time, is_seen) in reads {
            clients.push(vec![call(
                Operation::List,
                Outcome::Listed([is_seen.then_some(7), None, None]),
                time.clone(),
            )]);
        }
        check(&clients).is_ok()
    }

    #[test]
    fn a_write_takes_effect_at_one_moment_of_its_call() {
        assert!(is_possible(&[(11..12, false), (13..14, true)]));
        assert!(is_possible(&[(11..14, true), (13..25, false)]));
        assert!(!is_possible(&[(11..12, true), (13..14, false)]), "it was undone");
        assert!(!is_possible(&[(21..22, false)]), "a stale read");
        assert!(!is_possible(&[(2..9, true)]), "a read from the future");
    }
}
