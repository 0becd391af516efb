//! Commands that another system runs. Their id is in the log before they are submitted, and every attempt first looks
//! for it, so a command is not started again because its worker has died.

use crate::failed;
use crate::launch::Launch;
use citius_client::{Error, ExitCode};
use std::time::{Duration, Instant};

/// The system is asked after this part of the time waited so far, within the limits below.
const POLL_FRACTION: u32 = 10;
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(200);
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(10);

pub(crate) enum Phase {
    /// The system does not know the id.
    Absent,
    Running,
    Succeeded,
    Failed(String),
}

pub(crate) trait ExternalJob {
    fn phase(&self) -> Result<Phase, Error>;
    /// May return at once, or when the command has ended.
    fn submit(&self) -> Result<(), Error>;
    fn kill(&self) -> Result<(), Error>;
}

/// Submits a job unless it exists, and waits for its end. After an `Unavailable` it is left to the next attempt.
pub(crate) fn follow(job: &impl ExternalJob, launch: &Launch<'_>) -> Result<(), Error> {
    let mut phase = job.phase()?;
    if matches!(phase, Phase::Absent) {
        // The program that submits may fail although the system has accepted the job.
        let submitted = job.submit();
        phase = job.phase()?;
        if matches!(phase, Phase::Absent) {
            submitted?;
        }
    }
    let started = Instant::now();
    loop {
        match phase {
            Phase::Succeeded => return Ok(()),
            Phase::Failed(reason) => return Err(failed(reason)),
            Phase::Absent => return Err(failed("the system that ran the command no longer knows it")),
            Phase::Running => {}
        }
        if let Err(error) = pause(launch, (started.elapsed() / POLL_FRACTION).min(POLL_INTERVAL_MAX)) {
            if error.exit_code() != ExitCode::Unavailable {
                job.kill()?;
            }
            return Err(error);
        }
        phase = job.phase().unwrap_or_else(|error| {
            launch.append_log(format!("{error}; retrying\n").as_bytes());
            Phase::Running
        });
    }
}

fn pause(launch: &Launch<'_>, time: Duration) -> Result<(), Error> {
    let started = Instant::now();
    loop {
        launch.check()?;
        std::thread::sleep(POLL_INTERVAL_MIN);
        if started.elapsed() >= time {
            return Ok(());
        }
    }
}
