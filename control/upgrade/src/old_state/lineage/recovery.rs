//! Decides which records run.

use super::Record;
use crate::old_state::{State, WrittenFile};
use citius_wire::{ExitCode, Failure, JobId, JobKind, JobSpec, JobState, LineageId, Status};
use std::collections::{BTreeMap, BTreeSet};

type Plan = BTreeMap<LineageId, BTreeSet<LineageId>>;

#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Step {
    Run,
    Conclude,
    Retire,
}

impl State {
    fn has_job(&self, id: LineageId) -> bool {
        self.record(id).is_ok_and(|record| record.job.is_some())
    }

    fn has_running_parent(&self, id: LineageId) -> bool {
        self.lineage.by_id[&id].parents.iter().any(|parent| self.has_job(*parent))
    }

    pub(super) fn advance_lineage(&mut self, now_ms: u64) {
        for (id, step) in self.due_steps() {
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
                    let failure = self.recovery_plan(&self.lineage.by_id[&id]).err();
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

    fn due_steps(&self) -> BTreeSet<(LineageId, Step)> {
        let mut steps = BTreeSet::new();
        for record in self.lineage.iter() {
            if !record.files.is_empty() && self.output_files(record).next().is_none() {
                steps.insert((record.id, Step::Retire));
            }
            // The backlog waits for a lost file like a reader, and would otherwise fail on it for ever.
            let is_missed = |file: WrittenFile| self.backlog.get(file.key).is_some() && self.is_lost(file);
            if record.is_wanted || record.job.is_some() || self.output_files(record).any(is_missed) {
                let plan = self.recovery_plan(record).unwrap_or_default();
                steps.extend((record.is_wanted && plan.is_empty()).then_some((record.id, Step::Conclude)));
                let ready = plan.iter().filter(|(id, parents)| {
                    parents.is_empty() && !self.has_job(**id) && !self.has_running_parent(**id)
                });
                steps.extend(ready.map(|(id, _)| (*id, Step::Run)));
            }
        }
        steps
    }

    pub(super) fn recovery_plan(&self, target: &Record) -> Result<Plan, Failure> {
        let must_run = target.published_ms.is_none() || self.output_files(target).any(|file| self.is_lost(file));
        let mut open = BTreeSet::from_iter(must_run.then_some(target.id));
        let mut plan = Plan::new();
        // Parents have smaller ids, so each record is visited once.
        while let Some(id) = open.pop_last() {
            let parents = self.lost_parents(&self.lineage.by_id[&id])?;
            open.extend(&parents);
            plan.insert(id, parents);
        }
        Ok(plan)
    }

    fn lost_parents(&self, record: &Record) -> Result<BTreeSet<LineageId>, Failure> {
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
            let reason = || format!("needs {}, which is lost and has no earlier record", self.path_of(file));
            self.parent_for(record, file).ok_or_else(|| lost(&reason()))
        };
        self.input_files(&record.spec).filter(|file| self.is_lost(*file)).map(parent).collect()
    }

    pub(super) fn request_recovery(&mut self, id: LineageId) -> Result<(), Failure> {
        let mut open = BTreeSet::from([self.record(id)?.id]);
        while let Some(next) = open.pop_last() {
            if self.lineage.by_id.contains_key(&next) {
                let record = self.lineage.get_mut(next);
                record.failure = None;
                open.extend(&record.parents);
            }
        }
        self.lineage.get_mut(id).is_wanted = true;
        Ok(())
    }

    pub(crate) fn lineage_job_ended(&mut self, job_id: JobId, now_ms: u64) {
        let Some(job) = self.job(job_id) else { return };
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
        if self.record(LineageId(id)).is_ok_and(|record| record.job == Some(job_id)) {
            let record = self.lineage.get_mut(LineageId(id));
            (record.job, record.failure) = (None, failure);
            self.advance_lineage(now_ms);
        }
    }
}
