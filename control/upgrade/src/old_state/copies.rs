//! The copies of unpersisted files: which workers hold them, and how they are replaced when a worker dies or drains.

use super::State;
use super::command::Reply;
use super::files::{WorkerIncarnation, WrittenFile};
use super::workers::Worker;
use citius_wire::{Epoch, Failure, FileKey, Member, Status, WorkerId, WriteType};
use rkyv::{Archive, Deserialize, Serialize};

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) enum WorkerChange {
    Drain(WorkerIncarnation),
    Remove(WorkerId),
    Copied { file: FileKey, epoch: Epoch },
}

#[derive(Clone, Copy)]
struct Holder<'a> {
    now: Option<&'a Worker>,
    is_draining: bool,
}

impl State {
    pub(super) fn has_removed_block(&self, file: WrittenFile) -> bool {
        let is_removed = |index| self.holders(file, index).all(|holder| holder.now.is_none());
        self.workers.has_removed_member(file.epoch) && (0..self.blocks_on_workers(file)).any(is_removed)
    }

    pub(super) fn is_on_draining_worker(&self, file: WrittenFile) -> bool {
        let is_there = |index| self.holders(file, index).any(|holder| holder.is_draining);
        self.workers.is_any_draining() && (0..self.blocks_on_workers(file)).any(is_there) && !self.is_lost(file)
    }

    fn blocks_on_workers(&self, file: WrittenFile) -> u32 {
        let length = if self.source_of(file.key).is_some() { 0 } else { file.length };
        file.block_count(length).expect("the length was checked when the file was completed")
    }

    fn holders(&self, file: WrittenFile, index: u32) -> impl Iterator<Item = Holder<'_>> {
        let ring = self.ring_of(file.epoch).expect("the ring is kept as long as its files");
        let replica = is_pending(file).then(|| ring.replica(file.place, index)).flatten();
        ring.owner(file.place, index).into_iter().chain(replica).map(|owner| self.holder(&ring.members[owner.member]))
    }

    fn holder(&self, member: &Member) -> Holder<'_> {
        Holder { now: self.workers.get(member.worker), is_draining: self.workers.is_draining(member.worker) }
    }

    pub(super) fn change_workers(&mut self, change: &WorkerChange, now_ms: u64) -> Result<Reply, Failure> {
        match *change {
            WorkerChange::Drain(worker) => self.drain(worker, now_ms),
            WorkerChange::Remove(worker) => {
                if self.workers.get(worker).is_some_and(|worker| worker.live) {
                    let text = format!("worker {worker} is running");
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
        for file in held.filter(|file| self.is_on_draining_worker(*file)).collect::<Vec<_>>() {
            self.add_to_backlog(file, now_ms);
        }
    }

    pub(super) fn add_to_backlog(&mut self, file: WrittenFile, since_ms: u64) {
        let directory = (!is_pending(file) && self.is_marker(file)).then(|| self.path_of(file).parent()).flatten();
        let marked = directory.iter().flat_map(|directory| self.files_below(directory));
        for other in marked.filter(|other| other.mount == file.mount).collect::<Vec<_>>() {
            self.backlog.add(other, since_ms);
        }
        self.backlog.add(file, since_ms);
    }

    fn copied(&mut self, key: FileKey, epoch: Epoch) {
        let Some(slot) = self.files.find(key).filter(|_| self.backlog.get(key).is_some()) else { return };
        let file = self.files.get(slot);
        if epoch != self.ring().epoch && epoch != file.epoch {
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
