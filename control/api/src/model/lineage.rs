//! Lineage records.

use citius_client::LineageInfo;
use serde::Serialize;
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// A command whose outputs are recomputed when they are lost.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Lineage {
    /// Its number, which is larger than those of its parents.
    pub id: u64,
    /// `running`, `checkpointing`, `memory-only`, `persisted`, `lost`, `recomputing`, `failed` or `obsolete`.
    pub state: String,
    /// The reason for the state `failed`.
    pub failure: Option<String>,
    /// The program and its arguments, with placeholders.
    pub command: Vec<String>,
    /// Its environment variables.
    pub environment: BTreeMap<String, String>,
    /// The name of its runner.
    pub runner: String,
    /// The files and directories that it reads.
    pub inputs: Vec<String>,
    /// The files and directories that it writes.
    pub outputs: Vec<String>,
    /// The records that made its inputs: the edges of the graph.
    pub parents: Vec<u64>,
    /// A path among the inputs that was changed through Citius after the first run.
    pub changed_input: Option<String>,
    /// Whether the same inputs give the same bytes.
    pub deterministic: bool,
    /// The number of output files.
    pub files: u64,
    /// The sum of their lengths.
    pub bytes: u64,
    /// How many of them are lost.
    pub lost_files: u64,
    /// How often the command was started.
    pub runs: u32,
    /// The duration of its slowest successful run.
    pub run_ms: u64,
    /// The time to recompute the outputs if all memory is lost; null if that may be impossible.
    pub recovery_ms: Option<u64>,
    /// The bound on that time.
    pub recovery_bound_ms: u64,
    /// The time after which a run is killed.
    pub time_limit_ms: u64,
    /// The time for which background checkpointing leaves the outputs alone.
    pub checkpoint_delay_ms: u64,
    /// The job that runs the command now.
    pub job: Option<u64>,
    /// The tag in YARN or the name in Kubernetes of the latest run.
    pub external_id: Option<String>,
    /// The end of what the latest run printed; empty in lists.
    pub log: String,
}

impl From<LineageInfo> for Lineage {
    fn from(info: LineageInfo) -> Self {
        let LineageInfo { spec, run, .. } = info;
        Self {
            id: info.id.0,
            state: info.state.name().to_owned(),
            failure: info.failure.map(|failure| failure.message),
            command: spec.command,
            environment: spec.environment.into_iter().collect(),
            runner: spec.runner,
            inputs: spec.inputs,
            outputs: spec.outputs,
            parents: info.parents.iter().map(|parent| parent.0).collect(),
            changed_input: info.changed_input,
            deterministic: spec.is_deterministic,
            files: info.files,
            bytes: info.bytes,
            lost_files: info.lost_files,
            runs: run.number,
            run_ms: info.run_ms,
            recovery_ms: info.recovery_ms,
            recovery_bound_ms: spec.recovery_bound_ms,
            time_limit_ms: spec.time_limit_ms,
            checkpoint_delay_ms: spec.checkpoint_delay_ms,
            job: info.job.map(|job| job.0),
            external_id: run.external_id,
            log: run.log,
        }
    }
}
