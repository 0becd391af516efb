//! The client of a keeper, the helper process that keeps file descriptors open across a restart. It retrieves the
//! previous process's descriptors, and deposits those of this process.

use crate::protocol::{Channel, DescriptorId, Format, Message, SOCKET_NAME};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Signal, kill_process};
use std::collections::BTreeMap;
use std::io;
use std::os::fd::{OwnedFd, RawFd};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::RecvTimeoutError;
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// How often to check whether a keeper process that runs in its own container has exited or come back.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// The file descriptors that a keeper process has kept open across a restart, by id.
pub type Descriptors = BTreeMap<DescriptorId, OwnedFd>;
type Request = (Message, oneshot::Sender<u64>);

/// Retrieves all file descriptors from the keeper process that this process's predecessor started. The keeper then
/// exits. The result is empty if there is no such keeper. This call blocks.
///
/// # Errors
/// If that keeper does not answer. It is killed then.
pub fn take_over(home: &Path, format: Format) -> io::Result<Descriptors> {
    let take = |keeper: Channel| {
        let process = keeper.check_peer()?;
        // The kill may fail, because the keeper may have exited already.
        let kill = |_: &io::Error| _ = process.map(|process| kill_process(process, Signal::KILL));
        Ok(receive_all(&keeper, Some(format)).inspect_err(kill)?.0)
    };
    let taken = Channel::connect(home).map_or_else(|_| Ok(Descriptors::new()), take);
    // Remove the socket in any case. A killed keeper leaves it behind, and an unreachable keeper exits once the socket
    // is gone.
    let _ = std::fs::remove_file(home.join(SOCKET_NAME));
    taken
}

/// The connection to a keeper, the helper process that keeps file descriptors open across a restart. A background
/// thread sends the requests in order, so callers never block. Requests fail while no keeper is running.
pub struct Link {
    /// The queue of unsent requests. It needs no bound: each descriptor causes at most two requests, and calls to the
    /// keeper time out.
    requests: mpsc::Sender<Request>,
    format: Format,
    child_id: Option<u32>,
}

impl Link {
    /// Starts a keeper as a child process. `command` must run a program that calls [`run_child`](crate::run_child). The
    /// child gets no credentials from the environment and no signals from the terminal. It inherits no unrelated
    /// descriptors either. If it inherited a pipe, the pipe's reader would not see EOF until the keeper exits.
    ///
    /// # Errors
    /// If it cannot be started.
    #[allow(unsafe_code)]
    pub fn start_child(mut command: Command, format: Format) -> io::Result<Self> {
        let (channel, other_end) = Channel::pair()?;
        command.env_clear().envs(std::env::vars_os().filter(|(name, _)| name == "LD_LIBRARY_PATH"));
        command.current_dir("/").stdin(other_end.0).stdout(Stdio::null()).stderr(Stdio::null());
        let open =
            std::fs::read_dir("/proc/self/fd")?.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
        let inherited: Vec<RawFd> = open.filter(|descriptor| *descriptor > libc::STDERR_FILENO).collect();
        // SAFETY: the closure only makes system calls that are safe after a fork. If a descriptor in `inherited` has
        // been closed, `fcntl` fails harmlessly.
        unsafe {
            command.pre_exec(move || {
                for descriptor in &inherited {
                    libc::fcntl(*descriptor, libc::F_SETFD, libc::FD_CLOEXEC);
                }
                rustix::process::setsid()?;
                Ok(())
            });
        }
        let child = command.spawn()?;
        Self::new(format, Some(child.id()), move |queue| forward_to_child(queue, &channel, child))
    }

    /// Connects to a separately started keeper process, whose socket is in `home`. Returns duplicates of the
    /// descriptors that it holds. If no keeper is running yet, returns no descriptors and connects later in the
    /// background. This call blocks.
    ///
    /// # Errors
    /// If a keeper is there but does not answer, for example because it is serving another process.
    pub fn connect(home: &Path, format: Format) -> io::Result<(Self, Descriptors)> {
        let mut keeper = Standalone { home: home.to_owned(), channel: None, holds: BTreeMap::new() };
        let taken = keeper.connect(Some(format))?;
        if keeper.channel.is_none() {
            tracing::warn!("nothing outlives this process until a keeper starts in {}", home.display());
        }
        for (id, descriptor) in &taken {
            keeper.holds.insert(*id, Message::Hold(*id, format, descriptor.try_clone()?.into()));
        }
        Ok((Self::new(format, None, move |queue| keeper.forward(&queue))?, taken))
    }

    fn new(
        format: Format,
        child_id: Option<u32>,
        forward: impl FnOnce(mpsc::Receiver<Request>) + Send + 'static,
    ) -> io::Result<Self> {
        let (requests, queue) = mpsc::channel();
        std::thread::Builder::new().name("citius-keeper".to_owned()).spawn(|| forward(queue))?;
        Ok(Self { requests, format, child_id })
    }

    /// Returns the keeper's process id, if it is a child of this process.
    pub fn child_id(&self) -> Option<u32> {
        self.child_id
    }

    /// Asks the keeper to hold a descriptor.
    pub fn hold(&self, id: DescriptorId, descriptor: OwnedFd) -> oneshot::Receiver<u64> {
        self.request(Message::Hold(id, self.format, descriptor.into()))
    }

    /// Asks the keeper to close a descriptor.
    pub fn release(&self, id: DescriptorId) -> oneshot::Receiver<u64> {
        self.request(Message::Release(id))
    }

    /// Asks the keeper how many bytes are allocated to the files that it holds, excluding the file that lists the
    /// cached blocks (the catalog).
    pub fn measure(&self) -> oneshot::Receiver<u64> {
        self.request(Message::Measure)
    }

    fn request(&self, message: Message) -> oneshot::Receiver<u64> {
        let (reply, answer) = oneshot::channel();
        drop(self.requests.send((message, reply)));
        answer
    }
}

/// Sends the queued requests to a keeper that is a child process. If the child fails or does not answer, it is killed,
/// because it would otherwise keep the memory of evicted cache blocks allocated.
fn forward_to_child(queue: mpsc::Receiver<Request>, channel: &Channel, mut child: Child) {
    for (message, reply) in queue {
        match call(channel, &message) {
            Ok(result) => drop(reply.send(result)),
            Err(error) => {
                drop(child.kill().and_then(|()| child.wait()));
                return tracing::warn!("memory will be empty after a restart, because the keeper has failed: {error}");
            }
        }
    }
}

struct Standalone {
    home: PathBuf,
    channel: Option<Channel>,
    /// The `Hold` requests for all current descriptors, which are sent again if the keeper restarts.
    holds: BTreeMap<DescriptorId, Message>,
}

impl Standalone {
    /// Connects to the keeper, and returns the descriptors that were stored with the format version `wanted`. Tells the
    /// keeper to close the rest, and sends it this process's descriptors.
    fn connect(&mut self, wanted: Option<Format>) -> io::Result<Descriptors> {
        let channel = match Channel::connect(&self.home) {
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::ConnectionRefused) => {
                return Ok(Descriptors::new());
            }
            channel => channel?,
        };
        channel.check_peer()?;
        let (taken, releases) = receive_all(&channel, wanted)?;
        releases.iter().chain(self.holds.values()).try_for_each(|request| call(&channel, request).map(drop))?;
        self.channel = Some(channel);
        Ok(taken)
    }

    fn forward(mut self, queue: &mpsc::Receiver<Request>) {
        let mut checked = Instant::now();
        loop {
            match queue.recv_timeout(CHECK_INTERVAL) {
                Ok((message, reply)) => _ = self.call(message).map(|result| reply.send(result)),
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => return,
            }
            if checked.elapsed() >= CHECK_INTERVAL {
                match self.channel.as_ref().map(is_closed) {
                    Some(true) => self.disconnect(&"it has ended"),
                    None if self.connect(None).is_ok() && self.channel.is_some() => {
                        tracing::warn!("the keeper is back")
                    }
                    _ => {}
                }
                checked = Instant::now();
            }
        }
    }

    fn call(&mut self, request: Message) -> Option<u64> {
        let result = self.channel.as_ref().map(|channel| call(channel, &request));
        match request {
            Message::Hold(id, ..) => drop(self.holds.insert(id, request)),
            Message::Release(id) => drop(self.holds.remove(&id)),
            Message::Measure | Message::Done(_) => {}
        }
        result?.inspect_err(|error| self.disconnect(error)).ok()
    }

    fn disconnect(&mut self, reason: &dyn std::fmt::Display) {
        self.channel = None;
        tracing::warn!("nothing outlives this process while its keeper is away: {reason}");
    }
}

/// Whether the keeper has closed the connection. A keeper only sends replies, so an idle socket is readable only when
/// it is closed.
fn is_closed(keeper: &Channel) -> bool {
    poll(&mut [PollFd::new(&keeper.0, PollFlags::IN)], Some(&Timespec::default())) == Ok(1)
}

/// Receives all descriptors that the keeper process holds. Returns those that were stored with the format version
/// `wanted`, and the requests that tell the keeper to close the rest.
fn receive_all(keeper: &Channel, wanted: Option<Format>) -> io::Result<(Descriptors, Vec<Message>)> {
    let mut taken = Descriptors::new();
    let mut releases = Vec::new();
    while let Some(Message::Hold(id, format, descriptor)) = keeper.receive()? {
        match Arc::into_inner(descriptor).filter(|_| Some(format) == wanted) {
            Some(descriptor) => drop(taken.insert(id, descriptor)),
            None => releases.push(Message::Release(id)),
        }
    }
    if wanted.is_some() && !releases.is_empty() {
        tracing::warn!("cannot take over from a release with another format");
    }
    Ok((taken, releases))
}

fn call(keeper: &Channel, request: &Message) -> io::Result<u64> {
    keeper.send(request)?;
    match keeper.receive()? {
        Some(Message::Done(result)) => Ok(result),
        _ => Err(io::Error::other("it has ended")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn descriptors_of_another_format_are_released() {
        let (keeper, owner) = Channel::pair().unwrap();
        let descriptor = Arc::new(OwnedFd::from(io::pipe().unwrap().0));
        for number in [1, 2] {
            keeper.send(&Message::Hold(DescriptorId(number.into()), Format(number), Arc::clone(&descriptor))).unwrap();
        }
        keeper.send(&Message::Done(0)).unwrap();
        let (taken, releases) = receive_all(&owner, Some(Format(2))).unwrap();
        assert_eq!(Vec::from_iter(taken.into_keys()), [DescriptorId(2)]);
        assert!(matches!(releases[..], [Message::Release(DescriptorId(1))]));
    }
}
