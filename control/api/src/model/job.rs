//! Jobs and TTLs.

use crate::text::counted;
use citius_client::{JobInfo, Tally, TtlAction, TtlInfo};
use citius_jobs::is_shortfall;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Long work that the cluster does by itself.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Job {
    /// Its number.
    pub id: u64,
    /// `load`, `free`, `persist`, `copy`, `move`, `ttl-free`, `ttl-delete` or `recompute`.
    pub kind: &'static str,
    /// `waiting`, `running`, `cancelling`, `succeeded`, `failed` or `cancelled`.
    pub state: &'static str,
    /// Its first three paths.
    pub paths: Vec<String>,
    /// Where these are copied or moved to.
    pub targets: Vec<String>,
    /// Number of all its paths.
    pub path_count: u64,
    /// When it was submitted, in milliseconds since 1970.
    pub submitted_ms: u64,
    /// When it ended.
    pub ended_ms: Option<u64>,
    /// Files that are done.
    pub files: u64,
    /// Bytes that were loaded, freed, persisted or copied.
    pub bytes: u64,
    /// Files and directories that failed.
    pub failed: u64,
    /// Files that were found so far.
    pub found_files: u64,
    /// Sum of their lengths.
    pub found_bytes: u64,
    /// Whether all files were found.
    pub listed: bool,
    /// Number of tasks so far.
    pub tasks: u32,
    /// Attempts at tasks that were repeated.
    pub retries: u32,
    /// The reason for the last of them.
    pub retry_reason: Option<String>,
    /// Ids of the workers that are running its tasks.
    pub workers: Vec<String>,
    /// The first failures; empty in a list of jobs.
    pub errors: Vec<String>,
    /// Effects that the user may not expect, and why it waits. A list of jobs has only the first of these effects.
    pub warnings: Vec<String>,
    /// The end of the output of the program that it runs; empty in a list of jobs.
    pub log: String,
}

/// The time to live of a path.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct PathTtl {
    /// The file or directory.
    pub path: String,
    /// When it ends, in milliseconds since 1970.
    pub expires_ms: u64,
    /// The action at that time.
    pub action: Expiry,
}

/// The action when a TTL ends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Expiry {
    /// The files are dropped from the cache.
    #[default]
    Free,
    /// The path is deleted with its contents, also in the under-store.
    Delete,
}

impl Job {
    pub(crate) const NO_WORKER: &str =
        "no worker is running that can take the job: start `citius worker`, or upgrade the workers";

    pub(crate) fn warnings_of(tally: &Tally) -> Vec<String> {
        let pinned = (tally.pinned > 0).then(|| {
            let files = counted(tally.pinned, "pinned file");
            format!("skipped {files}: find the pins with `citius pin --list`, and `citius unpin` them first")
        });
        let mut warnings: Vec<_> = tally.warnings.iter().cloned().chain(pinned).collect();
        // Tasks that end at the same moment may both have counted.
        warnings.dedup_by(|one, other| is_shortfall(one) && is_shortfall(other));
        warnings
    }
}

impl From<JobInfo> for Job {
    fn from(job: JobInfo) -> Self {
        let mut warnings = Self::warnings_of(&job.tally);
        warnings.extend(job.lacks_worker.then(|| Self::NO_WORKER.to_owned()));
        Self {
            id: job.id.0,
            kind: job.kind.name(),
            state: job.state.name(),
            paths: job.paths,
            targets: job.targets,
            path_count: job.path_count,
            submitted_ms: job.submitted_ms,
            ended_ms: job.ended_ms,
            files: job.tally.files,
            bytes: job.tally.bytes,
            failed: job.tally.failed,
            found_files: job.found_files,
            found_bytes: job.found_bytes,
            listed: job.is_listed,
            tasks: job.task_count,
            retries: job.retries,
            retry_reason: job.retry_reason,
            workers: job.workers.iter().map(ToString::to_string).collect(),
            errors: job.tally.errors.into_iter().map(|error| error.message).collect(),
            warnings,
            log: job.tally.log,
        }
    }
}

impl From<TtlInfo> for PathTtl {
    fn from(TtlInfo { path, expires_ms, action }: TtlInfo) -> Self {
        let action = match action {
            TtlAction::Free => Expiry::Free,
            TtlAction::Delete => Expiry::Delete,
        };
        Self { path, expires_ms, action }
    }
}

impl From<Expiry> for TtlAction {
    fn from(action: Expiry) -> Self {
        match action {
            Expiry::Free => Self::Free,
            Expiry::Delete => Self::Delete,
        }
    }
}
