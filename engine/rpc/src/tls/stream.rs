//! A socket with or without TLS.

use super::session::TlsSession;
use super::verifier;
use crate::connection::closed_by_peer;
use crate::fault::Fault;
use crate::runtime::Socket;
use citius_wire::ChannelBinding;
use core::future::poll_fn;
use core::task::{Context, Poll, ready};
use std::io::{self, IoSlice};

/// A socket, and its TLS session if it has one. If a send returns `Pending`, the next send must begin with the same
/// bytes.
///
/// Closing the socket ends the stream; TLS's `close_notify` is not used. Truncation is still detected, because every
/// message states its length.
#[derive(Debug)]
pub struct Stream<S> {
    /// The socket below TLS.
    pub socket: S,
    /// `None` for a plain connection.
    pub tls: Option<Box<TlsSession>>,
}

impl<S: Socket> Stream<S> {
    /// A connection without TLS.
    pub fn plain(socket: S) -> Self {
        Self { socket, tls: None }
    }

    /// Runs the client's side of a TLS handshake. It does not authenticate the server.
    ///
    /// # Errors
    /// `Refused`.
    pub async fn connect_tls(socket: S) -> Result<Self, Fault> {
        let failed = |why: &dyn core::fmt::Display, advice: &str| {
            Fault::Refused(io::Error::other(format!("the TLS handshake failed ({why}){advice}")))
        };
        let tls = verifier::client().map_err(|error| failed(&error, ""))?;
        Self::with_handshake(socket, TlsSession::new(tls)).await.map_err(|fault| match &fault {
            // Advise turning TLS off only if the server answered in plain text. A server that merely closed the
            // connection may have died.
            Fault::Broken(error) if is_not_tls(error) => {
                failed(error, "; a release without TLS needs CITIUS_TLS=off here")
            }
            _ => failed(&fault, ""),
        })
    }

    /// Runs the handshake of a new session.
    ///
    /// # Errors
    /// `Broken` if the connection breaks or the handshake fails.
    pub async fn with_handshake(mut socket: S, mut tls: Box<TlsSession>) -> Result<Self, Fault> {
        poll_fn(|context| {
            loop {
                ready!(poll_write(&mut socket, context, |socket| tls.flush(socket)))?;
                if !tls.is_handshaking() {
                    return Poll::Ready(Ok(()));
                }
                if !tls.process_received().map_err(Fault::Broken)? {
                    match ready!(socket.poll_receive(context, tls.spare()))? {
                        0 => return Poll::Ready(Err(closed_by_peer())),
                        count => tls.filled(count),
                    }
                }
            }
        })
        .await?;
        Ok(Self { socket, tls: Some(tls) })
    }

    /// The TLS channel binding, a value that only the two ends of this session know. `None` without TLS.
    ///
    /// # Errors
    /// If the handshake of the session is not complete.
    pub fn binding(&self) -> io::Result<Option<ChannelBinding>> {
        self.tls.as_ref().map(|tls| tls.binding()).transpose()
    }
}

impl<S: Socket> Socket for Stream<S> {
    fn poll_receive(&mut self, context: &mut Context<'_>, buffer: &mut [u8]) -> Poll<Result<usize, Fault>> {
        let Some(tls) = &mut self.tls else { return self.socket.poll_receive(context, buffer) };
        loop {
            if let Some(count) = tls.decrypt(buffer).map_err(Fault::Broken)? {
                return Poll::Ready(Ok(count));
            }
            match ready!(self.socket.poll_receive(context, tls.spare()))? {
                0 => return Poll::Ready(Ok(0)),
                count => tls.filled(count),
            }
        }
    }

    fn poll_send(&mut self, context: &mut Context<'_>, parts: &[IoSlice<'_>]) -> Poll<Result<usize, Fault>> {
        let Some(tls) = &mut self.tls else { return self.socket.poll_send(context, parts) };
        poll_write(&mut self.socket, context, |socket| tls.send(parts, socket))
    }
}

/// Whether the peer has sent bytes that are no TLS record.
fn is_not_tls(error: &io::Error) -> bool {
    matches!(error.get_ref().and_then(|cause| cause.downcast_ref()), Some(rustls::Error::InvalidMessage(_)))
}

/// Calls `write` with a non-blocking `Write` adapter for the socket.
fn poll_write<T>(
    socket: &mut dyn Socket,
    context: &mut Context<'_>,
    write: impl FnOnce(&mut dyn io::Write) -> io::Result<T>,
) -> Poll<Result<T, Fault>> {
    match write(&mut Writer { socket, context }) {
        Err(error) if error.kind() == io::ErrorKind::WouldBlock => Poll::Pending,
        result => Poll::Ready(result.map_err(Fault::Broken)),
    }
}

struct Writer<'a, 'waker> {
    socket: &'a mut dyn Socket,
    context: &'a mut Context<'waker>,
}

impl io::Write for Writer<'_, '_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, parts: &[IoSlice<'_>]) -> io::Result<usize> {
        match self.socket.poll_send(self.context, parts) {
            Poll::Ready(sent) => Ok(sent?),
            Poll::Pending => Err(io::ErrorKind::WouldBlock.into()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
