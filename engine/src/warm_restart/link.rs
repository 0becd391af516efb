//! A worker's side of the protocol: takes the memfds of the previous keeper, starts a new one, and sends it requests.
//!
//! A keeper that fails or does not answer is killed, because evicted memory would otherwise stay allocated.

use super::protocol::{Channel, MemfdId, Message, SOCKET_NAME};
use rustix::process::{Signal, kill_process};
use std::collections::BTreeMap;
use std::io;
use std::os::fd::{OwnedFd, RawFd};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

/// Takes all memfds from the keeper of a home, which ends then. Empty if there is no keeper.
pub(super) fn take_memfds(home: &Path) -> io::Result<BTreeMap<MemfdId, OwnedFd>> {
    let connected = Channel::connect(home);
    let taken = connected.map_or_else(|_| Ok(BTreeMap::new()), |keeper| receive_memfds(&keeper));
    // A keeper that was killed leaves its socket behind, and one that could not be reached ends without it.
    let _ = std::fs::remove_file(home.join(SOCKET_NAME));
    taken
}

fn receive_memfds(keeper: &Channel) -> io::Result<BTreeMap<MemfdId, OwnedFd>> {
    let process = keeper.check_peer()?;
    let kill = |_: &io::Error| {
        // It may have ended by itself.
        let _ = process.map(|process| kill_process(process, Signal::KILL));
    };
    let mut memfds = BTreeMap::new();
    while let Some(Message::Hold(id, memfd)) = keeper.receive().inspect_err(kill)? {
        memfds.insert(id, memfd);
    }
    Ok(memfds)
}

/// The connection to a keeper that this process has started.
pub(super) struct Link {
    channel: Channel,
    child: Child,
}

impl Link {
    /// Starts a keeper. It gets no credentials from the environment, no signals from the terminal, and no descriptor that
    /// somebody may wait for.
    #[allow(unsafe_code)]
    pub(super) fn start(mut command: Command) -> io::Result<Self> {
        let (channel, other_end) = Channel::pair()?;
        command.env_clear().envs(std::env::vars_os().filter(|(name, _)| name == "LD_LIBRARY_PATH"));
        command.current_dir("/").stdin(other_end.0).stdout(Stdio::null()).stderr(Stdio::null());
        let open =
            std::fs::read_dir("/proc/self/fd")?.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
        let inherited: Vec<RawFd> = open.filter(|descriptor| *descriptor > libc::STDERR_FILENO).collect();
        // SAFETY: the closure only makes system calls that are safe after a fork. They do nothing to a closed descriptor.
        unsafe {
            command.pre_exec(move || {
                for descriptor in &inherited {
                    libc::fcntl(*descriptor, libc::F_SETFD, libc::FD_CLOEXEC);
                }
                rustix::process::setsid()?;
                Ok(())
            });
        }
        Ok(Self { channel, child: command.spawn()? })
    }

    pub(super) fn process_id(&self) -> u32 {
        self.child.id()
    }

    /// Sends a request and waits for its result. After an error the keeper has ended, and holds nothing.
    pub(super) fn call(&mut self, request: &Message) -> io::Result<u64> {
        let error = match self.channel.send(request).and_then(|()| self.channel.receive()) {
            Ok(Some(Message::Done(result))) => return Ok(result),
            Ok(_) => io::Error::other("it has ended"),
            Err(error) => error,
        };
        self.child.kill()?;
        self.child.wait()?;
        Err(error)
    }
}
