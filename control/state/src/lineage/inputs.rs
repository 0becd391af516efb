//! Finds the records whose outputs would lose their protection if a path changed. The master holds such a change back
//! until their checkpoints are done. Paths are compared by name; the master finds the other names of a file.

use super::Record;
use super::table::{is_in_run_directory, overlap};
use crate::lineage::Records;
use crate::{Action, Change, ExchangeChange, Lineage, PendingChange};
use citius_wire::{LineageId, WriteType, is_at_or_below};

/// A record that a change has to wait for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dependant {
    /// The record.
    pub id: LineageId,
    /// The path that would change; `None` if the record itself would be removed.
    pub path: Option<String>,
    /// Whether its recovery has failed, so that only a user can end the wait.
    pub has_failed: bool,
}

/// The kind of change to a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It gets new content.
    Written,
    /// It gets another name.
    Moved,
    /// It is deleted, or hidden by a mount.
    Deleted,
}

impl Records {
    fn readers_of<'a>(&'a self, path: &'a str) -> impl Iterator<Item = &'a Record> {
        let records = self.overlapping(path).into_iter().map(|id| &*self.by_id[&id]);
        records
            .filter(|record| record.spec.inputs.iter().any(|input| overlap(input, path)) && !is_in_run_directory(path))
    }
}

impl<'a> Lineage<'a> {
    /// The paths that a change would replace, move or delete; none while no record has anything to lose.
    pub fn paths_at_stake(self, change: &Change) -> Vec<(String, Fate)> {
        if !self.records.has_active() {
            return Vec::new();
        }
        let written = |path: &str| (path.to_owned(), Fate::Written);
        let of_action = |action: &Action| match action {
            Action::Mkdir { .. } => Vec::new(),
            Action::Delete { path, .. } => vec![(path.clone(), Fate::Deleted)],
            Action::Rename { from, to, .. } => vec![(from.clone(), Fate::Moved), written(to)],
            Action::Link { to, .. } => vec![written(to)],
        };
        match change {
            // A write is checked again at its close, because a record may have been created meanwhile.
            Change::Create(create) => vec![written(&create.path)],
            Change::Complete { file, .. } | Change::PublishIntent { file, .. } => {
                let open = self.tree.files.by_key(*file).filter(|file| file.is_leased());
                Vec::from_iter(open.map(|file| written(self.tree.path_of(file).as_str())))
            }
            Change::IntentBegin { action, .. } => of_action(action),
            Change::Pending(pending) if let PendingChange::Edit(_, action, _) = &**pending => of_action(action),
            Change::Exchange(exchange) if let ExchangeChange::Begin(paths) = &**exchange => {
                paths.iter().map(|path| written(path)).collect()
            }
            _ => Vec::new(),
        }
    }

    /// The record itself, if its removal has to wait. The state refuses to remove one that could still recompute a lost
    /// file.
    pub fn dependant_of_removal(self, id: LineageId) -> Option<Dependant> {
        let record = self.records.get(id).ok()?;
        let must_wait = self.relies_on_rerun(record, None) && !self.has_lost_output(record);
        must_wait.then_some(Dependant { id, path: None, has_failed: false })
    }

    /// The records that need a path as it is.
    pub fn dependants(self, path: &str, fate: Fate) -> Vec<Dependant> {
        let dependant = |record: &Record| {
            if !self.relies_on_rerun(record, (fate == Fate::Deleted).then_some(path)) {
                return None;
            }
            let has_failed = self.recovery_plan(record).is_err();
            // A write may be what restores the input for another try.
            let must_wait = !has_failed || fate != Fate::Written;
            must_wait.then(|| Dependant { id: record.id, path: Some(path.to_owned()), has_failed })
        };
        self.records.readers_of(path).filter_map(dependant).collect()
    }

    /// The records whose first run may be reading a path, and knows of no changed input.
    pub fn first_readers_of(self, path: &str) -> Vec<LineageId> {
        let is_reading =
            |record: &&Record| record.published_ms.is_none() && record.job.is_some() && record.can_repeat();
        self.records.readers_of(path).filter(is_reading).map(|record| record.id).collect()
    }

    /// The inputs of a record, if it would rely on them for a rerun.
    pub fn inputs_for_rerun(self, id: LineageId) -> &'a [String] {
        match self.records.get(id) {
            Ok(record) if record.can_repeat() && !record.files.is_empty() => &record.spec.inputs,
            _ => &[],
        }
    }

    /// Whether a record has an output that only a rerun could bring back, other than those in a tree that is deleted.
    fn relies_on_rerun(self, record: &Record, deleted: Option<&str>) -> bool {
        let goes_too = |file| {
            deleted.is_some_and(|top| is_at_or_below(self.tree.path_of(file).as_str(), top.trim_end_matches('/')))
        };
        record.published_ms.is_some()
            && record.can_repeat()
            && self.output_files(record).any(|file| file.write_type == WriteType::MustCache && !goes_too(file))
    }
}
