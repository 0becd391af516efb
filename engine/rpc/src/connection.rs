//! One socket, shared by any number of *channels*. A channel is one caller's stream of requests and replies. The upper
//! half of a request id is the number of its channel.
//!
//! ```text
//! channels ──queue──► outgoing ──flush──► socket ──► head ──► the inbox of its channel
//!                                           │
//!                                           └──► payload ──► the caller's buffer, if no other channel waits
//!                                                       └──► else the inbox
//! ```
//!
//! A connection has no background task. If only one channel waits, it is woken when bytes arrive, and reads them
//! itself. If several wait, the thread that sees the socket become readable moves each reply to its channel's queue
//! (the *inbox*), and wakes only the channels that got a reply.
//!
//! Invariants:
//! - A channel that is not being polled blocks no other channel, unless it is in the middle of sending a payload. Any
//!   channel can move another's unread payload from the socket into that channel's inbox.
//! - While a channel waits, [`Connection::on_readable`] or [`Connection::on_writable`] is registered as a waker with
//!   the socket.
//! - The first error closes the socket. Each channel gets the replies that had already arrived, and then the error.

use crate::fault::Fault;
use crate::handles::Handles;
use crate::runtime::Socket;
use crate::waits::{Server, note_poll};
use citius_wire::{Encoder, Failure, Flags, FrameBuffer, Prelude, Welcome};
use core::sync::atomic::{AtomicBool, Ordering};
use core::task::{Context, Poll, Waker, ready};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, IoSlice};
use std::os::fd::OwnedFd;
use std::sync::{Arc, Weak};
use std::task::Wake;

/// Bytes requested from the socket at a time while replies are small, so that one system call receives many.
const RECEIVE_BYTES: usize = 64 << 10;
/// The most channels that a connection opens in its lifetime. This keeps the 32-bit channel numbers far from
/// overflowing.
const CHANNELS_MAX: u32 = 1 << 31;

/// The number of a channel on its connection. No channel has 0, which a server uses for failures of the whole
/// connection.
pub(crate) type ChannelNumber = u32;

pub(crate) struct Connection {
    pub(crate) state: Mutex<State>,
    /// The wakers of the waiting channels. They are outside `state`, because the socket may call a waker while `state`
    /// is locked.
    waiting: Mutex<BTreeMap<ChannelNumber, Waker>>,
    on_readable: Waker,
    on_writable: Waker,
    is_retired: AtomicBool,
    pub(crate) is_unix: bool,
    /// The server's last message of the handshake, with its payload.
    pub(crate) welcome: (Welcome, Vec<u8>),
}

pub(crate) struct State {
    socket: Result<Box<dyn Socket>, Fault>,
    pub(crate) outgoing: Outgoing,
    pub(crate) handles: Handles,
    pub(crate) frames: FrameBuffer,
    /// The channel whose reply is arriving, and the number of its payload bytes that are still in `frames` or in the
    /// socket.
    arriving: (ChannelNumber, usize),
    inboxes: BTreeMap<ChannelNumber, Inbox>,
    last_channel: ChannelNumber,
}

/// Frames that wait to be sent.
#[derive(Default)]
pub(crate) struct Outgoing {
    pub(crate) encoder: Encoder,
    pub(crate) bytes: Vec<u8>,
    sent: usize,
    /// The number of bytes that were sent and then removed from `bytes`.
    drained: u64,
    /// Set while a channel sends a payload straight from its own buffer. The value is the position in `bytes` at which
    /// that payload belongs in the stream. The frames after this position wait until the payload is sent.
    pub(crate) payload_at: Option<usize>,
}

impl Outgoing {
    /// The end of the queued frames, counted over the life of the connection.
    pub(crate) fn end(&self) -> u64 {
        self.drained + self.bytes.len() as u64
    }

    pub(crate) fn is_sent_until(&self, end: u64) -> bool {
        self.drained + self.sent as u64 >= end
    }
}

/// The replies that have arrived for one channel.
#[derive(Default)]
struct Inbox {
    replies: VecDeque<Reply>,
    /// A buffer with the received payloads of the replies, concatenated. The unread part is
    /// `payloads_read..payloads_filled`.
    payloads: Vec<u8>,
    payloads_read: usize,
    payloads_filled: usize,
}

/// A received reply without its payload.
pub(crate) struct Reply {
    pub(crate) prelude: Prelude,
    pub(crate) header: Vec<u8>,
    pub(crate) descriptor: Option<OwnedFd>,
}

impl Connection {
    pub(crate) fn new(socket: Box<dyn Socket>, is_unix: bool, welcome: (Welcome, Vec<u8>)) -> Arc<Self> {
        let state = State {
            socket: Ok(socket),
            outgoing: Outgoing::default(),
            handles: Handles::default(),
            frames: FrameBuffer::new(RECEIVE_BYTES),
            arriving: (0, 0),
            inboxes: BTreeMap::new(),
            last_channel: 0,
        };
        Arc::new_cyclic(|connection| Self {
            state: Mutex::new(state),
            waiting: Mutex::default(),
            on_readable: Arc::new(OnReadable(Weak::clone(connection))).into(),
            on_writable: Arc::new(OnWritable(Weak::clone(connection))).into(),
            is_retired: AtomicBool::new(false),
            is_unix,
            welcome,
        })
    }

    pub(crate) fn server(&self) -> Server {
        if self.welcome.0.worker.0 == 0 { Server::Master } else { Server::Worker }
    }

    pub(crate) fn add_channel(&self) -> ChannelNumber {
        let state = &mut *self.state.lock();
        state.last_channel += 1;
        if state.last_channel >= CHANNELS_MAX {
            self.retire();
        }
        state.inboxes.insert(state.last_channel, Inbox::default());
        state.last_channel
    }

    /// Removes a channel. Replies that arrive for it later are discarded.
    pub(crate) fn remove_channel(&self, channel: ChannelNumber) {
        self.state.lock().inboxes.remove(&channel);
        self.waiting.lock().remove(&channel);
    }

    /// Keeps the connection from being reused. It is closed when its current channels are dropped.
    pub(crate) fn retire(&self) {
        self.is_retired.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_retired(&self) -> bool {
        self.is_retired.load(Ordering::Relaxed)
    }

    /// Closes the socket, and makes all channels fail with `fault`. If it is closed already, the earlier error stays.
    pub(crate) fn close(&self, state: &mut State, fault: &Fault) {
        if state.socket.is_ok() {
            state.socket = Err(fault.clone());
        }
        self.retire();
        self.wake_all();
    }

    /// Polls one send or receive operation of a channel. If the operation is pending, registers the channel's waker.
    pub(crate) fn poll<T>(
        &self,
        channel: ChannelNumber,
        context: &Context<'_>,
        step: impl FnOnce(&mut State) -> Poll<Result<T, Fault>>,
    ) -> Poll<Result<T, Fault>> {
        let state = &mut *self.state.lock();
        self.waiting.lock().insert(channel, context.waker().clone());
        let result = ready!(note_poll(self.server(), step(state)));
        self.waiting.lock().remove(&channel);
        match &result {
            // The step may have buffered replies for other channels. No socket event will announce them, so dispatch
            // them now.
            Ok(_) => self.sort_replies(state),
            Err(fault) => self.close(state, fault),
        }
        Poll::Ready(result)
    }

    /// Sends the queued frames. A caller that has set [`Outgoing::payload_at`] passes the unsent part of its payload.
    pub(crate) fn poll_send(&self, state: &mut State, mut payload: Option<&mut &[u8]>) -> Poll<Result<(), Fault>> {
        loop {
            let socket = state.socket.as_mut().map_err(|fault| fault.clone())?;
            let out = &mut state.outgoing;
            let frames = &out.bytes[out.sent..out.payload_at.unwrap_or(out.bytes.len())];
            let rest = payload.as_deref().copied().unwrap_or_default();
            if frames.is_empty() && rest.is_empty() {
                if payload.is_some() {
                    out.payload_at = None;
                    self.wake_all();
                } else if out.payload_at.is_some() {
                    return Poll::Pending;
                }
                out.drained += out.sent as u64;
                out.bytes.drain(..core::mem::take(&mut out.sent));
                return Poll::Ready(Ok(()));
            }
            let parts = [IoSlice::new(frames), IoSlice::new(rest)];
            let Poll::Ready(count) = socket.poll_send(&mut Context::from_waker(&self.on_writable), &parts)? else {
                // Keep reading replies to avoid a deadlock: a server stops reading requests while too many replies are
                // unread.
                self.sort_replies(state);
                return Poll::Pending;
            };
            let of_frames = count.min(frames.len());
            out.sent += of_frames;
            if let Some(payload) = &mut payload {
                **payload = &payload[count - of_frames..];
            }
        }
    }

    /// Takes the head (everything before the payload) of a channel's next reply. The channel must have read all of the
    /// previous payload. `head_bytes` is the expected length of the head: reading no more than that leaves the payload
    /// in the socket, from where it can be received without a copy.
    pub(crate) fn poll_reply(
        &self,
        state: &mut State,
        channel: ChannelNumber,
        head_bytes: usize,
    ) -> Poll<Result<Reply, Fault>> {
        loop {
            if let Some(reply) = state.inbox(channel).replies.pop_front() {
                return Poll::Ready(Ok(reply));
            }
            if let Some(other) =
                ready!(state.poll_frame(&self.on_readable, head_bytes))?.filter(|number| *number != channel)
            {
                self.wake(other);
            }
        }
    }

    /// Reads part of the payload of a channel's last reply. `buffer` must not be longer than the unread payload.
    pub(crate) fn poll_payload(
        &self,
        state: &mut State,
        channel: ChannelNumber,
        buffer: &mut [u8],
    ) -> Poll<Result<usize, Fault>> {
        let count = state.inbox(channel).read(buffer);
        if count > 0 {
            return Poll::Ready(Ok(count));
        }
        debug_assert!(state.arriving.0 == channel && state.arriving.1 >= buffer.len());
        let count = ready!(poll_bytes(&mut state.socket, &mut state.frames, &self.on_readable, buffer))?;
        state.arriving.1 -= count;
        Poll::Ready(Ok(count))
    }

    /// Reads replies from the socket, and queues each for its channel. Stops when no channel waits or no more bytes
    /// have arrived.
    fn sort_replies(&self, state: &mut State) {
        while !self.waiting.lock().is_empty() {
            match state.poll_frame(&self.on_readable, usize::MAX) {
                Poll::Ready(Ok(complete)) => complete.into_iter().for_each(|channel| self.wake(channel)),
                Poll::Ready(Err(fault)) => return self.close(state, &fault),
                Poll::Pending => return,
            }
        }
    }

    fn wake(&self, channel: ChannelNumber) {
        let waker = self.waiting.lock().remove(&channel);
        waker.into_iter().for_each(Waker::wake);
    }

    fn wake_all(&self) {
        let waiting = core::mem::take(&mut *self.waiting.lock());
        waiting.into_values().for_each(Waker::wake);
    }
}

impl State {
    pub(crate) fn is_shared(&self) -> bool {
        self.inboxes.len() > 1
    }

    /// Fails if the socket is closed.
    pub(crate) fn check(&self) -> Result<(), Fault> {
        self.socket.as_ref().map(drop).map_err(Fault::clone)
    }

    fn inbox(&mut self, channel: ChannelNumber) -> &mut Inbox {
        self.inboxes.get_mut(&channel).expect("a channel has an inbox until it is dropped")
    }

    /// Moves the next part of an arriving reply into its channel's inbox. Returns that channel if the reply is
    /// complete.
    fn poll_frame(&mut self, waker: &Waker, head_bytes: usize) -> Poll<Result<Option<ChannelNumber>, Fault>> {
        match self.arriving {
            (_, 0) => ready!(self.poll_head(waker, head_bytes))?,
            (channel, left) => {
                let mut discarded = Inbox::default();
                let inbox = self.inboxes.get_mut(&channel).unwrap_or(&mut discarded);
                let count = ready!(poll_bytes(&mut self.socket, &mut self.frames, waker, inbox.room(left)))?;
                inbox.payloads_filled += count;
                self.arriving.1 -= count;
            }
        }
        Poll::Ready(Ok((self.arriving.1 == 0).then_some(self.arriving.0)))
    }

    fn poll_head(&mut self, waker: &Waker, head_bytes: usize) -> Poll<Result<(), Fault>> {
        self.check()?;
        loop {
            if let Some(head) = self.frames.next_head()? {
                let prelude = head.prelude;
                let channel = (prelude.request_id >> 32) as ChannelNumber;
                if !prelude.flags.has(Flags::REPLY) {
                    return Poll::Ready(Err(Fault::Unexpected("it sent a request instead of a reply")));
                } else if channel == 0 && prelude.flags.has(Flags::FAILED) {
                    return Poll::Ready(Err(head.read::<Failure>()?.into()));
                } else if !(1..=self.last_channel).contains(&channel) {
                    return Poll::Ready(Err(Fault::UNKNOWN_REPLY));
                }
                let socket = self.socket.as_mut().ok().filter(|_| prelude.flags.has(Flags::DESCRIPTOR));
                let descriptor = socket.and_then(|socket| socket.take_descriptor());
                if let Some(inbox) = self.inboxes.get_mut(&channel) {
                    inbox.replies.push_back(Reply { prelude, header: head.header.to_vec(), descriptor });
                }
                self.arriving = (channel, prelude.payload_len as usize);
                return Poll::Ready(Ok(()));
            }
            // Read only up to the expected end of the head, so that the payload stays in the socket. If the head turns
            // out to be longer, as in a failure reply, read without that limit.
            let wanted =
                head_bytes.checked_sub(self.frames.buffered()).filter(|missing| *missing > 0).unwrap_or(usize::MAX);
            let spare = self.frames.spare();
            let wanted = wanted.min(spare.len());
            let count = ready!(poll_socket(&mut self.socket, waker, &mut spare[..wanted]))?;
            self.frames.filled(count);
        }
    }
}

impl Inbox {
    /// Returns buffer space for the next `bytes` of a payload.
    fn room(&mut self, bytes: usize) -> &mut [u8] {
        if self.payloads_read > self.payloads_filled / 2 {
            self.payloads.copy_within(self.payloads_read..self.payloads_filled, 0);
            self.payloads_filled -= core::mem::take(&mut self.payloads_read);
        }
        let end = self.payloads_filled + bytes;
        self.payloads.resize(self.payloads.len().max(end), 0);
        &mut self.payloads[self.payloads_filled..end]
    }

    fn read(&mut self, buffer: &mut [u8]) -> usize {
        let count = buffer.len().min(self.payloads_filled - self.payloads_read);
        buffer[..count].copy_from_slice(&self.payloads[self.payloads_read..][..count]);
        self.payloads_read += count;
        count
    }
}

/// Reads payload bytes: first those that are already buffered in `frames`, otherwise from the socket.
fn poll_bytes(
    socket: &mut Result<Box<dyn Socket>, Fault>,
    frames: &mut FrameBuffer,
    waker: &Waker,
    buffer: &mut [u8],
) -> Poll<Result<usize, Fault>> {
    match frames.take_payload(buffer.len()) {
        [] => poll_socket(socket, waker, buffer),
        bytes => {
            buffer[..bytes.len()].copy_from_slice(bytes);
            Poll::Ready(Ok(bytes.len()))
        }
    }
}

fn poll_socket(
    socket: &mut Result<Box<dyn Socket>, Fault>,
    waker: &Waker,
    buffer: &mut [u8],
) -> Poll<Result<usize, Fault>> {
    let socket = socket.as_mut().map_err(|fault| fault.clone())?;
    Poll::Ready(match ready!(socket.poll_receive(&mut Context::from_waker(waker), buffer))? {
        0 => Err(closed_by_peer()),
        count => Ok(count),
    })
}

pub(crate) fn closed_by_peer() -> Fault {
    Fault::Broken(io::Error::new(io::ErrorKind::UnexpectedEof, "the peer closed it"))
}

struct OnReadable(Weak<Connection>);

impl Wake for OnReadable {
    fn wake(self: Arc<Self>) {
        let Some(connection) = self.0.upgrade() else { return };
        match connection.state.try_lock().filter(|state| state.is_shared()) {
            Some(mut state) => connection.sort_replies(&mut state),
            None => connection.wake_all(),
        }
    }
}

struct OnWritable(Weak<Connection>);

impl Wake for OnWritable {
    fn wake(self: Arc<Self>) {
        if let Some(connection) = self.0.upgrade() {
            connection.wake_all();
        }
    }
}
