//! Checks linearizability: searches for an order of steps that respects real time and that the model allows.
//!
//! This is the algorithm of Wing and Gong (1993) with Lowe's cache of visited states (2017). `ci/simulator` has a
//! simpler version, because its calls always get an answer and so never have an unknown outcome.

use std::collections::HashSet;

use super::model::{Effect, Files, State, Step};

/// Limits the states that the search visits, to bound its time and memory. Histories of the workload need a few
/// hundred.
const VISITS_MAX: usize = 2_000_000;

pub(super) enum Verdict {
    Found,
    /// No valid order exists. The search got furthest with the directory in the state `files`, and could not apply
    /// `step` there.
    Blocked {
        step: usize,
        files: Files,
    },
    Undecided,
}

pub(super) fn find_order(steps: &[Step]) -> Verdict {
    let start = (vec![false; steps.len()], State::default());
    let mut visited = HashSet::from([start.clone()]);
    let mut stack = vec![start];
    let mut furthest: Option<(usize, Files)> = None;
    while let Some((is_done, state)) = stack.pop() {
        let open = || (0..steps.len()).filter(|index| !is_done[*index]);
        let required = open().filter(|index| !steps[*index].is_optional);
        let Some(due) = required.min_by_key(|index| steps[*index].ended_us) else { return Verdict::Found };
        if furthest.is_none_or(|(step, _)| steps[step].ended_us < steps[due].ended_us) {
            furthest = Some((due, state.files));
        }
        let is_fenced = |step: &Step| {
            step.is_optional && steps.iter().zip(&is_done).any(|(other, is_done)| *is_done && other.fences(step))
        };
        let mut moves: Vec<(usize, State)> = open()
            .take_while(|index| steps[*index].began_us <= steps[due].ended_us)
            .filter(|index| !is_fenced(&steps[*index]))
            .filter_map(|index| Some((index, steps[index].apply(state)?)))
            .collect();
        // If a read is possible now, try only that. A read changes nothing, so postponing it cannot help.
        if let Some(read) = moves.iter().find(|(index, _)| matches!(steps[*index].effect, Effect::Expect { .. })) {
            moves = vec![*read];
        }
        for (index, state) in moves {
            let mut next = (is_done.clone(), state);
            next.0[index] = true;
            if visited.insert(next.clone()) {
                stack.push(next);
            }
        }
        if visited.len() > VISITS_MAX {
            return Verdict::Undecided;
        }
    }
    let (step, files) = furthest.expect("the start was visited");
    Verdict::Blocked { step, files }
}
