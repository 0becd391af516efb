//! The lineage records, with indices by path and by file.

use crate::old_state::Action;
use citius_wire::{
    Failure, FileKey, JobId, LineageId, LineageSpec, NamespacePath, OutputFile, RUN_DIRECTORY_PREFIX, RunInfo,
    is_at_or_below,
};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub(crate) const LINEAGE_RECORDS_MAX: usize = 4096;

#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default)]
pub(crate) struct Record {
    pub(super) id: LineageId,
    pub(super) spec: LineageSpec,
    pub(super) parents: Vec<LineageId>,
    pub(super) input_versions: Vec<Option<FileKey>>,
    pub(super) changed_input: Option<String>,
    pub(super) has_changed_output: bool,
    pub(super) files: Vec<OutputFile>,
    pub(super) file_count: u64,
    pub(super) bytes: u64,
    pub(super) published_ms: Option<u64>,
    pub(super) run_ms: u64,
    pub(super) run: RunInfo,
    pub(super) is_wanted: bool,
    pub(super) job: Option<JobId>,
    pub(super) failure: Option<Failure>,
}

impl Record {
    pub(crate) fn is_idle(&self) -> bool {
        self.files.is_empty() && !self.is_wanted && self.job.is_none()
    }
}

#[derive(Default)]
pub(crate) struct Records {
    pub(crate) last: LineageId,
    pub(crate) by_id: BTreeMap<LineageId, Arc<Record>>,
    by_path: BTreeMap<String, BTreeSet<LineageId>>,
    by_file: BTreeMap<FileKey, LineageId>,
}

impl Records {
    pub(super) fn iter(&self) -> impl Iterator<Item = &Record> {
        self.by_id.values().map(Arc::as_ref)
    }

    pub(super) fn producer(&self, file: FileKey) -> Option<LineageId> {
        self.by_file.get(&file).copied()
    }

    pub(crate) fn insert(&mut self, record: Record) {
        for path in record.spec.paths() {
            self.by_path.entry(path.clone()).or_default().insert(record.id);
        }
        self.by_file.extend(record.files.iter().map(|file| (file.key, record.id)));
        self.by_id.insert(record.id, Arc::new(record));
    }

    pub(super) fn remove(&mut self, id: LineageId) -> Record {
        let record = Arc::unwrap_or_clone(self.by_id.remove(&id).expect("the record exists"));
        for path in record.spec.paths() {
            if self.by_path.get_mut(path).is_some_and(|ids| ids.remove(&id) && ids.is_empty()) {
                self.by_path.remove(path);
            }
        }
        for file in &record.files {
            self.by_file.remove(&file.key);
        }
        record
    }

    pub(super) fn get_mut(&mut self, id: LineageId) -> &mut Record {
        Arc::make_mut(self.by_id.get_mut(&id).expect("the record exists"))
    }

    pub(super) fn set_files(&mut self, id: LineageId, files: Vec<OutputFile>) {
        let record = self.remove(id);
        self.insert(Record { files, ..record });
    }

    pub(super) fn overlapping(&self, path: &str) -> BTreeSet<LineageId> {
        let above = path.match_indices('/').map(|(at, _)| &path[..at.max(1)]).chain([path]);
        let prefix = format!("{}/", path.trim_end_matches('/'));
        let below = self.by_path.range(prefix.clone()..).take_while(|(other, _)| other.starts_with(&prefix));
        above.filter_map(|above| self.by_path.get(above)).chain(below.map(|(_, ids)| ids)).flatten().copied().collect()
    }

    pub(crate) fn path_changed(&mut self, path: impl FnOnce() -> NamespacePath) {
        if !self.by_id.is_empty() {
            self.note_change(path().as_str(), None);
        }
    }

    pub(crate) fn names_changed(&mut self, action: &Action, paths: &[NamespacePath]) {
        if self.by_id.is_empty() || matches!(action, Action::Mkdir { .. }) {
            return;
        }
        let target = paths.get(1).map(NamespacePath::as_str);
        if let Some(target) = target {
            self.note_change(target, None);
        }
        self.note_change(paths[0].as_str(), target);
    }

    fn note_change(&mut self, path: &str, renamed_to: Option<&str>) {
        if is_in_run_directory(path) {
            return;
        }
        for id in self.overlapping(path) {
            let record = self.get_mut(id);
            // A rename counts too: the command may have the old name built in.
            if record.spec.inputs.iter().any(|input| overlap(input, path)) {
                record.changed_input.get_or_insert_with(|| path.to_owned());
            }
            let moves = |other: &String| renamed_to.is_some() && is_at_or_below(other, path);
            record.has_changed_output |=
                record.spec.outputs.iter().any(|output| overlap(output, path) && !moves(output));
            if let Some(to) = renamed_to.filter(|_| record.spec.paths().any(moves)) {
                let mut record = self.remove(id);
                for moved in record.spec.inputs.iter_mut().chain(&mut record.spec.outputs).filter(|path| moves(path)) {
                    moved.replace_range(..path.len(), to);
                }
                self.insert(record);
            }
        }
    }
}

pub(super) fn overlap(one: &str, other: &str) -> bool {
    is_at_or_below(one, other.trim_end_matches('/')) || is_at_or_below(other, one.trim_end_matches('/'))
}

pub(super) fn is_in_run_directory(path: &str) -> bool {
    path.split('/').any(|name| name.starts_with(RUN_DIRECTORY_PREFIX))
}
