//! Decides which records run. A record has at most one job, and gets it only when none of its inputs is lost.

use super::Record;
use crate::lineage::Records;
use crate::{Lineage, State, WrittenFile};
use citius_wire::{ExitCode, Failure, JobId, JobKind, JobSpec, JobState, LineageId, Status};
use std::collections::{BTreeMap, BTreeSet};

/// The records that must run, each with the parents that it waits for.
type Plan = BTreeMap<LineageId, BTreeSet<LineageId>>;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    /// Submit a job.
    Run,
    /// Stop waiting: the outputs are there, or cannot be made.
    Conclude,
    /// Forget the files: all are persisted or gone.
    Retire,
}

impl Records {
    fn has_job(&self, id: LineageId) -> bool {
        self.get(id).is_ok_and(|record| record.job.is_some())
    }

    /// Until the job of a parent has ended, the directory of its run may lie within an input.
    fn has_running_parent(&self, id: LineageId) -> bool {
        self.by_id[&id].parents.iter().any(|parent| self.has_job(*parent))
    }

    /// Fails the records whose first run has not ended. After a recovery it may have, and its outputs may have been
    /// replaced.
    pub(crate) fn abandon_first_runs(&mut self) {
        let unpublished = self.iter().filter(|record| record.published_ms.is_none());
        for id in unpublished.map(|record| record.id).collect::<Vec<_>>() {
            let text = format!(
                "the masters were recovered before lineage record {id} had ended: look at its outputs, and run \
                 `citius lineage recompute {id}` if they are missing"
            );
            self.get_mut(id).failure = Some(Failure::new(Status::Aborted, text));
        }
    }

    /// A user's request, which gives the record and its ancestors another try.
    pub(super) fn request_recovery(&mut self, id: LineageId) -> Result<(), Failure> {
        let mut open = BTreeSet::from([self.get(id)?.id]);
        while let Some(next) = open.pop_last() {
            if self.by_id.contains_key(&next) {
                let record = self.get_mut(next);
                record.failure = None;
                open.extend(&record.parents);
            }
        }
        self.get_mut(id).is_wanted = true;
        Ok(())
    }
}

impl Lineage<'_> {
    /// Whether [`super::LineageChange::Advance`] has something to do besides its arguments.
    pub fn is_due(self) -> bool {
        !self.due_steps().is_empty()
    }

    /// Whether the recovery of a record is in progress.
    pub fn is_wanted(self, id: LineageId) -> bool {
        self.records.get(id).is_ok_and(|record| record.is_wanted)
    }

    /// Whether the job of a record must not take a worker's slot yet, because inputs were lost after it was submitted.
    pub fn is_blocked(self, id: LineageId) -> bool {
        let plan = self.records.get(id).and_then(|record| self.recovery_plan(record));
        plan.is_ok_and(|plan| plan.len() > 1 || self.records.has_running_parent(id))
    }

    fn due_steps(self) -> BTreeSet<(LineageId, Step)> {
        let mut steps = BTreeSet::new();
        for record in self.records.iter() {
            if !record.files.is_empty() && self.output_files(record).next().is_none() {
                steps.insert((record.id, Step::Retire));
            }
            // The backlog waits for a lost file like a reader, and would otherwise fail on it for ever.
            let is_missed =
                |file: WrittenFile| self.copies.backlog.get(file.key).is_some() && self.copies.is_lost(file);
            if record.is_wanted || record.job.is_some() || self.output_files(record).any(is_missed) {
                let plan = self.recovery_plan(record).unwrap_or_default();
                steps.extend((record.is_wanted && plan.is_empty()).then_some((record.id, Step::Conclude)));
                let ready = plan.iter().filter(|(id, parents)| {
                    parents.is_empty() && !self.records.has_job(**id) && !self.records.has_running_parent(**id)
                });
                steps.extend(ready.map(|(id, _)| (*id, Step::Run)));
            }
        }
        steps
    }

    /// The runs that give a record its outputs; none if it has them.
    ///
    /// # Errors
    /// The reason why one of them cannot succeed.
    pub(super) fn recovery_plan(self, target: &Record) -> Result<Plan, Failure> {
        let must_run = target.published_ms.is_none() || self.has_lost_output(target);
        let mut open = BTreeSet::from_iter(must_run.then_some(target.id));
        let mut plan = Plan::new();
        // Parents have smaller ids, so each record is visited once.
        while let Some(id) = open.pop_last() {
            let parents = self.lost_parents(&self.records.by_id[&id])?;
            open.extend(&parents);
            plan.insert(id, parents);
        }
        Ok(plan)
    }

    pub(super) fn lost_parents(self, record: &Record) -> Result<BTreeSet<LineageId>, Failure> {
        let lost = |reason: &str| {
            let text = format!("lineage record {} {reason}: delete the lost files and make them anew", record.id);
            Failure::new(Status::DataLost, text)
        };
        if let Some(failure) = &record.failure {
            return Err(failure.clone());
        }
        if record.published_ms.is_some() && !record.spec.is_deterministic {
            return Err(lost("is not deterministic"));
        }
        let parent = |file| {
            let reason = || format!("needs {}, which is lost and has no earlier record", self.tree.path_of(file));
            self.records.parent_for(record, file).ok_or_else(|| lost(&reason()))
        };
        self.input_files(&record.spec).filter(|file| self.copies.is_lost(*file)).map(parent).collect()
    }
}

impl State {
    pub(super) fn advance_lineage(&mut self, now_ms: u64) {
        for (id, step) in self.lineage().due_steps() {
            match step {
                Step::Run => {
                    let spec = &self.lineage.by_id[&id].spec;
                    let ability = Some(spec.runner.clone());
                    let job = JobSpec { ability, ..JobSpec::new(JobKind::Recompute(id.0), spec.outputs.clone()) };
                    match self.submit_job(job, now_ms) {
                        Ok(job) => self.lineage.get_mut(id).job = Some(job),
                        // The step stays due.
                        Err(failure) if failure.status.is_retryable() => {}
                        Err(failure) => self.lineage.get_mut(id).failure = Some(failure),
                    }
                }
                Step::Conclude => {
                    let failure = self.lineage().recovery_plan(&self.lineage.by_id[&id]).err();
                    let record = self.lineage.get_mut(id);
                    record.is_wanted = false;
                    // No reader will ask for a first run again, so it stays failed when the obstacle is gone.
                    if record.published_ms.is_none() && record.job.is_none() {
                        record.failure = failure;
                    }
                }
                Step::Retire => self.lineage.set_files(id, Vec::new()),
            }
        }
    }

    /// Records the end of a job, if it belongs to a record.
    pub(crate) fn lineage_job_ended(&mut self, job_id: JobId, now_ms: u64) {
        let Some(job) = self.jobs.get(job_id) else { return };
        let JobKind::Recompute(id) = job.spec.kind else { return };
        let (status, reason) = match job.tally.errors.first().filter(|_| job.state() == JobState::Failed) {
            // A caller must not take it for a failure that ends by itself.
            Some(error) if error.status.exit_code() == ExitCode::Unavailable => (Status::Aborted, &*error.message),
            Some(error) => (error.status, &*error.message),
            None => (Status::Aborted, "its job was cancelled"),
        };
        let text = format!(
            "lineage record {id} failed: {reason}; see `citius lineage show {id}`, and try again with \
             `citius lineage recompute {id}`"
        );
        let failure = (job.state() != JobState::Succeeded).then(|| Failure::new(status, text));
        if self.lineage.get(LineageId(id)).is_ok_and(|record| record.job == Some(job_id)) {
            let record = self.lineage.get_mut(LineageId(id));
            (record.job, record.failure) = (None, failure);
            self.advance_lineage(now_ms);
        }
    }
}
