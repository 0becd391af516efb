//! Runs a command that prints credentials.
//!
//! The command's arguments and output may contain secrets, so neither appears in a log or an error.

use std::{io, process::Stdio, time::Duration};

use rustix::process::{Pid, Signal, kill_process_group};
use tokio::{
    io::AsyncReadExt,
    process::{Child, Command},
};

/// Time after which the command and its children are killed.
const PROCESS_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum size of the command's output. Credentials with a session token take a few kilobytes.
const OUTPUT_BYTES_MAX: usize = 64 << 10;

/// Runs a program, which is the first of `words`, without a shell or input. Returns its output if it succeeds.
pub(crate) async fn run(words: &[&str]) -> Result<Vec<u8>, String> {
    tokio::time::timeout(PROCESS_TIMEOUT, output_of(words))
        .await
        .map_err(|_| format!("the command did not end within {} s", PROCESS_TIMEOUT.as_secs()))?
        .map_err(|error| format!("the command failed: {error}"))
}

async fn output_of(words: &[&str]) -> io::Result<Vec<u8>> {
    let (program, arguments) = words.split_first().ok_or(io::ErrorKind::NotFound)?;
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).process_group(0);
    let mut group = ProcessGroup(command.spawn()?);
    let stdout = group.0.stdout.take().expect("the output is piped");
    let mut output = Vec::new();
    if stdout.take(OUTPUT_BYTES_MAX as u64 + 1).read_to_end(&mut output).await? > OUTPUT_BYTES_MAX {
        return Err(io::Error::other(format!("it printed more than {OUTPUT_BYTES_MAX} bytes")));
    }
    let status = group.0.wait().await?;
    if status.success() { Ok(output) } else { Err(io::Error::other(status.to_string())) }
}

/// A guard that kills a running command and its children when it is dropped.
struct ProcessGroup(Child);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // `id()` returns `None` once the child is reaped, so this never kills a process that has reused the pid.
        if let Some(leader) = self.0.id().and_then(|id| Pid::from_raw(id.cast_signed())) {
            let _ = kill_process_group(leader, Signal::KILL);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::{fs::File, io::Read};

    use super::*;

    #[tokio::test]
    async fn errors_show_neither_arguments_nor_output() {
        let error = run(&["sh", "-c", "echo hidden; echo hidden >&2; exit 3"]).await.unwrap_err();
        assert!(error.contains("exit status: 3") && !error.contains("hidden"), "{error}");
        let error = run(&["TOKEN=hidden", "keys"]).await.unwrap_err();
        assert!(error.contains("No such file") && !error.contains("hidden"), "{error}");
    }

    #[tokio::test]
    async fn output_is_bounded() {
        let padded = async |bytes: usize| run(&["printf", &format!("%{bytes}s"), "x"]).await;
        assert_eq!(padded(OUTPUT_BYTES_MAX).await.unwrap().len(), OUTPUT_BYTES_MAX);
        assert!(padded(OUTPUT_BYTES_MAX + 1).await.unwrap_err().contains("more than"));
    }

    /// The command starts a child that holds a named pipe open, and writes to it unless it is killed. The timeout
    /// cannot fire before that child starts: a blocking task waits for it to open the pipe, and tokio's paused clock
    /// does not advance meanwhile.
    #[tokio::test(start_paused = true)]
    async fn hanging_command_is_killed_with_its_children() {
        let folder = tempfile::tempdir().unwrap();
        let pipe = folder.path().join("pipe");
        rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, rustix::fs::Mode::RWXU).unwrap();
        let script = format!("(sleep 30; echo alive) > {} & wait", pipe.display());
        let opened = tokio::task::spawn_blocking(|| File::open(pipe).unwrap());
        assert!(run(&["sh", "-c", &script]).await.unwrap_err().contains("did not end within 60 s"));
        assert_eq!(opened.await.unwrap().read(&mut [0; 8]).unwrap(), 0);
    }
}
