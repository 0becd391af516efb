//! `citius local --background`: starts the same command again with `--detached`, and returns when that is ready.
//!
//! The new process has the standard error of its starter until it is ready, so a failed start looks as it does in the
//! foreground. From then on it holds nothing of the starter's: no terminal, and no pipe whose reader would wait for it.

use crate::args::GlobalArgs;
use crate::error::CliError;
use crate::home::Home;
use crate::local_socket::Connection;
use crate::output::print_summary;
use citius_client::raw::wire::shell_file;
use rustix::stdio::dup2_stderr;
use std::ffi::OsString;
use std::fs::File;
use std::os::fd::{AsFd, OwnedFd, RawFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitCode, Stdio};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Runs `citius local --background`.
pub(crate) fn start(global: &GlobalArgs, arguments: &[OsString]) -> Result<ExitCode, CliError> {
    let home = crate::home_dir(global)?;
    let arguments =
        arguments[1..].iter().map(|word| if word == "--background" { "--detached".as_ref() } else { &**word });
    let mut child =
        Command::new(std::env::current_exe()?).args(arguments).stdin(Stdio::null()).stdout(Stdio::null()).spawn()?;
    let Some(ready) = wait_until_ready(&mut child, &home, global.timeout)? else {
        let status = child.wait()?;
        // With a code, it has reported its error itself.
        let code =
            status.code().ok_or_else(|| CliError::failure(format!("Citius has ended at its start: {status}")))?;
        return Ok(ExitCode::from(code as u8));
    };
    let ready = ready.greeting.description;
    let home_flag = global.home.as_ref().map(|dir| format!(" --home {}", shell_file(dir))).unwrap_or_default();
    let summary = format!(
        "citius is ready as process {}, and logs to {}\n  citius{home_flag} ui\n  citius{home_flag} stop",
        ready.pid,
        ready.log.as_deref().unwrap_or_default()
    );
    print_summary(global, &ready, &summary).map(|()| ExitCode::SUCCESS)
}

/// Waits for a child that runs `citius local --detached`. Returns `None` if it ends instead.
pub(crate) fn wait_until_ready(
    child: &mut Child,
    home: &Path,
    timeout: Duration,
) -> Result<Option<Connection>, CliError> {
    while child.try_wait()?.is_none() {
        // If the home is unusable or has another process, the child ends and says so.
        match Connection::open(home, timeout) {
            Ok(Some(ready)) if ready.greeting.description.pid == child.id() => return Ok(Some(ready)),
            _ => std::thread::sleep(POLL_INTERVAL),
        }
    }
    Ok(None)
}

/// Leaves the starter's session, and closes the descriptors that it has passed on. The process must not have opened
/// any of its own yet.
pub(super) fn detach() -> Result<(), CliError> {
    rustix::process::setsid().map_err(|error| CliError::failure(format!("cannot leave the terminal: {error}")))?;
    let names = std::fs::read_dir("/proc/self/fd")?.flatten().map(|entry| entry.file_name());
    let open: Vec<RawFd> = names.filter_map(|name| name.to_str()?.parse().ok()).collect();
    for descriptor in open.into_iter().filter(|descriptor| *descriptor > 2) {
        // That of the listing is closed already.
        let _ = nix::unistd::close(descriptor);
    }
    Ok(())
}

/// Makes a file in the home the standard error, which helper processes then inherit. If this is dropped before
/// [`Log::keep`], the starter's is used again, for the error of the start.
pub(super) struct Log {
    path: PathBuf,
    of_starter: Option<OwnedFd>,
}

impl Log {
    pub(super) fn open(home: &Home) -> Result<Self, CliError> {
        let path = home.state().join("local.log");
        let file = File::options().append(true).create(true).mode(0o600).open(&path);
        let file = file.map_err(|error| CliError::failure(format!("cannot write {}: {error}", path.display())))?;
        let of_starter = Some(std::io::stderr().as_fd().try_clone_to_owned()?);
        dup2_stderr(file).map_err(std::io::Error::from)?;
        Ok(Self { path, of_starter })
    }

    /// Returns the path of the log.
    pub(super) fn keep(mut self) -> String {
        self.of_starter = None;
        self.path.display().to_string()
    }
}

impl Drop for Log {
    fn drop(&mut self) {
        if let Some(of_starter) = self.of_starter.take() {
            let _ = dup2_stderr(of_starter);
        }
    }
}
