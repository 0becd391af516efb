//! The graph of unpersisted outputs, and records as users see them.

use super::Record;
use super::edge::{self, Graph, Node, Progress};
use crate::{Lineage, Users, WrittenFile};
use citius_wire::{Failure, FileKey, LineageId, LineageInfo, LineageState};
use std::collections::{BTreeMap, BTreeSet};

/// Added to each run time: a worker has to get the job before its run starts.
const DISPATCH_MS: u64 = 100;
/// A rerun may take this many times as long as the slowest run: it follows a failure, on fewer workers and with cold
/// caches.
const RERUN_FACTOR: u64 = 2;
/// A page of records ends when it has about this many bytes.
const PAGE_BYTES: usize = 2 << 20;

impl Record {
    /// The time to plan for another run.
    fn rerun_ms(&self) -> u64 {
        RERUN_FACTOR * self.run_ms + DISPATCH_MS
    }
}

impl<'a> Lineage<'a> {
    /// The record that can recompute a file.
    pub fn producer(self, file: FileKey) -> Option<LineageId> {
        self.records.producer(file)
    }

    /// Whether a file is lost, and nothing is known that prevents its recomputation.
    pub fn is_recoverable(self, file: WrittenFile) -> bool {
        self.producer(file.key).is_some_and(|id| self.copies.is_lost(file) && self.recovery_estimate_ms(id).is_ok())
    }

    /// The estimated time to recompute what a record has lost, in milliseconds.
    ///
    /// # Errors
    /// The reason why that is impossible.
    pub fn recovery_estimate_ms(self, id: LineageId) -> Result<u64, Failure> {
        let plan = self.recovery_plan(self.records.get(id)?)?;
        Ok(plan.keys().map(|id| self.records.by_id[id].rerun_ms()).sum())
    }

    /// The runners that the recovery of a record needs.
    pub fn recovery_runners(self, id: LineageId) -> impl Iterator<Item = &'a str> {
        let plan = self.records.get(id).and_then(|record| self.recovery_plan(record)).unwrap_or_default();
        plan.into_keys().map(move |id| self.records.by_id[&id].spec.runner.as_str())
    }

    /// The records whose outputs should enter the backlog now. `is_hot` tells those that are read often.
    pub fn next_checkpoints(self, now_ms: u64, is_hot: impl Fn(LineageId) -> bool) -> Vec<LineageId> {
        edge::next_checkpoints(&self.graph(), now_ms, is_hot)
    }

    /// A record.
    ///
    /// # Errors
    /// `NotFound`.
    pub fn info(self, id: LineageId, now_ms: u64) -> Result<LineageInfo, Failure> {
        let record = self.records.get(id)?;
        // Clients poll running records, which need no graph.
        let graph = if record.files.is_empty() { Graph::new() } else { self.graph() };
        Ok(self.describe_record(record, &edge::recovery_times(&graph), now_ms))
    }

    /// The next records after an id, without their logs.
    pub fn page(self, users: &Users, owner: Option<&str>, after: LineageId, now_ms: u64) -> Vec<LineageInfo> {
        let times = edge::recovery_times(&self.graph());
        let mut page = Vec::new();
        let mut bytes = 0;
        let is_listed = |id| id > after && (owner.is_none() || users.lineage_owner(id) == owner);
        for record in self.records.iter().filter(|record| is_listed(record.id)) {
            let mut info = self.describe_record(record, &times, now_ms);
            info.run.log.clear();
            page.push(info);
            bytes += record.message_bytes();
            if bytes >= PAGE_BYTES {
                break;
            }
        }
        page
    }

    fn graph(self) -> Graph {
        let published = || self.records.iter().filter_map(|record| Some((record, record.published_ms?)));
        let mut hopeless = BTreeSet::new();
        let mut graph = Graph::new();
        for (record, published_ms) in published() {
            for parent in &record.parents {
                graph.entry(*parent).and_modify(|node| node.is_leaf = false);
            }
            let is_hopeless = self.has_lost_output(record)
                && !self.lost_parents(record).is_ok_and(|parents| parents.is_disjoint(&hopeless));
            hopeless.extend(is_hopeless.then_some(record.id));
            let progress_of = |file: WrittenFile| match self.copies.backlog.get(file.key) {
                None if !(is_hopeless && self.copies.is_lost(file)) => Progress::Waiting,
                _ if is_hopeless => Progress::Lost,
                _ => Progress::Persisting,
            };
            let files = self.output_files(record).map(|file| (progress_of(file), file.mount));
            let Some((progress, mount)) = files.min() else { continue };
            let parent_node = |file| self.records.parent_for(record, file).filter(|id| graph.contains_key(id));
            let parents: Option<BTreeSet<LineageId>> = self.input_files(&record.spec).map(parent_node).collect();
            let node = Node {
                run_ms: (record.can_repeat() && record.failure.is_none() && parents.is_some())
                    .then_some(record.rerun_ms()),
                parents: parents.unwrap_or_default(),
                bound_ms: record.spec.recovery_bound_ms,
                mount,
                due_ms: published_ms.saturating_add(record.spec.checkpoint_delay_ms),
                is_leaf: true,
                progress,
            };
            graph.insert(record.id, node);
        }
        graph
    }

    fn describe_record(self, record: &Record, times: &BTreeMap<LineageId, Option<u64>>, now_ms: u64) -> LineageInfo {
        let lost_files = self.output_files(record).filter(|file| self.copies.is_lost(*file)).count() as u64;
        let failure = self.recovery_plan(record).err();
        let state = match times.get(&record.id) {
            _ if failure.is_some() => LineageState::Failed,
            _ if record.published_ms.is_none() => LineageState::Running,
            _ if lost_files > 0 && (record.is_wanted || record.job.is_some()) => LineageState::Recomputing,
            _ if lost_files > 0 => LineageState::Lost,
            Some(Some(time)) if *time <= record.spec.recovery_bound_ms => LineageState::MemoryOnly,
            Some(_) => LineageState::Checkpointing,
            None if record.has_changed_output => LineageState::Obsolete,
            None => LineageState::Persisted,
        };
        LineageInfo {
            id: record.id,
            spec: record.spec.clone(),
            state,
            failure,
            parents: record.parents.iter().copied().filter(|id| self.records.by_id.contains_key(id)).collect(),
            input_versions: record.input_versions.clone(),
            changed_input: record.changed_input.clone(),
            files: record.file_count,
            bytes: record.bytes,
            lost_files,
            run_ms: record.run_ms,
            recovery_ms: times.get(&record.id).copied().unwrap_or(record.published_ms.map(|_| 0)),
            run: record.run.clone(),
            job: record.job,
            now_ms,
        }
    }
}
