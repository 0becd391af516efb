//! The process between a worker and a command. Its standard input is a pipe from the worker, which closes also when the
//! worker is killed. Then it ends the command's process group.

use rustix::process::{Pid, Signal, kill_process_group};
use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::process::{Command, Stdio};
use std::time::Duration;

/// The time between SIGTERM and SIGKILL.
const TERMINATE_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs a program until it exits or standard input ends. Returns its exit code, or 128 plus its signal, as shells do.
///
/// # Errors
/// If the program cannot be started.
pub fn supervise(program: &str, arguments: &[String]) -> io::Result<i32> {
    let mut child = Command::new(program).args(arguments).stdin(Stdio::null()).process_group(0).spawn()?;
    let group = Pid::from_child(&child);
    // Signals fail once the group is empty, which is their purpose.
    std::thread::spawn(move || {
        let _ = io::copy(&mut io::stdin(), &mut io::sink());
        let _ = kill_process_group(group, Signal::TERM);
        std::thread::sleep(TERMINATE_TIMEOUT);
        let _ = kill_process_group(group, Signal::KILL);
        // A process of another user may survive. The worker must not wait for it.
        std::process::exit(128 + Signal::KILL.as_raw());
    });
    let status = child.wait()?;
    let _ = kill_process_group(group, Signal::KILL);
    Ok(status.code().unwrap_or_else(|| 128 + status.signal().unwrap_or(0)))
}
