//! One run of a record. For the output `/dir/name`, run 2 of record 7 writes `/dir/.lineage-run-7/2/name`, so the
//! output stays as it is until the run has succeeded, and a run that was taken for dead disturbs no other.

use crate::launch::{Launch, check_attempt};
use crate::room::make_room;
use crate::{Runner, failed};
use citius_client::{
    Client, EntryKind, Error, ExitCode, File, FileKey, Persistence, Status, Walk, WalkEntry, none_if_missing,
};
use citius_jobs::Attempt;
use citius_wire::{
    Epoch, LINEAGE_FILES_MAX, LineageId, LineageInfo, LineageState, OutputFile, RUN_DIRECTORY_PREFIX, RunPhase,
    RunReport, SUCCESS_MARKER,
};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

/// Bytes of each read for a digest.
const READ_BYTES: usize = 1 << 20;
/// How long a failed run waits to learn whether a worker has died, and how often it asks.
const LIVENESS_TIMEOUT: Duration = Duration::from_secs(30);
const LIVENESS_INTERVAL: Duration = Duration::from_millis(100);

/// A worker's means to run commands.
pub struct Host {
    /// The runners that its administrator allows.
    pub runners: Vec<Runner>,
    /// The absolute path of a private folder for their working directories.
    pub folder: PathBuf,
    /// Files and folders that no sandbox may show, such as the worker's home.
    pub private: Vec<PathBuf>,
    /// Returns a program that passes its further arguments to [`crate::supervise`].
    pub supervisor: fn() -> Command,
}

impl Host {
    /// Runs the command of a record, or continues the run of an earlier attempt.
    ///
    /// # Errors
    /// One with the exit code `Unavailable` if another attempt may succeed; otherwise the failure of the run.
    pub fn run(&self, attempt: &Attempt, id: LineageId) -> Result<(), Error> {
        let client = &attempt.client;
        let record = client.lineage(id)?;
        let cluster = client.cluster()?;
        let runner = self.runners.iter().find(|runner| runner.name == record.spec.runner);
        let runner = runner.ok_or_else(|| failed(format!("the worker has no runner {}", record.spec.runner)))?;
        let resumed = match record.run.phase {
            RunPhase::Started if record.run.external_id.is_none() || !runner.is_external() => RunPhase::Ended,
            phase => phase,
        };
        let number = record.run.number + u32::from(resumed == RunPhase::Ended);
        let external_id = format!("citius-{:.8}-{id}-{number}", cluster.cluster.to_string());
        let run = Run { attempt, client, runner, record: &record, number, external_id };
        if let Some(failure) = &record.failure {
            return Err(failure.clone().into());
        }
        if !run.is_first() && record.lost_files == 0 {
            run.remove_directories();
            return Ok(());
        }
        let mut launch = Launch::new(self, attempt, &record.spec, &run.staged_outputs())?;
        if resumed == RunPhase::Started {
            launch.time_used = Duration::from_millis(record.now_ms.saturating_sub(record.run.started_ms));
        }
        run.continue_after(resumed, &launch).map_err(|cause| run.fail(cause, &launch, cluster.epoch))
    }
}

struct Run<'a> {
    attempt: &'a Attempt,
    client: &'a Client,
    runner: &'a Runner,
    record: &'a LineageInfo,
    number: u32,
    external_id: String,
}

impl Run<'_> {
    fn continue_after(&self, phase: RunPhase, launch: &Launch<'_>) -> Result<(), Error> {
        if phase == RunPhase::Ended {
            self.start()?;
        }
        if phase != RunPhase::Written {
            if self.runner.is_external() && !self.client.whoami()?.is_superuser() {
                return Err(failed(format!(
                    "the runner {} has a token of its own, so only superusers may use it",
                    self.runner.name
                )));
            }
            self.runner.run(launch, &self.external_id)?;
            let files = self.written_files()?;
            self.report(RunReport::Written { files, log: launch.log() }).map_err(|cause| self.explain(cause))?;
        }
        if self.is_first() {
            return self.publish(phase == RunPhase::Written);
        }
        self.remove_directories();
        Ok(())
    }

    fn start(&self) -> Result<(), Error> {
        let input_versions = self.input_versions()?;
        if self.number > 1 {
            self.remove_directories();
        }
        if !self.is_first() {
            make_room(self.attempt, self.record)?;
        }
        let external_id = self.runner.is_external().then(|| self.external_id.clone());
        for directory in self.directories() {
            self.client.mkdir(&format!("{directory}/{}", self.number), true)?;
            self.check_is_own(&directory)?;
        }
        self.report(RunReport::Starting { external_id, input_versions })
    }

    /// Another user can guess the name of a run's directory, and make it first to get at the outputs.
    fn check_is_own(&self, directory: &str) -> Result<(), Error> {
        match self.client.stat(directory)?.attributes.and_then(|attributes| attributes.owner) {
            Some(owner) if !self.is_own_name(&owner, directory)? => {
                Err(failed(format!("{directory} belongs to {owner}, and the run needs it for itself: try again")))
            }
            _ => Ok(()),
        }
    }

    /// A superuser's directories get no owner. They show that of their mount, or that of their parent, who will
    /// own the outputs anyway.
    fn is_own_name(&self, owner: &str, directory: &str) -> Result<bool, Error> {
        let user = self.client.whoami()?;
        if owner == user.name || !user.is_superuser() {
            return Ok(owner == user.name);
        }
        let parent = &directory[..=directory.rfind('/').unwrap_or(0)];
        if self.client.permissions(parent)?.owner.as_deref() == Some(owner) {
            return Ok(true);
        }
        let id = self.client.stat(directory)?.mount;
        let Some(mount) = self.client.mounts()?.into_iter().find(|mount| mount.mount == id) else { return Ok(false) };
        Ok(self.client.permissions(&mount.path)?.owner.as_deref() == Some(owner))
    }

    fn input_versions(&self) -> Result<Vec<Option<FileKey>>, Error> {
        let version = |input: &String| {
            let missing = || Error::new(Status::NotFound, format!("its input {input} no longer exists"));
            let info = none_if_missing(self.client.stat(input))?.ok_or_else(missing)?;
            Ok((info.kind == EntryKind::File && info.persistence == Persistence::Persisted).then_some(info.version))
        };
        self.record.spec.inputs.iter().map(version).collect()
    }

    fn written_files(&self) -> Result<Vec<OutputFile>, Error> {
        let spec = &self.record.spec;
        let staged = self.staged_outputs();
        for (name, path) in spec.placeholders().skip(spec.inputs.len()).zip(&staged) {
            let missing = || failed(format!("the command wrote nothing to the path that replaces {{{name}}}"));
            none_if_missing(self.client.stat(path))?.ok_or_else(missing)?;
        }
        let mut entries = self.list_outputs(&staged)?;
        if self.is_first() && self.persist_marked_tables(&entries)? {
            entries = self.list_outputs(&staged)?;
        }
        let mut files = Vec::new();
        for entry in entries {
            let mut output = OutputFile { key: entry.info.version, length: entry.info.length, digest: [0; 32] };
            if spec.is_deterministic && matches!(entry.info.persistence, Persistence::MemoryOnly | Persistence::Lost) {
                output = self.digest(&self.client.open(&entry.path)?)?;
            }
            self.attempt.count(1, output.length);
            files.push(output);
        }
        Ok(files)
    }

    /// The master refuses a list with one too many.
    fn list_outputs(&self, staged: &[String]) -> Result<Vec<WalkEntry>, Error> {
        Walk::files(self.client, staged).take(LINEAGE_FILES_MAX + 1).map(|entry| Ok(entry?)).collect()
    }

    /// A `_SUCCESS` file that is not `must-cache` reaches the under-store without a checkpoint, so its directory must
    /// be there before it is published. Returns whether there was such a file.
    fn persist_marked_tables(&self, entries: &[WalkEntry]) -> Result<bool, Error> {
        let mut has_marker = false;
        for entry in entries {
            let (directory, name) = citius_wire::split(&entry.path);
            if name == SUCCESS_MARKER && matches!(entry.info.persistence, Persistence::Persisted | Persistence::Pending)
            {
                self.client.persist(directory)?;
                has_marker = true;
            }
        }
        Ok(has_marker)
    }

    fn digest(&self, file: &File) -> Result<OutputFile, Error> {
        let info = file.info();
        let mut hasher = blake3::Hasher::new();
        let mut buffer = vec![0; READ_BYTES];
        while hasher.count() < info.length {
            check_attempt(self.attempt)?;
            let count = file.read_at(&mut buffer, hasher.count())?;
            hasher.update(&buffer[..count]);
        }
        Ok(OutputFile { key: info.version, length: info.length, digest: hasher.finalize().into() })
    }

    /// Adds the likely reason to the refusal of different bytes.
    fn explain(&self, cause: Error) -> Error {
        if cause.status() != Status::Corrupt {
            return cause;
        }
        let versions = self.record.input_versions.iter().zip(self.input_versions().unwrap_or_default());
        let changed =
            self.record.spec.inputs.iter().zip(versions).find(|(_, (then, now))| then.is_some() && *then != now);
        let reason = match self.record.changed_input.as_ref().or(changed.map(|(input, _)| input)) {
            Some(input) => format!("its input {input} has changed"),
            None => "it is not deterministic, or something that it reads has changed".to_owned(),
        };
        Error::new(Status::Corrupt, format!("{cause}: {reason}"))
    }

    /// Gives the outputs of the first run their paths. An earlier attempt may have done so for some.
    fn publish(&self, is_resumed: bool) -> Result<(), Error> {
        for (staged, output) in self.staged_outputs().iter().zip(&self.record.spec.outputs) {
            if is_resumed && self.client.stat(staged).is_err_and(|cause| cause.status() == Status::NotFound) {
                self.client.stat(output)?;
            } else {
                self.client.rename(staged, output, false)?;
            }
        }
        self.remove_directories();
        self.report(RunReport::Published)
    }

    /// Ends a run that has failed, unless the next attempt can continue it. Returns the error of this attempt.
    fn fail(&self, cause: Error, launch: &Launch<'_>, epoch: Epoch) -> Error {
        if cause.exit_code() == ExitCode::Unavailable {
            return cause;
        }
        if let Err(refusal) = self.report(RunReport::Failed { log: launch.log() }) {
            tracing::debug!(%refusal, "a failed run had not started, or its record is gone");
        }
        self.remove_directories();
        if self.has_ring_changed(epoch) {
            return Error::new(Status::Unavailable, format!("{cause}, while workers joined or left"));
        }
        cause
    }

    /// Whether the death of a worker may explain a failure. Waits until each has sent a heartbeat or left the ring.
    fn has_ring_changed(&self, epoch: Epoch) -> bool {
        let started = Instant::now();
        while !self.attempt.should_stop() && started.elapsed() < LIVENESS_TIMEOUT {
            let waited_ms = started.elapsed().as_millis() as u64;
            let Ok(cluster) = self.client.cluster() else { break };
            if cluster.epoch != epoch
                || cluster.workers.iter().all(|worker| !worker.live || worker.seen_ms_ago < waited_ms)
            {
                return cluster.epoch != epoch;
            }
            std::thread::sleep(LIVENESS_INTERVAL);
        }
        self.attempt.should_stop() && !self.attempt.is_cancelled()
    }

    fn is_first(&self) -> bool {
        self.record.state == LineageState::Running
    }

    fn report(&self, report: RunReport) -> Result<(), Error> {
        self.client.lineage_report(self.record.id, self.number, report)
    }

    /// For each output, the directory of all its runs, and its name.
    fn places(&self) -> impl Iterator<Item = (String, &str)> {
        let split = self.record.spec.outputs.iter().filter_map(|output| output.rsplit_once('/'));
        split.map(|(parent, name)| (format!("{parent}/{RUN_DIRECTORY_PREFIX}{}", self.record.id), name))
    }

    fn directories(&self) -> BTreeSet<String> {
        self.places().map(|(directory, _)| directory).collect()
    }

    fn staged_outputs(&self) -> Vec<String> {
        self.places().map(|(directory, name)| format!("{directory}/{}/{name}", self.number)).collect()
    }

    fn remove_directories(&self) {
        for directory in self.directories() {
            if let Err(cause) = none_if_missing(self.client.delete(&directory, true)) {
                tracing::warn!(%cause, "cannot remove the directory of a lineage run");
            }
        }
    }
}
