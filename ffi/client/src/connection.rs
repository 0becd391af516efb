//! One connection to a shard or to the master. One caller owns it for the duration of a call.
//!
//! There is no reader thread: the thread that sends a request also receives the reply. Requests are queued and sent
//! together; replies arrive in any order and are matched by request id.
//!
//! ```text
//! queue(a) queue(b) flush() ──►  peer
//! receive() ◄── head of b ; read_payload() ◄── payload of b, straight into the caller's buffer
//! receive() ◄── head of a ; …
//! ```
//!
//! A warm 4 KiB read costs two system calls, one `sendmsg` and one `recv`, and no allocation: the connection keeps the
//! buffers in which frames are built and received.

use crate::checksum::SectorVerifier;
use crate::config::HANDLES_MAX;
use crate::deadline::Deadline;
use crate::stream::{Address, Stream};
use citius_wire::units::SECTOR_BYTES;
use citius_wire::{
    Access, Attach, Detach, Encoder, Failure, FileKey, Flags, FrameBuffer, FrameError, HEADER_ALIGN, Handle, Head,
    Hello, Kind, PRELUDE_BYTES, Prelude, ReadReply, Request, Status, Welcome,
};
use core::ops::Range;
use core::time::Duration;
use rustix::fd::{AsFd as _, BorrowedFd, OwnedFd};
use std::collections::{HashMap, VecDeque};
use std::io;

/// Bytes requested from the socket at a time while replies are small, so that one system call receives many.
const RECEIVE_BYTES: usize = 64 << 10;
/// Payloads of at least this length are received directly into the caller's buffer. For shorter ones a copy is cheaper
/// than another system call.
const DIRECT_BYTES_MIN: usize = 16 << 10;
/// Payload bytes received between checksum computations, few enough to be in the CPU cache still.
const CHUNK_BYTES: usize = 256 << 10;

/// Why a request on a connection failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Fault {
    /// The connection was not established.
    #[error("cannot connect: {0}")]
    Refused(#[source] io::Error),
    /// The connection was lost.
    #[error("the connection was lost: {0}")]
    Broken(#[source] io::Error),
    /// The deadline passed. Contains the time that was allowed.
    #[error("no reply within {0:?}")]
    TimedOut(Duration),
    /// The peer sent bytes that are not a valid frame.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The peer sent a valid frame that does not fit the request.
    #[error("{0}")]
    Unexpected(&'static str),
    /// The peer replied with a failure.
    #[error(transparent)]
    Failed(#[from] Failure),
    /// The payload does not match its checksums. The connection remains usable.
    #[error("data does not match its checksum at offset {offset}")]
    Corrupt {
        /// Offset of the first corrupt sector in the file, in bytes.
        offset: u64,
    },
}

impl Fault {
    /// The failure class that users see.
    pub fn status(&self) -> Status {
        match self {
            Self::Refused(_) | Self::Broken(_) => Status::Unavailable,
            Self::TimedOut(_) => Status::TimedOut,
            Self::Frame(_) | Self::Unexpected(_) => Status::Protocol,
            Self::Failed(failure) => failure.status,
            Self::Corrupt { .. } => Status::Corrupt,
        }
    }

    /// Makes a timeout name the time of the whole call instead of that of its last attempt.
    pub(crate) fn within(self, call: Deadline) -> Self {
        if matches!(self, Self::TimedOut(_)) { Self::TimedOut(call.allowed()) } else { self }
    }

    /// Makes the failure of a handshake that of an unreachable peer, if the server that answered is a stranger.
    pub(crate) fn unreachable_if_stranger(self) -> Self {
        match self.status() {
            Status::Protocol | Status::Unauthenticated => Self::stranger(&self),
            _ => self,
        }
    }

    /// The fault for an address that now belongs to another server.
    pub(crate) fn stranger(why: &dyn core::fmt::Display) -> Self {
        Self::Refused(io::Error::other(format!("another server answers there ({why})")))
    }

    /// Whether the connection can be used for further requests.
    pub fn leaves_connection_whole(&self) -> bool {
        match self {
            Self::Failed(failure) => failure.status != Status::Protocol,
            Self::Corrupt { .. } => true,
            _ => false,
        }
    }
}

/// An authenticated connection to one shard of a worker, or to the master.
#[derive(Debug)]
pub struct Connection {
    stream: Stream,
    welcome: Welcome,
    welcome_payload: Vec<u8>,
    encoder: HiddenInDebug<Encoder>,
    out: Vec<u8>,
    frames: FrameBuffer,
    header: Vec<u8>,
    prelude: Option<Prelude>,
    payload_left: usize,
    request_id_next: u64,
    handles: Handles,
}

/// A field that `Debug` omits.
struct HiddenInDebug<T>(T);

impl<T> core::fmt::Debug for HiddenInDebug<T> {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str("..")
    }
}

impl Connection {
    /// Connects and authenticates. Blocks until the peer accepts or the deadline passes.
    ///
    /// # Errors
    /// Any [`Fault`]; `Failed` if the peer rejects the token.
    pub fn connect(address: &Address, hello: &Hello, deadline: Deadline) -> Result<Self, Fault> {
        let mut connection = Self {
            stream: Stream::connect(address, deadline)?,
            welcome: Welcome {
                worker: citius_wire::WorkerId(0),
                epoch: citius_wire::Epoch(0),
                shards: 0,
                release: String::new(),
            },
            welcome_payload: Vec::new(),
            encoder: HiddenInDebug(Encoder::default()),
            out: Vec::new(),
            frames: FrameBuffer::new(RECEIVE_BYTES),
            header: Vec::new(),
            prelude: None,
            payload_left: 0,
            request_id_next: 1,
            handles: Handles::default(),
        };
        connection.welcome = connection.call(hello, deadline)?;
        let mut payload = vec![0; connection.payload_left];
        connection.read_payload(&mut payload, deadline, |_| {})?;
        connection.welcome_payload = payload;
        Ok(connection)
    }

    /// The properties that the peer reported when it accepted the connection.
    pub fn welcome(&self) -> &Welcome {
        &self.welcome
    }

    /// The [`LeaderHint`](citius_wire::LeaderHint) of a master, encoded.
    pub(crate) fn welcome_payload(&self) -> &[u8] {
        &self.welcome_payload
    }

    /// Whether this is a Unix socket, over which blocks can be mapped.
    pub fn is_unix(&self) -> bool {
        self.stream.is_unix()
    }

    /// Sends a request and blocks until its reply arrives. No other request may be in flight.
    ///
    /// # Errors
    /// Any [`Fault`].
    pub fn call<R: Request>(&mut self, request: &R, deadline: Deadline) -> Result<R::Reply, Fault> {
        let id = self.queue(request);
        self.flush(deadline)?;
        if self.receive(0, deadline)?.request_id != id {
            return Err(Fault::Unexpected("it sent a reply to an unknown request"));
        }
        self.reply::<R>()
    }

    /// Queues a request for the next [`Connection::flush`] and returns its id. Ids are consecutive.
    pub fn queue<R: Request>(&mut self, request: &R) -> u64 {
        let id = self.request_id_next;
        self.request_id_next += 1;
        self.encoder.0.request(&mut self.out, id, request, 0);
        id
    }

    /// The id that the next request will get.
    pub fn request_id_next(&self) -> u64 {
        self.request_id_next
    }

    /// Sends all queued requests.
    ///
    /// # Errors
    /// `Broken` or `TimedOut`.
    pub fn flush(&mut self, deadline: Deadline) -> Result<(), Fault> {
        self.stream.send_all(&self.out, &[], deadline, &mut || Ok(()))?;
        self.out.clear();
        Ok(())
    }

    /// Sends all queued requests and then one with a payload, which is not copied. Returns the id of the last request.
    ///
    /// # Errors
    /// `Broken` or `TimedOut`.
    pub fn send_with_payload<R: Request>(
        &mut self,
        request: &R,
        payload: &[u8],
        deadline: Deadline,
    ) -> Result<u64, Fault> {
        self.send_watched(request, payload, deadline, &mut || Ok(()))
    }

    /// As [`Connection::send_with_payload`], and calls `on_stall` while the peer takes nothing.
    pub(crate) fn send_watched<R: Request>(
        &mut self,
        request: &R,
        payload: &[u8],
        deadline: Deadline,
        on_stall: &mut dyn FnMut() -> Result<(), Fault>,
    ) -> Result<u64, Fault> {
        let id = self.request_id_next;
        self.request_id_next += 1;
        self.encoder.0.request(&mut self.out, id, request, payload.len());
        self.stream.send_all(&self.out, payload, deadline, on_stall)?;
        self.out.clear();
        Ok(id)
    }

    /// Blocks until the head of the next reply arrives. Skips what remains of the previous reply's payload.
    ///
    /// `expected_payload_bytes` is the length of the expected payload, or 0 if unknown. Before a long payload only the
    /// head is received here, so that [`Connection::read_payload`] can receive the payload directly into its buffer.
    ///
    /// # Errors
    /// `Broken`, `TimedOut`, `Frame`, or `Unexpected` if the frame is not a reply.
    pub fn receive(&mut self, expected_payload_bytes: usize, deadline: Deadline) -> Result<Prelude, Fault> {
        self.skip_payload(deadline)?;
        let head_expected = if expected_payload_bytes >= DIRECT_BYTES_MIN {
            read_reply_head_bytes(expected_payload_bytes)
        } else {
            usize::MAX
        };
        loop {
            if let Some(head) = self.frames.next_head()? {
                let prelude = head.prelude;
                if !prelude.flags.has(Flags::REPLY) {
                    return Err(Fault::Unexpected("it sent a request instead of a reply"));
                }
                self.header.clear();
                self.header.extend_from_slice(head.header);
                self.prelude = Some(prelude);
                self.payload_left = prelude.payload_len as usize;
                return Ok(prelude);
            }
            let buffered = self.frames.buffered();
            let spare = self.frames.spare();
            // A longer head than expected, such as that of a failure, is received without this limit.
            let wanted = if buffered < head_expected { head_expected - buffered } else { usize::MAX };
            let wanted = wanted.min(spare.len());
            let count = self.stream.receive(&mut spare[..wanted], deadline)?;
            self.frames.filled(count);
        }
    }

    /// Decodes the last received reply as the reply to an `R`.
    ///
    /// # Errors
    /// `Failed` with the peer's failure; `Unexpected` if it replies to another kind of request; `Frame` if it is
    /// malformed.
    pub fn reply<R: Request>(&self) -> Result<R::Reply, Fault> {
        let head = successful_reply(self.prelude, &self.header, R::KIND)?;
        Ok(head.read::<R::Reply>()?)
    }

    /// As [`Connection::reply`], without copying the reply out of the receive buffer.
    ///
    /// # Errors
    /// As [`Connection::reply`].
    pub fn view_reply<R: Request>(&self) -> Result<&rkyv::Archived<R::Reply>, Fault> {
        let head = successful_reply(self.prelude, &self.header, R::KIND)?;
        Ok(head.access::<R::Reply>()?)
    }

    /// Payload bytes of the last reply that were not read yet.
    pub fn payload_left(&self) -> usize {
        self.payload_left
    }

    /// The socket, for polling.
    pub(crate) fn socket(&self) -> BorrowedFd<'_> {
        self.stream.as_fd()
    }

    /// Bytes received but not yet consumed: replies that can be read without blocking.
    pub fn buffered(&self) -> usize {
        self.frames.buffered()
    }

    /// Whether nothing is left over: no queued request, unread payload or buffered reply.
    pub fn is_quiet(&self) -> bool {
        self.payload_left == 0 && self.frames.buffered() == 0 && self.out.is_empty()
    }

    /// Fills `buffer` with the next bytes of the payload. Calls `inspect` on each part as it arrives, while it is in
    /// the CPU cache.
    ///
    /// # Errors
    /// `Broken` or `TimedOut`; `Unexpected` if less of the payload is left than `buffer` holds.
    pub fn read_payload(
        &mut self,
        mut buffer: &mut [u8],
        deadline: Deadline,
        mut inspect: impl FnMut(&[u8]),
    ) -> Result<(), Fault> {
        if buffer.len() > self.payload_left {
            return Err(Fault::Unexpected("its payload is shorter than expected"));
        }
        self.payload_left -= buffer.len();
        let here = self.frames.take_payload(buffer.len());
        let (start, rest) = buffer.split_at_mut(here.len());
        start.copy_from_slice(here);
        inspect(start);
        buffer = rest;
        while !buffer.is_empty() {
            let room = buffer.len().min(CHUNK_BYTES);
            let count = self.stream.receive(&mut buffer[..room], deadline)?;
            inspect(&buffer[..count]);
            buffer = &mut buffer[count..];
        }
        Ok(())
    }

    /// Reads the payload of a reply to a read of whole sectors, and verifies all of it. `range` is the requested range
    /// of the file in bytes; `buffer` receives the part that starts `skip_bytes` after the start of the range.
    ///
    /// # Errors
    /// As [`Connection::reply`]; `Unexpected` if the reply is for another range; `Corrupt` if a sector does not match
    /// its checksum. The payload is consumed then, and the content of `buffer` must not be used.
    pub fn read_sectors(
        &mut self,
        range: Range<u64>,
        skip_bytes: usize,
        buffer: &mut [u8],
        deadline: Deadline,
    ) -> Result<(), Fault> {
        // Taken out of `self`, so that its checksums can be read while the payload is received.
        let header = core::mem::take(&mut self.header);
        let result = self.read_sectors_with_header(&header, range, skip_bytes, buffer, deadline);
        self.header = header;
        result
    }

    fn read_sectors_with_header(
        &mut self,
        header: &[u8],
        range: Range<u64>,
        skip_bytes: usize,
        buffer: &mut [u8],
        deadline: Deadline,
    ) -> Result<(), Fault> {
        let length = (range.end - range.start) as usize;
        let reply = successful_reply(self.prelude, header, Kind::Read)?.access::<ReadReply>()?;
        if reply.offset.to_native() != range.start
            || self.payload_left != length
            || reply.crcs.len() != length.div_ceil(SECTOR_BYTES)
        {
            return Err(Fault::Unexpected("its reply to a read is for another range"));
        }
        let mut check = SectorVerifier::new(&reply.crcs);
        let mut scratch = [0; SECTOR_BYTES];
        let skip_bytes_after = length - skip_bytes - buffer.len();
        self.read_payload(&mut scratch[..skip_bytes], deadline, |bytes| check.update(bytes))?;
        self.read_payload(buffer, deadline, |bytes| check.update(bytes))?;
        self.read_payload(&mut scratch[..skip_bytes_after], deadline, |bytes| check.update(bytes))?;
        match check.finish() {
            Some(sector) => Err(Fault::Corrupt { offset: range.start + (sector * SECTOR_BYTES) as u64 }),
            None => Ok(()),
        }
    }

    /// The file descriptor that came with the last received reply.
    ///
    /// # Errors
    /// `Unexpected` if there is none.
    pub fn take_descriptor(&mut self) -> Result<OwnedFd, Fault> {
        let is_announced = self.prelude.is_some_and(|prelude| prelude.flags.has(Flags::DESCRIPTOR));
        let descriptor = if is_announced { self.stream.take_descriptor() } else { None };
        descriptor.ok_or(Fault::Unexpected("its reply lacks the file descriptor"))
    }

    /// The handle of a capability on this connection. Attaches the capability first if needed, which blocks until the
    /// peer replies. No request may be in flight.
    ///
    /// # Errors
    /// Any [`Fault`].
    pub fn attach(
        &mut self,
        file: FileKey,
        access: Access,
        capability: &[u8],
        deadline: Deadline,
    ) -> Result<Handle, Fault> {
        let is_write = access == Access::Write;
        if let Some(handle) = self.handles.get(file, is_write) {
            return Ok(handle);
        }
        let attach = self.queue(&Attach { capability: capability.to_vec() });
        // This table bounds the worker's: when it is full, the oldest handle is detached in the same round trip.
        let detach = self.handles.pop_if_full().map(|handle| self.queue(&Detach { handle }));
        self.flush(deadline)?;
        let mut attached = None;
        for _ in 0..1 + usize::from(detach.is_some()) {
            let id = self.receive(0, deadline)?.request_id;
            if id == attach {
                attached = Some(self.reply::<Attach>());
            } else if Some(id) == detach {
                self.reply::<Detach>()?;
            } else {
                return Err(Fault::Unexpected("it sent a reply to an unknown request"));
            }
        }
        let handle = attached.ok_or(Fault::Unexpected("it replied twice to one request"))??.handle;
        self.handles.insert(file, is_write, handle);
        Ok(handle)
    }

    /// Forgets the handles of a file, after the worker rejected its capability.
    pub fn forget(&mut self, file: FileKey) {
        self.handles.forget(file);
    }

    fn skip_payload(&mut self, deadline: Deadline) -> Result<(), Fault> {
        let mut scratch = [0; SECTOR_BYTES];
        while self.payload_left > 0 {
            let count = self.payload_left.min(scratch.len());
            self.read_payload(&mut scratch[..count], deadline, |_| ())?;
        }
        Ok(())
    }
}

/// The head of a reply, if it is a successful reply to a request of this kind.
fn successful_reply(prelude: Option<Prelude>, header: &[u8], kind: Kind) -> Result<Head<'_>, Fault> {
    let prelude = prelude.ok_or(Fault::Unexpected("it has not replied yet"))?;
    let head = Head { prelude, header };
    if prelude.kind != kind {
        return Err(Fault::Unexpected("its reply is for another kind of request"));
    }
    if prelude.flags.has(Flags::FAILED) {
        return Err(head.read::<Failure>()?.into());
    }
    Ok(head)
}

/// Length of prelude and header in the reply to a read of `payload` bytes: an offset, a pointer to the checksums and
/// their count, and 4 bytes for each sector. This is only a hint; replies with other lengths are received as well.
fn read_reply_head_bytes(payload: usize) -> usize {
    PRELUDE_BYTES + (16 + payload.div_ceil(SECTOR_BYTES) * 4).next_multiple_of(HEADER_ALIGN)
}

/// Handles of the attached capabilities, the oldest first.
#[derive(Debug, Default)]
struct Handles {
    by_file: HashMap<(FileKey, bool), Handle>,
    order: VecDeque<(FileKey, bool)>,
}

impl Handles {
    fn get(&self, file: FileKey, is_write: bool) -> Option<Handle> {
        self.by_file.get(&(file, is_write)).copied()
    }

    fn insert(&mut self, file: FileKey, is_write: bool, handle: Handle) {
        self.by_file.insert((file, is_write), handle);
        self.order.push_back((file, is_write));
    }

    fn pop_if_full(&mut self) -> Option<Handle> {
        if self.order.len() < HANDLES_MAX {
            return None;
        }
        self.order.pop_front().and_then(|key| self.by_file.remove(&key))
    }

    fn forget(&mut self, file: FileKey) {
        self.order.retain(|key| key.0 != file);
        self.by_file.retain(|key, _| key.0 != file);
    }
}
