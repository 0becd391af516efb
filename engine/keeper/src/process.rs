//! The keeper process, which keeps the file descriptors of another process (its *owner*) open while the owner restarts.
//! The keeper never reads or writes these files.

use crate::protocol::{self, Channel, DescriptorId, Format, Message, SOCKET_NAME};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often the keeper checks its timeout, and that its socket file still exists in the state directory.
const CHECK_INTERVAL: Timespec = Timespec { tv_sec: 0, tv_nsec: 200_000_000 };
/// Unit of `st_blocks`.
const STAT_BLOCK_BYTES: u64 = 512;

/// Runs a keeper as a child of its *owner*, the process whose file descriptors it keeps open across a restart. Standard
/// input is a socket to the owner.
///
/// After the owner exits, the keeper waits up to `timeout` for a new owner, hands the descriptors over, and returns. It
/// does not wait if the kept files hold no data. Also returns when the keeper's socket is removed from the directory
/// `home`.
///
/// # Errors
/// If standard input is not a socket to an owner, the listening socket cannot be created, or the handover fails.
pub fn run_child(home: &Path, timeout: Duration) -> io::Result<()> {
    let owner = Channel::new(io::stdin().as_fd().try_clone_to_owned()?)?;
    let listener = Listener::bind(home)?;
    let mut held = Held::default();
    held.serve(&owner, &listener)?;
    if held.bytes() == 0 || !listener.wait_for(&listener.socket, Some(Instant::now() + timeout))? {
        return Ok(());
    }
    let next = listener.accept()?;
    drop(listener);
    held.send_to(&next)
}

/// Runs a keeper that serves a succession of *owners*: processes whose file descriptors it keeps open across their
/// restarts. It closes all descriptors after `timeout` without an owner. It returns when its socket is removed from
/// `home`, as happens when a new keeper starts.
///
/// # Errors
/// If the socket cannot be created.
pub fn run_standalone(home: &Path, timeout: Duration) -> io::Result<()> {
    // If the old socket cannot be removed, `bind` reports the error.
    drop(fs::remove_file(home.join(SOCKET_NAME)));
    let listener = Listener::bind(home)?;
    let mut held = Held::default();
    while listener.is_in_home() {
        if !listener.wait_for(&listener.socket, Some(Instant::now() + timeout))? {
            held.0.clear();
            continue;
        }
        let served = listener.accept().and_then(|owner| {
            held.send_to(&owner)?;
            owner.send(&Message::Done(0))?;
            held.serve(&owner, &listener)
        });
        if let Err(error) = served {
            tracing::warn!("the keeper has lost its owner: {error}");
        }
    }
    Ok(())
}

#[derive(Default)]
struct Held(BTreeMap<DescriptorId, (Format, Arc<OwnedFd>)>);

impl Held {
    /// Answers the requests of the owner (the process whose descriptors are kept here) until it disconnects.
    fn serve(&mut self, owner: &Channel, listener: &Listener) -> io::Result<()> {
        while listener.wait_for(&owner.0, None)? {
            let mut result = 0;
            match owner.receive()? {
                Some(Message::Hold(id, format, descriptor)) => drop(self.0.insert(id, (format, descriptor))),
                Some(Message::Release(id)) => drop(self.0.remove(&id)),
                Some(Message::Measure) => result = self.bytes(),
                Some(Message::Done(_)) | None => break,
            }
            // Ignore a failed reply, so that the remaining messages of an owner that has died are still processed.
            let _ = owner.send(&Message::Done(result));
        }
        Ok(())
    }

    fn send_to(&self, next: &Channel) -> io::Result<()> {
        next.check_peer()?;
        self.0
            .iter()
            .try_for_each(|(id, (format, descriptor))| next.send(&Message::Hold(*id, *format, Arc::clone(descriptor))))
    }

    fn bytes(&self) -> u64 {
        let files = self.0.iter().filter(|(id, _)| **id != DescriptorId::CATALOG);
        files
            .flat_map(|(_, (_, file))| rustix::fs::fstat(file))
            .map(|stat| stat.st_blocks as u64 * STAT_BLOCK_BYTES)
            .sum()
    }
}

/// The listening socket to which a restarted process connects to get its file descriptors back.
struct Listener {
    socket: OwnedFd,
    path: PathBuf,
    inode: u64,
}

impl Listener {
    fn bind(home: &Path) -> io::Result<Self> {
        let socket = protocol::listen(home)?;
        let path = home.join(SOCKET_NAME);
        Ok(Self { socket, inode: fs::metadata(&path)?.ino(), path })
    }

    fn accept(&self) -> io::Result<Channel> {
        Channel::new(rustix::net::accept(&self.socket)?)
    }

    fn is_in_home(&self) -> bool {
        fs::metadata(&self.path).is_ok_and(|metadata| metadata.ino() == self.inode)
    }

    /// Waits until `socket` is readable. Returns false at the deadline, or when the keeper's socket file is gone, so
    /// that nobody can connect any more.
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
            // If the removal fails, the next process that looks for a keeper removes the stale socket file.
            let _ = fs::remove_file(&self.path);
        }
    }
}
