//! Finds the records whose outputs would lose their protection if a path changed. The master holds such a change back
//! until their checkpoints are done.

use super::Record;
use super::table::{is_in_run_directory, overlap};
use crate::{Action, Change, ExchangeChange, LineageChange, Mount, PendingChange, State};
use citius_wire::{LineageId, NamespacePath, WriteType, is_at_or_below};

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
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Written,
    Moved,
    Deleted,
}

impl State {
    /// The records that need what a change would replace, move or delete.
    pub fn dependants_of_change(&self, change: &Change) -> Vec<Dependant> {
        if self.lineage.by_id.is_empty() {
            return Vec::new();
        }
        let written = |path: &str| self.dependants(path, Fate::Written);
        let of_action = |action: &Action| match action {
            Action::Mkdir { .. } => Vec::new(),
            Action::Delete { path, .. } => self.dependants(path, Fate::Deleted),
            Action::Rename { from, to, .. } => [self.dependants(from, Fate::Moved), written(to)].concat(),
            Action::Link { to, .. } => written(to),
        };
        match change {
            // A write is checked again at its close, because a record may have been created meanwhile.
            Change::Create(create) => written(&create.path),
            Change::Complete { file, .. } | Change::PublishIntent { file, .. } => {
                let open = self.file(*file).filter(|file| file.is_leased());
                open.map_or_else(Vec::new, |file| written(self.path_of(file).as_str()))
            }
            Change::IntentBegin { action, .. } => of_action(action),
            Change::Pending(pending) if let PendingChange::Edit(_, action, _) = &**pending => of_action(action),
            Change::Exchange(exchange) if let ExchangeChange::Begin(paths) = &**exchange => {
                paths.iter().flat_map(|path| written(path)).collect()
            }
            // The state itself refuses to remove a record that could still recompute a lost file.
            Change::Lineage(change) if let LineageChange::Remove(id) = **change => {
                let needs = |record: &&Record| self.relies_on_rerun(record, None) && !self.has_lost_output(record);
                self.record(id)
                    .iter()
                    .copied()
                    .filter(needs)
                    .map(|_| Dependant { id, path: None, has_failed: false })
                    .collect()
            }
            _ => Vec::new(),
        }
    }

    /// The records that need a path that a mount would hide, or that would go with its mount.
    pub fn dependants_of_mount(&self, path: &NamespacePath) -> Vec<Dependant> {
        self.dependants_by_name(path.as_str(), Fate::Deleted)
    }

    fn dependants(&self, path: &str, fate: Fate) -> Vec<Dependant> {
        let others = self.names_in_other_mounts(path);
        [path]
            .into_iter()
            .chain(others.iter().map(String::as_str))
            .flat_map(|name| self.dependants_by_name(name, fate))
            .collect()
    }

    fn dependants_by_name(&self, path: &str, fate: Fate) -> Vec<Dependant> {
        let dependant = |id| {
            let record = &self.lineage.by_id[&id];
            let is_input = record.spec.inputs.iter().any(|input| overlap(input, path)) && !is_in_run_directory(path);
            if !is_input || !self.relies_on_rerun(record, (fate == Fate::Deleted).then_some(path)) {
                return None;
            }
            let has_failed = self.recovery_plan(record).is_err();
            // A write may be what restores the input for another try.
            (!has_failed || fate != Fate::Written).then(|| Dependant { id, path: Some(path.to_owned()), has_failed })
        };
        self.lineage.overlapping(path).into_iter().filter_map(dependant).collect()
    }

    /// Whether a record has an output that only a rerun could bring back, other than those in a tree that is deleted.
    fn relies_on_rerun(&self, record: &Record, deleted: Option<&str>) -> bool {
        let goes_too =
            |file| deleted.is_some_and(|top| is_at_or_below(self.path_of(file).as_str(), top.trim_end_matches('/')));
        record.published_ms.is_some()
            && record.can_repeat()
            && self.output_files(record).any(|file| file.write_type == WriteType::MustCache && !goes_too(file))
    }

    /// The paths at which other mounts show the same files, judging by their URIs. If two servers have buckets of one
    /// name, a checkpoint merely comes early.
    fn names_in_other_mounts(&self, path: &str) -> Vec<String> {
        fn top_of(mount: &Mount) -> &str {
            mount.uri.trim_start_matches("file://").trim_start_matches("file:").trim_end_matches('/')
        }
        let Some(own) = NamespacePath::parse(path).ok().and_then(|path| self.mount_of(&path)) else {
            return Vec::new();
        };
        let stored = format!("{}{}", top_of(own), &path[own.path.as_str().trim_end_matches('/').len()..]);
        let name_in = |mount: &Mount| {
            let below = stored.get(top_of(mount).len()..).unwrap_or_default();
            let name = format!("{}{below}", mount.path.as_str().trim_end_matches('/'));
            overlap(&stored, top_of(mount)).then_some(name)
        };
        self.mounts().filter(|mount| mount.id != own.id).filter_map(name_in).collect()
    }
}
