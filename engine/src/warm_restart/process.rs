//! The keeper process. It holds descriptors, and never looks at their content.

use super::protocol::{self, Channel, MemfdId, Message, SOCKET_NAME};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// How often the keeper looks at the clock, and checks that its socket is still in the home.
const CHECK_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 200_000_000 };
/// Unit of `st_blocks`.
const STAT_BLOCK_BYTES: u64 = 512;

/// Runs a keeper for the worker at the other end of standard input. Returns when the next worker has taken the memory, when
/// none has come within `timeout` after the end of the first, or when the keeper's socket is removed from `home`.
///
/// # Errors
/// If standard input is not a worker, or the socket cannot be created.
pub fn run_keeper(home: &Path, timeout: Duration) -> io::Result<()> {
    let worker = Channel::new(io::stdin().as_fd().try_clone_to_owned()?)?;
    let listener = Listener::bind(home)?;
    let mut memfds = BTreeMap::new();
    while listener.wait_for(&worker.0, None)? {
        let mut result = 0;
        match worker.receive()? {
            Some(Message::Hold(id, memfd)) => drop(memfds.insert(id, File::from(memfd))),
            Some(Message::Release(id)) => drop(memfds.remove(&id)),
            Some(Message::Measure) => result = block_bytes(&memfds),
            Some(Message::Done(_)) | None => break,
        }
        // If the worker has died, its remaining messages are still read.
        let _ = worker.send(&Message::Done(result));
    }
    let deadline = Instant::now() + timeout;
    if block_bytes(&memfds) == 0 || !listener.wait_for(&listener.socket, Some(deadline))? {
        return Ok(());
    }
    let next = Channel::new(rustix::net::accept(&listener.socket)?)?;
    drop(listener);
    next.check_peer()?;
    memfds.into_iter().try_for_each(|(id, memfd)| next.send(&Message::Hold(id, memfd.into())))
}

fn block_bytes(memfds: &BTreeMap<MemfdId, File>) -> u64 {
    let blocks = memfds.iter().filter(|(id, _)| **id != MemfdId::CATALOG);
    blocks.flat_map(|(_, memfd)| memfd.metadata()).map(|metadata| metadata.blocks() * STAT_BLOCK_BYTES).sum()
}

/// The socket at which the next worker finds the keeper.
struct Listener {
    socket: OwnedFd,
    path: PathBuf,
    inode: u64,
}

impl Listener {
    fn bind(home: &Path) -> io::Result<Self> {
        let (socket, path) = (protocol::listen(home)?, home.join(SOCKET_NAME));
        Ok(Self { socket, inode: fs::metadata(&path)?.ino(), path })
    }

    fn is_in_home(&self) -> bool {
        fs::metadata(&self.path).is_ok_and(|metadata| metadata.ino() == self.inode)
    }

    /// Waits until `socket` is readable. Returns false at the deadline, or when no worker can find this keeper any more.
    fn wait_for(&self, socket: &OwnedFd, deadline: Option<Instant>) -> io::Result<bool> {
        let wait = || poll(&mut [PollFd::new(socket, PollFlags::IN)], Some(&CHECK_INTERVAL));
        while rustix::io::retry_on_intr(wait)? == 0 {
            if !self.is_in_home() || deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                return Ok(false);
            }
        }
        Ok(true)
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if self.is_in_home() {
            // A socket that stays is removed by the next worker.
            let _ = fs::remove_file(&self.path);
        }
    }
}
