//! Maps blocks to connections: hash rings by epoch, and the peers of their workers.

use crate::cluster::liveness::Liveness;
use crate::config::{Local, RINGS_MAX};
use citius_rpc::{Address, Checkout, Deadline, Fault, Peer, Peers, Usage};
use citius_wire::{Epoch, Member, Owner, Place, Ring, WorkerId};
use core::sync::atomic::{AtomicBool, Ordering};
use parking_lot::{Mutex, RwLock};
use std::collections::{BTreeSet, VecDeque};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// A ring, with the peers of its shards.
#[derive(Debug)]
pub(crate) struct Routes {
    ring: Ring,
    /// The zone of this client; empty if it has none.
    zone: String,
    memory_bytes: u64,
    members: Vec<MemberRoutes>,
}

#[derive(Debug)]
struct MemberRoutes {
    /// Whether to use the worker's Unix socket. Turned off for good when it cannot be connected to.
    is_local: AtomicBool,
    /// Whether TCP may be used if the Unix socket cannot be connected to.
    can_fall_back_to_tcp: bool,
    unix: Box<[OnceLock<Arc<Peer>>]>,
    tcp: Box<[OnceLock<Arc<Peer>>]>,
    liveness: Arc<Liveness>,
}

impl Routes {
    pub(crate) fn new(ring: Ring, local: Local, host: &str, zone: &str) -> Self {
        let members = ring
            .members
            .iter()
            .map(|member| MemberRoutes {
                is_local: AtomicBool::new(match local {
                    Local::Never => false,
                    Local::Always => true,
                    Local::Auto => member.host == host && !member.socket_path.is_empty(),
                }),
                can_fall_back_to_tcp: local == Local::Auto,
                unix: empty_peer_cells(member),
                tcp: empty_peer_cells(member),
                liveness: Arc::default(),
            })
            .collect();
        let memory_bytes = ring.of_zone(zone).members.iter().map(Member::memory_bytes).sum();
        Self { ring, zone: zone.to_owned(), memory_bytes, members }
    }

    pub(crate) fn epoch(&self) -> Epoch {
        self.ring.epoch
    }

    pub(crate) fn ring(&self) -> &Ring {
        &self.ring
    }

    /// The owner of a block, or `None` if the ring is empty.
    pub(crate) fn owner(&self, place: Place, index: u32) -> Option<Owner> {
        self.ring.owner(place, index)
    }

    /// The owner of a persisted block for this client's zone.
    pub(crate) fn zone_owner(&self, place: Place, index: u32) -> Option<Owner> {
        self.ring.owner_in(&self.zone, place, index)
    }

    /// The owners of a persisted block for all other zones.
    pub(crate) fn owners_in_other_zones(&self, place: Place, index: u32) -> impl Iterator<Item = Owner> {
        let own = self.zone_owner(place, index).map(|owner| &self.ring.members[owner.member].zone);
        let zones = self.ring.members.iter().map(|member| &member.zone);
        let others = BTreeSet::from_iter(zones.filter(|zone| !zone.is_empty() && Some(*zone) != own));
        others.into_iter().filter_map(move |zone| self.ring.owner_in(zone, place, index))
    }

    /// The position of a shard in this ring, if it is a member.
    pub(crate) fn shard(&self, worker: WorkerId, shard: u16) -> Option<Owner> {
        let member = self.ring.members.iter().position(|member| member.worker == worker)?;
        (shard < self.ring.members[member].shards).then_some(Owner { member, shard })
    }

    /// Whether the worker that is an owner by an `earlier` ring is not in this one, or was restarted.
    pub(crate) fn lacks(&self, earlier: &Self, owner: Owner) -> bool {
        let member = &earlier.ring.members[owner.member];
        !self.ring.members.iter().any(|other| other.worker == member.worker && other.incarnation == member.incarnation)
    }

    pub(crate) fn liveness(&self, shard: Owner) -> &Arc<Liveness> {
        &self.members[shard.member].liveness
    }

    /// The workers that reads pass by.
    pub(crate) fn hung_workers(&self) -> Vec<WorkerId> {
        let members = self.ring.members.iter().zip(&self.members);
        members.filter(|(_, routes)| routes.liveness.is_hung()).map(|(member, _)| member.worker).collect()
    }

    /// The worker that reads a block for a hung owner: that of this host, which may have a copy, or else the next owner,
    /// in this client's zone if possible.
    pub(crate) fn substitute(&self, place: Place, index: u32) -> Option<WorkerId> {
        let answers = |worker: &WorkerId| self.shard(*worker, 0).is_some_and(|shard| !self.liveness(shard).is_hung());
        let local = self.local_member().map(|member| &self.ring.members[member]);
        let (near, far): (Vec<_>, Vec<_>) =
            self.ring.ranking(place, index).partition(|member| member.zone == self.zone);
        local.into_iter().chain(near).chain(far).map(|member| member.worker).find(answers)
    }

    /// All shards of the ring.
    pub(crate) fn shards(&self) -> impl Iterator<Item = (WorkerId, u16)> + '_ {
        self.ring.members.iter().flat_map(|member| (0..member.shards).map(|shard| (member.worker, shard)))
    }

    /// Whether requests to the owner use its Unix socket.
    pub(crate) fn is_local(&self, owner: Owner) -> bool {
        self.members[owner.member].is_local.load(Ordering::Relaxed)
    }

    /// A worker whose Unix socket is used.
    pub(crate) fn local_member(&self) -> Option<usize> {
        self.members.iter().position(|member| member.is_local.load(Ordering::Relaxed))
    }

    /// The shards that the clients of each host ask for an extra copy of a block.
    pub(crate) fn copiers(&self, place: Place, index: u32) -> impl Iterator<Item = (WorkerId, u16)> {
        let owners = self.zone_owner(place, index).into_iter().chain(self.owners_in_other_zones(place, index));
        let mut hosts = BTreeSet::from_iter(owners.map(|owner| &self.ring.members[owner.member].host));
        let first_of_hosts = self.ring.members.iter().filter(move |member| hosts.insert(&member.host));
        first_of_hosts.map(move |member| (member.worker, member.shard_of(place, index)))
    }

    /// The shard of a worker that would hold a block, if the worker is a member.
    pub(crate) fn copy_holder(&self, worker: WorkerId, place: Place, index: u32) -> Option<Owner> {
        Some(self.ring.copy_holder(self.shard(worker, 0)?.member, place, index))
    }

    /// Memory of the workers that serve this client's zone.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.memory_bytes
    }

    /// Memory of the workers whose Unix sockets are used.
    pub(crate) fn local_memory_bytes(&self) -> u64 {
        let members = self.ring.members.iter().zip(&self.members);
        members
            .filter(|(_, routes)| routes.is_local.load(Ordering::Relaxed))
            .map(|(member, _)| member.memory_bytes())
            .sum()
    }

    /// The peer to send requests for the owner to.
    pub(crate) fn peer(&self, owner: Owner, peers: &Peers) -> Arc<Peer> {
        let member = &self.ring.members[owner.member];
        let routes = &self.members[owner.member];
        let shard = usize::from(owner.shard);
        if self.is_local(owner) {
            let address = || peers.shard(Address::Unix(member.socket_path.clone()), member.worker, owner.shard);
            routes.unix[shard].get_or_init(address).clone()
        } else {
            let address = || peers.shard(Address::Tcp(member.data_address.clone()), member.worker, owner.shard);
            routes.tcp[shard].get_or_init(address).clone()
        }
    }

    /// A channel to the owner: over its Unix socket if that is used and can be connected to, or else over TCP.
    pub(crate) async fn checkout(
        &self,
        owner: Owner,
        peers: &Peers,
        usage: Usage,
        deadline: Deadline,
    ) -> Result<Checkout, Fault> {
        loop {
            let peer = self.peer(owner, peers);
            match peer.checkout(usage, deadline).await {
                Err(Fault::Refused(_)) if peer.is_unix() && self.fall_back_to_tcp(owner) => {}
                checkout => return checkout,
            }
        }
    }

    /// Switches from the owner's Unix socket to TCP, after the socket could not be connected to. Returns `false` if
    /// that is not allowed.
    fn fall_back_to_tcp(&self, owner: Owner) -> bool {
        let member = &self.members[owner.member];
        member.is_local.fetch_and(!member.can_fall_back_to_tcp, Ordering::Relaxed);
        member.can_fall_back_to_tcp
    }
}

fn empty_peer_cells(member: &Member) -> Box<[OnceLock<Arc<Peer>>]> {
    (0..member.shards.max(1)).map(|_| OnceLock::new()).collect()
}

/// The newest ring, and past ones, by which the blocks of unpersisted files are located.
#[derive(Default)]
pub(crate) struct Rings {
    known: RwLock<VecDeque<Arc<Routes>>>,
    asked_at: Mutex<Option<Instant>>,
    /// Held by the call that fetches a missing ring.
    pub(crate) fetching: futures::lock::Mutex<()>,
}

impl Rings {
    /// Returns true at most once in each interval.
    pub(crate) fn take_turn_to_ask(&self, now: Instant, interval: Duration) -> bool {
        let mut asked_at = self.asked_at.lock();
        let is_due = asked_at.is_none_or(|at| now >= at + interval);
        if is_due {
            *asked_at = Some(now);
        }
        is_due
    }

    /// The newest ring, if any is known.
    pub(crate) fn newest(&self) -> Option<Arc<Routes>> {
        self.known.read().back().cloned()
    }

    /// The ring of an epoch, if it is known.
    pub(crate) fn of_epoch(&self, epoch: Epoch) -> Option<Arc<Routes>> {
        self.known.read().iter().rev().find(|routes| routes.epoch() == epoch).cloned()
    }

    /// Adds a ring and keeps the newest [`RINGS_MAX`]. If the epoch is known already, its existing entry is kept, with
    /// the peers it has.
    pub(crate) fn insert(&self, routes: Routes) -> Arc<Routes> {
        let mut known = self.known.write();
        match known.binary_search_by_key(&routes.epoch(), |routes| routes.epoch()) {
            Ok(at) => known[at].clone(),
            Err(at) => {
                let routes = Arc::new(routes);
                known.insert(at, routes.clone());
                if known.len() > RINGS_MAX {
                    known.pop_front();
                }
                routes
            }
        }
    }

    /// The memory of the workers, or 0 if no ring is known yet.
    pub(crate) fn memory_bytes(&self) -> u64 {
        self.newest().map_or(0, |routes| routes.memory_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use citius_rpc::{Dialer, System};
    use citius_wire::{ClientId, Incarnation, Token};

    fn ring(epoch: u64, host: &str, socket_path: &str) -> Ring {
        Ring {
            epoch: Epoch(epoch),
            members: vec![Member {
                worker: WorkerId(1),
                incarnation: Incarnation(1),
                data_address: "127.0.0.1:1".into(),
                socket_path: socket_path.into(),
                host: host.into(),
                shards: 2,
                weight: 1,
                disk_weight: 0,
                zone: String::new(),
            }],
        }
    }

    #[test]
    fn uses_unix_sockets_of_local_workers() {
        let owner = Owner { member: 0, shard: 1 };
        let peers = Peers::new(Arc::new(Dialer::new(&System, Token([0; 32]), ClientId([0; 16]))));
        let local = |routes: &Routes| routes.peer(owner, &peers).is_unix();
        assert!(local(&Routes::new(ring(1, "here", "/s"), Local::Auto, "here", "")));
        assert!(!local(&Routes::new(ring(1, "there", "/s"), Local::Auto, "here", "")));
        assert!(!local(&Routes::new(ring(1, "here", ""), Local::Auto, "here", "")));
        assert!(!local(&Routes::new(ring(1, "here", "/s"), Local::Never, "here", "")));
        let always = Routes::new(ring(1, "there", "/s"), Local::Always, "here", "");
        assert!(local(&always) && !always.fall_back_to_tcp(owner) && local(&always));
        let auto = Routes::new(ring(1, "here", "/s"), Local::Auto, "here", "");
        assert!(auto.fall_back_to_tcp(owner) && !local(&auto));
    }

    #[test]
    fn orders_rings_by_epoch_and_limits_their_number() {
        let rings = Rings::default();
        for epoch in [5, 3, 9, 4] {
            rings.insert(Routes::new(ring(epoch, "", ""), Local::Never, "", ""));
        }
        assert_eq!(rings.newest().unwrap().epoch(), Epoch(9));
        assert_eq!(rings.of_epoch(Epoch(4)).unwrap().epoch(), Epoch(4));
        assert!(rings.of_epoch(Epoch(7)).is_none());
        for epoch in 10..10 + RINGS_MAX as u64 {
            rings.insert(Routes::new(ring(epoch, "", ""), Local::Never, "", ""));
        }
        assert!(rings.of_epoch(Epoch(9)).is_none());
        assert_eq!(rings.known.read().len(), RINGS_MAX);
    }
}
