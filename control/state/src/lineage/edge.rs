//! Chooses the outputs to persist: the Edge algorithm (Li et al., "Tachyon", SoCC 2014), with a bound on recovery.
//!
//! Persisting in the order of creation falls behind for ever once programs write faster than the under-store. Edge
//! takes the leaves of the graph instead: one checkpoint then cuts off all work before it.

use citius_wire::{LineageId, MountId};
use std::collections::{BTreeMap, BTreeSet};

/// A record with outputs that only memory holds, or held.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    /// The nodes whose unpersisted files it reads. Their ids are smaller than its own.
    pub(crate) parents: BTreeSet<LineageId>,
    /// The duration of a run; `None` if another run may not give the same outputs.
    pub(crate) run_ms: Option<u64>,
    pub(crate) bound_ms: u64,
    pub(crate) mount: MountId,
    /// When background checkpointing may take it.
    pub(crate) due_ms: u64,
    /// Whether no other record has made anything of its outputs.
    pub(crate) is_leaf: bool,
    pub(crate) progress: Progress,
}

/// How far the checkpoint of a node has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Progress {
    /// It has not begun.
    Waiting,
    /// The files are in the backlog. Lost ones are being recomputed.
    Persisting,
    /// It cannot end, because files are lost for good. It does not keep other checkpoints waiting.
    Lost,
}

pub(crate) type Graph = BTreeMap<LineageId, Node>;

/// For each node, the sum of the run times of itself and its ancestors; `None` if one of them has none.
pub(crate) fn recovery_times(graph: &Graph) -> BTreeMap<LineageId, Option<u64>> {
    let mut times: BTreeMap<LineageId, Option<u64>> = BTreeMap::new();
    for (id, node) in graph {
        // Only several parents can share ancestors, so a chain takes linear time.
        let before: Option<u64> = match node.parents.len() {
            0 | 1 => node.parents.iter().map(|parent| times[parent]).sum(),
            _ => ancestors(graph, node).iter().map(|ancestor| graph[ancestor].run_ms).sum(),
        };
        times.insert(*id, before.zip(node.run_ms).map(|(before, own)| before + own));
    }
    times
}

fn ancestors(graph: &Graph, node: &Node) -> BTreeSet<LineageId> {
    let mut found = node.parents.clone();
    let mut open = Vec::from_iter(&node.parents);
    while let Some(id) = open.pop() {
        open.extend(graph[id].parents.iter().filter(|parent| found.insert(**parent)));
    }
    found
}

/// The checkpoints to begin now: all that a bound demands, and one for each mount that would otherwise have none.
pub(crate) fn next_checkpoints(graph: &Graph, now_ms: u64, is_hot: impl Fn(LineageId) -> bool) -> Vec<LineageId> {
    let times = recovery_times(graph);
    let with = |progress| graph.iter().filter(move |(_, node)| node.progress == progress);
    let (urgent, mut others): (Vec<_>, Vec<_>) =
        with(Progress::Waiting).partition(|(id, node)| times[*id].is_none_or(|time| time > node.bound_ms));
    let mut busy: BTreeSet<MountId> =
        with(Progress::Persisting).chain(urgent.iter().copied()).map(|(_, node)| node.mount).collect();
    others.sort_by_key(|(id, node)| std::cmp::Reverse((is_hot(**id), node.is_leaf, times[*id])));
    others.retain(|(_, node)| node.due_ms <= now_ms && busy.insert(node.mount));
    urgent.into_iter().chain(others).map(|(id, _)| *id).collect()
}
