//! Runs the command in the process group and on the terminal of `citius run`, and passes on signals and its exit.

use crate::error::CliError;
use crate::signals::{is_ignored, note_handled};
use rustix::process::{Pid, Resource, Rlimit, Signal, getrlimit, kill_process, setrlimit};
use signal_hook::consts::{SIGALRM, SIGCHLD, SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2};
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithRawSiginfo;
use std::io::ErrorKind;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitCode, ExitStatus};
use tokio::signal::unix::SignalKind;

const PASSED_ON: [i32; 7] = [SIGHUP, SIGINT, SIGQUIT, SIGTERM, SIGUSR1, SIGUSR2, SIGALRM];
/// The exit codes of shells for a program that is missing, and for one that cannot be run.
const NOT_FOUND: u8 = 127;
const NOT_EXECUTABLE: u8 = 126;

/// Runs the command to its end.
pub(super) fn run(command: &mut Command) -> Result<ExitStatus, CliError> {
    // The command inherits an ignored signal, as under `nohup`, only if it gets no handler here.
    let handled = PASSED_ON.into_iter().filter(|signal| !is_ignored(SignalKind::from_raw(*signal)));
    let mut signals = SignalsInfo::<WithRawSiginfo>::new(handled.chain([SIGCHLD]))?;
    note_handled();
    let mut child = command.spawn().map_err(|error| {
        let code = if error.kind() == ErrorKind::NotFound { NOT_FOUND } else { NOT_EXECUTABLE };
        CliError::with_code(code, format!("cannot run {}: {error}", command.get_program().display()))
    })?;
    loop {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        for info in signals.wait() {
            // A positive code marks a signal from the kernel. A terminal sends Ctrl-C to the command too, and many
            // programs take a second one as an order to skip their cleanup.
            let is_from_keyboard = matches!(info.si_signo, SIGINT | SIGQUIT) && info.si_code > 0;
            if let Some(signal) = Signal::from_named_raw(info.si_signo).filter(|signal| *signal != Signal::CHILD)
                && !is_from_keyboard
            {
                let _ = kill_process(Pid::from_child(&child), signal);
            }
        }
    }
}

/// Returns the command's exit code, or ends this process by the same signal, since shells end a loop only then.
pub(super) fn exit_like(status: ExitStatus) -> ExitCode {
    let Some(signal) = status.signal() else { return ExitCode::from(status.code().unwrap_or(1) as u8) };
    // A dump of this process would have the keys, and replace that of the command.
    let _ = setrlimit(Resource::Core, Rlimit { current: Some(0), ..getrlimit(Resource::Core) });
    // The first process of a container cannot end itself by a signal.
    if !rustix::process::getpid().is_init() {
        drop(signal_hook::low_level::emulate_default_handler(signal));
    }
    ExitCode::from(128 + signal as u8)
}
