//! A command that is ready to start: its real paths, its time limit, its log and its temporary folder.

use crate::placeholders::Placeholders;
use crate::{Host, failed};
use citius_client::{Error, Status};
use citius_jobs::Attempt;
use citius_wire::{LineageSpec, RUN_LOG_BYTES_MAX};
use std::cell::RefCell;
use std::time::{Duration, Instant};
use tempfile::TempDir;

pub(crate) struct Launch<'a> {
    pub(crate) host: &'a Host,
    pub(crate) command: Vec<String>,
    pub(crate) environment: Vec<(String, String)>,
    pub(crate) time_limit: Duration,
    /// The time that the command has run before this attempt attached to it.
    pub(crate) time_used: Duration,
    pub(crate) folder: TempDir,
    pub(crate) attempt: &'a Attempt,
    started: Instant,
    log: RefCell<Vec<u8>>,
}

impl<'a> Launch<'a> {
    /// `outputs` are the paths that this run writes.
    pub(crate) fn new(
        host: &'a Host,
        attempt: &'a Attempt,
        spec: &LineageSpec,
        outputs: &[String],
    ) -> Result<Self, Error> {
        let paths = Placeholders(spec.placeholders().zip(spec.inputs.iter().chain(outputs)).collect());
        let folder = std::fs::create_dir_all(&host.folder).and_then(|()| tempfile::tempdir_in(&host.folder));
        Ok(Self {
            host,
            command: paths.fill_command(&spec.command)?,
            environment: paths.fill_environment(&spec.environment)?,
            time_limit: Duration::from_millis(spec.time_limit_ms),
            time_used: Duration::ZERO,
            folder: folder.map_err(|cause| failed(format!("cannot write in {}: {cause}", host.folder.display())))?,
            attempt,
            started: Instant::now(),
            log: RefCell::default(),
        })
    }

    /// Fails if the command must not go on, or this worker must not wait for it.
    pub(crate) fn check(&self) -> Result<(), Error> {
        check_attempt(self.attempt)?;
        if self.time_used + self.started.elapsed() > self.time_limit {
            return Err(failed(format!("the command was killed at its time limit of {:?}", self.time_limit)));
        }
        Ok(())
    }

    /// The words that run a following program in the record's environment. Set like this, a variable such as
    /// `LD_PRELOAD` does not reach the programs before, which may be a sandbox.
    pub(crate) fn env_words(&self) -> Vec<String> {
        let variables = self.environment.iter().map(|(name, value)| format!("{name}={value}"));
        ["env".to_owned()].into_iter().chain(variables).collect()
    }

    /// Writes a file to the temporary folder, and returns its path.
    pub(crate) fn write_file(&self, name: &str, content: &str) -> Result<String, Error> {
        let path = self.folder.path().join(name).display().to_string();
        std::fs::write(&path, content).map_err(|cause| failed(format!("cannot write {path}: {cause}")))?;
        Ok(path)
    }

    pub(crate) fn append_log(&self, bytes: &[u8]) {
        self.attempt.log(&String::from_utf8_lossy(bytes));
        let mut log = self.log.borrow_mut();
        log.extend_from_slice(bytes);
        let excess = log.len().saturating_sub(RUN_LOG_BYTES_MAX);
        log.drain(..excess);
    }

    pub(crate) fn log(&self) -> String {
        String::from_utf8_lossy(&self.log.borrow()).into_owned()
    }
}

/// Fails for good if the job was cancelled, and with `Unavailable` if another worker will go on with it.
pub(crate) fn check_attempt(attempt: &Attempt) -> Result<(), Error> {
    match attempt.should_stop() {
        false => Ok(()),
        true if attempt.is_cancelled() => Err(failed("its job was cancelled")),
        true => Err(Error::new(Status::Unavailable, "its worker has stopped")),
    }
}

/// The words of a command line.
pub(crate) fn words(texts: &[&str]) -> Vec<String> {
    texts.iter().map(|&text| text.to_owned()).collect()
}
