//! A leader that is cut off from an under-store or a worker hands over to a master that is not.
//!
//! ```text
//!  leader probes suspects ──fail──▶ followers probe these ──one succeeds──▶ it probes everything, then the leader does ──▶ choose
//! ```
//! The successor must reach all that the leader reaches, and more. So each handover makes the set of unreached targets
//! smaller, and leadership cannot go round in a circle. There is no handover if no master reaches a store, or if each
//! master reaches a different store. To tolerate intermittent faults, the leader's probes have twice the timeout of a
//! follower's, and the leader hands over once a minute at most.

use std::time::{Duration, Instant};

use citius_wire::{MasterInfo, MastersOperation, MastersOutcome};
use futures::future::join_all;
use tokio::time::{sleep, timeout};

use super::Member;
use crate::cluster::masters;
use crate::cluster::suspects::Targets;
use crate::service::Service;

/// The pause between two rounds in which the leader probes whether it can reach under-stores and workers.
/// `Cluster::suspects` selects the targets of a round.
const ROUND_INTERVAL: Duration = Duration::from_secs(3);
/// How long a follower waits for a probed under-store or worker to answer.
pub(crate) const FOLLOWER_PROBE_TIMEOUT: Duration = Duration::from_secs(3);
const LEADER_PROBE_TIMEOUT: Duration = FOLLOWER_PROBE_TIMEOUT.saturating_mul(2);
/// How long a follower may take to probe all targets.
const REPLY_TIMEOUT: Duration = Duration::from_secs(20);
const HANDOVER_INTERVAL_MIN: Duration = Duration::from_secs(60);

impl Member {
    /// The background task that hands the leadership over when this master cannot reach an under-store or worker that
    /// another master can.
    pub(crate) async fn hand_over_when_cut_off(&self) {
        let mut failing = Targets::new();
        let mut last_handover = None;
        loop {
            sleep(ROUND_INTERVAL).await;
            let Some(service) = self.service() else { continue };
            let suspects = if self.is_alone() { Targets::new() } else { service.cluster.suspects(&failing) };
            failing = self.unreached(suspects, LEADER_PROBE_TIMEOUT).await;
            let warning = self.look_for_successor(&service, &failing, &mut last_handover).await;
            *service.cluster.cut_off_warning.lock() = warning;
        }
    }

    /// Transfers leadership if another master has strictly better connectivity. `failing` has the under-stores and
    /// workers that this leader cannot reach. Returns a warning if another master reaches one of them, but this master
    /// stays the leader.
    async fn look_for_successor(
        &self,
        service: &Service,
        failing: &Targets,
        last_handover: &mut Option<Instant>,
    ) -> Option<String> {
        failing.first()?;
        let followers = masters::health(&self.raft).into_iter().filter(masters::is_in_quorum);
        let followers = followers.map(|master| master.info).filter(|master| master.id != self.raft.id());
        let answers = self.ask_all(followers.collect(), failing).await;
        let better = answers.into_iter().filter(|(_, theirs)| !failing.is_subset(theirs)).map(|(master, _)| master);
        let better: Vec<_> = better.collect();
        better.first()?;
        let all = service.cluster.probe_targets();
        let answers = self.ask_all(better, &all).await;
        // The leader probes last. Otherwise a store that recovers between the probes would seem reachable only by the
        // followers, and cause a needless handover.
        let own = self.unreached(all, LEADER_PROBE_TIMEOUT).await;
        let describe = |(master, theirs): &(MasterInfo, Targets)| {
            let target = own.difference(theirs).find(|target| failing.contains(target))?;
            let target = service.cluster.describe_target(target);
            let address = &master.address;
            Some(format!("the leader cannot reach {target}, but the master at {address} can"))
        };
        let Some(successor) = choose(failing, &own, &answers) else {
            let problem = answers.iter().find_map(describe)?;
            return Some(format!(
                "{problem}. The leader stays, because that master misses something else; let every master reach all \
                 under-stores and workers"
            ));
        };
        let problem = describe(successor)?;
        if last_handover.is_some_and(|at| at.elapsed() < HANDOVER_INTERVAL_MIN) {
            return Some(format!(
                "{problem}. It has just handed over, and will again within a minute; check its network"
            ));
        }
        if service.leader.raft().hand_over(successor.0.id).is_ok() {
            tracing::warn!("{problem}: handing over");
            *last_handover = Some(Instant::now());
        }
        None
    }

    /// Asks other masters to probe `targets`. Returns each master that answered, with the targets that it could not
    /// reach.
    async fn ask_all(&self, masters: Vec<MasterInfo>, targets: &Targets) -> Vec<(MasterInfo, Targets)> {
        let ask = |master: MasterInfo| async move {
            let probe = MastersOperation::Probe(targets.iter().cloned().collect());
            let MastersOutcome::Unreached(unreached) = self.ask(&master.address, probe).await? else { return None };
            Some((master, Targets::from_iter(unreached)))
        };
        let asked: Vec<_> = masters.into_iter().map(|master| timeout(REPLY_TIMEOUT, ask(master))).collect();
        join_all(asked).await.into_iter().flatten().flatten().collect()
    }
}

/// Chooses the next leader. `own` and `others` list the under-stores and workers that this leader and the other masters
/// cannot reach. A candidate must reach everything that the leader reaches, plus at least one of `failing`. The
/// candidate that reaches the most wins.
fn choose<'a, M>(failing: &Targets, own: &Targets, others: &'a [(M, Targets)]) -> Option<&'a (M, Targets)> {
    let is_better =
        |theirs: &Targets| theirs.is_subset(own) && own.difference(theirs).any(|target| failing.contains(target));
    others.iter().filter(|(_, theirs)| is_better(theirs)).min_by_key(|(_, theirs)| theirs.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use citius_wire::{MountId, ProbeTarget};

    fn chosen(failing: &[u32], own: &[u32], others: [&[u32]; 2]) -> Option<usize> {
        let set = |ids: &[u32]| ids.iter().map(|id| ProbeTarget::Mount(MountId(*id))).collect::<Targets>();
        let others: Vec<_> = others.into_iter().map(set).enumerate().collect();
        choose(&set(failing), &set(own), &others).map(|(index, _)| *index)
    }

    #[test]
    fn the_successor_reaches_everything_that_the_leader_does_and_more() {
        assert_eq!(chosen(&[1], &[1], [&[1], &[]]), Some(1));
        assert_eq!(chosen(&[1], &[1, 2], [&[2], &[]]), Some(1), "the better of two");
        assert_eq!(chosen(&[1, 2], &[1, 2], [&[2], &[1, 2]]), Some(0), "a store that is down is no obstacle");
        assert_eq!(chosen(&[1], &[1], [&[1], &[1]]), None, "nobody reaches it");
        assert_eq!(chosen(&[1], &[1], [&[2], &[3]]), None, "each master misses another store");
        assert_eq!(chosen(&[1], &[], [&[], &[]]), None, "it has come back");
        assert_eq!(chosen(&[1], &[1, 2], [&[1], &[1]]), None, "one failed probe is not enough");
    }
}
