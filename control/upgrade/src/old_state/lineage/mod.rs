//! Lineage: records of commands, from which their lost outputs are recomputed.

mod queries;
mod recovery;
mod runs;
mod table;

pub(crate) use table::LINEAGE_RECORDS_MAX;
pub(crate) use table::{Record, Records};

use crate::old_state::{Reply, State, WrittenFile};
use citius_wire::{Failure, FileKey, LineageId, LineageSpec, NamespacePath, RunReport, SharedLimit, Status, WriteType};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeSet;
use table::{is_in_run_directory, overlap};

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) enum LineageChange {
    Create(Box<LineageSpec>),
    Remove(LineageId),
    Recompute(LineageId),
    Report(LineageId, u32, Box<RunReport>),
    Advance { wanted: Vec<LineageId>, checkpoints: Vec<LineageId> },
}

impl State {
    pub(super) fn change_lineage(&mut self, change: &LineageChange, now_ms: u64) -> Result<Reply, Failure> {
        let mut reply = Reply::Done;
        match change {
            LineageChange::Create(spec) => reply = Reply::Lineage(self.add_record(spec.normalized()?)?),
            LineageChange::Remove(id) => {
                self.check_removable(*id)?;
                if let Some(job) = self.record(*id)?.job {
                    self.cancel_job(job, now_ms)?;
                }
                self.checkpoint(*id, now_ms);
                self.lineage.remove(*id);
            }
            LineageChange::Recompute(id) => {
                self.check_share(SharedLimit::Jobs, 1)?;
                self.request_recovery(*id)?;
            }
            LineageChange::Report(id, run, report) => self.report_run(*id, *run, report, now_ms)?,
            LineageChange::Advance { wanted, checkpoints } => {
                for id in wanted {
                    if self.record(*id).is_ok() {
                        self.lineage.get_mut(*id).is_wanted = true;
                    }
                }
                checkpoints.iter().for_each(|id| self.checkpoint(*id, now_ms));
            }
        }
        self.advance_lineage(now_ms);
        Ok(reply)
    }

    fn add_record(&mut self, spec: LineageSpec) -> Result<LineageId, Failure> {
        self.check_share(SharedLimit::LineageRecords, 1)?;
        self.check_share(SharedLimit::Jobs, 1)?;
        if self.lineage.by_id.len() >= LINEAGE_RECORDS_MAX {
            let idle = self.lineage.iter().find(|record| record.is_idle());
            let Some(id) = idle.map(|record| record.id) else {
                let text = format!(
                    "{LINEAGE_RECORDS_MAX} lineage records are running or have unpersisted outputs, which is the limit: \
                     persist or delete some outputs"
                );
                return Err(Failure::new(Status::NoSpace, text));
            };
            self.lineage.remove(id);
        }
        let mut parents: BTreeSet<_> =
            self.input_files(&spec).filter_map(|file| self.lineage.producer(file.key)).collect();
        for input in &spec.inputs {
            parents.extend(self.lineage.overlapping(input).into_iter().filter(|id| {
                let other = &self.lineage.by_id[id];
                let is_current = other.published_ms.is_some() && !other.has_changed_output;
                is_current && other.spec.outputs.iter().any(|output| overlap(output, input))
            }));
        }
        let id = LineageId(self.lineage.last.0 + 1);
        self.lineage.last = id;
        self.lineage.insert(Record {
            id,
            spec,
            parents: Vec::from_iter(parents),
            is_wanted: true,
            ..Record::default()
        });
        Ok(id)
    }

    fn check_removable(&self, id: LineageId) -> Result<(), Failure> {
        let Some(lost) = self.output_files(self.record(id)?).find(|file| self.is_recoverable(*file)) else {
            return Ok(());
        };
        let text = format!(
            "{} is lost, and only lineage record {id} can bring it back: first run `citius lineage recompute {id}`, or \
             delete its lost files",
            self.path_of(lost)
        );
        Err(Failure::new(Status::Conflict, text))
    }

    fn checkpoint(&mut self, id: LineageId, now_ms: u64) {
        let Ok(record) = self.record(id) else { return };
        let keys: Vec<FileKey> =
            self.output_files(record).filter(|file| !self.is_lost(*file)).map(|file| file.key).collect();
        for file in keys.into_iter().filter_map(|key| self.files.by_key(key)) {
            self.backlog.add(file, now_ms);
        }
    }

    fn record(&self, id: LineageId) -> Result<&Record, Failure> {
        self.lineage.by_id.get(&id).map(|record| &**record).ok_or_else(|| {
            Failure::new(Status::NotFound, format!("there is no lineage record {id}: see `citius lineage ls`"))
        })
    }

    fn output_files<'a>(&'a self, record: &'a Record) -> impl Iterator<Item = WrittenFile> {
        record.files.iter().filter_map(|file| self.file(file.key))
    }

    fn input_files<'a>(&'a self, spec: &'a LineageSpec) -> impl Iterator<Item = WrittenFile> {
        // A rename may have made a path too long, and then nothing is there.
        let paths = spec.inputs.iter().filter_map(|path| NamespacePath::parse(path).ok());
        paths.flat_map(|path| self.files_below(&path)).filter(|file| {
            let is_staged =
                || self.lineage.producer(file.key).is_none() && is_in_run_directory(self.path_of(*file).as_str());
            file.write_type == WriteType::MustCache && !is_staged()
        })
    }

    fn parent_for(&self, record: &Record, input: WrittenFile) -> Option<LineageId> {
        self.lineage.producer(input.key).filter(|id| record.parents.binary_search(id).is_ok())
    }
}
