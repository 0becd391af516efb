//! The copies of unpersisted files: which workers hold them, and how they are replaced when a worker dies or drains.
//!
//! Each file records an *epoch*: the version of the worker ring that determines which workers (*holders*) have its
//! blocks. A file moves to other holders by getting a newer epoch:
//!
//! ```text
//!  a holder dies, restarts or drains --> the holders by the current ring copy their blocks --> Copied: the file has the
//!  or a second host joins                into their journals, or verify those they have        current epoch, and is pending
//! ```
//!
//! A holder that has restarted may have lost the blocks that were not yet in its journal. So its copies count again
//! only after it has verified them.
//!
//! An `async-through` file is copied only if that spreads it over more workers, hosts or zones than serve it now.
//! Copying has a cost: the new epoch replaces the file's list of holders, so the copies on a stopped holder no longer
//! count even if that holder comes back.
//!
//! Every `must-cache` file with a block on a draining worker is added to the backlog. The file is safe once it is
//! copied to another worker or persisted, whichever comes first.

use crate::cluster::workers::Worker;
use crate::command::Reply;
use crate::files::{WorkerIncarnation, WrittenFile};
use crate::{Backlog, Files, State, Workers};
use citius_wire::{Epoch, Failure, FileKey, Member, Ring, Status, WorkerId, WorkerState, WriteType};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeSet;
use std::sync::Arc;

/// A change of workers, or of the files that they hold. Each returns [`Reply::Done`].
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum WorkerChange {
    /// Takes a live worker out of the placement ring until it restarts, and queues its `must-cache` files to be
    /// persisted.
    Drain(WorkerIncarnation),
    /// Forgets a worker that does not run.
    Remove(WorkerId),
    /// Records that all workers of a [`CopyTarget`] have their blocks of a file in their journals.
    Copied {
        /// The file whose blocks were copied.
        file: FileKey,
        /// The version of the worker ring by which the copies were placed.
        epoch: Epoch,
    },
}

/// The workers that must copy a file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CopyTarget {
    /// The epoch of the ring that places the copies.
    pub epoch: Epoch,
    /// The workers to which the ring of `epoch` assigns blocks of the file.
    pub workers: Vec<WorkerIncarnation>,
}

/// Describes which workers an unpersisted file depends on, and whether it needs more copies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Exposure {
    /// The workers that the file depends on. A worker is included if it holds a block that has no known copy on another
    /// live, non-draining worker. While the file waits to be copied to `target`, all draining workers with its blocks
    /// count too. For a lost `must-cache` file, these are the stopped workers that had its blocks.
    pub needed: BTreeSet<WorkerId>,
    /// For an `async-through` file that is not lost, the lowest number of running workers that hold any one of its
    /// blocks.
    pub running_copies: Option<usize>,
    /// Where the file should be copied, if it needs new copies.
    pub target: Option<CopyTarget>,
}

/// The distribution of the copies of a block, from worst to best.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Spread {
    Nowhere,
    OneWorker,
    OneHost,
    TwoHosts,
    TwoZones,
}

impl Spread {
    fn of<'a>(members: impl IntoIterator<Item = &'a Member>) -> Self {
        let mut members = members.into_iter();
        let Some(first) = members.next() else { return Self::Nowhere };
        let distance = |other: &Member| match (other.zone == first.zone, other.host == first.host) {
            (false, _) => Self::TwoZones,
            (true, false) => Self::TwoHosts,
            (true, true) => Self::OneHost,
        };
        members.map(distance).max().unwrap_or(Self::OneWorker)
    }
}

/// A worker on which a file's blocks were placed, with the worker's current status.
#[derive(Clone, Copy)]
struct Holder<'a> {
    member: &'a Member,
    /// The worker's current record, or `None` if the worker was removed.
    now: Option<&'a Worker>,
    is_draining: bool,
}

impl Holder<'_> {
    fn is_running(self) -> bool {
        self.now.is_some_and(|now| now.live)
    }

    fn is_same_incarnation(self) -> bool {
        self.now.is_some_and(|now| now.member.incarnation == self.member.incarnation)
    }

    /// Whether this worker has neither restarted since it got the blocks, nor begun to drain. It need not be live: a
    /// worker that was declared dead may come back without having restarted, and then still has its blocks.
    fn can_serve(self) -> bool {
        self.is_same_incarnation() && !self.is_draining
    }

    fn is_serving(self) -> bool {
        self.can_serve() && self.is_running()
    }
}

impl Workers {
    /// The state of a worker; `None` if it is unknown.
    pub fn state_of(&self, id: WorkerId) -> Option<WorkerState> {
        Some(match self.get(id)?.live {
            true if self.is_draining(id) => WorkerState::Draining,
            true => WorkerState::Live,
            false => WorkerState::Down,
        })
    }

    /// Returns the workers that persist files: the current ring or, if that is empty, a newly allocated ring of the
    /// draining workers.
    pub fn persisting_ring(&self) -> Arc<Ring> {
        if !self.ring().members.is_empty() {
            return Arc::clone(self.ring());
        }
        let members = self.iter().filter(|worker| worker.live).map(|worker| worker.member.clone()).collect();
        Arc::new(Ring { epoch: self.ring().epoch, members })
    }

    /// Returns the workers that have block `index` of a closed file, including stopped workers that may come back with
    /// it.
    pub fn holders_of(&self, file: WrittenFile, index: u32) -> impl Iterator<Item = &Worker> {
        let survives =
            move |holder: &Holder<'_>| is_pending(file) || holder.is_running() && holder.is_same_incarnation();
        self.holders(file, index).filter(survives).filter_map(|holder| holder.now)
    }

    /// Whether files that were placed by this version of the worker ring may lack copies. That is so if one of its
    /// workers has stopped, restarted or begun to drain. It is also so if that ring had only one worker, host or zone,
    /// and the cluster now has a second.
    pub fn is_ring_degraded(&self, epoch: Epoch) -> bool {
        let Some(ring) = self.ring_of(epoch) else { return false };
        let spread = Spread::of(&ring.members);
        !ring.members.iter().all(|member| self.holder(member).is_serving())
            || spread < Spread::of(&self.ring().members)
            || spread == Spread::OneWorker && self.iter().nth(1).is_some()
    }

    /// Whether any file is placed on a ring for which `is_ring_degraded` is true.
    pub fn has_degraded_ring(&self) -> bool {
        self.rings().any(|(ring, files)| files > 0 && self.is_ring_degraded(ring.epoch))
    }

    /// Chooses the workers that should copy a file. If all running workers are draining, there is nowhere to copy it
    /// to. The workers that already have its blocks are then chosen, and save them in their on-disk journals.
    fn copy_target(&self, file: WrittenFile) -> Option<CopyTarget> {
        let is_in_place = self.ring().members.is_empty();
        let epoch = if is_in_place { file.epoch } else { self.ring().epoch };
        let copied = WrittenFile { epoch, write_type: WriteType::AsyncThrough, ..file };
        let mut workers = Vec::new();
        for holder in (0..file.blocks()).flat_map(|index| self.holders(copied, index)) {
            if is_in_place && holder.can_serve() {
                // This holder is not draining, and the ring is empty, so the holder is down and cannot write its blocks
                // to its journal. Do not copy the file now. If the holder came back afterwards, its blocks would
                // wrongly be taken to be in its journal.
                return None;
            }
            let worker = WorkerIncarnation::from(holder.member);
            if self.is_live(worker) && !workers.contains(&worker) {
                workers.push(worker);
            }
        }
        Some(CopyTarget { epoch, workers })
    }

    /// Whether a closed, unpersisted file has a block whose workers were all removed from the cluster.
    pub(crate) fn has_removed_block(&self, file: WrittenFile) -> bool {
        let is_removed = |index| self.holders(file, index).all(|holder| holder.now.is_none());
        self.has_removed_member(file.epoch) && (0..file.blocks()).any(is_removed)
    }

    fn holders(&self, file: WrittenFile, index: u32) -> impl Iterator<Item = Holder<'_>> {
        let ring = self.ring_of(file.epoch).expect("the ring is kept as long as its files");
        let replica = is_pending(file).then(|| ring.replica(file.place, index)).flatten();
        ring.owner(file.place, index).into_iter().chain(replica).map(|owner| self.holder(&ring.members[owner.member]))
    }

    fn holder<'a>(&'a self, member: &'a Member) -> Holder<'a> {
        Holder { member, now: self.get(member.worker), is_draining: self.is_draining(member.worker) }
    }
}

/// Tells which copies of unpersisted files are left.
#[derive(Clone, Copy)]
pub struct Copies<'a> {
    pub(crate) workers: &'a Workers,
    pub(crate) backlog: &'a Backlog,
}

impl Copies<'_> {
    /// Whether a complete file lacks a block, because a worker that held it is gone. [`State::presence`] tells whether
    /// that is final.
    pub fn is_lost(self, file: WrittenFile) -> bool {
        if file.write_type == WriteType::AsyncThrough {
            // A worker that is gone may return with its journal, so only its removal or a failed search proves a loss.
            let entry = self.backlog.get(file.key);
            return entry.is_some_and(|entry| entry.is_lost || self.workers.has_removed_block(file));
        }
        file.is_complete() && self.workers.is_any_owner_gone(file.epoch, file.place, file.blocks())
    }

    /// Some file that lacks a block. Looks at no more than `files_max` files, so it may miss one.
    pub fn any_lost(self, files: &Files, files_max: usize) -> Option<WrittenFile> {
        let suspects = if self.workers.has_broken_ring() { files_max } else { 0 };
        files.iter().take(suspects).find(|file| self.is_lost(*file))
    }

    /// Works out which workers a closed, unpersisted file depends on, and whether it needs new copies. This computes
    /// the placement of every block, and allocates.
    pub fn exposure(self, file: WrittenFile) -> Exposure {
        let all_holders = || (0..file.blocks()).flat_map(|index| self.workers.holders(file, index));
        if self.is_lost(file) {
            let took_it =
                |holder: &Holder<'_>| !is_pending(file) && holder.is_same_incarnation() && !holder.is_running();
            let needed = all_holders().filter(took_it).map(|holder| holder.member.worker).collect();
            return Exposure { needed, ..Exposure::default() };
        }
        let mut needed = BTreeSet::new();
        let mut draining = BTreeSet::new();
        let mut spread = Spread::TwoZones;
        let mut running = usize::MAX;
        for index in 0..file.blocks() {
            let holders: Vec<Holder<'_>> = self.workers.holders(file, index).collect();
            let serving = || holders.iter().filter(|holder| holder.is_serving()).map(|holder| holder.member);
            spread = spread.min(Spread::of(serving()));
            running = running.min(holders.iter().filter(|holder| holder.is_running()).count());
            for holder in &holders {
                let id = holder.member.worker;
                needed.extend(serving().all(|other| other.worker == id).then_some(id));
                draining.extend((holder.is_draining && holder.is_running()).then_some(id));
            }
        }
        let is_due = if is_pending(file) {
            running > 0 && spread < Spread::of(&self.workers.ring().members)
        } else {
            !draining.is_empty()
        };
        let target = is_due.then(|| self.workers.copy_target(file)).flatten();
        if target.is_some() {
            needed.append(&mut draining);
        }
        Exposure { needed, running_copies: is_pending(file).then_some(running), target }
    }

    /// Whether a complete file has a block on a draining worker, and is not lost.
    pub(crate) fn is_on_draining_worker(self, file: WrittenFile) -> bool {
        let is_there = |index| self.workers.holders(file, index).any(|holder| holder.is_draining);
        self.workers.is_any_draining() && (0..file.blocks()).any(is_there) && !self.is_lost(file)
    }
}

impl State {
    pub(crate) fn change_workers(&mut self, change: &WorkerChange, now_ms: u64) -> Result<Reply, Failure> {
        match *change {
            WorkerChange::Drain(worker) => self.drain(worker, now_ms),
            WorkerChange::Remove(worker) => {
                if self.workers.get(worker).is_some_and(|worker| worker.live) {
                    let text = format!(
                        "worker {worker} is running: retire it with `citius workers drain {worker}`. If it has just \
                         died, try again when `citius workers ls` shows it as down"
                    );
                    return Err(Failure::new(Status::Conflict, text));
                }
                self.workers.remove(worker);
            }
            WorkerChange::Copied { file, epoch } => self.copied(file, epoch),
        }
        Ok(Reply::Done)
    }

    fn drain(&mut self, worker: WorkerIncarnation, now_ms: u64) {
        if !self.workers.drain(worker) {
            return;
        }
        self.bump_view_version();
        let held = self.files.iter().filter(|file| file.is_complete() && self.backlog.get(file.key).is_none());
        for file in held.filter(|file| self.copies().is_on_draining_worker(*file)).collect::<Vec<_>>() {
            self.add_to_backlog(file, now_ms);
        }
    }

    /// Queues a file to be persisted in the background. A `_SUCCESS` marker says that a job's output is complete, so it
    /// must not reach the under-store without that output. If the file is such a marker and is `must-cache`, this also
    /// queues the mount's other unpersisted files below its directory.
    pub(crate) fn add_to_backlog(&mut self, file: WrittenFile, since_ms: u64) {
        let directory =
            (!is_pending(file) && self.tree().is_marker(file)).then(|| self.tree().path_of(file).parent()).flatten();
        let marked = directory.iter().flat_map(|directory| self.tree().files_below(directory));
        for other in marked.filter(|other| other.mount == file.mount).collect::<Vec<_>>() {
            self.enqueue(other, since_ms);
        }
        self.enqueue(file, since_ms);
    }

    /// Records that a file's blocks were copied to the workers that ring version `epoch` assigns. The blocks are now in
    /// journals, so a `must-cache` file becomes `async-through`. Does nothing if the file has left the backlog, or if
    /// `epoch` is neither the current one nor the file's.
    fn copied(&mut self, key: FileKey, epoch: Epoch) {
        let Some(slot) = self.files.find(key).filter(|_| self.backlog.get(key).is_some()) else { return };
        let file = self.files.get(slot);
        if epoch != self.workers.ring().epoch && epoch != file.epoch {
            return;
        }
        self.workers.pin_ring(epoch, 1);
        self.workers.unpin_ring(file.epoch);
        let slot = self.files.complete(slot, WrittenFile { epoch, write_type: WriteType::AsyncThrough, ..file });
        self.namespace.relink(file.inode, |links| links.file = Some(slot));
        self.backlog.entry_mut(key).is_lost = false;
    }
}

fn is_pending(file: WrittenFile) -> bool {
    file.write_type == WriteType::AsyncThrough
}
