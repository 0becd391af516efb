//! The signals that stop a command or a service.

use crate::error::CliError;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// SIGINT and SIGTERM, which end the process at once until this exists.
pub(crate) struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
    /// SIGHUP may begin a stop, but never hurries one, because a terminal that closes can send it twice.
    hangup: Option<Signal>,
}

impl StopSignals {
    /// Must be called on a tokio runtime.
    pub(crate) fn listen() -> Result<Self, CliError> {
        let interrupt = signal(SignalKind::interrupt())?;
        let terminate = signal(SignalKind::terminate())?;
        Ok(Self { interrupt, terminate, hangup: None })
    }

    /// Also listens for SIGHUP, so that a service stops in order when its terminal closes. If the signal is ignored, as
    /// it is under `nohup`, it stays ignored.
    pub(crate) fn with_hangup(mut self) -> Result<Self, CliError> {
        if !is_ignored(SignalKind::hangup()) {
            self.hangup = Some(signal(SignalKind::hangup())?);
        }
        Ok(self)
    }

    /// Waits for SIGINT only. A person repeats that to hurry a stop, while supervisors may send SIGTERM twice.
    pub(crate) async fn next_interrupt(&mut self) {
        self.interrupt.recv().await;
    }

    /// Waits for a signal. It may have arrived before this call.
    pub(crate) async fn next(&mut self) {
        tokio::select! {
            _ = self.interrupt.recv() => {}
            _ = self.terminate.recv() => {}
            Some(()) = async { self.hangup.as_mut()?.recv().await } => {}
        }
        // tokio keeps its handler installed, so a later SIGHUP has no effect.
        self.hangup = None;
    }
}

/// Whether this process ignores a signal. Bit 0 of the mask stands for signal 1; see `proc_pid_status(5)`.
fn is_ignored(kind: SignalKind) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (kind.as_raw_value() - 1)) != 0)
}
