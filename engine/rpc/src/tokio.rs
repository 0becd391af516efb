//! The runtime of masters, workers and S3 endpoints. The thread that a reply wakes also runs the task that waits for it.

use crate::fault::Fault;
use crate::runtime::{Address, Runtime, Socket};
use crate::system::socket::{SystemSocket, connect_unix};
use crate::tls::{Route, Stream};
use core::pin::Pin;
use core::task::{Context, Poll, ready};
use futures::future::BoxFuture;
use rustix::io::Errno;
use std::io::{self, IoSlice};
use std::os::fd::{AsFd, OwnedFd};
use std::time::{Duration, Instant};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::net::unix::pipe::Receiver;

/// How long an ending runtime waits for a thread that is stuck, as in a DNS lookup or on a hung disk.
const THREADS_TIMEOUT: Duration = Duration::from_millis(250);

/// Ends a runtime, also from a task of another one, and leaves stuck threads behind.
///
/// `Runtime::shutdown_background` would detach the other threads while they exit. glibc can then read a stack that it has
/// just unmapped (its bug 19951), and the process dies of SIGSEGV.
pub fn end_runtime(runtime: tokio::runtime::Runtime) {
    let end = move || runtime.shutdown_timeout(THREADS_TIMEOUT);
    if tokio::runtime::Handle::try_current().is_err() {
        return end();
    }
    // Tokio forbids this wait on a thread that runs tasks.
    drop(std::thread::scope(|scope| scope.spawn(end).join()));
}

/// The tokio runtime of the calling task.
#[derive(Clone, Copy, Debug)]
pub struct Tokio;

impl Runtime for Tokio {
    fn now(&self) -> Instant {
        tokio::time::Instant::now().into_std()
    }

    fn lease_time(&self) -> Instant {
        crate::System.lease_time()
    }

    fn sleep_until(&self, at: Instant) -> BoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep_until(at.into()))
    }

    fn connect<'a>(&self, address: &'a Address) -> BoxFuture<'a, io::Result<Box<dyn Socket>>> {
        Box::pin(async move {
            let address = match address {
                Address::Tcp(address) => address,
                Address::Unix(path) => {
                    let socket = connect_unix(path).await?;
                    let watched = Receiver::from_owned_fd_unchecked(socket.as_fd().try_clone_to_owned()?)?;
                    return Ok(Box::new(UnixSocket { socket, watched }) as Box<dyn Socket>);
                }
            };
            let stream = TcpStream::connect(address).await?;
            stream.set_nodelay(true)?;
            Ok(Box::new(stream) as Box<dyn Socket>)
        })
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) -> io::Result<()> {
        tokio::spawn(task);
        Ok(())
    }
}

/// A Unix socket, which can receive descriptors. Tokio watches a duplicate of it, as it would a pipe: only for
/// reading. Otherwise the peer would wake this side whenever it takes a request, because that makes room for writing.
struct UnixSocket {
    socket: SystemSocket,
    watched: Receiver,
}

impl Socket for UnixSocket {
    fn poll_receive(&mut self, context: &mut Context<'_>, buffer: &mut [u8]) -> Poll<Result<usize, Fault>> {
        loop {
            ready!(self.watched.poll_read_ready(context)).map_err(Fault::Broken)?;
            let mut received = Ok(Err(Errno::AGAIN));
            // `WouldBlock` makes tokio wait for the next event. A short read has emptied the socket too, unless it has
            // stopped at descriptors.
            drop(self.watched.try_io(|| {
                received = self.socket.receive_with_descriptors(buffer);
                match received {
                    Ok(Ok(count)) if count == buffer.len() || !self.socket.descriptors.is_empty() => Ok(()),
                    _ => Err(io::ErrorKind::WouldBlock.into()),
                }
            }));
            match received? {
                Err(Errno::AGAIN) => {}
                received => return Poll::Ready(received.map_err(|error| Fault::Broken(error.into()))),
            }
        }
    }

    fn poll_send(&mut self, context: &mut Context<'_>, parts: &[IoSlice<'_>]) -> Poll<Result<usize, Fault>> {
        self.socket.poll_send(context, parts)
    }

    fn take_descriptor(&mut self) -> Option<OwnedFd> {
        self.socket.take_descriptor()
    }

    fn route(&self) -> Route {
        Route::Direct
    }

    fn peer_address(&self) -> Option<core::net::SocketAddr> {
        Some(citius_wire::Protection::UNIX_ADDRESS)
    }
}

impl Socket for TcpStream {
    fn poll_receive(&mut self, context: &mut Context<'_>, buffer: &mut [u8]) -> Poll<Result<usize, Fault>> {
        let mut buffer = ReadBuf::new(buffer);
        Pin::new(self).poll_read(context, &mut buffer).map_ok(|()| buffer.filled().len()).map_err(Fault::Broken)
    }

    fn poll_send(&mut self, context: &mut Context<'_>, parts: &[IoSlice<'_>]) -> Poll<Result<usize, Fault>> {
        Pin::new(self).poll_write_vectored(context, parts).map_err(Fault::Broken)
    }

    fn route(&self) -> Route {
        let ends = self.local_addr().ok().zip(self.peer_addr().ok());
        ends.map_or(Route::Remote, |(own, peer)| Route::between(own.ip(), peer.ip()))
    }

    fn peer_address(&self) -> Option<core::net::SocketAddr> {
        self.peer_addr().ok()
    }
}

impl AsyncRead for Stream<TcpStream> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        if self.tls.is_none() || buffer.remaining() == 0 {
            return Pin::new(&mut self.socket).poll_read(context, buffer);
        }
        self.poll_receive(context, buffer.initialize_unfilled())
            .map_ok(|count| buffer.advance(count))
            .map_err(Into::into)
    }
}

/// Written bytes need no flush. After a cancelled write, the stream must not be written to again.
impl AsyncWrite for Stream<TcpStream> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if self.tls.is_none() {
            return Pin::new(&mut self.socket).poll_write(context, bytes);
        }
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_send(context, parts).map_err(Into::into)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}
