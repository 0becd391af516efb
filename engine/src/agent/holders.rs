//! Finds other workers that have a block cached, so that it need not be read from the under-store again.
//!
//! - To copy a block that it does not own, a worker asks the owner which worker to copy from ([`crate::spread`]).
//! - A worker that has recently joined asks the workers that would own the block without it. It asks several, because
//!   other workers may have joined at the same time.
//! - A worker that has inherited a block from one that left the ring asks that worker, which may still be draining.
//!
//! It asks only workers of its own zone, because traffic between zones is billed, and that with a bucket is not.

use super::SharedWorkerState;
use super::peers::{PeerRequest, shard_for};
use bytes::Bytes;
use citius_wire::units::SECTOR_BYTES;
use citius_wire::{
    Attach, Claims, Failure, FindSource, FoundSource, Member, Origin, ReadMode, Ring, ShardAddress, Status, WorkerId,
};
use futures::stream::FuturesUnordered;
use futures::{StreamExt, future};
use std::collections::{HashMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::time::Instant;

/// Time limit for reading cached data from another worker, even if that worker still answers other requests.
const HOLDER_TIMEOUT: Duration = Duration::from_secs(10);
/// For this long after its start, a worker tries to fetch missing blocks from their former owners. Later they have
/// probably evicted the blocks, and asking them would only delay the fetch from the under-store.
const FORMER_OWNER_PERIOD: Duration = Duration::from_secs(3600);
/// How long an unresponsive worker is skipped in the search for a block's former owners. A change in the view of the
/// cluster ends this period early.
const SILENCE_PERIOD: Duration = Duration::from_secs(60);
/// The maximum number of workers that are asked for a block because they may have owned it before. Even if the cluster
/// has just doubled in size, the real former owner is among them for all but one block in 2^8.
const FORMER_OWNERS_MAX: usize = 8;
/// The maximum number of workers that are asked where to copy a block from. The block's owner is asked first; if it is
/// unreachable, the workers that are next in line to own the block are asked.
const ACTING_OWNERS_MAX: usize = 3;
/// The bytes read from a block's owner to measure how fast it delivers. A thousand such samples cost the owner as much
/// as one copy of a block.
const SAMPLE_BYTES: u64 = 64 << 10;
const DEPARTURES_MAX: usize = 64;

/// A worker that may have a block: the address of its shard, and the `ReadMode` for requests to it.
#[derive(Clone)]
pub(crate) struct Holder {
    peer: ShardAddress,
    mode: ReadMode,
}

impl Holder {
    pub(crate) fn worker(&self) -> WorkerId {
        self.peer.worker
    }
}

/// Tracks where the hash ring is a poor guide to which workers can be asked for a block. Workers that have left the
/// ring may still answer, and members of the ring may have stopped answering.
#[derive(Default)]
pub(super) struct Absences {
    /// The workers that have left the ring but may still answer, most recent first.
    departed: VecDeque<Member>,
    silent_until: HashMap<WorkerId, Instant>,
}

impl Absences {
    /// Updates the list of departed workers for a new worker ring, and forgets which workers were unresponsive.
    pub(super) fn follow(&mut self, old: &Ring, new: &Ring) {
        let is_gone = |member: &Member| new.members.binary_search_by_key(&member.worker, |other| other.worker).is_err();
        self.departed.retain(is_gone);
        old.members.iter().filter(|member| is_gone(member)).for_each(|member| self.departed.push_front(member.clone()));
        self.departed.truncate(DEPARTURES_MAX);
        self.silent_until.clear();
    }

    fn note_silence(&mut self, worker: WorkerId) {
        self.departed.retain(|member| member.worker != worker);
        self.silent_until.insert(worker, Instant::now() + SILENCE_PERIOD);
    }

    fn is_silent(&self, worker: WorkerId) -> bool {
        self.silent_until.get(&worker).is_some_and(|until| Instant::now() < *until)
    }
}

impl SharedWorkerState {
    /// Finds a worker from which to copy a block that this worker does not own. Returns `None` if this worker must read
    /// the under-store itself. The number is [`FoundSource::unused_bytes`].
    ///
    /// A worker asks only workers that come before it in the block's placement order. So two workers never wait for
    /// each other, even if they disagree about the cluster's members.
    pub(crate) async fn find_source(
        &self,
        claims: &Claims,
        index: u32,
        failed: Vec<WorkerId>,
    ) -> Option<(Holder, u32)> {
        let file = Attach { capability: claims.sign(&self.signing_key().ok()?).into() };
        let request = FindSource { file, index, copier: self.worker, failed };
        let view = self.view();
        let own_score = self.registration.member.score(claims.place, index);
        let above = view
            .zone_ring
            .ranking(claims.place, index)
            .take_while(|other| other.score(claims.place, index) > own_score);
        let above: Vec<_> =
            above.take(ACTING_OWNERS_MAX).map(|member| shard_for(member, claims.place, index)).collect();
        for owner in above {
            let answer = tokio::select! {
                answer = self.peers.find_source(&owner, &request) => answer.ok(),
                () = self.peers.until_silent(&owner) => None,
            };
            let Some(answer) = answer else { continue };
            // The error can be dropped. If the under-store has failed, this worker's own fetch will report it.
            let FoundSource { worker, unused_bytes } = answer.ok()?;
            let peer = self.view().ring.member(worker).map_or(owner, |member| shard_for(member, claims.place, index));
            return Some((Holder { peer, mode: ReadMode::IfCopied }, unused_bytes));
        }
        None
    }

    /// Reads a sample of a block from its owner, and returns the bytes per second. `None` if the owner is `source`, or
    /// does not deliver.
    pub(crate) async fn speed_of_owner(&self, claims: &Claims, index: u32, source: WorkerId) -> Option<f64> {
        let view = self.view();
        let owner = Some(&view.zone_ring.members[view.zone_ring.owner(claims.place, index)?.member])
            .filter(|owner| owner.worker != source)?;
        let owner = Holder { peer: shard_for(owner, claims.place, index), mode: ReadMode::Resident };
        let start = u64::from(index) * u64::from(claims.block_bytes);
        let began = Instant::now();
        let sample = self.read_from(&owner, claims, start..claims.length.min(start + SAMPLE_BYTES)).await.ok()?;
        Some(sample.len() as f64 / began.elapsed().as_secs_f64())
    }

    /// The workers that may still cache a block that this worker is about to fetch. The list is empty if this worker
    /// owns the block, has been running for `FORMER_OWNER_PERIOD`, and did not inherit the block from a departed
    /// worker.
    pub(crate) fn former_owners(&self, claims: &Claims, index: u32) -> Vec<Holder> {
        if let Origin::Handover(from) = &claims.origin {
            return vec![Holder { peer: ShardAddress::clone(from), mode: ReadMode::Resident }];
        }
        let own_score = self.registration.member.score(claims.place, index);
        let outranks = |other: &Member| other.score(claims.place, index) > own_score;
        let view = self.view();
        let mut members = Vec::new();
        if self.joined.elapsed() < FORMER_OWNER_PERIOD || view.zone_ring.members.iter().any(outranks) {
            members.extend(view.zone_ring.ranking(claims.place, index).take(1 + FORMER_OWNERS_MAX));
        }
        let absences = self.absences.lock();
        members.extend(absences.departed.iter().filter(|member| outranks(member)));
        members.retain(|member| member.worker != self.worker && !absences.is_silent(member.worker));
        let peers = members.iter().map(|member| shard_for(member, claims.place, index));
        peers.map(|peer| Holder { peer, mode: ReadMode::Resident }).collect()
    }

    /// Asks `holders` concurrently for the 4 KiB sector that contains byte `end - 1`, and returns the first worker that
    /// has it cached.
    pub(crate) async fn first_with_sector(
        self: &Arc<Self>,
        holders: Vec<Holder>,
        claims: &Arc<Claims>,
        end: u64,
    ) -> Option<Holder> {
        let start = (end - 1) / SECTOR_BYTES as u64 * SECTOR_BYTES as u64;
        // Each probe is a separate task, so that the slower probes still finish and release their remote file handles.
        let probe = |holder: Holder| {
            let worker_state = Arc::clone(self);
            let claims = Arc::clone(claims);
            self.runtime.spawn(async move {
                let read = worker_state.read_from(&holder, &claims, start..end).await;
                if read.as_ref().is_err_and(|failure| failure.status != Status::NotFound) {
                    worker_state.absences.lock().note_silence(holder.worker());
                }
                read.ok().map(|_| holder)
            })
        };
        let probes: FuturesUnordered<_> = holders.into_iter().map(probe).collect();
        probes.filter_map(|found| future::ready(found.ok().flatten())).next().await
    }

    /// Reads verified bytes of one block.
    ///
    /// # Errors
    /// `NotFound` if the holder does not have all of them; or the reason why it did not answer.
    pub(crate) async fn read_from(
        &self,
        holder: &Holder,
        claims: &Claims,
        range: Range<u64>,
    ) -> Result<Bytes, Failure> {
        let request = PeerRequest { claims, key: self.signing_key()?, mode: holder.mode, timeout: HOLDER_TIMEOUT };
        tokio::select! {
            biased;
            read = self.peers.read(&self.cache, &holder.peer, &request, range) => read,
            () = self.peers.until_silent(&holder.peer) => {
                Err(Failure::new(Status::TimedOut, format!("{} does not answer", holder.peer.address)))
            }
        }
    }
}
