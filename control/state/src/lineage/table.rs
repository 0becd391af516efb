//! The lineage records, with indices by path and by file.

use crate::changes::event::{FollowsNames, NamesChanged};
use crate::{Action, WrittenFile};
use citius_wire::{
    Failure, FileKey, JobId, LineageId, LineageSpec, NamespacePath, OutputFile, RUN_DIRECTORY_PREFIX, RunInfo, Status,
    is_at_or_below,
};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The most records. Those that protect no file make room for new ones, the oldest first.
pub const LINEAGE_RECORDS_MAX: usize = 4096;

/// A command, and what became of its runs. [`citius_wire::LineageInfo`] describes the fields that users see.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default)]
pub(crate) struct Record {
    pub(super) id: LineageId,
    pub(super) spec: LineageSpec,
    pub(super) parents: Vec<LineageId>,
    pub(super) input_versions: Vec<Option<FileKey>>,
    pub(super) changed_input: Option<String>,
    pub(super) has_changed_output: bool,
    /// The output files, until none of them is unpersisted.
    pub(super) files: Vec<OutputFile>,
    pub(super) file_count: u64,
    pub(super) bytes: u64,
    /// When the outputs of the first run appeared.
    pub(super) published_ms: Option<u64>,
    pub(super) run_ms: u64,
    pub(super) run: RunInfo,
    /// Whether a reader or a user waits for its outputs.
    pub(super) is_wanted: bool,
    /// The job that runs it.
    pub(super) job: Option<JobId>,
    /// The failure of its last job. Only a user's request starts another.
    pub(super) failure: Option<Failure>,
}

impl Record {
    /// Whether a new record may take its place.
    pub(crate) fn is_idle(&self) -> bool {
        self.files.is_empty() && !self.is_wanted && self.job.is_none()
    }

    /// Whether another run that succeeds is expected to give the same outputs.
    pub(super) fn can_repeat(&self) -> bool {
        self.spec.is_deterministic && self.changed_input.is_none()
    }

    /// Its approximate size in a message, without its files.
    pub(super) fn message_bytes(&self) -> usize {
        const FIXED_BYTES: usize = 16 << 10;
        FIXED_BYTES + self.spec.text_bytes() + size_of_val(&self.parents[..])
    }

    /// Its approximate size in a snapshot.
    pub(crate) fn stored_bytes(&self) -> usize {
        self.message_bytes() + size_of_val(&self.files[..])
    }
}

#[derive(Default)]
pub(crate) struct Records {
    /// The id of the newest record, which may have been removed.
    pub(crate) last: LineageId,
    /// Shared with snapshots that are being written.
    pub(crate) by_id: BTreeMap<LineageId, Arc<Record>>,
    by_path: BTreeMap<String, BTreeSet<LineageId>>,
    by_file: BTreeMap<FileKey, LineageId>,
}

impl Records {
    pub(super) fn iter(&self) -> impl Iterator<Item = &Record> {
        self.by_id.values().map(Arc::as_ref)
    }

    /// Whether a record has unpersisted outputs, or is in its first run. Such a record is usually among the newest.
    pub(super) fn has_active(&self) -> bool {
        !self.by_file.is_empty() || self.by_id.values().rev().any(|record| record.job.is_some())
    }

    /// The record that has written a file.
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

    /// A record, to change anything but its paths and files.
    pub(super) fn get_mut(&mut self, id: LineageId) -> &mut Record {
        Arc::make_mut(self.by_id.get_mut(&id).expect("the record exists"))
    }

    pub(super) fn set_files(&mut self, id: LineageId, files: Vec<OutputFile>) {
        let record = self.remove(id);
        self.insert(Record { files, ..record });
    }

    /// The records with an input or output at, above or below a path.
    pub(super) fn overlapping(&self, path: &str) -> BTreeSet<LineageId> {
        let above = path.match_indices('/').map(|(at, _)| &path[..at.max(1)]).chain([path]);
        let prefix = format!("{}/", path.trim_end_matches('/'));
        let below = self.by_path.range(prefix.clone()..).take_while(|(other, _)| other.starts_with(&prefix));
        above.filter_map(|above| self.by_path.get(above)).chain(below.map(|(_, ids)| ids)).flatten().copied().collect()
    }

    /// Notes that a path was written or deleted. The path is built only if there are records.
    pub(crate) fn path_changed(&mut self, path: impl FnOnce() -> NamespacePath) {
        if !self.by_id.is_empty() {
            self.note_change(path().as_str(), None);
        }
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

    pub(crate) fn get(&self, id: LineageId) -> Result<&Record, Failure> {
        self.by_id.get(&id).map(|record| &**record).ok_or_else(|| {
            Failure::new(Status::NotFound, format!("there is no lineage record {id}: see `citius lineage ls`"))
        })
    }

    /// The parent of a record that has written one of its input files.
    pub(super) fn parent_for(&self, record: &Record, input: WrittenFile) -> Option<LineageId> {
        self.producer(input.key).filter(|id| record.parents.binary_search(id).is_ok())
    }

    pub(crate) fn validate(&self) {
        assert!(self.by_id.len() <= LINEAGE_RECORDS_MAX);
        let mut rebuilt = Self::default();
        for record in self.iter() {
            assert!(record.id <= self.last);
            assert!(record.parents.iter().all(|parent| *parent < record.id), "the graph has no cycle");
            assert!(record.job.is_none() || record.failure.is_none(), "a failed record does not run");
            rebuilt.insert(record.clone());
        }
        assert!(rebuilt.by_path == self.by_path && rebuilt.by_file == self.by_file, "the indices match the records");
        assert_eq!(
            self.by_file.len(),
            self.iter().map(|record| record.files.len()).sum::<usize>(),
            "a file has one producer"
        );
    }
}

impl FollowsNames for Records {
    /// Notes the change of inputs and outputs, and lets them follow a rename.
    fn names_changed(&mut self, NamesChanged { intent, paths, .. }: &NamesChanged<'_>) {
        if self.by_id.is_empty() || matches!(intent.action, Action::Mkdir { .. }) {
            return;
        }
        let target = paths.get(1).map(NamespacePath::as_str);
        if let Some(target) = target {
            self.note_change(target, None);
        }
        self.note_change(paths[0].as_str(), target);
    }
}

/// Whether one of two normalized paths is at or below the other.
pub(super) fn overlap(one: &str, other: &str) -> bool {
    is_at_or_below(one, other.trim_end_matches('/')) || is_at_or_below(other, one.trim_end_matches('/'))
}

pub(super) fn is_in_run_directory(path: &str) -> bool {
    path.split('/').any(|name| name.starts_with(RUN_DIRECTORY_PREFIX))
}
