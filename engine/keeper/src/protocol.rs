//! Messages between an owner and a keeper, over Unix sockets of type `SOCK_SEQPACKET`.
//!
//! ```text
//!  0          4        8          16
//!  | format   | kind   | number   |     little endian; `Hold` has a descriptor attached
//! ```
//!
//! A keeper answers each request of its owner with `Done`. To the next owner it first sends a `Hold` for each
//! descriptor. A child then closes the connection, and a standalone keeper sends `Done`. That one outlives upgrades, so
//! these bytes must never change.

use rustix::fs::{Mode, OFlags};
use rustix::io::retry_on_intr;
use rustix::net::sockopt::{Timeout, set_socket_timeout};
use rustix::net::{
    self, AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, SocketAddrUnix, SocketFlags, SocketType,
};
use rustix::process::{Pid, geteuid};
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

/// Name of the keeper's socket in the home.
pub(crate) const SOCKET_NAME: &str = "keeper.sock";
/// A peer that is silent for this long is given up.
const PEER_TIMEOUT: Duration = Duration::from_secs(3);
const MESSAGE_BYTES: usize = 16;

/// Names a descriptor for as long as it is kept, also from one owner to the next.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DescriptorId(pub u64);

impl DescriptorId {
    /// Describes the others, and is not worth keeping without them.
    pub const CATALOG: Self = Self(0);
}

/// The version of what an owner keeps. It gets back only descriptors of its own format.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Format(pub u32);

pub(crate) enum Message {
    Hold(DescriptorId, Format, Arc<OwnedFd>),
    Release(DescriptorId),
    /// Asks for the allocated bytes of the files that are held.
    Measure,
    /// With the result of `Measure`, otherwise 0.
    Done(u64),
}

/// One end of a connection.
pub(crate) struct Channel(pub(crate) OwnedFd);

impl Channel {
    pub(crate) fn new(socket: OwnedFd) -> io::Result<Self> {
        set_socket_timeout(&socket, Timeout::Recv, Some(PEER_TIMEOUT))?;
        set_socket_timeout(&socket, Timeout::Send, Some(PEER_TIMEOUT))?;
        Ok(Self(socket))
    }

    pub(crate) fn pair() -> io::Result<(Self, Self)> {
        let (one, other) = net::socketpair(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?;
        Ok((Self::new(one)?, Self::new(other)?))
    }

    pub(crate) fn connect(home: &Path) -> io::Result<Self> {
        let channel = Self::new(new_socket()?)?;
        with_address(home, |address| net::connect(&channel.0, address))?;
        Ok(channel)
    }

    /// The process at the other end; `None` if it is in another PID namespace.
    ///
    /// # Errors
    /// If it belongs to another user.
    #[allow(unsafe_code)]
    pub(crate) fn check_peer(&self) -> io::Result<Option<Pid>> {
        // The type of rustix cannot hold the process id 0.
        let mut peer = libc::ucred { pid: 0, uid: 0, gid: 0 };
        let socket = self.0.as_raw_fd();
        let mut bytes = size_of_val(&peer) as libc::socklen_t;
        // SAFETY: the kernel writes at most `bytes` bytes to `peer`, for which all bit patterns are valid.
        let result = unsafe {
            libc::getsockopt(socket, libc::SOL_SOCKET, libc::SO_PEERCRED, (&raw mut peer).cast(), &mut bytes)
        };
        if result != 0 {
            return Err(io::Error::last_os_error());
        }
        if peer.uid != geteuid().as_raw() {
            return Err(io::Error::other("it belongs to another user"));
        }
        Ok(Pid::from_raw(peer.pid))
    }

    pub(crate) fn send(&self, message: &Message) -> io::Result<()> {
        let (format, kind, number, descriptor) = match message {
            Message::Hold(id, format, descriptor) => (format.0, 1_u32, id.0, Some(descriptor.as_fd())),
            Message::Release(id) => (0, 2, id.0, None),
            Message::Measure => (0, 3, 0, None),
            Message::Done(bytes) => (0, 4, *bytes, None),
        };
        let bytes = (u128::from(format) | u128::from(kind) << 32 | u128::from(number) << 64).to_le_bytes();
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = SendAncillaryBuffer::new(&mut space);
        if descriptor.is_some() {
            control.push(SendAncillaryMessage::ScmRights(descriptor.as_slice()));
        }
        retry_on_intr(|| net::sendmsg(&self.0, &[IoSlice::new(&bytes)], &mut control, SendFlags::NOSIGNAL))?;
        Ok(())
    }

    /// The next message; `None` when the peer has closed the connection.
    pub(crate) fn receive(&self) -> io::Result<Option<Message>> {
        let mut bytes = [0; MESSAGE_BYTES];
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let receive =
            || net::recvmsg(&self.0, &mut [IoSliceMut::new(&mut bytes)], &mut control, RecvFlags::CMSG_CLOEXEC);
        match retry_on_intr(receive).map(|received| received.bytes) {
            // A reset means that the peer has died with an unread message.
            Ok(0) | Err(rustix::io::Errno::CONNRESET) => return Ok(None),
            Ok(_) => {}
            Err(rustix::io::Errno::AGAIN) => return Err(io::Error::other("it does not answer")),
            Err(error) => return Err(error.into()),
        }
        let descriptor = control.drain().find_map(|attached| match attached {
            RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
            _ => None,
        });
        let bits = u128::from_le_bytes(bytes);
        let number = (bits >> 64) as u64;
        Ok(Some(match ((bits >> 32) as u32, descriptor) {
            (1, Some(descriptor)) => Message::Hold(DescriptorId(number), Format(bits as u32), descriptor.into()),
            (1, None) => return Err(io::Error::other("too many files are open: raise `ulimit -n`")),
            (2, None) => Message::Release(DescriptorId(number)),
            (3, None) => Message::Measure,
            (4, None) => Message::Done(number),
            _ => return Err(io::Error::other("it has sent an unknown message")),
        }))
    }
}

/// Creates the keeper's socket in a home.
pub(crate) fn listen(home: &Path) -> io::Result<OwnedFd> {
    let socket = new_socket()?;
    with_address(home, |address| net::bind(&socket, address))?;
    net::listen(&socket, 1)?;
    Ok(socket)
}

fn new_socket() -> io::Result<OwnedFd> {
    Ok(net::socket_with(AddressFamily::UNIX, SocketType::SEQPACKET, SocketFlags::CLOEXEC, None)?)
}

/// The path of a home may be too long for a socket address, so the address goes through a descriptor of it.
fn with_address(home: &Path, call: impl FnOnce(&SocketAddrUnix) -> rustix::io::Result<()>) -> io::Result<()> {
    let dir = rustix::fs::open(home, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    Ok(call(&SocketAddrUnix::new(format!("/proc/self/fd/{}/{SOCKET_NAME}", dir.as_raw_fd()))?)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_message_is_read_and_an_unknown_one_is_refused() {
        let (one, other) = Channel::pair().unwrap();
        let mut golden = [3, 0, 0, 0, 2, 0, 0, 0, 7, 1, 0, 0, 0, 0, 0, 0];
        rustix::io::write(&one.0, &golden).unwrap();
        assert!(matches!(other.receive(), Ok(Some(Message::Release(DescriptorId(263))))));
        golden[4] = 5;
        rustix::io::write(&one.0, &golden).unwrap();
        assert!(other.receive().is_err_and(|error| error.to_string().contains("unknown message")));
    }
}
