//! Lineage: records of commands, from which their lost outputs are recomputed.
//!
//! | file | content |
//! |---|---|
//! | `table` | the records, and changes of their paths |
//! | `recovery` | which records must run, and in which order |
//! | `runs` | the reports of workers; replacing lost files |
//! | `inputs` | which changes must wait for a checkpoint |
//! | `edge` | which outputs are persisted next |
//! | `queries` | the graph for `edge`, and records as users see them |
//!
//! A lost file is only ever replaced by one with the same digest. So changed inputs and commands that are not
//! deterministic can make a recovery fail, but cannot change what a reader gets.

pub(crate) mod edge;
mod inputs;
mod queries;
mod recovery;
mod runs;
mod table;

pub use inputs::{Dependant, Fate};
pub use table::LINEAGE_RECORDS_MAX;
pub(crate) use table::{Record, Records};

use crate::{Copies, Reply, State, Tree, WrittenFile};
use citius_wire::{Failure, LineageId, LineageSpec, NamespacePath, RunReport, SharedLimit, Status, WriteType};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeSet;
use table::{is_in_run_directory, overlap};

/// A change of lineage records. All but the first return [`Reply::Done`].
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum LineageChange {
    /// Adds a record. Returns [`Reply::Lineage`].
    Create(Box<LineageSpec>),
    /// Removes a record.
    Remove(LineageId),
    /// Recomputes the lost outputs of a record, also after a failure.
    Recompute(LineageId),
    /// Records a step of the run with this number.
    Report(LineageId, u32, Box<RunReport>),
    /// Takes the steps that are due; see [`crate::Lineage::is_due`].
    Advance {
        /// Records whose lost outputs readers wait for.
        wanted: Vec<LineageId>,
        /// Records whose outputs enter the backlog.
        checkpoints: Vec<LineageId>,
    },
    /// Records that an input can differ at a rerun: it has changed under another name, or this path is a symbolic link.
    ChangedInput(LineageId, String),
}

/// The lineage records, with what has become of their files.
#[derive(Clone, Copy)]
pub struct Lineage<'a> {
    pub(crate) records: &'a Records,
    pub(crate) tree: Tree<'a>,
    pub(crate) copies: Copies<'a>,
}

impl<'a> Lineage<'a> {
    fn check_removable(self, id: LineageId) -> Result<(), Failure> {
        let Some(lost) = self.output_files(self.records.get(id)?).find(|file| self.is_recoverable(*file)) else {
            return Ok(());
        };
        let text = format!(
            "{} is lost, and only lineage record {id} can bring it back: first run `citius lineage recompute {id}`, or \
             delete its lost files",
            self.tree.path_of(lost)
        );
        Err(Failure::new(Status::Conflict, text))
    }

    /// The outputs of a record that only memory holds, or held.
    fn output_files(self, record: &'a Record) -> impl Iterator<Item = WrittenFile> {
        record.files.iter().filter_map(move |file| self.tree.files.by_key(file.key))
    }

    fn has_lost_output(self, record: &Record) -> bool {
        self.output_files(record).any(|file| self.copies.is_lost(file))
    }

    /// The inputs of a command that only memory holds, or held.
    fn input_files(self, spec: &'a LineageSpec) -> impl Iterator<Item = WrittenFile> {
        // A rename may have made a path too long, and then nothing is there.
        let paths = spec.inputs.iter().filter_map(|path| NamespacePath::parse(path).ok());
        paths.flat_map(move |path| self.tree.files_below(&path)).filter(move |file| {
            let is_staged =
                || self.records.producer(file.key).is_none() && is_in_run_directory(self.tree.path_of(*file).as_str());
            file.write_type == WriteType::MustCache && !is_staged()
        })
    }
}

impl State {
    pub(super) fn change_lineage(&mut self, change: &LineageChange, now_ms: u64) -> Result<Reply, Failure> {
        let mut reply = Reply::Done;
        match change {
            LineageChange::Create(spec) => reply = Reply::Lineage(self.add_record(spec.normalized()?)?),
            LineageChange::Remove(id) => {
                self.lineage().check_removable(*id)?;
                if let Some(job) = self.lineage.get(*id)?.job {
                    self.cancel_job(job, now_ms)?;
                }
                self.checkpoint(*id, now_ms);
                self.lineage.remove(*id);
            }
            LineageChange::Recompute(id) => {
                self.check_share(SharedLimit::Jobs, 1)?;
                self.lineage.request_recovery(*id)?;
            }
            LineageChange::Report(id, run, report) => self.report_run(*id, *run, report, now_ms)?,
            LineageChange::Advance { wanted, checkpoints } => {
                for id in wanted {
                    if self.lineage.get(*id).is_ok() {
                        self.lineage.get_mut(*id).is_wanted = true;
                    }
                }
                checkpoints.iter().for_each(|id| self.checkpoint(*id, now_ms));
            }
            LineageChange::ChangedInput(id, path) => {
                if self.lineage.get(*id).is_ok() {
                    self.lineage.get_mut(*id).changed_input.get_or_insert_with(|| path.clone());
                }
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
            self.lineage().input_files(&spec).filter_map(|file| self.lineage.producer(file.key)).collect();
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

    /// Adds the outputs of a record to the backlog, where a lost one asks for its recomputation. One that cannot be
    /// recomputed enters only with a `_SUCCESS` marker, which it then holds back.
    fn checkpoint(&mut self, id: LineageId, now_ms: u64) {
        let Ok(record) = self.lineage.get(id) else { return };
        let can_recover = self.lineage().recovery_plan(record).is_ok();
        for file in Vec::from_iter(
            self.lineage().output_files(record).filter(|file| can_recover || !self.copies().is_lost(*file)),
        ) {
            self.add_to_backlog(file, now_ms);
        }
    }
}
