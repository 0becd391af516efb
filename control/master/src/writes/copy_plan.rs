//! Tracks which worker still has to copy which unpersisted file, and sums up the files that depend on each worker. This
//! module does no I/O.
//!
//! None of this is in the Raft log. A new leader scans the unpersisted files again, and workers that already have a
//! copy only verify it.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Unbounded};

use citius_wire::{Epoch, Failure, FileKey, HOLDINGS_PATHS_MAX, Holdings, WorkerId, WriteType};
use hashbrown::HashMap;

use crate::state::{CopyTarget, State, WorkerIncarnation, WrittenFile};

/// The result of one scan of the unpersisted files for missing replicas.
#[derive(Default)]
pub(crate) struct Survey {
    pub(crate) holdings: HashMap<WorkerId, Holdings>,
    /// The number of files waiting to be persisted that are down to one replica: their least replicated block is on
    /// exactly one running worker. It stays 0 if the cluster knows only one worker.
    pub(crate) one_copy_files: u64,
    /// The number of files waiting to be persisted that have a block only on workers that are down. They do not count
    /// as lost, because those workers may return.
    pub(crate) unavailable_files: u64,
    /// The files that need new replicas, each with the workers that should copy it.
    pub(crate) targets: BTreeMap<FileKey, CopyTarget>,
    /// For each version of the hash ring, caches whether files whose blocks were assigned to workers under that version
    /// may now lack replicas.
    is_degraded: HashMap<Epoch, bool>,
}

impl Survey {
    /// Adds an unpersisted file to the scan's result. `copy` and `persist` are the last errors from replicating it and
    /// from uploading it.
    pub(crate) fn add(&mut self, state: &State, file: WrittenFile, copy: Option<&Failure>, persist: Option<&Failure>) {
        let is_degraded =
            *self.is_degraded.entry(file.epoch).or_insert_with(|| state.workers().is_ring_degraded(file.epoch));
        let is_memory_only = file.write_type == WriteType::MustCache;
        if !is_degraded
            && !is_memory_only
            && state.workers().ring_of(file.epoch).is_some_and(|ring| ring.members.len() > 1)
        {
            return;
        }
        let exposure = state.copies().exposure(file);
        self.one_copy_files += u64::from(is_degraded && exposure.running_copies == Some(1));
        self.unavailable_files += u64::from(exposure.running_copies == Some(0));
        for worker in exposure.needed {
            let holdings = self.holdings.entry(worker).or_default();
            let position = if is_memory_only { holdings.memory_only_files } else { holdings.files } as usize;
            if position < HOLDINGS_PATHS_MAX {
                holdings.paths.insert(position, state.tree().path_of(file).into_string());
                holdings.paths.truncate(HOLDINGS_PATHS_MAX);
            }
            holdings.files += 1;
            holdings.bytes = holdings.bytes.saturating_add(file.length);
            holdings.memory_only_files += u64::from(is_memory_only);
            holdings.copying_files += u64::from(exposure.target.is_some() && copy.is_none());
            if let (None, Some(failure)) = (&holdings.failure, copy.or(persist)) {
                holdings.failure =
                    Some(Failure::new(failure.status, format!("{}: {failure}", state.tree().path_of(file))));
            }
        }
        self.targets.extend(exposure.target.map(|target| (file.key, target)));
    }
}

/// Tracks which workers still have to make new replicas of which unpersisted files.
#[derive(Default)]
pub(crate) struct CopyPlan {
    /// For each file, the workers that have not yet confirmed that they have copied their blocks.
    waiting: BTreeMap<FileKey, CopyTarget>,
    failures: HashMap<FileKey, Failure>,
    /// The last file that each worker was given. Its next batch starts after that file, so files that fail cannot
    /// starve the others.
    cursors: HashMap<WorkerId, FileKey>,
}

impl CopyPlan {
    /// Replaces the plan with the copies that a new scan asks for. A file keeps its progress if it is still to be
    /// copied to the same version (epoch) of the worker ring.
    pub(crate) fn update(&mut self, mut targets: BTreeMap<FileKey, CopyTarget>) {
        for (file, old) in std::mem::take(&mut self.waiting) {
            if let Some(new) = targets.get_mut(&file).filter(|new| new.epoch == old.epoch) {
                new.workers.retain(|worker| old.workers.contains(worker));
            }
        }
        self.failures.retain(|file, _| targets.contains_key(file));
        self.cursors.retain(|_, _| !targets.is_empty());
        // A file is dropped from the plan if no worker is left to confirm a copy. The next scan for missing replicas
        // adds it again if needed.
        targets.retain(|_, target| !target.workers.is_empty());
        self.waiting = targets;
    }

    /// Returns the next files that a worker must copy, each with the version (epoch) of the worker ring that places the
    /// copies.
    pub(crate) fn next_files(&mut self, worker: WorkerIncarnation, count_max: usize) -> Vec<(FileKey, Epoch)> {
        let cursor = self.cursors.get(&worker.worker).copied().unwrap_or(FileKey([0; 16]));
        let all = self.waiting.range((Excluded(cursor), Unbounded)).chain(self.waiting.range(..=cursor));
        let its = all.filter(|(_, target)| target.workers.contains(&worker));
        let files: Vec<_> = its.take(count_max).map(|(file, target)| (*file, target.epoch)).collect();
        self.cursors.extend(files.last().map(|(file, _)| (worker.worker, *file)));
        files
    }

    /// Records whether a worker has succeeded in copying its blocks of a file. Returns true if this was the last
    /// confirmation that the file needed.
    pub(crate) fn record(
        &mut self,
        worker: WorkerIncarnation,
        (file, epoch, result): &(FileKey, Epoch, Result<(), Failure>),
    ) -> bool {
        let Some(target) = self.waiting.get_mut(file).filter(|target| target.epoch == *epoch) else { return false };
        if let Err(failure) = result {
            self.failures.insert(*file, failure.clone());
            return false;
        }
        target.workers.retain(|other| *other != worker);
        let is_complete = target.workers.is_empty();
        if is_complete {
            self.waiting.remove(file);
            self.failures.remove(file);
        }
        is_complete
    }

    /// The last failure to copy a file.
    pub(crate) fn failure(&self, file: FileKey) -> Option<&Failure> {
        self.failures.get(&file)
    }

    /// Returns the last copy failure of an arbitrary file, if there is any.
    pub(crate) fn any_failure(&self) -> Option<&Failure> {
        self.failures.values().next()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use citius_wire::{Incarnation, Status};

    const A: WorkerIncarnation = WorkerIncarnation { worker: WorkerId(1), incarnation: Incarnation(1) };
    const B: WorkerIncarnation = WorkerIncarnation { worker: WorkerId(2), incarnation: Incarnation(1) };
    const FILES: [FileKey; 2] = [FileKey([1; 16]), FileKey([2; 16])];

    fn targets(epoch: u64) -> BTreeMap<FileKey, CopyTarget> {
        FILES.map(|file| (file, CopyTarget { epoch: Epoch(epoch), workers: vec![A, B] })).into()
    }

    #[test]
    fn copy_is_complete_when_all_workers_have_confirmed_the_same_epoch() {
        let mut plan = CopyPlan::default();
        let done = |epoch| (FILES[0], Epoch(epoch), Ok(()));
        plan.update(targets(1));
        assert!(!plan.record(A, &done(1)));
        plan.update(targets(2));
        assert!(!plan.record(A, &done(1)) && !plan.record(B, &done(2)));
        assert!(!plan.record(WorkerIncarnation { incarnation: Incarnation(2), ..A }, &done(2)));
        plan.update(targets(2));
        assert!(plan.record(A, &done(2)));
    }

    #[test]
    fn failed_file_is_retried_after_the_others() {
        let mut plan = CopyPlan::default();
        plan.update(targets(1));
        for file in [FILES[0], FILES[1], FILES[0]] {
            assert_eq!(plan.next_files(A, 1), [(file, Epoch(1))]);
            assert!(!plan.record(A, &(file, Epoch(1), Err(Failure::new(Status::NoSpace, "full")))));
            assert!(plan.failure(file).is_some());
        }
    }
}
