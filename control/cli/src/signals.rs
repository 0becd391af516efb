//! The signals that stop a command or a service.

use crate::error::CliError;
use futures::FutureExt as _;
use signal_hook::consts::{SIGINT, SIGTERM};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::Notify;

/// True until the process handles these signals itself.
static IS_UNHANDLED: LazyLock<Arc<AtomicBool>> = LazyLock::new(|| Arc::new(true.into()));

/// Makes SIGINT and SIGTERM end the first process of a container, as they end any other. The kernel drops the signals for
/// which that process has no handler; see `pid_namespaces(7)`.
pub(crate) fn exit_on_stop_if_init() {
    if rustix::process::getpid().is_init() {
        for signal in [SIGINT, SIGTERM] {
            signal_hook::flag::register_conditional_shutdown(signal, 128 + signal, Arc::clone(&IS_UNHANDLED))
                .expect("these signals can be handled");
        }
    }
}

/// Undoes [`exit_on_stop_if_init`], because the process now has its own handlers.
pub(crate) fn note_handled() {
    IS_UNHANDLED.store(false, Ordering::SeqCst);
}

/// SIGINT and SIGTERM, which end the process at once until this exists.
pub(crate) struct StopSignals {
    interrupt: Signal,
    terminate: Signal,
    /// SIGHUP may begin a stop, but never hurries one, because a terminal that closes can send it twice.
    hangup: Option<Signal>,
    /// A request by a command, which never hurries a stop either.
    request: Option<Arc<Notify>>,
}

impl StopSignals {
    /// Must be called on a tokio runtime.
    pub(crate) fn listen() -> Result<Self, CliError> {
        let interrupt = signal(SignalKind::interrupt())?;
        let terminate = signal(SignalKind::terminate())?;
        note_handled();
        Ok(Self { interrupt, terminate, hangup: None, request: None })
    }

    /// Also listens for SIGHUP, so that a service stops in order when its terminal closes. If the signal is ignored, as
    /// it is under `nohup`, it stays ignored.
    pub(crate) fn with_hangup(mut self) -> Result<Self, CliError> {
        if !is_ignored(SignalKind::hangup()) {
            self.hangup = Some(signal(SignalKind::hangup())?);
        }
        Ok(self)
    }

    /// Also begins a stop when `request` is notified.
    pub(crate) fn listen_for(&mut self, request: Arc<Notify>) {
        self.request = Some(request);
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
            Some(()) = async { self.request.as_ref()?.notified().map(Some).await } => {}
        }
        // tokio keeps its handler installed, so a later SIGHUP has no effect.
        (self.hangup, self.request) = (None, None);
    }
}

/// Whether this process ignores a signal. Bit 0 of the mask stands for signal 1; see `proc_pid_status(5)`.
pub(crate) fn is_ignored(kind: SignalKind) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let mask = status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("SigIgn:")?.trim(), 16).ok());
    mask.is_some_and(|mask| mask & (1 << (kind.as_raw_value() - 1)) != 0)
}
