//! Local processes. Their output is read while they run, so a full pipe never stops them.

use crate::failed;
use crate::launch::Launch;
use crate::sandbox::{hand_over, sandbox_words};
use citius_client::{Error, Status, Token};
use citius_wire::{ADMIN_USER, CLIENT_USER};
use std::io::{self, PipeReader, Read};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::{Duration, Instant};

/// How often a silent process is checked for cancellation and its time limit.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);
/// How often output is waited for after the exit: a daemon that has left the process group may keep the pipe open. It
/// is a count and not a time, so that a worker that stalls loses no output.
const DRAIN_ROUNDS: usize = 40;
/// The time limit of a query with `yarn` or `kubectl`.
const QUERY_TIMEOUT: Duration = Duration::from_secs(120);
/// Bytes that are kept of the answer to a query.
const ANSWER_BYTES_MAX: usize = 1 << 20;
const CHUNK_BYTES: usize = 64 << 10;
/// All that a command inherits from its worker, whose environment may hold the keys of under-stores.
const INHERITED: [&str; 9] = [
    "CITIUS_TLS",
    "PATH",
    "LANG",
    "JAVA_HOME",
    "SPARK_HOME",
    "SPARK_CONF_DIR",
    "HADOOP_HOME",
    "HADOOP_CONF_DIR",
    "YARN_CONF_DIR",
];

impl Launch<'_> {
    /// Runs code of the record's author in an empty working directory. That of an administrator gets the client token
    /// while that is a superuser's. Any other runs in a sandbox, with a token of its owner that ends with the run.
    pub(crate) fn run_user_program(&self, words: &[String]) -> Result<(), Error> {
        let client = &self.attempt.client;
        let Some(owner) = &client.config().acts_for else {
            let is_enough = client.users()?.iter().any(|user| user.name == CLIENT_USER && user.is_superuser());
            return match is_enough {
                true => self.run_with(&client.endpoint().token.for_clients(), words),
                false => self.run_as(ADMIN_USER, words),
            };
        };
        let programs = INHERITED
            .iter()
            .filter_map(std::env::var_os)
            .flat_map(|list| std::env::split_paths(&list).collect::<Vec<_>>());
        let mut private = self.host.private.clone();
        // The URI of a folder may lack its scheme.
        let paths =
            client.mounts()?.into_iter().map(|mount| PathBuf::from(citius_wire::without_file_scheme(&mount.uri)));
        private.extend(paths.filter(|path| path.is_absolute()));
        let sandbox = sandbox_words(programs, &private, self.folder.path());
        self.query(&[&sandbox[..], &["true".to_owned()]].concat()).map_err(|cause| {
            failed(format!(
                "the commands of users need bubblewrap and util-linux on the worker, and the right to make namespaces: {cause}"
            ))
        })?;
        let hint = b"citius: the command ran in a sandbox, which shows only /usr, /opt and the directories of PATH\n";
        self.run_as(owner, &[&sandbox[..], words].concat()).inspect_err(|_| self.append_log(hint))
    }

    fn run_as(&self, user: &str, words: &[String]) -> Result<(), Error> {
        let client = &self.attempt.client;
        let token = client.issue_token(user, "a run of a lineage command", Some(self.time_limit))?;
        let result = self.run_with(&token, words);
        // Otherwise it expires.
        drop(token.id().map(|id| client.revoke_token(id)));
        result
    }

    fn run_with(&self, token: &Token, words: &[String]) -> Result<(), Error> {
        let endpoint = self.attempt.client.endpoint();
        let token_file = self.write_file(".citius-client-token", &token.to_hex())?;
        if self.attempt.client.config().acts_for.is_some() {
            hand_over(self.folder.path())
                .map_err(|cause| failed(format!("cannot give the working directory to the user nobody: {cause}")))?;
        }
        let mut command = self.supervised(words);
        command.env_clear().envs(INHERITED.iter().filter_map(|name| Some((name, std::env::var_os(name)?))));
        command.env("CITIUS_MASTER", endpoint.master).env("CITIUS_TOKEN_FILE", token_file);
        command.env("HOME", self.folder.path()).current_dir(self.folder.path());
        self.run_logged(command)
    }

    /// Runs a program that the administrator has chosen, in the environment of the worker.
    pub(crate) fn run_tool(&self, words: &[String]) -> Result<(), Error> {
        self.run_logged(self.supervised(words))
    }

    /// Like [`Self::run_tool`], but returns what it prints, and works also after the time limit or a cancellation.
    pub(crate) fn query(&self, words: &[String]) -> Result<String, Error> {
        let unavailable = |reason: &str| Error::new(Status::Unavailable, format!("`{}` failed: {reason}", words[0]));
        let started = Instant::now();
        let mut answer = Vec::new();
        let code = execute(
            self.supervised(words),
            |chunk| answer.extend_from_slice(&chunk[..chunk.len().min(ANSWER_BYTES_MAX - answer.len())]),
            || if started.elapsed() < QUERY_TIMEOUT { Ok(()) } else { Err(unavailable("it does not answer")) },
        )?;
        let answer = String::from_utf8_lossy(&answer).into_owned();
        if code == 0 { Ok(answer) } else { Err(unavailable(answer.lines().last().unwrap_or_default())) }
    }

    fn run_logged(&self, command: Command) -> Result<(), Error> {
        match execute(command, |chunk| self.append_log(chunk), || self.check())? {
            0 => Ok(()),
            code => Err(failed(format!("the command exited with code {code}"))),
        }
    }

    fn supervised(&self, words: &[String]) -> Command {
        let mut command = (self.host.supervisor)();
        // In a group of its own, Ctrl-C in the worker's terminal does not kill it before it has done its work.
        command.args(words).stdin(Stdio::piped()).process_group(0);
        command
    }
}

/// Runs a supervisor until it exits, or `check` fails. Returns its exit code.
fn execute(
    command: Command,
    mut on_output: impl FnMut(&[u8]),
    check: impl Fn() -> Result<(), Error>,
) -> Result<i32, Error> {
    let os_error = |cause: io::Error| failed(format!("the worker cannot run a process: {cause}"));
    let (mut child, output) = spawn(command).map_err(os_error)?;
    let mut checked = Ok(());
    while checked.is_ok() && matches!(child.try_wait(), Ok(None)) {
        match output.recv_timeout(CHECK_INTERVAL) {
            Ok(chunk) => on_output(&chunk),
            Err(std::sync::mpsc::RecvTimeoutError::Timeout) => {}
            // The supervisor holds the pipe until it exits.
            Err(_) => break,
        }
        checked = check();
    }
    // This closes its standard input first.
    let status = child.wait().map_err(os_error)?;
    for chunk in (0..DRAIN_ROUNDS).filter_map(|_| output.recv_timeout(CHECK_INTERVAL).ok()) {
        on_output(&chunk);
    }
    checked?;
    // A service manager that stops the worker signals all its processes.
    status
        .code()
        .ok_or_else(|| Error::new(Status::Unavailable, format!("the command's supervisor ended with {status}")))
}

fn spawn(mut command: Command) -> io::Result<(Child, Receiver<Vec<u8>>)> {
    let (reader, writer) = io::pipe()?;
    // A command that runs as another user can then open /dev/stdout.
    rustix::fs::fchmod(&writer, 0o622.into())?;
    let output = read_in_background(reader)?;
    Ok((command.stdout(writer.try_clone()?).stderr(writer).spawn()?, output))
}

fn read_in_background(mut pipe: PipeReader) -> io::Result<Receiver<Vec<u8>>> {
    let (sender, receiver) = sync_channel(1);
    std::thread::Builder::new().name("citius-run-log".to_owned()).spawn(move || {
        let mut buffer = vec![0; CHUNK_BYTES];
        loop {
            match pipe.read(&mut buffer) {
                Ok(count @ 1..) if sender.send(buffer[..count].to_vec()).is_ok() => {}
                Err(cause) if cause.kind() == io::ErrorKind::Interrupted => {}
                _ => return,
            }
        }
    })?;
    Ok(receiver)
}
