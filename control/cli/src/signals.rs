//! The signals that stop a command or a service.

use crate::error::CliError;
use tokio::signal::unix::{Signal, SignalKind, signal};

/// SIGINT and SIGTERM, which end the process at once until this exists.
pub(crate) struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
}

impl StopSignals {
    /// Must be called on a tokio runtime.
    pub(crate) fn listen() -> Result<Self, CliError> {
        Ok(Self { interrupt: signal(SignalKind::interrupt())?, terminate: signal(SignalKind::terminate())? })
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
        }
    }
}
