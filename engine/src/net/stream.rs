//! The receiving side of a connection's socket. It waits in the shard's I/O queue.

use crate::executor::{Executor, STEP_BYTES_MAX};
use crate::io_queue::{Fd, IoHandle};
use citius_rpc::{TlsSession, yield_now};
use rustix::io::Errno;
use rustix::net::{RecvFlags, recv};
use std::cell::RefCell;
use std::io;
use std::os::fd::OwnedFd;
use std::rc::Rc;

/// The TLS session of a connection, which its receiving and sending sides share. It is never borrowed while a task
/// waits.
pub(crate) type SharedTls = Rc<RefCell<TlsSession>>;

/// A connected TCP or Unix socket.
pub(crate) struct Stream {
    socket: Rc<OwnedFd>,
    tls: Option<SharedTls>,
    io: IoHandle,
    executor: Executor,
    state: State,
}

/// Whether the next receive will find data, as far as the last one tells.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// It did not fill the buffer: the socket is empty.
    Drained,
    /// It filled the buffer: more bytes are waiting, but other tasks go first.
    Flowing,
    /// Not known.
    Unknown,
}

impl Stream {
    /// Creates the receiving side. Others may send on the same socket.
    pub(crate) fn new(socket: Rc<OwnedFd>, tls: Option<SharedTls>, io: IoHandle, executor: Executor) -> Self {
        Self { socket, tls, io, executor, state: State::Unknown }
    }

    /// Receives available bytes, or waits for some. Returns 0 at the end of the stream.
    pub(crate) async fn receive(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.receive_after_step(buffer, None).await
    }

    /// As [`Stream::receive`], for the content of a file. It takes one [step](Executor::step), so reads go first.
    pub(crate) async fn receive_payload(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = buffer.len().min(STEP_BYTES_MAX);
        self.receive_after_step(&mut buffer[..length], Some(length)).await
    }

    async fn receive_after_step(&mut self, buffer: &mut [u8], step_bytes: Option<usize>) -> io::Result<usize> {
        loop {
            if let Some(tls) = &self.tls
                && let Some(count) = tls.borrow_mut().decrypt(buffer)?
            {
                return Ok(count);
            }
            match self.state {
                // Queued here, and submitted together with other waits when the event loop goes to sleep.
                State::Drained => {
                    self.io.poll_add(Fd::from(Rc::clone(&self.socket)), libc::POLLIN as u32).await?;
                }
                State::Flowing => yield_now().await,
                State::Unknown => {}
            }
            if let Some(bytes) = step_bytes {
                self.executor.step(bytes).await;
            }
            let mut tls = self.tls.as_ref().map(|tls| tls.borrow_mut());
            let target = tls.as_mut().map_or(&mut *buffer, |tls| tls.spare());
            match recv(&self.socket, &mut *target, RecvFlags::DONTWAIT) {
                Ok((_, count)) => {
                    self.state = if count == target.len() { State::Flowing } else { State::Drained };
                    match &mut tls {
                        Some(tls) if count > 0 => tls.filled(count),
                        _ => return Ok(count),
                    }
                }
                Err(Errno::AGAIN) => self.state = State::Drained,
                Err(Errno::INTR) => self.state = State::Unknown,
                Err(error) => return Err(error.into()),
            }
        }
    }
}
