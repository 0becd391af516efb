//! Jobs: long work that the log records and workers carry out, and TTLs, which start jobs. See docs/jobs.md.
//!
//! ```text
//!  user ── Submit, Get, Cancel ──▶ master ◀── Poll ───────────────────────────── executor of a worker
//!                                         ◀── Claim, Split, Progress…, Finish ── one new client for each attempt
//! ```
//! An attempt at a task is known by the id of the client that has claimed it.

use crate::cache::ReadType;
use crate::capability::WriteType;
use crate::ids::{FileKey, JobId, WorkerId};
use crate::meta::Operation;
use crate::status::Failure;
use rkyv::{Archive, Deserialize, Serialize};

/// Tasks that run on one worker at a time.
pub const WORKER_TASKS_MAX: usize = 16;

/// A task of a job.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct TaskId {
    /// The job.
    pub job: JobId,
    /// Counts the tasks of the job, from 0.
    pub number: u32,
}

/// The work that a job does on its paths.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobKind {
    /// Loads files into memory.
    Load,
    /// Drops files from the cache.
    Free,
    /// Writes files to their under-store.
    Persist,
    /// Copies each path to its target.
    Copy,
    /// Copies each path to its target, and deletes what it has copied.
    Move,
    /// Frees or deletes paths whose TTL has ended. Only masters submit it.
    Expire(TtlAction),
    /// Computes the outputs of this lineage record again. Only masters submit it.
    Recompute(u64),
}

impl JobKind {
    /// The name that users see.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Load => "load",
            Self::Free => "free",
            Self::Persist => "persist",
            Self::Copy => "copy",
            Self::Move => "move",
            Self::Expire(TtlAction::Free) => "ttl-free",
            Self::Expire(TtlAction::Delete) => "ttl-delete",
            Self::Recompute(_) => "recompute",
        }
    }
}

/// The description of a job.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct JobSpec {
    /// Its kind.
    pub kind: JobKind,
    /// Files, or directories with their contents.
    pub paths: Vec<String>,
    /// For a copy or a move, the new name of each path; otherwise empty.
    pub targets: Vec<String>,
    /// Whether files at the targets are replaced.
    pub overwrite: bool,
    /// The write type of copies; `None` lets the under-store copy if it can. A move always writes through.
    pub write_type: Option<WriteType>,
    /// The read type of the sources; `None` for that of their mount.
    pub read_type: Option<ReadType>,
    /// Files that a task works on at the same time; for a load, blocks that a worker requests.
    pub parallelism: u16,
    /// How long a task waits for one request.
    pub timeout_ms: u64,
    /// The TTL that the targets, or else the paths, get when the job ends.
    pub ttl: Option<Ttl>,
    /// If set, only workers that announce this ability get its tasks.
    pub ability: Option<String>,
    /// Whether a load puts the files on every host that has a worker.
    #[rkyv(with = crate::Added<52>)]
    pub is_everywhere: bool,
}

impl JobSpec {
    /// A job with default options.
    pub fn new(kind: JobKind, paths: Vec<String>) -> Self {
        Self {
            kind,
            paths,
            targets: Vec::new(),
            overwrite: false,
            write_type: None,
            read_type: None,
            parallelism: if kind == JobKind::Load { 64 } else { 4 },
            timeout_ms: 60_000,
            ttl: None,
            ability: None,
            is_everywhere: false,
        }
    }
}

/// The action on a path when its TTL ends.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum TtlAction {
    /// Its files are dropped from the cache.
    Free,
    /// It is deleted with its contents, also in the under-store.
    Delete,
}

/// A time to live.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ttl {
    /// Counted from the moment when it is set.
    pub duration_ms: u64,
    /// The action at that time.
    pub action: TtlAction,
}

/// The TTL of a path.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct TtlInfo {
    /// The path.
    pub path: String,
    /// When it ends, in milliseconds since 1970.
    pub expires_ms: u64,
    /// The action at that time.
    pub action: TtlAction,
}

/// A position in the walk over the paths of a job: depth first, names in order.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Cursor {
    /// Index into [`JobSpec::paths`].
    pub root: u32,
    /// The names from that path down to the entry.
    pub names: Vec<String>,
}

/// The part of the walk that a task has taken for itself.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Share {
    /// Its last entry; `None` if it reaches to the end.
    pub until: Option<Cursor>,
    /// Number of its files.
    pub files: u64,
    /// Sum of their lengths.
    pub bytes: u64,
}

/// The logged part of a task, which each attempt starts from.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct TaskSpec {
    /// It begins after this entry; `None` for the first task.
    pub after: Option<Cursor>,
    /// Where it ends; `None` until an attempt has listed that far.
    pub share: Option<Share>,
    /// Whether it is the last task of a move, which moves the success markers and removes the emptied directories.
    pub is_cleanup: bool,
    /// Number of earlier attempts.
    pub retries: u32,
}

impl JobSpec {
    /// The position after all paths of the job.
    pub fn end(&self) -> Cursor {
        Cursor { root: self.paths.len() as u32, names: Vec::new() }
    }
}

impl TaskSpec {
    /// Whether it begins only when all other tasks of its job have ended. Such a task copies or moves the success
    /// markers. That of a copy begins after the [end](JobSpec::end) of the walk.
    pub fn is_final(&self, job: &JobSpec) -> bool {
        self.is_cleanup || self.after == Some(job.end())
    }
}

/// The results of a task, or of all tasks of a job.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Files that are done.
    pub files: u64,
    /// Bytes that were loaded, freed, persisted or copied.
    pub bytes: u64,
    /// Files and directories that failed.
    pub failed: u64,
    /// Files that were not freed because they are pinned.
    pub pinned: u64,
    /// Whether files were left untried, because nothing answered.
    pub is_cut_short: bool,
    /// The first failures.
    pub errors: Vec<Failure>,
    /// The first warnings.
    pub warnings: Vec<String>,
    /// The end of the output of a program.
    pub log: String,
}

impl Tally {
    /// The most errors, and the most warnings.
    pub const MESSAGES_MAX: usize = 20;
    /// Longer messages are cut.
    pub const MESSAGE_BYTES_MAX: usize = 6 << 10;
    /// Longer logs lose their beginning.
    pub const LOG_BYTES_MAX: usize = 16 << 10;

    /// Counts a failure.
    pub fn fail(&mut self, failure: Failure) {
        self.add(&Self { failed: 1, errors: vec![failure], ..Self::default() });
    }

    /// Adds other results, within the limits.
    pub fn add(&mut self, other: &Self) {
        self.files = self.files.saturating_add(other.files);
        self.bytes = self.bytes.saturating_add(other.bytes);
        self.failed = self.failed.saturating_add(other.failed);
        self.pinned = self.pinned.saturating_add(other.pinned);
        self.is_cut_short |= other.is_cut_short;
        let cut = |text: &String| text[..text.floor_char_boundary(Self::MESSAGE_BYTES_MAX)].to_owned();
        self.errors.extend(other.errors.iter().map(|error| Failure::new(error.status, cut(&error.message))));
        self.errors.truncate(Self::MESSAGES_MAX);
        self.warnings.extend(other.warnings.iter().map(cut));
        self.warnings.truncate(Self::MESSAGES_MAX);
        self.log.push_str(&other.log);
        self.log.drain(..self.log.ceil_char_boundary(self.log.len().saturating_sub(Self::LOG_BYTES_MAX)));
    }
}

/// How far a job is.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobState {
    /// No worker is running a task of it.
    Waiting,
    /// Workers are running its tasks.
    Running,
    /// It was cancelled, and some tasks have not stopped yet.
    Cancelling,
    /// It has ended without a failure.
    Succeeded,
    /// It has ended, and at least one file has failed.
    Failed,
    /// It was cancelled, and changes nothing any more.
    Cancelled,
}

impl JobState {
    /// The name that users see.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Waiting => "waiting",
            Self::Running => "running",
            Self::Cancelling => "cancelling",
            Self::Succeeded => "succeeded",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
        }
    }
}

/// A job with its progress.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct JobInfo {
    /// Its number.
    pub id: JobId,
    /// Its kind.
    pub kind: JobKind,
    /// How far it is.
    pub state: JobState,
    /// Its first [`JobInfo::PATHS_MAX`] paths.
    pub paths: Vec<String>,
    /// Their targets.
    pub targets: Vec<String>,
    /// Number of all its paths.
    pub path_count: u64,
    /// When it was submitted, in milliseconds since 1970.
    pub submitted_ms: u64,
    /// When it ended.
    pub ended_ms: Option<u64>,
    /// Files that were found so far.
    pub found_files: u64,
    /// Sum of their lengths.
    pub found_bytes: u64,
    /// Whether all files were found.
    pub is_listed: bool,
    /// Its results so far; in a list without errors and log, and with only the start of the first warning.
    pub tally: Tally,
    /// Number of tasks so far.
    pub task_count: u32,
    /// Attempts that were repeated.
    pub retries: u32,
    /// The reason for the last of them.
    pub retry_reason: Option<String>,
    /// The workers that are running its tasks.
    pub workers: Vec<WorkerId>,
    /// Whether it waits although no worker that could run it is known.
    pub lacks_worker: bool,
}

impl JobInfo {
    /// The most paths that are shown.
    pub const PATHS_MAX: usize = 3;
}

/// A task that a worker may claim.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct TaskOffer {
    /// The user with whose rights it runs; `None` for all rights.
    pub owner: Option<String>,
    /// The task.
    pub id: TaskId,
    /// Its job.
    pub job: JobSpec,
}

/// An operation on jobs or TTLs. It returns [`crate::Outcome::Done`] unless it names a [`JobOutcome`].
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum JobOperation {
    /// Records a job. Returns [`JobOutcome::Submitted`].
    Submit(Box<JobSpec>),
    /// Returns a job as [`JobOutcome::Job`].
    Get {
        /// The job.
        job: JobId,
        /// How long to wait for its end first.
        wait_ms: u32,
    },
    /// Returns a page of the jobs before this one, newest first, as [`JobOutcome::Jobs`].
    List(JobId),
    /// Cancels a job.
    Cancel(JobId),
    /// Sets or removes the TTL of a path.
    SetTtl(String, Option<Ttl>),
    /// Returns a page of the TTLs after this path, or from the start, as [`JobOutcome::Ttls`].
    ListTtls(Option<String>),
    /// Waits some seconds for a task. Returns [`JobOutcome::Offer`].
    Poll {
        /// The worker.
        worker: WorkerId,
        /// See [`JobSpec::ability`].
        abilities: Vec<String>,
    },
    /// Begins an attempt, which belongs to the calling client. Returns [`JobOutcome::Claimed`].
    Claim(TaskId, WorkerId),
    /// Limits the caller's task to a share. The rest becomes a new task.
    Split(TaskId, Share),
    /// Reports the results so far, which are not logged. Returns [`JobOutcome::ShouldStop`].
    Progress(TaskId, Box<Tally>),
    /// Ends the caller's attempt.
    Finish {
        /// The task.
        task: TaskId,
        /// Its results.
        tally: Box<Tally>,
        /// Why the task should be repeated. If it is not, the job fails with `tally`.
        retry_reason: Option<String>,
    },
    /// Deletes the source of a move, if nothing is lost by that.
    DeleteMoved(Box<Moved>),
    /// Deletes a path with its contents, if it still has a TTL that has ended and asks for that.
    DeleteExpired(String),
}

/// A file or directory that a move has copied.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Moved {
    /// The path of the job that it is at or below.
    pub root: String,
    /// The source.
    pub from: String,
    /// The copy.
    pub to: String,
    /// The versions that source and copy must have; `None` for directories, of which the source must be empty.
    pub versions: Option<(FileKey, FileKey)>,
}

impl JobOperation {
    /// Whether it needs a log entry.
    pub const fn is_mutation(&self) -> bool {
        !matches!(self, Self::Get { .. } | Self::List(_) | Self::ListTtls(_) | Self::Poll { .. } | Self::Progress(..))
    }
}

impl From<JobOperation> for Operation {
    fn from(operation: JobOperation) -> Self {
        Self::Job(Box::new(operation))
    }
}

/// The result of a [`JobOperation`].
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum JobOutcome {
    /// The job is in the log.
    Submitted(JobId),
    /// One job.
    Job(Box<JobInfo>),
    /// A page of jobs; empty at the end.
    Jobs(Vec<JobInfo>),
    /// A page of TTLs; empty at the end.
    Ttls(Vec<TtlInfo>),
    /// A task, if one is due.
    Offer(Option<Box<TaskOffer>>),
    /// The task is the caller's.
    Claimed(Box<TaskSpec>),
    /// Whether the job was cancelled or has failed.
    ShouldStop(bool),
}
