//! Arranges the workers that copy one block into a tree. A block is sent in pieces, and each worker forwards the first
//! pieces while it still receives later ones. Every hop adds latency, so the depth is limited.
//!
//! ```text
//!  owner ──▶ 1 ──▶ 2 ──▶ … ──▶ 16        first a chain, in which each link carries the block once
//!    │       └───▶ 33 ─▶ … ──▶ 47
//!    └─────▶ 17 ─▶ 18 ─▶ … ──▶ 32        then branches, because each hop adds the time of a piece
//! ```
//!
//! Invariant: a worker copies only from a worker that asked for the block earlier, so two workers never wait for each
//! other.

use citius_wire::{WORKERS_MAX, WorkerId};

/// The maximum length of a chain of workers in which each copies a block from the one before.
const DEPTH_MAX: u16 = 16;
/// After a worker has failed to copy a block from this many other workers, it is told to fetch from the block's owner.
/// Those workers have probably evicted the block, which suggests that the remaining copies are gone too.
const FAILURES_MAX: usize = 3;

/// The workers that have or are copying one block: its owner, and then the others in the order in which they asked.
pub(crate) struct Sources(Vec<Holder>);

struct Holder {
    worker: WorkerId,
    /// The index of the worker from which this one copies. `None` for the block's owner, and for a worker that has
    /// failed to pass the block on.
    source: Option<usize>,
    depth: u16,
    copiers: u16,
}

impl Holder {
    fn new(worker: WorkerId) -> Self {
        Self { worker, source: None, depth: 0, copiers: 0 }
    }
}

impl Sources {
    pub(crate) fn new(owner: WorkerId) -> Self {
        Self(vec![Holder::new(owner)])
    }

    /// Chooses the worker from which `copier` should fetch the block. The workers in `failed` are no longer offered
    /// until they ask for the block again.
    pub(crate) fn assign(&mut self, copier: WorkerId, failed: &[WorkerId]) -> WorkerId {
        if self.0.len() > WORKERS_MAX {
            *self = Self::new(self.0[0].worker);
        }
        failed.iter().for_each(|worker| _ = self.detach(*worker));
        let own = self.detach(copier).unwrap_or_else(|| {
            self.0.push(Holder::new(copier));
            self.0.len() - 1
        });
        let offered = if failed.len() < FAILURES_MAX { own } else { 0 };
        let can_serve = |at: &usize| *at == 0 || self.0[*at].source.is_some() && self.0[*at].depth < DEPTH_MAX;
        let source = (0..offered).filter(can_serve).min_by_key(|at| (self.0[*at].copiers, self.0[*at].depth));
        let source = source.unwrap_or(0);
        let Holder { worker, depth, .. } = self.0[source];
        self.0[source].copiers += 1;
        self.0[own].source = Some(source);
        self.0[own].depth = depth + 1;
        worker
    }

    /// Detaches a copier from its source, and returns the copier's index.
    fn detach(&mut self, worker: WorkerId) -> Option<usize> {
        let at = (1..self.0.len()).find(|at| self.0[*at].worker == worker)?;
        if let Some(source) = self.0[at].source.take() {
            self.0[source].copiers -= 1;
        }
        Some(at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Simulates spreading a block of 128 pieces over links that carry one piece at a time. Returns the total time,
    /// relative to one transfer of the block, and the most copies that one host sends.
    fn spread(hosts: usize) -> (f64, usize) {
        const PIECES: u32 = 128;
        let mut tree = Sources::new(WorkerId(0));
        let sources: Vec<_> = (1..hosts).map(|host| tree.assign(WorkerId(host as u64), &[]).0 as usize).collect();
        let mut link_free_at = vec![0; hosts];
        let mut arrived_at = vec![0; hosts];
        for (host, &source) in (0..PIECES).flat_map(|_| (1..).zip(&sources)) {
            link_free_at[source] = u32::max(link_free_at[source], arrived_at[source]) + 1;
            arrived_at[host] = link_free_at[source];
        }
        let sent = (0..hosts).map(|host| sources.iter().filter(|source| **source == host).count());
        (f64::from(arrived_at.into_iter().max().unwrap()) / f64::from(PIECES), sent.max().unwrap())
    }

    #[test]
    fn a_thousand_hosts_take_little_more_than_twice_as_long_as_one() {
        for (hosts, time_max, sent_max) in [(2, 1.0, 1), (16, 1.2, 1), (1000, 2.3, 2), (WORKERS_MAX, 2.3, 2)] {
            let (time, sent) = spread(hosts);
            assert!(time <= time_max && sent <= sent_max, "{hosts} hosts: {time}x, {sent} copies");
        }
    }

    #[test]
    fn a_chain_closes_around_a_source_that_fails() {
        let mut tree = Sources::new(WorkerId(0));
        let mut assign = |copier, failed: &[u64]| {
            tree.assign(WorkerId(copier), &Vec::from_iter(failed.iter().copied().map(WorkerId))).0
        };
        assert_eq!([1, 2, 3, 4, 5, 6].map(|copier| assign(copier, &[])), [0, 1, 2, 3, 4, 5]);
        assert_eq!(assign(3, &[2]), 1);
        assert_eq!(assign(7, &[]), 6);
        assert_eq!(assign(7, &[6, 5, 4]), 0);
    }

    proptest! {
        #[test]
        fn a_source_has_always_asked_earlier(requests in prop::collection::vec((1..40_u64, 1..60_u64), 0..300)) {
            let mut tree = Sources::new(WorkerId(0));
            let mut order = vec![0];
            for (copier, failed) in requests {
                order.push(copier);
                let source = tree.assign(WorkerId(copier), &[WorkerId(failed)]).0;
                let first_request = |worker| order.iter().position(|other| *other == worker).unwrap();
                prop_assert!(source != failed && first_request(source) < first_request(copier));
            }
        }
    }
}
