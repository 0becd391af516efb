//! Lineage in the master: checks new records, notices readers of lost files, and starts checkpoints. The decisions are
//! made by the state; commands run on workers.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use citius_wire::{Failure, FileKey, LineageId, LineageOperation, LineageSpec, NamespacePath, Outcome, Status};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::service::namespace::resolve::{MemoryFile, PathEntry};
use crate::service::{Principal, Service};
use crate::state::{AccessChange, Change, LineageChange, Presence};

/// How often due runs and checkpoints are looked for.
const ADVANCE_INTERVAL: Duration = Duration::from_millis(200);
/// A file that was opened more often is persisted before the leaves of the graph.
const COLD_OPENS_MAX: u32 = 2;

/// Opens of outputs. They are not logged: a waiting reader asks the next master again.
#[derive(Default)]
pub(crate) struct OutputReaders {
    opens: Mutex<BTreeMap<FileKey, u32>>,
    wanted: Mutex<BTreeSet<LineageId>>,
    has_wanted: Notify,
}

impl Service {
    /// With an `owner`, a list has only the records of that user.
    pub(crate) fn read_lineage(&self, owner: Option<&str>, operation: &LineageOperation) -> Result<Outcome, Failure> {
        let now_ms = self.now_ms();
        self.state(|state| match operation {
            LineageOperation::Get(id) => Ok(Outcome::Lineage(vec![state.lineage_info(*id, now_ms)?])),
            LineageOperation::List(after) => Ok(Outcome::Lineage(state.lineage_page(owner, *after, now_ms))),
            _ => unreachable!("the batch executes changes elsewhere"),
        })
    }

    pub(crate) async fn prepare_lineage(
        &self,
        principal: &Principal,
        operation: &LineageOperation,
    ) -> Result<Change, Failure> {
        let change = match operation.clone() {
            LineageOperation::Create(spec) => {
                self.check_new_record(&spec.normalized()?).await?;
                // Superusers too: the home of a worker has the token of the cluster.
                if principal.user.role != citius_wire::UserRole::Administrator {
                    return Ok(AccessChange::CreateLineage(principal.user.name.clone(), spec).into());
                }
                LineageChange::Create(spec)
            }
            LineageOperation::Remove(id) => LineageChange::Remove(id),
            LineageOperation::Recompute(id) => LineageChange::Recompute(id),
            LineageOperation::Report(id, run, report) => LineageChange::Report(id, run, report),
            LineageOperation::Get(_) | LineageOperation::List(_) => unreachable!("the batch executes reads elsewhere"),
        };
        Ok(Change::Lineage(Box::new(change)))
    }

    /// Refuses a record whose first run would fail.
    async fn check_new_record(&self, spec: &LineageSpec) -> Result<(), Failure> {
        if let Some(name) = unbound_placeholder(spec) {
            let message = format!("the command uses {{{name}}}, but there is no such path: add an --input or --output");
            return Err(Failure::new(Status::InvalidArgument, message));
        }
        for input in &spec.inputs {
            if matches!(self.resolve(&NamespacePath::parse(input)?, self.now_ms()).await?.entry, PathEntry::Missing) {
                return Err(Failure::new(Status::NotFound, format!("the input {input} does not exist")));
            }
        }
        for output in &spec.outputs {
            let path = NamespacePath::parse(output)?;
            let resolved = self.resolve(&path, self.now_ms()).await?;
            resolved.mounted.check_writable(&path)?;
            if !matches!(resolved.entry, PathEntry::Missing) {
                let message = format!("the output {path} already exists: delete it, or choose another name");
                return Err(Failure::new(Status::AlreadyExists, message));
            }
        }
        let runner = &spec.runner;
        let status = match self.with_board(|board, state, _| board.has_ability(state, runner)) {
            Some(true) => return Ok(()),
            Some(false) => Status::Unsupported,
            None => Status::Unavailable,
        };
        let message =
            format!("no worker offers the runner {runner}: start one with `--runner {runner}`; see docs/lineage.md");
        Err(Failure::new(status, message))
    }

    /// Notes that an unpersisted file is being opened.
    ///
    /// # Errors
    /// For a lost output: `Busy`, which clients of all releases retry, while it is recomputed; `DataLost` if it cannot be.
    pub(crate) fn open_output(&self, file: &MemoryFile, path: &NamespacePath) -> Result<(), Failure> {
        let readers = &self.jobs.output_readers;
        let is_lost = file.presence == Presence::Lost;
        let Some(id) = self.state(|state| state.lineage_of(file.key)) else {
            let is_replaced = is_lost && self.state(|state| state.file(file.key).is_none());
            let replaced = || Failure::new(Status::Busy, format!("{path} has just been replaced: try again"));
            return if is_replaced { Err(replaced()) } else { Ok(()) };
        };
        if !is_lost {
            readers.opens.lock().entry(file.key).and_modify(|count| *count = count.saturating_add(1)).or_insert(1);
            return Ok(());
        }
        let estimate_ms = self.state(|state| state.recovery_estimate_ms(id)).map_err(|failure| {
            Failure::new(Status::DataLost, format!("{path} is lost and cannot be recomputed: {failure}"))
        })?;
        if !self.state(|state| state.is_lineage_wanted(id)) {
            readers.wanted.lock().insert(id);
            readers.has_wanted.notify_one();
        }
        let message = format!(
            "{path} was lost and is being recomputed, which takes about {} s once a worker is free: wait for it with \
             `citius lineage recompute {id}`",
            estimate_ms.div_ceil(1000)
        );
        Err(Failure::new(Status::Busy, message))
    }

    /// The background task that starts recoveries and checkpoints.
    pub(crate) async fn run_lineage(self: Arc<Self>) {
        loop {
            let _ = tokio::time::timeout(ADVANCE_INTERVAL, self.jobs.output_readers.has_wanted.notified()).await;
            if self.check_read_lease().is_ok()
                && let Some(change) = self.next_lineage_change()
                && let Err(failure) = self.propose(None, Change::Lineage(Box::new(change))).await
            {
                tracing::warn!(%failure, "cannot start recomputations and checkpoints; retrying");
            }
        }
    }

    fn next_lineage_change(&self) -> Option<LineageChange> {
        let now_ms = self.now_ms();
        let wanted = Vec::from_iter(std::mem::take(&mut *self.jobs.output_readers.wanted.lock()));
        let mut opens = self.jobs.output_readers.opens.lock();
        self.state(|state| {
            opens.retain(|file, _| state.lineage_of(*file).is_some());
            let hot = opens.iter().filter(|(_, count)| **count > COLD_OPENS_MAX);
            let hot: BTreeSet<LineageId> = hot.filter_map(|(file, _)| state.lineage_of(*file)).collect();
            drop(opens);
            let checkpoints = state.next_checkpoints(now_ms, |id| hot.contains(&id));
            let is_due = !wanted.is_empty() || !checkpoints.is_empty() || state.is_lineage_due();
            is_due.then_some(LineageChange::Advance { wanted, checkpoints })
        })
    }
}

/// A placeholder such as `{input3}` in a record with fewer inputs.
fn unbound_placeholder(spec: &LineageSpec) -> Option<&str> {
    let texts = spec.command.iter().chain(spec.environment.iter().map(|(_, value)| value));
    let names = texts.flat_map(|text| text.split('{').skip(1)).filter_map(|rest| Some(rest.split_once('}')?.0));
    names
        .filter(|name| matches!(name.trim_end_matches(|digit: char| digit.is_ascii_digit()), "input" | "output"))
        .find(|name| spec.placeholders().all(|bound| bound != *name))
}
