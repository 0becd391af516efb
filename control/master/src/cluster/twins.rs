//! Distinguishes a restarted worker from a *twin*: a second process with the same worker id, started from a copy of the
//! worker's home (state) directory.
//!
//! A worker locks its home, so a new process in the same home on the same machine proves that the earlier one has
//! ended. Any other process may use the id only after the earlier one has left the hash ring.

use std::net::IpAddr;
use std::time::{Duration, Instant};

use citius_wire::{ClientId, Failure, Member, Status};

use super::Cluster;

/// When a worker registers with an id that is in use, the master watches this many heartbeat intervals to see whether
/// the existing worker is alive. The first interval is ignored, because a heartbeat may arrive after its sender has
/// died.
const INTERVALS_WATCHED: u32 = 3;

/// A worker process, and the address from which it has connected, if this master knows it.
type Run<'a> = (&'a Member, Option<IpAddr>);

impl Cluster {
    /// Refuses a worker whose id is in use by another worker.
    ///
    /// # Errors
    /// `AlreadyExists` if the other worker is running; `Unavailable` if its heartbeats have stopped, but it has not
    /// been declared dead yet.
    pub(super) async fn check_no_twin(&self, new: &Member) -> Result<(), Failure> {
        let source =
            |member: &Member| self.writes.client_addresses.get(ClientId::of_worker(member.worker, member.incarnation));
        let find_other = || {
            // Search all live workers, not just the hash ring: a worker that is being drained has left the ring, but
            // still runs.
            let old =
                self.leader.state(|state| state.workers().get(new.worker).filter(|old| old.live).cloned())?.member;
            (!is_same_home((&old, source(&old)), (new, source(new)))).then_some(old)
        };
        if find_other().is_none() {
            return Ok(());
        }
        let interval = Duration::from_millis(self.leader.config.heartbeat_ms.into());
        tokio::time::sleep(INTERVALS_WATCHED * interval).await;
        let Some(old) = find_other() else { return Ok(()) };
        let id = old.worker;
        let seen = self.leader.registry.last_seen(old.worker, old.incarnation, Instant::now());
        let place = format!("{} on {}", old.data_address, old.host);
        if seen.is_some_and(|seen| seen.ago < (INTERVALS_WATCHED - 1) * interval) {
            tracing::warn!(worker = %id, twin = new.data_address, "refused a worker with the id of the one at {place}");
            let message = format!("worker {id} is running already at {place}, so one of the two homes is a copy");
            return Err(Failure::new(Status::AlreadyExists, message));
        }
        let message = format!("worker {id} was last at {place}: waiting until it has left the ring");
        Err(Failure::new(Status::Unavailable, message))
    }
}

/// Whether `new` is the same worker process as `old`, or a restart with the same state directory (home). Two processes
/// on one machine are taken to share that directory if their socket paths are equal.
fn is_same_home((old, old_source): Run<'_>, (new, new_source): Run<'_>) -> bool {
    let host_of = |member: &Member| member.data_address.rsplit_once(':').map(|(host, _)| host.to_owned());
    let is_same_machine = old.host == new.host
        && host_of(old) == host_of(new)
        && old_source.zip(new_source).is_none_or(|(old, new)| old == new);
    old.incarnation == new.incarnation
        || (old.incarnation < new.incarnation && is_same_machine && old.socket_path == new.socket_path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use citius_wire::{Incarnation, WorkerId};

    #[test]
    fn only_a_later_run_in_the_same_place_is_a_restart() {
        let old = Member {
            worker: WorkerId(1),
            incarnation: Incarnation(5),
            data_address: "node:1".into(),
            socket_path: "/run/a".into(),
            host: "node".into(),
            shards: 1,
            weight: 1,
            disk_weight: 0,
            zone: String::new(),
        };
        let here = Some([10, 0, 0, 1].into());
        let there = Some([10, 0, 0, 2].into());
        let next = Member { incarnation: Incarnation(6), data_address: "node:2".into(), ..old.clone() };
        assert!(is_same_home((&old, here), (&next, here)) && is_same_home((&old, None), (&next, here)));
        assert!(!is_same_home((&old, here), (&next, there)), "an image has the same host name and settings");
        assert!(!is_same_home((&next, here), (&old, here)), "a replaced run does not take the id back");
        for other in [
            Member { host: "other".into(), ..next.clone() },
            Member { data_address: "other:1".into(), ..next.clone() },
            Member { socket_path: "/run/b".into(), ..next },
        ] {
            assert!(!is_same_home((&old, here), (&other, here)), "{other:?}");
        }
    }
}
