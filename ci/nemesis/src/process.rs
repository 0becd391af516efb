//! A child process that makes system calls on a FUSE mount on behalf of the test harness.
//!
//! Threads of the harness would not work. They would share their `fcntl` locks. Any program that the harness starts
//! would inherit their open files and close them, which the mount would see. And a thread in a hung call cannot be
//! killed.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::Result;
use rustix::fs::{FlockOperation, fcntl_lock, flock};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, kill_process_group};
use serde::{Deserialize, Serialize};

/// The command-line argument that makes this binary act as the child process, by running [`serve_system_calls`].
pub const SERVE_ARGUMENT: &str = "--serve-system-calls";
/// The size of a read. It exceeds every file of the workload, so one read returns a whole file.
const READ_BYTES: usize = 128 << 10;

/// A system call for the process to make. The process has at most one open file, to which the calls without a path
/// refer.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum SystemCall {
    MakeDirectory(PathBuf),
    Open(PathBuf, OpenMode),
    Lock(LockKind, LockMode),
    /// Reads from the start of the file.
    Read,
    /// Writes at the start of the file, or at its end if it was opened for appending.
    Write(String),
    Sync,
    Close,
    /// Runs a shell script in a directory, and returns its output.
    Run(PathBuf, String),
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum OpenMode {
    Read,
    Update,
    /// Opens the file for appending, and creates it if it is missing.
    Append,
    CreateExclusively,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum LockKind {
    Flock,
    Fcntl,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum LockMode {
    Shared,
    Exclusive,
    Unlocked,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Failure {
    Errno(i32),
    /// The error output of a script, or the message of an error that has no errno.
    Other(String),
    /// The call has not returned in time, and its process was killed.
    Hung,
}

pub(crate) type Answer = Result<String, Failure>;

pub(crate) struct Process {
    /// The process, or `None` after it was killed because a call hung.
    child: Option<Child>,
    socket: BufReader<UnixStream>,
}

impl Process {
    /// Starts a process whose calls count as hung after `timeout`.
    pub(crate) fn start(timeout: Duration) -> Result<Self> {
        let (socket, other_end) = UnixStream::pair()?;
        socket.set_read_timeout(Some(timeout))?;
        let mut command = Command::new("/proc/self/exe");
        command.arg(SERVE_ARGUMENT).env_clear().envs(std::env::var_os("PATH").map(|path| ("PATH", path)));
        command.stdin(OwnedFd::from(other_end.try_clone()?)).stdout(OwnedFd::from(other_end));
        Ok(Self { child: Some(command.process_group(0).spawn()?), socket: BufReader::new(socket) })
    }

    pub(crate) fn call(&mut self, call: &SystemCall) -> Answer {
        let Some(pid) = self.child.as_ref().map(Pid::from_child) else { return Err(Failure::Hung) };
        let mut line = String::new();
        match send(self.socket.get_mut(), call).and_then(|()| self.socket.read_line(&mut line)) {
            Ok(_) => serde_json::from_str(&line).expect("the process answers each call"),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                // Do not wait for the killed process, which may be unable to exit until its mount is gone.
                let _ = kill_process_group(pid, Signal::KILL);
                self.child = None;
                Err(Failure::Hung)
            }
            Err(error) => panic!("cannot reach the process {pid:?}: {error}"),
        }
    }
}

impl Drop for Process {
    /// Kills the process and waits for it. The caller must have made the process close its open file first. Otherwise
    /// the exit would close that file, and could block on the mount.
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

impl Failure {
    pub(crate) fn is(&self, errno: Errno) -> bool {
        *self == Self::Errno(errno.raw_os_error())
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        error.raw_os_error().map_or_else(|| Self::Other(error.to_string()), Self::Errno)
    }
}

impl std::error::Error for Failure {}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Errno(number) => io::Error::from_raw_os_error(*number).fmt(f),
            Self::Other(message) => f.write_str(message),
            Self::Hung => f.write_str("no answer"),
        }
    }
}

/// Makes the system calls that arrive on standard input, and answers each on standard output.
///
/// # Errors
/// If the nemesis at the other end has gone.
pub fn serve_system_calls() -> Result<()> {
    let mut file = None;
    for line in io::stdin().lines() {
        let answer: Answer = execute(serde_json::from_str(&line?)?, &mut file).map_err(Failure::from);
        send(&mut io::stdout(), &answer)?;
    }
    Ok(())
}

fn send(to: &mut impl Write, message: &impl Serialize) -> io::Result<()> {
    to.write_all((serde_json::to_string(message)? + "\n").as_bytes())
}

fn execute(call: SystemCall, file: &mut Option<File>) -> io::Result<String> {
    let open_file = file.as_ref().ok_or(Errno::BADF);
    match call {
        SystemCall::MakeDirectory(path) => fs::create_dir(path)?,
        SystemCall::Open(path, mode) => {
            let mut options = File::options();
            match mode {
                OpenMode::Read => options.read(true),
                OpenMode::Update => options.read(true).write(true),
                OpenMode::Append => options.append(true).create(true),
                OpenMode::CreateExclusively => options.write(true).create_new(true),
            };
            *file = Some(options.open(path)?);
        }
        SystemCall::Lock(kind, mode) => {
            let operation = match mode {
                LockMode::Shared => FlockOperation::LockShared,
                LockMode::Exclusive => FlockOperation::LockExclusive,
                LockMode::Unlocked => FlockOperation::Unlock,
            };
            match kind {
                LockKind::Flock => flock(open_file?, operation)?,
                LockKind::Fcntl => fcntl_lock(open_file?, operation)?,
            }
        }
        SystemCall::Read => {
            let mut bytes = vec![0; READ_BYTES];
            let count = open_file?.read_at(&mut bytes, 0)?;
            return Ok(String::from_utf8_lossy(&bytes[..count]).into_owned());
        }
        // Offset 0 also works for appends: on Linux, `pwrite` ignores its offset if the file was opened for appending.
        SystemCall::Write(text) => open_file?.write_all_at(text.as_bytes(), 0)?,
        SystemCall::Sync => open_file?.sync_all()?,
        // Close explicitly, because dropping the file would hide the result.
        SystemCall::Close => nix::unistd::close(file.take().ok_or(Errno::BADF)?)?,
        SystemCall::Run(directory, script) => {
            let output = Command::new("sh").args(["-ec", &script]).current_dir(directory).output()?;
            if !output.status.success() {
                let message = String::from_utf8_lossy(&output.stderr);
                return Err(io::Error::other(format!("{}: {}", output.status, message.trim())));
            }
            return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
        }
    }
    Ok(String::new())
}
