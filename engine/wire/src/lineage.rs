//! Lineage: records of which command makes which files from which others. docs/lineage.md has the rules.

use crate::ids::{FileKey, JobId, LineageId};
use crate::path::NamespacePath;
use crate::status::Failure;
use rkyv::{Archive, Deserialize, Serialize};

/// The most inputs of a record, and the most outputs. Each can be a directory.
pub const LINEAGE_PATHS_MAX: usize = 64;
/// The most files in all outputs of a record.
pub const LINEAGE_FILES_MAX: usize = 16_384;
/// The most bytes of text in a [`LineageSpec`].
pub const LINEAGE_SPEC_BYTES_MAX: usize = 16 << 10;
/// Bytes that are kept of what a command prints: the last ones.
pub const RUN_LOG_BYTES_MAX: usize = 8 << 10;
/// Begins the name of the directory, next to an output, in which a run writes that output.
pub const RUN_DIRECTORY_PREFIX: &str = ".lineage-run-";

/// The environment variable that has the path of a placeholder, such as `CITIUS_INPUT2` for `input2`.
pub fn placeholder_variable(name: &str) -> String {
    format!("CITIUS_{}", name.to_uppercase())
}

/// A command with its inputs and outputs.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct LineageSpec {
    /// The program and its arguments. `{input}`, `{input2}`, … and `{output}`, `{output2}`, … stand for the paths to
    /// read and to write, as does an argument that equals an input or an output.
    pub command: Vec<String>,
    /// Its environment variables. All clients can read them, so they must not hold secrets.
    pub environment: Vec<(String, String)>,
    /// The files and directories that it reads.
    pub inputs: Vec<String>,
    /// The files and directories that it creates.
    pub outputs: Vec<String>,
    /// The name of a runner that workers offer. Default: `local`.
    pub runner: String,
    /// Whether the same inputs always give the same bytes. If not, the outputs are persisted at once. Default: true.
    pub is_deterministic: bool,
    /// The longest that recomputing the outputs may take, with all their unpersisted ancestors. Default: 10 minutes.
    pub recovery_bound_ms: u64,
    /// The time after which a run is killed. Default: 1 hour.
    pub time_limit_ms: u64,
    /// The time for which background checkpointing leaves the outputs alone. Default: 0.
    pub checkpoint_delay_ms: u64,
}

impl Default for LineageSpec {
    fn default() -> Self {
        Self {
            command: Vec::new(),
            environment: Vec::new(),
            inputs: Vec::new(),
            outputs: Vec::new(),
            runner: "local".to_owned(),
            is_deterministic: true,
            recovery_bound_ms: 600_000,
            time_limit_ms: 3_600_000,
            checkpoint_delay_ms: 0,
        }
    }
}

impl LineageSpec {
    /// The inputs and then the outputs.
    pub fn paths(&self) -> impl Iterator<Item = &String> {
        self.inputs.iter().chain(&self.outputs)
    }

    /// The names of the placeholders, in the order of [`Self::paths`].
    pub fn placeholders(&self) -> impl Iterator<Item = String> + use<> {
        let numbered = |word: &'static str, count: usize| {
            (1..=count).map(move |number| if number == 1 { word.to_owned() } else { format!("{word}{number}") })
        };
        numbered("input", self.inputs.len()).chain(numbered("output", self.outputs.len()))
    }

    /// An upper estimate of the bytes of its strings in a message.
    pub fn text_bytes(&self) -> usize {
        self.texts().map(|text| text.len() + 8).sum()
    }

    fn texts(&self) -> impl Iterator<Item = &String> {
        let environment = self.environment.iter().flat_map(|(name, value)| [name, value]);
        self.command.iter().chain(environment).chain(self.paths()).chain([&self.runner])
    }

    /// The same with normalized paths, and with placeholders for the arguments that equal one.
    ///
    /// # Errors
    /// `InvalidArgument` or `InvalidName` if no runner could run it.
    pub fn normalized(&self) -> Result<Self, Failure> {
        self.check().map_err(Failure::invalid)?;
        let paths = self.paths().map(|path| NamespacePath::parse(path)).collect::<Result<Vec<_>, _>>()?;
        for (i, output) in paths.iter().enumerate().skip(self.inputs.len()) {
            if let Some(other) = paths[..i].iter().find(|other| other.is_under(output) || output.is_under(other)) {
                return Err(Failure::invalid(format!("the output {output} overlaps {other}: write it elsewhere")));
            }
        }
        let mut spec = self.clone();
        for argument in &mut spec.command[1..] {
            let Ok(named) = NamespacePath::parse(argument) else { continue };
            if let Some((name, _)) = self.placeholders().zip(&paths).find(|(_, path)| **path == named) {
                *argument = format!("{{{name}}}");
            }
        }
        spec.inputs = paths.into_iter().map(NamespacePath::into_string).collect();
        spec.outputs = spec.inputs.split_off(self.inputs.len());
        Ok(spec)
    }

    fn check(&self) -> Result<(), String> {
        let is_name = |name: &str| !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        if self.command.first().is_none_or(String::is_empty) || self.outputs.is_empty() {
            Err("a lineage record needs a command and at least one output".to_owned())
        } else if self.inputs.len().max(self.outputs.len()) > LINEAGE_PATHS_MAX {
            Err(format!("there are more than {LINEAGE_PATHS_MAX} inputs or outputs: name their directories instead"))
        } else if self.text_bytes() > LINEAGE_SPEC_BYTES_MAX {
            Err(format!("command, environment and paths have more than {LINEAGE_SPEC_BYTES_MAX} bytes: use a script"))
        } else if self.texts().any(|text| text.contains('\0')) {
            Err("a command and its environment cannot contain NUL characters".to_owned())
        } else if !self.environment.iter().all(|(name, _)| is_name(name)) {
            Err("the name of an environment variable must consist of letters, digits and underscores".to_owned())
        } else if self.time_limit_ms == 0 {
            Err("the time limit must be longer than 0".to_owned())
        } else {
            Ok(())
        }
    }
}

/// An operation on lineage records. Those without a named result return [`crate::Outcome::Done`].
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum LineageOperation {
    /// Adds a record, and starts its first run. Returns the record.
    Create(Box<LineageSpec>),
    /// Returns a record.
    Get(LineageId),
    /// Returns the next records after this id, without their logs; none at the end.
    List(LineageId),
    /// Removes a record, cancels its run, and has its outputs persisted.
    Remove(LineageId),
    /// Starts to recompute the lost outputs of a record, also after a failure.
    Recompute(LineageId),
    /// A worker's report about the run with this number.
    Report(LineageId, u32, Box<RunReport>),
}

impl LineageOperation {
    /// Whether it needs a log entry.
    pub const fn is_mutation(&self) -> bool {
        !matches!(self, Self::Get(_) | Self::List(_))
    }
}

/// A step of a run.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum RunReport {
    /// The command is about to start. Reports about earlier runs are refused from now on.
    Starting {
        /// See [`RunInfo::external_id`].
        external_id: Option<String>,
        /// See [`LineageInfo::input_versions`].
        input_versions: Vec<Option<FileKey>>,
    },
    /// The command has succeeded. After a rerun, its files replace the lost ones with the same digests, all or none.
    Written {
        /// The files in the directories of the run.
        files: Vec<OutputFile>,
        /// The end of what the command printed.
        log: String,
    },
    /// The outputs of the first run have their final paths.
    Published,
    /// The run has failed.
    Failed {
        /// The end of what the command printed.
        log: String,
    },
}

/// A file that a run has written. It has no name here: files are renamed, and Spark chooses new names in each run.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutputFile {
    /// Its version.
    pub key: FileKey,
    /// Its length in bytes.
    pub length: u64,
    /// The BLAKE3 hash of its content; zeros if it will never be recomputed.
    pub digest: [u8; 32],
}

/// The state of a record and its outputs.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub enum LineageState {
    /// The first run has not ended.
    Running,
    /// The outputs cannot be recomputed within the bound, and are being persisted.
    Checkpointing,
    /// Outputs are only in memory, and can be recomputed within the bound.
    MemoryOnly,
    /// The outputs no longer depend on the record.
    Persisted,
    /// Outputs are lost, and will be recomputed when they are read.
    Lost,
    /// Outputs are lost, and they or their ancestors are being recomputed.
    Recomputing,
    /// The first run has failed, or lost outputs cannot be recomputed.
    Failed,
    /// Outputs were deleted or overwritten, and the others are persisted.
    Obsolete,
}

impl LineageState {
    /// The name that users see.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Checkpointing => "checkpointing",
            Self::MemoryOnly => "memory-only",
            Self::Persisted => "persisted",
            Self::Lost => "lost",
            Self::Recomputing => "recomputing",
            Self::Failed => "failed",
            Self::Obsolete => "obsolete",
        }
    }
}

/// How far a run has come.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RunPhase {
    /// It has ended, or there was none.
    #[default]
    Ended,
    /// Its command may be running.
    Started,
    /// It is the first run, and its outputs are being moved to their paths.
    Written,
}

/// The latest run of a record.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct RunInfo {
    /// The number of runs so far.
    pub number: u32,
    /// How far it has come.
    pub phase: RunPhase,
    /// When it started, in milliseconds since 1970.
    pub started_ms: u64,
    /// Its tag in YARN or its name in Kubernetes, by which another worker can find it.
    pub external_id: Option<String>,
    /// The end of what the command printed, once it has ended.
    pub log: String,
}

/// A lineage record, as users see it.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct LineageInfo {
    /// Its id, which is larger than those of its parents.
    pub id: LineageId,
    /// The command, with the current paths of its inputs and outputs.
    pub spec: LineageSpec,
    /// Its state.
    pub state: LineageState,
    /// The reason for [`LineageState::Failed`].
    pub failure: Option<Failure>,
    /// The records that made its inputs.
    pub parents: Vec<LineageId>,
    /// For each input that was a persisted file at the first run, its version then.
    pub input_versions: Vec<Option<FileKey>>,
    /// A path among the inputs that was changed through Citius since, or is a symbolic link.
    pub changed_input: Option<String>,
    /// The number of files that the first run wrote.
    pub files: u64,
    /// The sum of their lengths.
    pub bytes: u64,
    /// How many of them are lost.
    pub lost_files: u64,
    /// The duration of the slowest successful run.
    pub run_ms: u64,
    /// The time to recompute the outputs if all memory is lost; `None` if that may be impossible.
    pub recovery_ms: Option<u64>,
    /// The latest run.
    pub run: RunInfo,
    /// The job that runs the command now.
    pub job: Option<JobId>,
    /// The master's clock, in milliseconds since 1970.
    pub now_ms: u64,
}
