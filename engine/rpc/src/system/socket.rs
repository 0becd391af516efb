//! Non-blocking TCP and Unix sockets.

use super::driver::{Driver, Sleep, Source};
use super::unblock;
use crate::fault::Fault;
use crate::runtime::{Address, Socket};
use crate::tls::Route;
use core::future::poll_fn;
use core::mem::MaybeUninit;
use core::sync::atomic::{AtomicBool, Ordering};
use core::task::{Context, Poll};
use core::time::Duration;
use rustix::event::PollFlags;
use rustix::io::Errno;
use rustix::net::{
    self, AddressFamily, RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer, SendFlags,
    SocketFlags, SocketType, sockopt,
};
use std::collections::VecDeque;
use std::io::{self, IoSlice, IoSliceMut};
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;
use std::sync::{Arc, Weak};
use std::time::Instant;

/// Idle time before the kernel sends keepalive probes to the peer.
const KEEPALIVE_IDLE: Duration = Duration::from_secs(30);
/// The maximum number of received file descriptors that may wait for their reply frames. A peer that sends more
/// violates the protocol.
const DESCRIPTORS_MAX: usize = 64;
/// The maximum number of file descriptors that one `recvmsg` call is prepared to receive.
const DESCRIPTORS_PER_CALL: usize = 4;
/// Pause between attempts to connect to a Unix socket whose backlog is full. The kernel has no event that signals room
/// in the backlog.
const BACKLOG_PAUSE: Duration = Duration::from_millis(5);
const UNIX_BUFFER_BYTES: usize = 1 << 20;

/// A socket, with the file descriptors received on it.
pub(crate) struct SystemSocket {
    source: Arc<Source>,
    /// The event loops that have polled this socket. It is removed from all of them when it is dropped.
    watchers: Vec<Weak<Driver>>,
    is_unix: bool,
    /// Whether the last receive has filled its buffer, and nothing was sent since. A request usually follows a whole reply.
    may_have_more: bool,
    pub(crate) descriptors: VecDeque<OwnedFd>,
}

/// Connects, trying all addresses of a host name in turn.
pub(super) async fn connect(address: &Address) -> io::Result<SystemSocket> {
    let name = match address {
        Address::Unix(path) => return connect_unix(path).await,
        Address::Tcp(name) => name.clone(),
    };
    let addresses = match name.parse() {
        Ok(address) => vec![address].into_iter(),
        Err(_) => unblock(move || name.to_socket_addrs()).await??,
    };
    let mut last = io::Error::new(io::ErrorKind::NotFound, "the host name has no address");
    for address in addresses {
        match connect_tcp(address).await {
            Ok(socket) => return Ok(socket),
            Err(error) => last = error,
        }
    }
    Err(last)
}

async fn connect_tcp(address: SocketAddr) -> io::Result<SystemSocket> {
    let mut this = SystemSocket::new(if address.is_ipv4() { AddressFamily::INET } else { AddressFamily::INET6 })?;
    // Calling `connect` again on a non-blocking socket returns the result of the first call.
    poll_fn(|context| match net::connect(&this.source.socket, &address) {
        Ok(()) | Err(Errno::ISCONN) => Poll::Ready(Ok(())),
        Err(Errno::INPROGRESS | Errno::ALREADY) => this.wait_for(PollFlags::OUT, context),
        Err(error) => Poll::Ready(Err(error.into())),
    })
    .await?;
    let socket = &this.source.socket;
    sockopt::set_tcp_nodelay(socket, true)?;
    sockopt::set_socket_keepalive(socket, true)?;
    sockopt::set_tcp_keepidle(socket, KEEPALIVE_IDLE)?;
    Ok(this)
}

pub(crate) async fn connect_unix(path: &str) -> io::Result<SystemSocket> {
    let address = net::SocketAddrUnix::new(path)?;
    let this = SystemSocket::new(AddressFamily::UNIX)?;
    while let Err(error) = net::connect(&this.source.socket, &address) {
        if error != Errno::AGAIN {
            return Err(error.into());
        }
        Sleep::until(Instant::now() + BACKLOG_PAUSE).await;
    }
    // The kernel caps the size. A larger buffer saves wake-ups when a file of a few MiB is sent.
    sockopt::set_socket_send_buffer_size(&this.source.socket, UNIX_BUFFER_BYTES)?;
    // Check which user is listening, because the socket may be in a folder that all users can write to.
    let peer = sockopt::socket_peercred(&this.source.socket)?.uid;
    if peer != rustix::process::geteuid() && !peer.is_root() && !is_reserved_for(peer, Path::new(path)) {
        return Err(Errno::PERM.into());
    }
    Ok(this)
}

/// Whether only `user` or root can have created the socket, because nobody else can write to any folder above it.
fn is_reserved_for(user: rustix::process::Uid, socket: &Path) -> bool {
    let is_closed = |stat: rustix::fs::Stat| [0, user.as_raw()].contains(&stat.st_uid) && stat.st_mode & 0o022 == 0;
    socket.ancestors().skip(1).all(|folder| rustix::fs::lstat(folder).is_ok_and(is_closed))
}

impl SystemSocket {
    fn new(family: AddressFamily) -> io::Result<Self> {
        let socket = net::socket_with(family, SocketType::STREAM, SocketFlags::CLOEXEC | SocketFlags::NONBLOCK, None)?;
        Ok(Self {
            source: Arc::new(Source { socket, is_readable: AtomicBool::new(false) }),
            watchers: Vec::new(),
            is_unix: family == AddressFamily::UNIX,
            may_have_more: false,
            descriptors: VecDeque::new(),
        })
    }

    fn wait_for<T>(&mut self, events: PollFlags, context: &Context<'_>) -> Poll<io::Result<T>> {
        Driver::watch(&self.source, events, context.waker(), &mut self.watchers)?;
        Poll::Pending
    }

    /// Calls `recvmsg` once. The inner result is that of the system call; the outer one is an error if the peer
    /// violated the protocol.
    pub(crate) fn receive_with_descriptors(&mut self, buffer: &mut [u8]) -> Result<Result<usize, Errno>, Fault> {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(DESCRIPTORS_PER_CALL))];
        let mut control = RecvAncillaryBuffer::new(&mut space);
        let mut slices = [IoSliceMut::new(buffer)];
        let message = match net::recvmsg(&self.source.socket, &mut slices, &mut control, RecvFlags::CMSG_CLOEXEC) {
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

impl AsFd for SystemSocket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.source.socket.as_fd()
    }
}

impl Socket for SystemSocket {
    fn poll_receive(&mut self, context: &mut Context<'_>, buffer: &mut [u8]) -> Poll<Result<usize, Fault>> {
        if self.source.is_readable.swap(false, Ordering::Acquire) | core::mem::take(&mut self.may_have_more) {
            let received = if self.is_unix {
                self.receive_with_descriptors(buffer)?
            } else {
                net::recv(&self.source.socket, &mut *buffer, RecvFlags::empty()).map(|(_, count)| count)
            };
            match received {
                Ok(count) => {
                    self.may_have_more = count == buffer.len();
                    return Poll::Ready(Ok(count));
                }
                Err(Errno::AGAIN) => {}
                Err(error) => return Poll::Ready(Err(Fault::Broken(error.into()))),
            }
        }
        self.wait_for(PollFlags::IN, context).map_err(Fault::Broken)
    }

    fn poll_send(&mut self, context: &mut Context<'_>, parts: &[IoSlice<'_>]) -> Poll<Result<usize, Fault>> {
        self.may_have_more = false;
        // Use `NOSIGNAL`, because the program that uses this library might not ignore SIGPIPE.
        match net::sendmsg(&self.source.socket, parts, &mut SendAncillaryBuffer::default(), SendFlags::NOSIGNAL) {
            Err(Errno::AGAIN) => self.wait_for(PollFlags::OUT, context).map_err(Fault::Broken),
            sent => Poll::Ready(sent.map_err(|error| Fault::Broken(error.into()))),
        }
    }

    fn take_descriptor(&mut self) -> Option<OwnedFd> {
        self.descriptors.pop_front()
    }

    fn route(&self) -> Route {
        if self.is_unix {
            return Route::Direct;
        }
        let ip = |address: Option<net::SocketAddrAny>| Some(SocketAddr::try_from(address?).ok()?.ip());
        let socket = &self.source.socket;
        let ends = ip(net::getsockname(socket).ok()).zip(ip(net::getpeername(socket).ok().flatten()));
        ends.map_or(Route::Remote, |(own, peer)| Route::between(own, peer))
    }

    fn peer_address(&self) -> Option<SocketAddr> {
        if self.is_unix {
            return Some(citius_wire::Protection::UNIX_ADDRESS);
        }
        SocketAddr::try_from(net::getpeername(&self.source.socket).ok()??).ok()
    }
}

impl Drop for SystemSocket {
    fn drop(&mut self) {
        self.watchers.iter().filter_map(Weak::upgrade).for_each(|driver| driver.unwatch(&self.source));
    }
}
