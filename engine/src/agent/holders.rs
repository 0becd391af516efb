//! Finds the workers that have a block of an under-store, so that the store is read once.
//!
//! | this worker | asks |
//! |---|---|
//! | makes an extra copy | the owner, which names a source ([`crate::spread`]) |
//! | has joined lately | the next workers in the block's ranking, since several may have joined together |
//! | owns a block of a worker that has left the ring | that worker, which may be draining |

use super::peers::{Peer, PeerRequest};
use super::{Node, PEER_TIMEOUT};
use bytes::Bytes;
use citius_wire::units::SECTOR_BYTES;
use citius_wire::{Attach, Failure, FindSource, FoundSource, Member, Origin, ReadMode, Right, Ring, Status, WorkerId};
use futures::future::select_ok;
use std::collections::VecDeque;
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{sleep, timeout};

/// Time limit for a read from a worker that this one can do without.
const HOLDER_TIMEOUT: Duration = Duration::from_secs(2);
/// Added for each link between the owner and a source. When a worker hangs, its own copiers so give up first, and
/// theirs can stay with them.
const LINK_TIMEOUT: Duration = Duration::from_millis(250);
/// How long after its start a worker asks the former owners of its blocks. They evict these blocks over time, and
/// asking in vain delays the fetch from the under-store.
const FORMER_OWNER_PERIOD: Duration = Duration::from_secs(3600);
/// Workers of the ring that are asked for a block. When a cluster doubles, they miss one block in 2^8.
const FORMER_OWNERS_MAX: usize = 8;
/// The owner, and the workers that stand in for it in turn while it cannot be reached.
const ACTING_OWNERS_MAX: usize = 3;
const DEPARTURES_MAX: usize = 64;
/// How often a worker that waits for another looks whether that is still in the ring.
const MEMBERSHIP_CHECK_INTERVAL: Duration = Duration::from_millis(250);

/// A worker that may have a block, and the way to read from it.
#[derive(Clone)]
pub(crate) struct Holder {
    peer: Peer,
    mode: ReadMode,
    timeout: Duration,
}

impl Holder {
    pub(crate) fn worker(&self) -> WorkerId {
        self.peer.worker
    }
}

/// The workers that have left the ring, the latest first.
#[derive(Default)]
pub(super) struct Departures(Mutex<VecDeque<Departure>>);

struct Departure {
    member: Member,
    /// Whether it has failed to answer. No reader waits for it then.
    is_silent: bool,
}

impl Departures {
    /// Takes note of a new ring.
    pub(super) fn follow(&self, old: &Ring, new: &Ring) {
        let is_gone = |member: &Member| new.members.binary_search_by_key(&member.worker, |other| other.worker).is_err();
        let mut departures = self.lock();
        departures.retain(|departure| is_gone(&departure.member));
        for member in old.members.iter().filter(|member| is_gone(member)) {
            departures.push_front(Departure { member: member.clone(), is_silent: false });
        }
        departures.truncate(DEPARTURES_MAX);
    }

    fn set_silent(&self, worker: WorkerId, is_silent: bool) {
        if let Some(departure) = self.lock().iter_mut().find(|departure| departure.member.worker == worker) {
            departure.is_silent = is_silent;
        }
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Departure>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Node {
    /// The source for an extra copy of a block; `None` if this worker must read the under-store itself.
    ///
    /// It asks only workers that outrank it, so no two wait for each other, whatever rings they know.
    pub(crate) async fn find_source(&self, right: &Right, index: u32, failed: Vec<WorkerId>) -> Option<Holder> {
        let file = Attach { capability: right.sign(&self.signing_key().ok()?) };
        let request = FindSource { file, index, copier: self.worker, failed };
        let view = self.view();
        let own_score = self.member.score(right.place, index);
        let above =
            view.ring.ranking(right.place, index).take_while(|other| other.score(right.place, index) > own_score);
        let above: Vec<_> = above.take(ACTING_OWNERS_MAX).map(|member| Peer::for_block(member, right, index)).collect();
        for owner in above {
            let answer = tokio::select! {
                answer = self.peers.find_source(&owner, &request) => answer.ok(),
                () = self.until_gone(owner.worker) => None,
            };
            let Some(answer) = answer else { continue };
            // A failure of the store shows again in this worker's own fetch.
            let FoundSource { worker, depth } = answer.ok()?;
            let peer = self.view().ring.member(worker).map_or(owner, |member| Peer::for_block(member, right, index));
            return Some(Holder {
                peer,
                mode: ReadMode::IfCopied,
                timeout: HOLDER_TIMEOUT + LINK_TIMEOUT * depth.into(),
            });
        }
        None
    }

    async fn until_gone(&self, worker: WorkerId) {
        while self.view().ring.member(worker).is_some() {
            sleep(MEMBERSHIP_CHECK_INTERVAL).await;
        }
    }

    /// The workers that may have cached a block which this one is about to fetch. None in a cluster at rest.
    pub(crate) fn former_owners(&self, right: &Right, index: u32) -> Vec<Holder> {
        let is_handover = right.origin == Origin::Handover;
        let outranks = |other: &Member| other.score(right.place, index) > self.member.score(right.place, index);
        let is_asked = |departure: &&Departure| is_handover || !departure.is_silent && outranks(&departure.member);
        let view = self.view();
        let is_new = self.joined.elapsed() < FORMER_OWNER_PERIOD;
        let asks_ring = !is_handover && (is_new || view.ring.members.iter().any(outranks));
        let mut members = Vec::new();
        if asks_ring {
            members.extend(view.ring.ranking(right.place, index).take(1 + FORMER_OWNERS_MAX));
        }
        let departures = self.departures.lock();
        members.extend(departures.iter().filter(is_asked).map(|departure| &departure.member));
        let timeout = if is_handover { PEER_TIMEOUT } else { HOLDER_TIMEOUT };
        members
            .iter()
            .filter(|member| member.worker != self.worker)
            .map(|member| Holder { peer: Peer::for_block(member, right, index), mode: ReadMode::Resident, timeout })
            .collect()
    }

    /// Asks workers at the same time for the sector before `end`, and returns the first that has it.
    ///
    /// # Panics
    /// Without `holders`.
    pub(crate) async fn first_with_sector(&self, holders: Vec<Holder>, right: &Right, end: u64) -> Option<Holder> {
        let start = (end - 1) / SECTOR_BYTES as u64 * SECTOR_BYTES as u64;
        let probe = |holder: Holder| {
            Box::pin(async move {
                let read = self.read_from(&holder, right, start..end).await;
                let is_silent = read.as_ref().is_err_and(|failure| failure.status != Status::NotFound);
                self.departures.set_silent(holder.worker(), is_silent);
                read.map(|_| holder)
            })
        };
        select_ok(holders.into_iter().map(probe)).await.ok().map(|(holder, _)| holder)
    }

    /// Reads verified bytes of one block.
    ///
    /// # Errors
    /// `NotFound` if the holder does not have all of them; or the reason why it did not answer.
    pub(crate) async fn read_from(&self, holder: &Holder, right: &Right, range: Range<u64>) -> Result<Bytes, Failure> {
        let request = PeerRequest { right, key: self.signing_key()?, mode: holder.mode, timeout: holder.timeout };
        // This limit includes the time to connect.
        let read = timeout(holder.timeout, self.peers.read(&holder.peer, &request, range)).await;
        read.unwrap_or_else(|_| Err(Failure::new(Status::TimedOut, format!("{} does not answer", holder.peer.address))))
    }
}
