//! The socket `local.sock` in a home, by which commands wait for `citius local`, keep it in use, and stop it.
//!
//! ```text
//!  command                      citius local
//!     |<------ Greeting ------------|   once it is ready; it is in use while the connection is open
//!     |------- stop --------------->|   optional
//!     |<------ Outcome -------------|   when it has stopped and unlocked its home
//!     |<------ end of stream -------|   when the process exits
//! ```
//!
//! Each message is a line. Unlike a process id in a file, a socket never leads to another process, and it can tell
//! how a stop has ended.

use crate::error::CliError;
use rustix::net::sockopt::socket_peercred;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;
use std::fs::{File, Permissions};
use std::io::{self, BufRead, BufReader, ErrorKind, Write};
use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncReadExt as _;
use tokio::sync::{Notify, watch};

const NAME: &str = "local.sock";
const STOP: &str = "stop";
/// The pause after `accept` has failed, as it does with too many open files.
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Describes a `citius local` that is ready.
#[derive(Serialize, Deserialize, Clone)]
pub(crate) struct Description {
    pub(crate) pid: u32,
    pub(crate) home: String,
    pub(crate) master: String,
    pub(crate) http: String,
    pub(crate) s3: Option<String>,
    pub(crate) log: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Greeting {
    pub(crate) description: Description,
    pub(crate) is_stopping: bool,
}

/// The exit code and the message of a failure.
type Outcome = Result<(), (u8, String)>;

#[derive(Default)]
struct Users {
    connections: HashMap<u64, Arc<UnixStream>>,
    is_stopping: bool,
}

/// The end of `citius local`.
#[derive(Default)]
pub(crate) struct LocalSocket {
    users: watch::Sender<Users>,
    stop: Arc<Notify>,
}

/// A socket that has its name in the home, until this is dropped.
pub(crate) struct Bound {
    listener: UnixListener,
    path: PathBuf,
}

impl Bound {
    /// The caller must have locked the home. Some file systems have no sockets, so this returns `None` after a failure,
    /// unless the socket `is_needed`.
    pub(crate) fn in_home(home: &Path, is_needed: bool) -> Result<Option<Self>, CliError> {
        let path = home.join(NAME);
        // A process that was killed has left it behind.
        drop(std::fs::remove_file(&path));
        let make_private = |listener| std::fs::set_permissions(&path, Permissions::from_mode(0o600)).map(|()| listener);
        match with_short_path(home, UnixListener::bind).and_then(make_private) {
            Ok(listener) => Ok(Some(Self { listener, path })),
            Err(error) if is_needed => Err(CliError::failure(format!("cannot listen on {}: {error}", path.display()))),
            Err(error) => {
                tracing::warn!(%error, "cannot listen on {}, so `citius stop` will not work", path.display());
                Ok(None)
            }
        }
    }
}

impl Drop for Bound {
    fn drop(&mut self) {
        drop(std::fs::remove_file(&self.path));
    }
}

impl LocalSocket {
    /// Answers connections until the process ends. Returns what is notified when the process must stop: by request, or
    /// after `idle_timeout` without a connection. Must be called on a tokio runtime.
    pub(crate) fn serve(
        &self,
        bound: Option<&Bound>,
        description: Description,
        idle_timeout: Option<Duration>,
    ) -> io::Result<Arc<Notify>> {
        let Some(bound) = bound else { return Ok(Arc::clone(&self.stop)) };
        let (listener, users, stop) = (bound.listener.try_clone()?, self.users.clone(), Arc::clone(&self.stop));
        std::thread::Builder::new().spawn(move || {
            for (id, accepted) in (0..).zip(listener.incoming()) {
                let (users, stop, description) = (users.clone(), Arc::clone(&stop), description.clone());
                let started = accepted.and_then(|stream| {
                    std::thread::Builder::new().spawn(move || answer(id, &Arc::new(stream), description, &users, &stop))
                });
                if started.is_err() {
                    std::thread::sleep(ACCEPT_RETRY_INTERVAL);
                }
            }
        })?;
        if let Some(timeout) = idle_timeout {
            tokio::spawn(stop_when_idle(self.users.clone(), timeout, Arc::clone(&self.stop)));
        }
        Ok(Arc::clone(&self.stop))
    }

    /// Tells later connections that the stop has begun.
    pub(crate) fn note_stop(&self) {
        self.users.send_modify(|users| users.is_stopping = true);
    }

    /// Tells all connections how the process ends.
    pub(crate) fn report(&self, result: &Result<(), CliError>) {
        let outcome: Outcome = result.as_ref().copied().map_err(|error| (error.code(), error.message().to_owned()));
        for stream in self.users.borrow().connections.values() {
            drop(send(stream, &outcome));
        }
    }
}

fn answer(id: u64, stream: &Arc<UnixStream>, description: Description, users: &watch::Sender<Users>, stop: &Notify) {
    users.send_modify(|users| {
        drop(send(stream, &Greeting { description, is_stopping: users.is_stopping }));
        users.connections.insert(id, Arc::clone(stream));
    });
    for _ in BufReader::new(&**stream).lines().map_while(Result::ok).filter(|line| line == STOP) {
        stop.notify_one();
    }
    users.send_modify(|users| drop(users.connections.remove(&id)));
}

/// The decision and the greetings take the same lock, so no command relies on a process that is about to stop.
async fn stop_when_idle(users: watch::Sender<Users>, timeout: Duration, stop: Arc<Notify>) {
    let mut changes = users.subscribe();
    loop {
        let is_quiet = tokio::time::timeout(timeout, changes.changed()).await.is_err();
        let begin_stop = |users: &mut Users| {
            users.is_stopping |= users.connections.is_empty();
            users.is_stopping
        };
        if is_quiet && users.send_if_modified(begin_stop) {
            return stop.notify_one();
        }
    }
}

/// The end of a command.
pub(crate) struct Connection {
    stream: BufReader<UnixStream>,
    pub(crate) greeting: Greeting,
}

impl Connection {
    /// Returns `None` if no `citius local` is ready in the home.
    pub(crate) fn open(home: &Path, timeout: Duration) -> Result<Option<Self>, CliError> {
        let greeted = with_short_path(home, UnixStream::connect).and_then(|stream| {
            let (owner, own) = (socket_peercred(&stream)?.uid, rustix::process::geteuid());
            if owner != own {
                return Err(io::Error::other(format!("it runs as another account, with the id {}", owner.as_raw())));
            }
            stream.set_read_timeout(Some(timeout))?;
            let mut stream = BufReader::new(stream);
            Ok(receive(&mut stream)?.map(|greeting| Self { stream, greeting }))
        });
        greeted.or_else(|error| match error.kind() {
            ErrorKind::NotFound | ErrorKind::ConnectionRefused | ErrorKind::ConnectionReset => Ok(None),
            ErrorKind::WouldBlock => {
                Err(CliError::unavailable(format!("Citius in {} does not answer within {timeout:?}", home.display())))
            }
            _ => Err(CliError::denied(format!("cannot use Citius in {}: {error}", home.display()))),
        })
    }

    /// Returns a future that keeps the process in use until that has stopped or died. Must be called on a tokio runtime.
    pub(crate) fn into_end(self) -> io::Result<impl Future<Output = ()>> {
        self.stream.get_ref().set_nonblocking(true)?;
        let mut stream = tokio::net::UnixStream::from_std(self.stream.into_inner())?;
        // After the greeting, the process sends only its outcome.
        Ok(async move { drop(stream.read_u8().await) })
    }

    /// Stops the process, waits for its exit, and returns its result.
    pub(crate) fn stop(mut self) -> Result<(), CliError> {
        self.stream.get_ref().set_read_timeout(None)?;
        // It may have ended by itself, and its outcome tells how.
        drop(writeln!(self.stream.get_ref(), "{STOP}"));
        let outcome: Option<Outcome> = receive(&mut self.stream).unwrap_or_default();
        drop(io::copy(&mut self.stream, &mut io::sink()));
        let killed = "Citius has ended before its stop was complete: start it in this home again, which sends the rest";
        outcome.ok_or_else(|| CliError::unavailable(killed))?.map_err(|(code, text)| CliError::with_code(code, text))
    }
}

/// Calls `action` with a path of the socket that is short enough for an address, however long that of the home is.
fn with_short_path<T>(home: &Path, action: impl FnOnce(String) -> io::Result<T>) -> io::Result<T> {
    let home = File::open(home)?;
    action(format!("/proc/self/fd/{}/{NAME}", home.as_raw_fd()))
}

fn send(mut stream: &UnixStream, message: &impl Serialize) -> io::Result<()> {
    stream.write_all((serde_json::to_string(message)? + "\n").as_bytes())
}

fn receive<T: serde::de::DeserializeOwned>(stream: &mut impl BufRead) -> io::Result<Option<T>> {
    stream.lines().next().map(|line| Ok(serde_json::from_str(&line?)?)).transpose()
}
