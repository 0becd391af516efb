//! Handles lineage records, which name the command that produced a file so that a lost file can be recomputed. This
//! module validates new records, and starts recomputations and checkpoints (which persist the outputs). The replicated
//! state decides what to start, and workers run the commands.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use citius_wire::{
    Failure, LineageId, LineageOperation, LineageSpec, NamespacePath, Outcome, RunReport, Status, is_plain_word,
    placeholder_variable,
};

use super::Jobs;
use crate::callers::Principal;
use crate::namespace::resolve::PathEntry;
use crate::state::{AccessChange, Change, LineageChange};

/// How often the master checks whether a command must be run or an output must be persisted.
const ADVANCE_INTERVAL: Duration = Duration::from_millis(200);
/// An output that was opened more often than this counts as *hot*. When choosing which outputs to persist next, the
/// master prefers hot ones, even to those that no other command uses as input.
const COLD_OPENS_MAX: u32 = 2;

impl Jobs {
    /// Returns one lineage record, or a page of them. If `owner` is given, the page has only that user's records.
    pub(crate) fn read_lineage(&self, owner: Option<&str>, operation: &LineageOperation) -> Result<Outcome, Failure> {
        let now_ms = self.leader.now_ms();
        self.leader.state(|state| match operation {
            LineageOperation::Get(id) => Ok(Outcome::Lineage(vec![state.lineage().info(*id, now_ms)?])),
            LineageOperation::List(after) => {
                Ok(Outcome::Lineage(state.lineage().page(state.users(), owner, *after, now_ms)))
            }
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
                // Only administrators create records without an owner. Even a superuser's command must be limited to
                // that user's rights, because it runs on a worker, whose home directory holds the cluster's token.
                if principal.user.role != citius_wire::UserRole::Administrator {
                    return Ok(AccessChange::CreateLineage(principal.user.name.clone(), spec).into());
                }
                LineageChange::Create(spec)
            }
            LineageOperation::Remove(id) => {
                self.reader.wait_for_checkpoints(
                    self.leader.state(|state| state.lineage().dependant_of_removal(id)).as_slice(),
                )?;
                LineageChange::Remove(id)
            }
            LineageOperation::Recompute(id) => LineageChange::Recompute(id),
            LineageOperation::Report(id, run, report) => {
                if matches!(*report, RunReport::Published) {
                    self.reader.check_inputs_for_links(id).await?;
                }
                LineageChange::Report(id, run, report)
            }
            LineageOperation::Get(_) | LineageOperation::List(_) => unreachable!("the batch executes reads elsewhere"),
        };
        Ok(Change::Lineage(Box::new(change)))
    }

    /// Refuses a record whose first run would fail.
    async fn check_new_record(&self, spec: &LineageSpec) -> Result<(), Failure> {
        if let Some(name) = unbound_placeholder(spec) {
            let message = format!("the command uses {{{name}}}, but there is no such path: add an --input or --output");
            return Err(Failure::invalid(message));
        }
        if let Some((name, path)) = placeholder_without_quotes(spec) {
            return Err(Failure::invalid(format!(
                "{path:?} needs quotes, so {{{name}}} cannot stand for it inside a longer argument: make {{{name}}} an \
                 argument of its own, or write \"${}\" in a script",
                placeholder_variable(&name)
            )));
        }
        for input in &spec.inputs {
            let resolved = self.resolver.resolve(&NamespacePath::parse(input)?).await?;
            if matches!(resolved.entry, PathEntry::Missing) {
                return Err(Failure::new(Status::NotFound, format!("the input {input} does not exist")));
            }
        }
        for output in &spec.outputs {
            let path = NamespacePath::parse(output)?;
            let resolved = self.resolver.resolve(&path).await?;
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

    /// The background task that starts recoveries and checkpoints.
    pub(crate) async fn run_lineage(self: Arc<Self>) {
        loop {
            let _ = tokio::time::timeout(ADVANCE_INTERVAL, self.reader.lineage_demand.has_wanted.notified()).await;
            if self.leader.check_read_lease().is_ok()
                && let Some(change) = self.next_lineage_change()
                && let Err(failure) = self.leader.propose(None, Change::Lineage(Box::new(change))).await
            {
                tracing::warn!(%failure, "cannot start recomputations and checkpoints; retrying");
            }
        }
    }

    fn note_missing_runners(&self) {
        let missing = self.with_board(|board, state, _| {
            let needed = state.jobs().active().filter_map(|job| job.spec.ability.as_ref());
            let missing = needed.filter(|runner| board.has_ability(state, runner) == Some(false));
            (state.workers().ring().epoch, missing.cloned().collect())
        });
        *self.reader.lineage_demand.missing_runners.lock() = missing;
    }

    fn next_lineage_change(&self) -> Option<LineageChange> {
        let now_ms = self.leader.now_ms();
        let wanted = Vec::from_iter(std::mem::take(&mut *self.reader.lineage_demand.wanted.lock()));
        let mut checkpoints = Vec::from_iter(std::mem::take(&mut *self.reader.lineage_demand.checkpoints.lock()));
        if self.leader.state(|state| state.jobs().active().any(|job| job.spec.ability.is_some())) {
            self.note_missing_runners();
        } else {
            self.reader.lineage_demand.missing_runners.lock().1.clear();
        }
        let mut opens = self.reader.lineage_demand.opens.lock();
        self.leader.state(|state| {
            opens.retain(|file, _| state.lineage().producer(*file).is_some());
            let hot = opens.iter().filter(|(_, count)| **count > COLD_OPENS_MAX);
            let hot: BTreeSet<LineageId> = hot.filter_map(|(file, _)| state.lineage().producer(*file)).collect();
            drop(opens);
            checkpoints.extend(state.lineage().next_checkpoints(now_ms, |id| hot.contains(&id)));
            let is_due = !wanted.is_empty() || !checkpoints.is_empty() || state.lineage().is_due();
            is_due.then_some(LineageChange::Advance { wanted, checkpoints })
        })
    }
}

/// Returns the name of a placeholder for which the record has no path, such as `{input3}` in a record with only one
/// input.
fn unbound_placeholder(spec: &LineageSpec) -> Option<&str> {
    let names =
        templates(spec).flat_map(|text| text.split('{').skip(1)).filter_map(|rest| Some(rest.split_once('}')?.0));
    names
        .filter(|name| matches!(name.trim_end_matches(|digit: char| digit.is_ascii_digit()), "input" | "output"))
        .find(|name| spec.placeholders().all(|bound| bound != *name))
}

/// Returns a placeholder and its path, if that needs quotes and would become a part of a longer text, which may be code.
/// A URL of the path is no such text.
fn placeholder_without_quotes(spec: &LineageSpec) -> Option<(String, &String)> {
    spec.placeholders().zip(spec.paths()).find(|(name, path)| {
        let placeholder = format!("{{{name}}}");
        let is_inside =
            |text: &String| text.contains(&placeholder) && text.trim_start_matches("citius://") != placeholder;
        !is_plain_word(path) && templates(spec).any(is_inside)
    })
}

/// The texts in which placeholders are replaced.
fn templates(spec: &LineageSpec) -> impl Iterator<Item = &String> {
    spec.command.iter().chain(spec.environment.iter().map(|(_, value)| value))
}
