//! Workers, the current ring of live workers, and older rings that still place a file.

use super::files::{WorkerIncarnation, any_owner};
use citius_wire::{Epoch, Failure, Member, Place, Ring, Status, WORKERS_MAX, WorkerId};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) struct Worker {
    pub(crate) member: Member,
    pub(crate) backing: String,
    pub(crate) memory_bytes: u64,
    pub(crate) live: bool,
    pub(crate) changed_ms: u64,
}

struct RetainedRing {
    ring: Arc<Ring>,
    files: u64,
    gone: Vec<bool>,
}

pub(super) struct Workers {
    workers: BTreeMap<WorkerId, Worker>,
    draining: BTreeSet<WorkerId>,
    epoch: Epoch,
    rings: BTreeMap<Epoch, RetainedRing>,
}

impl Workers {
    pub(super) fn new() -> Self {
        let retained = RetainedRing { ring: Arc::new(Ring::default()), files: 0, gone: Vec::new() };
        let rings = BTreeMap::from([(Epoch(0), retained)]);
        Self { workers: BTreeMap::new(), draining: BTreeSet::new(), epoch: Epoch(0), rings }
    }

    pub(super) fn ring(&self) -> &Arc<Ring> {
        &self.rings[&self.epoch].ring
    }

    pub(super) fn ring_of(&self, epoch: Epoch) -> Option<&Arc<Ring>> {
        self.rings.get(&epoch).map(|retained| &retained.ring)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Worker> {
        self.workers.values()
    }

    pub(super) fn get(&self, worker: WorkerId) -> Option<&Worker> {
        self.workers.get(&worker)
    }

    pub(super) fn draining(&self) -> impl Iterator<Item = WorkerId> {
        self.draining.iter().copied()
    }

    pub(super) fn is_draining(&self, worker: WorkerId) -> bool {
        self.draining.contains(&worker)
    }

    pub(super) fn is_any_draining(&self) -> bool {
        self.draining.iter().any(|worker| self.workers[worker].live)
    }

    pub(super) fn drain(&mut self, worker: WorkerIncarnation) -> bool {
        let is_new = self.is_live(worker) && self.draining.insert(worker.worker);
        if is_new {
            self.next_epoch();
        }
        is_new
    }

    pub(super) fn remove(&mut self, worker: WorkerId) {
        assert!(self.workers.remove(&worker).is_none_or(|worker| !worker.live), "a live worker is not removed");
        self.draining.remove(&worker);
    }

    pub(super) fn has_removed_member(&self, epoch: Epoch) -> bool {
        let RetainedRing { ring, gone, .. } = &self.rings[&epoch];
        ring.members.iter().zip(gone).any(|(member, is_gone)| *is_gone && !self.workers.contains_key(&member.worker))
    }

    pub(super) fn is_live(&self, publisher: WorkerIncarnation) -> bool {
        self.workers
            .get(&publisher.worker)
            .is_some_and(|worker| worker.live && worker.member.incarnation == publisher.incarnation)
    }

    pub(super) fn register(&mut self, mut worker: Worker) -> Result<(Option<WorkerIncarnation>, bool), Failure> {
        assert!(worker.live, "only a live worker registers");
        let member = &worker.member;
        if member.shards == 0 {
            let text = format!("worker {} has no shards: start it with at least one", member.worker);
            return Err(Failure::new(Status::InvalidArgument, text));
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
        let ended = before
            .filter(|worker| worker.live && worker.member.incarnation != member.incarnation)
            .map(|worker| WorkerIncarnation { worker: member.worker, incarnation: worker.member.incarnation });
        if before.is_some_and(|worker| worker.member.incarnation != member.incarnation) {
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

    pub(super) fn leave(&mut self, publisher: WorkerIncarnation, now_ms: u64) -> bool {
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

    pub(super) fn pin_current_ring(&mut self) -> Epoch {
        self.rings.get_mut(&self.epoch).expect("the current ring is kept").files += 1;
        self.epoch
    }

    pub(super) fn unpin_ring(&mut self, epoch: Epoch) {
        let retained = self.rings.get_mut(&epoch).expect("the ring is kept as long as its files");
        retained.files -= 1;
        if retained.files == 0 && epoch != self.epoch {
            self.rings.remove(&epoch);
        }
    }

    pub(super) fn is_any_owner_gone(&self, epoch: Epoch, place: Place, blocks: u32) -> bool {
        let retained = &self.rings[&epoch];
        !retained.gone.is_empty() && any_owner(&retained.ring, place, blocks, |member| retained.gone[member])
    }

    pub(super) fn is_any_replica_gone(&self, epoch: Epoch, place: Place, blocks: u32) -> bool {
        let RetainedRing { ring, gone, .. } = &self.rings[&epoch];
        !gone.is_empty()
            && (0..blocks).filter_map(|index| ring.replica(place, index)).any(|replica| gone[replica.member])
    }

    pub(super) fn is_publisher(&self, epoch: Epoch, place: Place, publisher: WorkerIncarnation) -> bool {
        let ring = &self.rings[&epoch].ring;
        let owner = ring.owner(place, 0).map(|owner| &ring.members[owner.member]);
        owner.is_some_and(|member| member.worker == publisher.worker && member.incarnation == publisher.incarnation)
    }

    fn next_epoch(&mut self) {
        self.begin_epoch(Epoch(self.epoch.0 + 1));
    }

    pub(super) fn begin_epoch(&mut self, epoch: Epoch) {
        let last = std::mem::replace(&mut self.epoch, epoch);
        let ring = Arc::new(Ring { epoch: self.epoch, members: self.serving().cloned().collect() });
        self.rings.insert(self.epoch, RetainedRing { ring, files: 0, gone: Vec::new() });
        if self.rings[&last].files == 0 {
            self.rings.remove(&last);
        }
        self.update_gone();
    }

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
        let gone: Vec<bool> = ring
            .members
            .iter()
            .map(|member| !self.is_live(WorkerIncarnation { worker: member.worker, incarnation: member.incarnation }))
            .collect();
        if gone.contains(&true) { gone } else { Vec::new() }
    }

    pub(super) fn rings(&self) -> impl Iterator<Item = (&Arc<Ring>, u64)> {
        self.rings.values().map(|retained| (&retained.ring, retained.files))
    }

    pub(super) fn restore(workers: Vec<Worker>, draining: Vec<WorkerId>, rings: Vec<Ring>) -> Option<Self> {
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

    pub(super) fn pin_ring(&mut self, epoch: Epoch, files: u64) -> bool {
        match self.rings.get_mut(&epoch) {
            Some(retained) => {
                retained.files += files;
                true
            }
            None => false,
        }
    }
}
