//! The reports of the worker that runs a command.
//!
//! ```text
//!  first run:  Starting --> Written: digests are recorded --> the worker renames the outputs --> Published
//!  rerun:      Starting --> Written: new files take the places of the lost ones, in this one command
//! ```

use crate::lineage::Records;
use crate::writes::claimed_failure;
use crate::{Files, State, WriteOutcome, WrittenFile};
use citius_wire::{
    Failure, FileKey, JobState, LINEAGE_FILES_MAX, LineageId, OutputFile, RUN_LOG_BYTES_MAX, RunInfo, RunPhase,
    RunReport, Status, WriteType,
};
use std::collections::BTreeMap;

impl Records {
    fn end_run(&mut self, id: LineageId, now_ms: u64) {
        let record = self.get_mut(id);
        record.run.phase = RunPhase::Ended;
        record.run_ms = record.run_ms.max(now_ms - record.run.started_ms);
    }

    /// The reported files that only memory holds and that belong to no record yet, each once.
    fn new_files<'a>(
        &'a self,
        files: &'a Files,
        outputs: &[OutputFile],
    ) -> impl Iterator<Item = (OutputFile, WrittenFile)> + use<'a> {
        let by_key: BTreeMap<FileKey, OutputFile> = outputs.iter().map(|file| (file.key, *file)).collect();
        by_key.into_values().filter_map(|output| Some((output, files.by_key(output.key)?))).filter(|(_, file)| {
            file.is_complete() && file.write_type == WriteType::MustCache && self.producer(file.key).is_none()
        })
    }

    fn record_outputs(&mut self, files: &Files, id: LineageId, outputs: &[OutputFile]) -> Result<(), Failure> {
        if outputs.len() > LINEAGE_FILES_MAX {
            let text = format!("the command wrote more than {LINEAGE_FILES_MAX} files: write fewer and larger ones");
            return Err(Failure::invalid(text));
        }
        let protected = self.new_files(files, outputs).map(|(output, _)| output).collect();
        self.set_files(id, protected);
        let record = self.get_mut(id);
        record.file_count = outputs.len() as u64;
        record.bytes = outputs.iter().map(|file| file.length).fold(0, u64::saturating_add);
        record.run.phase = RunPhase::Written;
        Ok(())
    }
}

impl State {
    pub(super) fn report_run(
        &mut self,
        id: LineageId,
        number: u32,
        report: &RunReport,
        now_ms: u64,
    ) -> Result<(), Failure> {
        let record = self.lineage.get(id)?;
        let is_first = record.published_ms.is_none();
        let is_running =
            record.job.and_then(|job| self.jobs.get(job)).is_some_and(|job| job.state() != JobState::Cancelling);
        let is_in = |phase| record.run.number == number && record.run.phase == phase;
        match report {
            RunReport::Starting { external_id, input_versions } if is_running && number > record.run.number => {
                let record = self.lineage.get_mut(id);
                let external_id = external_id.clone();
                let phase = RunPhase::Started;
                record.run = RunInfo { number, phase, started_ms: now_ms, external_id, log: String::new() };
                if is_first {
                    (record.input_versions, record.changed_input) = (input_versions.clone(), None);
                }
            }
            RunReport::Written { files, log } if is_running && is_in(RunPhase::Started) => {
                if is_first {
                    self.lineage.record_outputs(&self.files, id, files)?;
                } else {
                    self.replace_lost_outputs(id, files)?;
                    self.lineage.end_run(id, now_ms);
                }
                self.lineage.get_mut(id).run.log = tail(log);
            }
            RunReport::Published if is_in(RunPhase::Written) => {
                let record = self.lineage.get_mut(id);
                (record.published_ms, record.has_changed_output, record.failure) = (Some(now_ms), false, None);
                self.lineage.end_run(id, now_ms);
            }
            RunReport::Failed { log } if is_in(RunPhase::Started) || is_in(RunPhase::Written) => {
                let run = &mut self.lineage.get_mut(id).run;
                (run.phase, run.log) = (RunPhase::Ended, tail(log));
            }
            _ => {
                let text = format!("run {number} of lineage record {id} was cancelled, or another has replaced it");
                return Err(Failure::new(Status::Aborted, text));
            }
        }
        Ok(())
    }

    /// Files that were deleted or overwritten during the run are not lost any more, so they never come back.
    fn replace_lost_outputs(&mut self, id: LineageId, written: &[OutputFile]) -> Result<(), Failure> {
        let mut by_content: BTreeMap<_, Vec<WrittenFile>> = BTreeMap::new();
        for (output, file) in self.lineage.new_files(&self.files, written) {
            by_content.entry((file.mount, file.length, output.digest)).or_default().push(file);
        }
        let mut outputs = self.lineage.get(id)?.files.clone();
        let mut replacements = Vec::new();
        for output in &mut outputs {
            let Some(lost) = self.files.by_key(output.key).filter(|file| self.copies().is_lost(*file)) else {
                continue;
            };
            let Some(new) = by_content.get_mut(&(lost.mount, lost.length, output.digest)).and_then(Vec::pop) else {
                let text =
                    format!("the command wrote no must-cache file with the bytes of {}", self.tree().path_of(lost));
                return Err(Failure::new(Status::Corrupt, text));
            };
            for file in [lost, new] {
                self.in_flight().check_not_persisting(file.inode)?;
                if self.tree().is_changing(file) {
                    return Err(claimed_failure(&self.tree().path_of(file)));
                }
            }
            replacements.push((lost.key, new.key));
            output.key = new.key;
        }
        for (lost, new) in replacements {
            self.replace_file(lost, new);
        }
        self.lineage.set_files(id, outputs);
        Ok(())
    }

    /// Gives a new file the name, the modification time and the place in the backlog of a lost one.
    fn replace_file(&mut self, lost: FileKey, new: FileKey) {
        let [lost_slot, slot] = [lost, new].map(|key| self.files.find(key).expect("both files were just found"));
        let path = self.tree().path_of(self.files.get(lost_slot));
        let modified_ms = self.files.get(lost_slot).modified_ms;
        let queued_ms = self.backlog.get(lost).map(|entry| entry.since_ms);
        self.remove_complete_file(lost_slot);
        self.write_outcomes.record(lost, WriteOutcome::Recomputed(new));

        self.cancel_attempt(new);
        self.namespace.relink(self.files.get(slot).inode, |links| links.file = None);
        let inode = self.namespace.ensure(&path);
        let slot = self.files.complete(slot, WrittenFile { inode, modified_ms, ..self.files.get(slot) });
        self.namespace.relink(inode, |links| links.file = Some(slot));
        if let Some(since_ms) = queued_ms {
            self.enqueue(self.files.get(slot), since_ms);
        }
    }
}

fn tail(log: &str) -> String {
    log[log.ceil_char_boundary(log.len().saturating_sub(RUN_LOG_BYTES_MAX))..].to_owned()
}
