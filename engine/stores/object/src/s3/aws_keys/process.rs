//! Runs the `credential_process` of an AWS profile.
//!
//! The command's arguments and output may contain secrets, so neither may appear in a log or an error. The `reqsign`
//! library would leak both. So this module runs the command itself, uses `reqsign` only to parse the output, and
//! discards its error messages.

use std::{fmt, io, process::Stdio, time::Duration};

use reqsign_aws_v4::{Credential, ProcessCredentialProvider};
use reqsign_core::{CommandExecute, CommandOutput, Context, ProvideCredential, SigningCredential, time::Timestamp};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::{
    io::AsyncReadExt,
    process::{Child, Command},
};
use zeroize::Zeroizing;

use crate::s3::profile::Profile;
use citius_understore::Secret;

/// Time after which the command and its children are killed.
const PROCESS_TIMEOUT: Duration = Duration::from_secs(60);
/// The maximum size of the command's output. Credentials with a session token take a few kilobytes.
const OUTPUT_BYTES_MAX: usize = 64 << 10;

/// A command that prints access keys.
pub(in crate::s3) struct Process {
    pub(super) profile: String,
    program: Secret,
    arguments: Vec<Secret>,
}

impl Process {
    /// Splits the command into words as the AWS CLI does: shell quoting applies, but nothing is expanded. Fails if the
    /// profile's file is not trusted to run commands.
    pub(super) fn new(profile: &Profile, command: &str) -> Result<Self, String> {
        if !profile.can_run_commands {
            return Err(
                "credential_process is not run if aws_config_file or aws_shared_credentials_file is set; move \
                        the profile to ~/.aws/config, or start the servers with AWS_CONFIG_FILE"
                    .to_owned(),
            );
        }
        let mut words = shlex::split(command).unwrap_or_default().into_iter().map(Secret::new);
        let program = words.next().ok_or("credential_process is not a command; check its quotes")?;
        Ok(Self { profile: profile.name.clone(), program, arguments: words.collect() })
    }

    pub(super) async fn keys(&self) -> Result<Credential, String> {
        let output = tokio::time::timeout(PROCESS_TIMEOUT, self.run())
            .await
            .map_err(|_| format!("credential_process did not end within {} s", PROCESS_TIMEOUT.as_secs()))?
            .map_err(|error| format!("credential_process failed: {error}"))?;
        let context = Context::new().with_command_execute(output);
        match ProcessCredentialProvider::new().with_command("credential_process").provide_credential(&context).await {
            Ok(Some(keys)) if keys.is_valid_at(Timestamp::now()) => Ok(keys),
            Ok(Some(_)) => Err("credential_process printed keys that are empty or have expired".to_owned()),
            _ => {
                Err("credential_process did not print JSON with Version 1, AccessKeyId and SecretAccessKey".to_owned())
            }
        }
    }

    async fn run(&self) -> io::Result<Output> {
        let mut command = Command::new(self.program.expose());
        command.args(self.arguments.iter().map(Secret::expose));
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).process_group(0);
        let mut group = ProcessGroup(command.spawn()?);
        let stdout = group.0.stdout.take().expect("the output is piped");
        let mut output = Zeroizing::new(Vec::new());
        if stdout.take(OUTPUT_BYTES_MAX as u64 + 1).read_to_end(&mut output).await? > OUTPUT_BYTES_MAX {
            return Err(io::Error::other(format!("it printed more than {OUTPUT_BYTES_MAX} bytes")));
        }
        let status = group.0.wait().await?;
        if status.success() { Ok(Output(output)) } else { Err(io::Error::other(status.to_string())) }
    }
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

/// The output of a command that has succeeded.
struct Output(Zeroizing<Vec<u8>>);

impl fmt::Debug for Output {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Output").finish_non_exhaustive()
    }
}

impl CommandExecute for Output {
    async fn command_execute(&self, _: &str, _: &[&str]) -> reqsign_core::Result<CommandOutput> {
        Ok(CommandOutput { status: 0, stdout: self.0.to_vec(), stderr: Vec::new() })
    }
}

#[cfg(test)]
mod tests {
    use std::{fs::File, io::Read};

    use super::*;

    const KEYS: &str = r#""Version": 1, "AccessKeyId": "hidden", "SecretAccessKey": "hidden""#;

    async fn keys(command: &str) -> Result<Credential, String> {
        let profile = Profile { name: "p".into(), credentials: "".into(), config: "".into(), can_run_commands: true };
        Process::new(&profile, command)?.keys().await
    }

    #[tokio::test]
    async fn errors_show_neither_arguments_nor_output() {
        for (command, expected) in [
            ("sh -c 'echo hidden; echo hidden >&2; exit 3'", "exit status: 3"),
            (r#"echo '{"Version": "hidden"}'"#, "did not print JSON"),
            (&format!(r#"echo '{{{KEYS}, "Expiration": "2020-01-01T00:00:00Z"}}'"#), "have expired"),
            ("TOKEN=hidden keys", "No such file"),
            ("echo 'hidden", "quotes"),
        ] {
            let error = keys(command).await.unwrap_err();
            assert!(error.contains(expected) && !error.contains("hidden"), "{error}");
        }
    }

    #[tokio::test]
    async fn output_is_bounded() {
        let padded = |bytes: usize| format!("printf %{bytes}s '{{{KEYS}}}'");
        assert_eq!(keys(&padded(OUTPUT_BYTES_MAX)).await.unwrap().access_key_id, "hidden");
        assert!(keys(&padded(OUTPUT_BYTES_MAX + 1)).await.unwrap_err().contains("more than"));
    }

    /// The command starts a child that holds a named pipe open, and writes to it unless it is killed. The timeout
    /// cannot fire before that child starts: a blocking task waits for it to open the pipe, and tokio's paused clock
    /// does not advance meanwhile.
    #[tokio::test(start_paused = true)]
    async fn hanging_command_is_killed_with_its_children() {
        let folder = tempfile::tempdir().unwrap();
        let pipe = folder.path().join("pipe");
        rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, rustix::fs::Mode::RWXU).unwrap();
        let command = format!("sh -c '(sleep 30; echo alive) > {} & wait'", pipe.display());
        let opened = tokio::task::spawn_blocking(|| File::open(pipe).unwrap());
        assert!(keys(&command).await.unwrap_err().contains("did not end within 60 s"));
        assert_eq!(opened.await.unwrap().read(&mut [0; 8]).unwrap(), 0);
    }
}
