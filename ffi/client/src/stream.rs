//! A TCP or Unix socket whose blocking calls respect a deadline.
//!
//! The kernel's send and receive timeouts are set once, to a short interval, instead of before each call. Whenever that
//! interval passes without data, the deadline is checked. Deadlines therefore cost no system calls, and are exceeded by
//! at most one interval.

use crate::connection::Fault;
use crate::deadline::Deadline;
use core::fmt;
use core::mem::MaybeUninit;
use core::time::Duration;
use rustix::fd::{AsFd, BorrowedFd, OwnedFd};
use rustix::io::Errno;
use rustix::net::{
    self, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendFlags, sockopt,
};
use std::collections::VecDeque;
use std::io::{self, IoSlice, IoSliceMut};
use std::net::{TcpStream, ToSocketAddrs as _};

/// Send and receive timeout of the socket, after which the deadline is checked.
const DEADLINE_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Idle time before the kernel sends keepalive probes to the peer.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
/// File descriptors that may be received ahead of their frames. More violate the protocol.
const DESCRIPTORS_MAX: usize = 64;
/// File descriptors received by one system call.
const DESCRIPTORS_PER_CALL: usize = 4;

/// Address of a shard or a master.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub enum Address {
    /// `HOST:PORT`.
    Tcp(String),
    /// The path of a Unix socket.
    Unix(String),
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Tcp(address) | Self::Unix(address) => f.write_str(address),
        }
    }
}

/// A connected socket, with the file descriptors received on it.
#[derive(Debug)]
pub(crate) struct Stream {
    socket: OwnedFd,
    is_unix: bool,
    descriptors: VecDeque<OwnedFd>,
}

impl Stream {
    /// Connects, trying all addresses of a host name in turn.
    pub(crate) fn connect(address: &Address, deadline: Deadline) -> Result<Self, Fault> {
        let (socket, is_unix) = match address {
            Address::Tcp(name) => (connect_tcp(name, deadline).map_err(Fault::Refused)?, false),
            Address::Unix(path) => (connect_unix(path, deadline).map_err(|e| Fault::Refused(e.into()))?, true),
        };
        let prepare = || -> Result<(), Errno> {
            sockopt::set_socket_timeout(&socket, sockopt::Timeout::Recv, Some(DEADLINE_CHECK_INTERVAL))?;
            sockopt::set_socket_timeout(&socket, sockopt::Timeout::Send, Some(DEADLINE_CHECK_INTERVAL))?;
            if !is_unix {
                sockopt::set_tcp_nodelay(&socket, true)?;
                sockopt::set_socket_keepalive(&socket, true)?;
                sockopt::set_tcp_keepidle(&socket, KEEPALIVE_IDLE)?;
            }
            Ok(())
        };
        prepare().map_err(|error| Fault::Refused(error.into()))?;
        Ok(Self { socket, is_unix, descriptors: VecDeque::new() })
    }

    /// Whether this is a Unix socket, which can carry file descriptors.
    pub(crate) fn is_unix(&self) -> bool {
        self.is_unix
    }

    /// Takes the oldest file descriptor received.
    pub(crate) fn take_descriptor(&mut self) -> Option<OwnedFd> {
        self.descriptors.pop_front()
    }

    /// Blocks until at least one byte is received. `buffer` must not be empty.
    pub(crate) fn receive(&mut self, buffer: &mut [u8], deadline: Deadline) -> Result<usize, Fault> {
        debug_assert!(!buffer.is_empty());
        loop {
            let received = if self.is_unix {
                self.receive_with_descriptors(buffer)?
            } else {
                net::recv(&self.socket, &mut *buffer, RecvFlags::empty()).map(|(_, count)| count)
            };
            match received {
                Ok(0) => {
                    return Err(Fault::Broken(io::Error::new(io::ErrorKind::UnexpectedEof, "the peer closed it")));
                }
                Ok(count) => return Ok(count),
                Err(error) => check_socket_error(error, deadline)?,
            }
        }
    }

    /// Sends `first` and then `second`, without copying them together.
    /// `on_stall` is called several times a second while the peer takes nothing, and may end the call.
    pub(crate) fn send_all(
        &self,
        mut first: &[u8],
        mut second: &[u8],
        deadline: Deadline,
        on_stall: &mut dyn FnMut() -> Result<(), Fault>,
    ) -> Result<(), Fault> {
        while !first.is_empty() || !second.is_empty() {
            let slices = [IoSlice::new(first), IoSlice::new(second)];
            let mut control = SendAncillaryBuffer::default();
            // The program that uses this library may not ignore SIGPIPE.
            match net::sendmsg(&self.socket, &slices, &mut control, SendFlags::NOSIGNAL) {
                Ok(count) => {
                    let of_first = count.min(first.len());
                    first = &first[of_first..];
                    second = &second[count - of_first..];
                }
                Err(error) => check_socket_error(error, deadline).and_then(|()| on_stall())?,
            }
        }
        Ok(())
    }

    /// Calls `recvmsg` once. The inner result is that of the system call; the outer one is an error if the peer
    /// violated the protocol.
    fn receive_with_descriptors(&mut self, buffer: &mut [u8]) -> Result<Result<usize, Errno>, Fault> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_PER_CALL))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let mut slices = [IoSliceMut::new(buffer)];
        let message = match net::recvmsg(&self.socket, &mut slices, &mut control, RecvFlags::CMSG_CLOEXEC) {
            Ok(message) => message,
            Err(error) => return Ok(Err(error)),
        };
        for ancillary in control.drain() {
            if let RecvAncillaryMessage::ScmRights(descriptors) = ancillary {
                self.descriptors.extend(descriptors);
            }
        }
        if message.flags.contains(net::ReturnFlags::CTRUNC) || self.descriptors.len() > DESCRIPTORS_MAX {
            return Err(Fault::Unexpected("it sent unexpected file descriptors"));
        }
        Ok(Ok(message.bytes))
    }
}

impl AsFd for Stream {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

fn connect_tcp(name: &str, deadline: Deadline) -> io::Result<OwnedFd> {
    let mut last = io::Error::new(io::ErrorKind::NotFound, "the host name has no address");
    for address in name.to_socket_addrs()? {
        let Some(left) = deadline.remaining() else { return Err(io::ErrorKind::TimedOut.into()) };
        match TcpStream::connect_timeout(&address, left) {
            Ok(stream) => return Ok(stream.into()),
            Err(error) => last = error,
        }
    }
    Err(last)
}

fn connect_unix(path: &str, deadline: Deadline) -> Result<OwnedFd, Errno> {
    let address = net::SocketAddrUnix::new(path)?;
    let socket = net::socket_with(net::AddressFamily::UNIX, net::SocketType::STREAM, net::SocketFlags::CLOEXEC, None)?;
    // If the backlog is full, connect blocks. The send timeout limits that too.
    let left = deadline.remaining().ok_or(Errno::TIMEDOUT)?;
    sockopt::set_socket_timeout(&socket, sockopt::Timeout::Send, Some(left))?;
    net::connect(&socket, &address)?;
    // The socket may lie in a folder that all users can write, and the next bytes contain the token.
    let peer = sockopt::socket_peercred(&socket)?.uid;
    if peer != rustix::process::geteuid() && !peer.is_root() {
        return Err(Errno::PERM);
    }
    Ok(socket)
}

/// Returns if the socket call should be repeated.
///
/// # Errors
/// `TimedOut` if the deadline passed; `Broken` if the connection is lost.
fn check_socket_error(error: Errno, deadline: Deadline) -> Result<(), Fault> {
    match error {
        Errno::AGAIN | Errno::INTR => match deadline.remaining() {
            Some(_) => Ok(()),
            None => Err(Fault::TimedOut(deadline.allowed())),
        },
        error => Err(Fault::Broken(error.into())),
    }
}
