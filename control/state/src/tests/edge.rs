//! Edge checkpointing against a naive model, and in a simulated pipeline.

use crate::lineage::edge::{Graph, Node, Progress, next_checkpoints, recovery_times};
use citius_wire::{LineageId, MountId};
use proptest::prelude::*;

const NOW_MS: u64 = 5;

fn any_graph() -> impl Strategy<Value = Graph> {
    let progress =
        prop_oneof![8 => Just(Progress::Waiting), 1 => Just(Progress::Persisting), 1 => Just(Progress::Lost)];
    let node = (
        any::<u16>(),
        prop::option::weighted(0.97, 1_u64..10),
        0_u64..200,
        0_u32..2,
        0..NOW_MS + 3,
        any::<bool>(),
        progress,
    );
    prop::collection::vec(node, 0..10).prop_map(|nodes| {
        let build =
            |(id, (edges, run_ms, bound_ms, mount, due_ms, is_leaf, progress)): (u64, (u16, _, _, _, _, _, _))| {
                let parents = (0..id).filter(|parent| (edges >> parent) & 1 == 1).map(LineageId).collect();
                (LineageId(id), Node { parents, run_ms, bound_ms, mount: MountId(mount), due_ms, is_leaf, progress })
            };
        (0..).zip(nodes).map(build).collect()
    })
}

/// Plays a recovery: runs the parents that have not run yet, then the node. Returns the time that took.
fn recover(graph: &Graph, id: LineageId, done: &mut Vec<LineageId>) -> Option<u64> {
    if done.contains(&id) {
        return Some(0);
    }
    done.push(id);
    graph[&id].parents.iter().map(|parent| recover(graph, *parent, done)).chain([graph[&id].run_ms]).sum()
}

proptest! {
    #[test]
    fn choices_match_the_model(graph in any_graph(), hot in any::<u16>()) {
        let is_hot = |id: LineageId| (hot >> id.0) & 3 == 3;
        let time = |id| recover(&graph, id, &mut Vec::new());
        let is_waiting = |id| graph[&id].progress == Progress::Waiting;
        let is_urgent = |id| is_waiting(id) && time(id).unwrap_or(u64::MAX) > graph[&id].bound_ms;
        let rank = |id| (is_waiting(id) && graph[&id].due_ms <= NOW_MS).then(|| (is_hot(id), graph[&id].is_leaf, time(id), !id.0));
        let times = recovery_times(&graph);
        let chosen = next_checkpoints(&graph, NOW_MS, is_hot);
        for (&id, node) in &graph {
            let yields_to = |other| is_urgent(other) || graph[&other].progress == Progress::Persisting || rank(other) > rank(id);
            let is_best = rank(id).is_some() && !graph.iter().any(|(other, candidate)| candidate.mount == node.mount && yields_to(*other));
            prop_assert_eq!((times[&id], chosen.contains(&id)), (time(id), is_urgent(id) || is_best));
        }
    }
}

/// In the order of creation, the last output would be 180 steps from a checkpoint.
#[test]
fn recovery_of_a_fast_chain_stays_within_two_checkpoints() {
    const CHECKPOINT_STEPS: u64 = 10;
    let mut graph = Graph::new();
    for step in 1..=200 {
        graph.values_mut().for_each(|node| node.is_leaf = false);
        let parents = graph.keys().copied().filter(|id| id.0 == step - 1).collect();
        let mount = MountId(1);
        let progress = Progress::Waiting;
        graph.insert(
            LineageId(step),
            Node { parents, run_ms: Some(1), bound_ms: u64::MAX, mount, due_ms: 0, is_leaf: true, progress },
        );
        assert!(recovery_times(&graph).values().all(|time| time.unwrap() <= 2 * CHECKPOINT_STEPS), "step {step}");
        if step % CHECKPOINT_STEPS == 0 {
            let done = *graph.iter().find(|(_, node)| node.progress == Progress::Persisting).unwrap().0;
            graph.remove(&done);
            graph.values_mut().for_each(|node| node.parents.retain(|parent| *parent != done));
        }
        for id in next_checkpoints(&graph, 0, |_| false) {
            graph.get_mut(&id).unwrap().progress = Progress::Persisting;
        }
    }
}
