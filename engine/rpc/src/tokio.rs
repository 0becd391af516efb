//! The runtime of masters and workers.

use crate::fault::Fault;
use crate::runtime::{Address, Runtime, Socket};
use crate::tls::{Route, Stream};
use core::pin::Pin;
use core::task::{Context, Poll};
use futures::future::BoxFuture;
use std::io::{self, IoSlice};
use std::time::Instant;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// The tokio runtime of the calling task. It connects only over TCP.
#[derive(Clone, Copy, Debug)]
pub struct Tokio;

impl Runtime for Tokio {
    fn now(&self) -> Instant {
        tokio::time::Instant::now().into_std()
    }

    fn sleep_until(&self, at: Instant) -> BoxFuture<'static, ()> {
        Box::pin(tokio::time::sleep_until(at.into()))
    }

    fn connect<'a>(&self, address: &'a Address) -> BoxFuture<'a, io::Result<Box<dyn Socket>>> {
        Box::pin(async move {
            let Address::Tcp(address) = address else { return Err(io::ErrorKind::Unsupported.into()) };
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
