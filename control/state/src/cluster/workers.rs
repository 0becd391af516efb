//! Workers, the current ring of live workers, and older rings that still place a file.
//!
//! The epoch grows with every change of the live workers. An old ring is kept as long as it places a file. A draining
//! worker is live, but not in the current ring.

use crate::files::WorkerIncarnation;
use citius_wire::{Epoch, Failure, Member, Place, Ring, Status, WORKERS_MAX, WorkerId};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A worker that is or was in the ring.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Worker {
    /// Its id, addresses and incarnation.
    pub member: Member,
    /// The kind of memory that its memory tier uses, for display.
    pub backing: String,
    /// Size of its memory tier in bytes.
    pub memory_bytes: u64,
    /// Whether it runs: it is in the ring, or drains.
    pub live: bool,
    /// When it last joined or left the ring.
    pub changed_ms: u64,
}

/// A ring, and the number of files that need it.
struct RetainedRing {
    ring: Arc<Ring>,
    /// Number of files that it places.
    files: u64,
    /// Whether each of its members is gone, by index; empty if none is.
    gone: Vec<bool>,
}

impl From<&Member> for WorkerIncarnation {
    fn from(member: &Member) -> Self {
        Self { worker: member.worker, incarnation: member.incarnation }
    }
}

/// All workers and rings.
pub struct Workers {
    workers: BTreeMap<WorkerId, Worker>,
    /// The workers whose last incarnation was drained, live or not.
    draining: BTreeSet<WorkerId>,
    epoch: Epoch,
    /// Always contains the ring of `epoch`.
    rings: BTreeMap<Epoch, RetainedRing>,
}

impl Default for Workers {
    /// No workers, at epoch 0.
    fn default() -> Self {
        Self::restore(Vec::new(), Vec::new(), vec![Ring::default()]).expect("there is a ring")
    }
}

impl Workers {
    /// The current ring.
    pub fn ring(&self) -> &Arc<Ring> {
        &self.rings[&self.epoch].ring
    }

    /// The ring of an epoch, if it is the current one or still places a file.
    pub fn ring_of(&self, epoch: Epoch) -> Option<&Arc<Ring>> {
        self.rings.get(&epoch).map(|retained| &retained.ring)
    }

    /// Live workers and recently lost ones, by id.
    pub fn iter(&self) -> impl Iterator<Item = &Worker> {
        self.workers.values()
    }

    /// The worker with this id, whether it is live or not.
    pub fn get(&self, worker: WorkerId) -> Option<&Worker> {
        self.workers.get(&worker)
    }

    pub(crate) fn draining(&self) -> impl Iterator<Item = WorkerId> {
        self.draining.iter().copied()
    }

    pub(crate) fn is_draining(&self, worker: WorkerId) -> bool {
        self.draining.contains(&worker)
    }

    /// Whether a live worker drains.
    pub(crate) fn is_any_draining(&self) -> bool {
        self.draining.iter().any(|worker| self.workers[worker].live)
    }

    /// Takes a live incarnation out of the ring. Returns whether the ring changed.
    pub(crate) fn drain(&mut self, worker: WorkerIncarnation) -> bool {
        let is_new = self.is_live(worker) && self.draining.insert(worker.worker);
        if is_new {
            self.next_epoch();
        }
        is_new
    }

    /// Forgets a worker that is not live.
    pub(crate) fn remove(&mut self, worker: WorkerId) {
        assert!(self.workers.remove(&worker).is_none_or(|worker| !worker.live), "a live worker is not removed");
        self.draining.remove(&worker);
    }

    /// Whether the ring of an epoch has a member that was removed since.
    pub(crate) fn has_removed_member(&self, epoch: Epoch) -> bool {
        let RetainedRing { ring, gone, .. } = &self.rings[&epoch];
        ring.members.iter().zip(gone).any(|(member, is_gone)| *is_gone && !self.workers.contains_key(&member.worker))
    }

    /// Whether this incarnation of the worker is live.
    pub fn is_live(&self, publisher: WorkerIncarnation) -> bool {
        self.get(publisher.worker).is_some_and(|known| known.live && known.member.incarnation == publisher.incarnation)
    }

    /// Adds a worker, or its next incarnation. Returns the incarnation that this ends, if there is one, and whether the
    /// ring changed.
    ///
    /// # Errors
    /// `InvalidArgument` for a worker without shards, `NoSpace` if the ring is full of live workers.
    pub(crate) fn register(&mut self, mut worker: Worker) -> Result<(Option<WorkerIncarnation>, bool), Failure> {
        assert!(worker.live, "only a live worker registers");
        let member = &worker.member;
        if member.shards == 0 {
            let text = format!("worker {} has no shards: start it with at least one", member.worker);
            return Err(Failure::invalid(text));
        }
        let before = self.workers.get(&member.worker);
        if before.is_none() && self.workers.len() == WORKERS_MAX {
            let gone = self.workers.values().filter(|worker| !worker.live);
            let Some(longest) = gone.min_by_key(|worker| (worker.changed_ms, worker.member.worker)) else {
                let text =
                    format!("the ring has {WORKERS_MAX} workers, which is the limit: stop one before you add another");
                return Err(Failure::new(Status::NoSpace, text));
            };
            let longest = longest.member.worker;
            self.remove(longest);
        }
        let before = self.workers.get(&member.worker);
        let restarted = before.filter(|worker| worker.member.incarnation != member.incarnation);
        let ended = restarted.filter(|worker| worker.live).map(|worker| WorkerIncarnation::from(&worker.member));
        if restarted.is_some() {
            self.draining.remove(&member.worker);
        }
        let is_same = before.is_some_and(|worker| worker.live && worker.member == *member);
        if let Some(before) = before.filter(|_| is_same) {
            worker.changed_ms = before.changed_ms;
        }
        self.workers.insert(member.worker, worker);
        if !is_same {
            self.next_epoch();
        }
        Ok((ended, !is_same))
    }

    /// Removes a worker from the ring, if this incarnation is still live. Returns whether the ring changed.
    pub(crate) fn leave(&mut self, publisher: WorkerIncarnation, now_ms: u64) -> bool {
        if !self.is_live(publisher) {
            return false;
        }
        if let Some(worker) = self.workers.get_mut(&publisher.worker) {
            worker.live = false;
            worker.changed_ms = now_ms;
        }
        self.next_epoch();
        true
    }

    /// Takes over the workers and the current ring of another table, and returns the incarnations that this ends. A
    /// draining worker counts as gone.
    pub(crate) fn follow(&mut self, other: &Self) -> Vec<WorkerIncarnation> {
        let before = Arc::clone(self.ring());
        self.workers.clone_from(&other.workers);
        self.workers.iter_mut().for_each(|(id, worker)| worker.live &= !other.is_draining(*id));
        if self.epoch != other.epoch {
            self.begin_epoch(other.epoch);
        }
        before.members.iter().map(WorkerIncarnation::from).filter(|worker| !self.is_live(*worker)).collect()
    }

    /// Removes a file from the count of its ring. An old ring without files is dropped.
    pub(crate) fn unpin_ring(&mut self, epoch: Epoch) {
        let retained = self.rings.get_mut(&epoch).expect("the ring is kept as long as its files");
        retained.files -= 1;
        if retained.files == 0 && epoch != self.epoch {
            self.rings.remove(&epoch);
        }
    }

    /// Whether a worker that owns one of the first `blocks` blocks is gone.
    pub(crate) fn is_any_owner_gone(&self, epoch: Epoch, place: Place, blocks: u32) -> bool {
        let RetainedRing { ring, gone, .. } = &self.rings[&epoch];
        !gone.is_empty() && (0..blocks).any(|index| ring.owner(place, index).is_none_or(|owner| gone[owner.member]))
    }

    /// An owner of one of the first `blocks` blocks that is gone, if all such owners may return with their memory.
    pub(crate) fn away_owner(&self, epoch: Epoch, place: Place, blocks: u32) -> Option<WorkerId> {
        let RetainedRing { ring, gone, .. } = &self.rings[&epoch];
        let owners = (0..blocks).filter_map(|index| ring.owner(place, index)).map(|owner| owner.member);
        let absent: BTreeSet<usize> = owners.filter(|member| gone.get(*member) == Some(&true)).collect();
        let first = ring.members[*absent.first()?].worker;
        absent.iter().all(|member| self.may_return(&ring.members[*member])).then_some(first)
    }

    /// Whether a process that has left the ring may only be paused or cut off. It has ended if its worker was restarted
    /// or removed, or if another worker listens at its address.
    fn may_return(&self, member: &Member) -> bool {
        let has_its_address = |other: &Member| other.host == member.host && other.data_address == member.data_address;
        self.get(member.worker).is_some_and(|known| known.member.incarnation == member.incarnation)
            && !self.serving().any(has_its_address)
    }

    /// Whether any file was placed by a ring that has lost a worker since.
    pub(crate) fn has_broken_ring(&self) -> bool {
        self.rings.values().any(|retained| retained.files > 0 && retained.gone.contains(&true))
    }

    /// Whether a worker that holds the second copy of one of the first `blocks` blocks is gone.
    pub(crate) fn is_any_replica_gone(&self, epoch: Epoch, place: Place, blocks: u32) -> bool {
        let RetainedRing { ring, gone, .. } = &self.rings[&epoch];
        !gone.is_empty()
            && (0..blocks).filter_map(|index| ring.replica(place, index)).any(|replica| gone[replica.member])
    }

    /// Whether this incarnation of a worker owns block 0, and therefore publishes the file.
    pub(crate) fn is_publisher(&self, epoch: Epoch, place: Place, publisher: WorkerIncarnation) -> bool {
        let ring = &self.rings[&epoch].ring;
        ring.owner(place, 0).is_some_and(|owner| WorkerIncarnation::from(&ring.members[owner.member]) == publisher)
    }

    /// Begins the next epoch, with a ring of the live workers.
    fn next_epoch(&mut self) {
        self.begin_epoch(Epoch(self.epoch.0 + 1));
    }

    /// The same for any later epoch.
    pub(crate) fn begin_epoch(&mut self, epoch: Epoch) {
        let last = std::mem::replace(&mut self.epoch, epoch);
        let ring = Arc::new(Ring { epoch: self.epoch, members: self.serving().cloned().collect() });
        self.rings.insert(self.epoch, RetainedRing { ring, files: 0, gone: Vec::new() });
        if self.rings[&last].files == 0 {
            self.rings.remove(&last);
        }
        self.update_gone();
    }

    /// The live workers that do not drain.
    fn serving(&self) -> impl Iterator<Item = &Member> {
        let live = self.workers.values().filter(|worker| worker.live).map(|worker| &worker.member);
        live.filter(|member| !self.is_draining(member.worker))
    }

    fn update_gone(&mut self) {
        let mut rings = std::mem::take(&mut self.rings);
        for retained in rings.values_mut() {
            retained.gone = self.gone_members(&retained.ring);
        }
        self.rings = rings;
    }

    fn gone_members(&self, ring: &Ring) -> Vec<bool> {
        let gone: Vec<bool> = ring.members.iter().map(|member| !self.is_live(member.into())).collect();
        if gone.contains(&true) { gone } else { Vec::new() }
    }

    /// All rings with the number of files that each places, oldest first.
    pub(crate) fn rings(&self) -> impl Iterator<Item = (&Arc<Ring>, u64)> {
        self.rings.values().map(|retained| (&retained.ring, retained.files))
    }

    /// Builds the tables from a snapshot. Files are counted later, as they are restored. `None` if there is no ring.
    pub(crate) fn restore(workers: Vec<Worker>, draining: Vec<WorkerId>, rings: Vec<Ring>) -> Option<Self> {
        let epoch = rings.iter().map(|ring| ring.epoch).max()?;
        let retained = |ring: Ring| (ring.epoch, RetainedRing { ring: Arc::new(ring), files: 0, gone: Vec::new() });
        let mut restored = Self {
            workers: workers.into_iter().map(|worker| (worker.member.worker, worker)).collect(),
            draining: draining.into_iter().collect(),
            epoch,
            rings: rings.into_iter().map(retained).collect(),
        };
        restored.draining.retain(|worker| restored.workers.contains_key(worker));
        restored.update_gone();
        Some(restored)
    }

    /// Counts files on their ring. Returns whether the ring exists.
    pub(crate) fn pin_ring(&mut self, epoch: Epoch, files: u64) -> bool {
        let Some(retained) = self.rings.get_mut(&epoch) else { return false };
        retained.files += files;
        true
    }

    /// Whether a worker is in the ring, and so may claim tasks.
    pub fn is_in_ring(&self, worker: WorkerId) -> bool {
        self.ring().members.iter().any(|member| member.worker == worker)
    }

    /// The ring of an epoch that places a file.
    pub(crate) fn ring_at(&self, epoch: Epoch) -> Arc<Ring> {
        Arc::clone(self.ring_of(epoch).expect("the ring is kept as long as its files"))
    }

    /// Checks that rings and workers agree.
    pub(crate) fn validate(&self) {
        assert!(self.workers.len() <= WORKERS_MAX);
        assert_eq!(
            self.rings.last_key_value().map(|(epoch, _)| *epoch),
            Some(self.epoch),
            "the current ring is the last"
        );
        assert!(self.ring().members.iter().eq(self.serving()), "the ring consists of the serving workers, by id");
        assert!(self.draining.iter().all(|worker| self.workers.contains_key(worker)));
        for (epoch, retained) in &self.rings {
            assert_eq!(retained.ring.epoch, *epoch);
            assert!(retained.files > 0 || *epoch == self.epoch, "an old ring without files is dropped");
            assert_eq!(retained.gone, self.gone_members(&retained.ring));
        }
    }
}
