//! A TCP socket that sends mapped blocks without a copy, as `sendfile` does for files.
//!
//! With `vmsplice`, the socket refers to the pages themselves until the client has read them. That is safe only for
//! memory that is never written again, such as that of a [`View`]. The HTTP library (hyper) hands the socket plain byte
//! slices, so the socket recognizes views by their addresses.
//!
//! Sending costs two system calls for each MiB, and a new pipe whenever a socket's buffer is full.
#![allow(unsafe_code)]

use bytes::Bytes;
use citius_client::View;
use core::cell::Cell;
use core::pin::Pin;
use core::task::{Context, Poll, ready};
use parking_lot::Mutex;
use rustix::fd::OwnedFd;
use rustix::pipe::{IoSliceRaw, PipeFlags, SpliceFlags, fcntl_setpipe_size, pipe_with, splice, vmsplice};
use std::collections::BTreeMap;
use std::io::{self, IoSlice};
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;

/// The shortest slice that is sent with `vmsplice`. Shorter ones are copied. A spliced slice keeps its page allocated
/// while it is in the socket's buffer, even after its block is evicted, so each short slice could pin a whole hugepage.
const SPLICED_BYTES_MIN: usize = 512 << 10;
/// The size of the pipe, which is the most that Linux allows an unprivileged user by default.
const PIPE_BYTES: usize = 1 << 20;

/// The registry of memory that may be sent without a copy. It maps an end address to the number of [`Immutable`] views
/// that end there. End addresses are used because hyper advances the start of a partly sent slice, but never changes
/// its end.
static VIEW_ENDS: Mutex<BTreeMap<usize, usize>> = Mutex::new(BTreeMap::new());

thread_local! {
    /// The read and write ends of an empty pipe, which this thread reuses for splicing.
    static PIPE: Cell<Option<(OwnedFd, OwnedFd)>> = const { Cell::new(None) };
}

/// Wraps memory-mapped cache data as a chunk of a response body, and registers it for zero-copy sending if it
/// qualifies.
pub(crate) fn piece_of(view: View) -> Bytes {
    // Do not splice pages of the hugepage pool, because the worker must get them back when it evicts their block.
    if view.len() < SPLICED_BYTES_MIN || view.is_in_hugepage_pool() {
        return Bytes::from_owner(view);
    }
    *VIEW_ENDS.lock().entry(end_of(&view)).or_default() += 1;
    Bytes::from_owner(Immutable(view))
}

/// Memory-mapped cache data that is registered in [`VIEW_ENDS`] for zero-copy sending.
struct Immutable(View);

impl AsRef<[u8]> for Immutable {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}

impl Drop for Immutable {
    fn drop(&mut self) {
        let end = end_of(&self.0);
        let mut ends = VIEW_ENDS.lock();
        if let Some(count @ 2..) = ends.remove(&end) {
            ends.insert(end, count - 1);
        }
    }
}

fn end_of(bytes: &[u8]) -> usize {
    bytes.as_ptr_range().end.addr()
}

fn can_splice(bytes: &[u8]) -> bool {
    bytes.len() >= SPLICED_BYTES_MIN && VIEW_ENDS.lock().contains_key(&end_of(bytes))
}

/// Sends a prefix of memory-mapped cache data without copying it. Returns `None` if the data must be copied instead, as
/// under seccomp profiles that forbid `vmsplice`.
fn splice_to(stream: &TcpStream, bytes: &[u8]) -> Option<rustix::io::Result<usize>> {
    let new_pipe = || pipe_with(PipeFlags::CLOEXEC).ok().filter(|(end, _)| fcntl_setpipe_size(end, PIPE_BYTES).is_ok());
    let (outlet, inlet) = can_splice(bytes).then(|| PIPE.take().or_else(new_pipe))??;
    // SAFETY: `inlet` is the pipe's write end, so the kernel only reads the bytes. `can_splice` has checked that they
    // lie in sealed cache memory, so they never change.
    let queued = unsafe { vmsplice(&inlet, &[IoSliceRaw::from_slice(bytes)], SpliceFlags::NONBLOCK) }.ok()?;
    let sent = splice(&outlet, None, stream, None, queued, SpliceFlags::NONBLOCK);
    // Reuse the pipe only if it is empty, so that leftover bytes cannot reach another client.
    PIPE.set((sent == Ok(queued)).then_some((outlet, inlet)));
    Some(sent)
}

pub(crate) struct Socket(pub(crate) TcpStream);

impl AsyncRead for Socket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl AsyncWrite for Socket {
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let copied = slices.iter().take_while(|slice| !can_splice(slice)).count();
        let (0, Some(view)) = (copied, slices.first()) else {
            return Pin::new(&mut self.0).poll_write_vectored(context, &slices[..copied]);
        };
        let send = || Ok(splice_to(&self.0, view).unwrap_or_else(|| rustix::io::write(&self.0, view))?);
        loop {
            ready!(self.0.poll_write_ready(context))?;
            match self.0.try_io(Interest::WRITABLE, send) {
                Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {}
                sent => return Poll::Ready(sent),
            }
        }
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(bytes)])
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
