//! Encodes messages into frames, and decodes frames from received bytes. The caller does the I/O.
//!
//! The rkyv archive is at the end of the header, because its root is found from the end; padding comes before it.
//! Archives consist of unaligned primitives, so a header can be read in place wherever its frame starts in the receive
//! buffer.

use crate::added::{ArchiveError, Layout, Serialized};
use crate::frame::{
    FRAME_BYTES_MAX, Flags, FrameError, HEADER_ALIGN, HEADER_BYTES_MAX, Kind, PAYLOAD_BYTES_MAX, PRELUDE_BYTES,
    Prelude, has_valid_checksum, write_checksum,
};
use crate::messages::{Encode, Message};
use crate::stat::SingleStat;
use crate::status::Failure;

/// A request message, with its frame kind and its reply message.
pub trait Request: Message {
    /// The kind of the frames of the request and of its reply.
    const KIND: Kind;
    /// The message that answers the request, unless a [`Failure`] does.
    type Reply: Message;
}

/// The most scratch memory that an encoder keeps between frames: more than common headers need, and little enough for
/// every connection to have it.
const SCRATCH_BYTES_MAX: usize = 256 << 10;

/// Encodes frames into a byte buffer. It reuses its scratch memory, so in steady state it allocates nothing.
#[derive(Default)]
pub struct Encoder {
    scratch: Serialized,
}

impl Encoder {
    /// Appends the prelude and the header of a frame to `out`. The caller sends the payload, if any, after them.
    ///
    /// # Panics
    /// If the header or the payload is too long. Use [`Encoder::try_encode`] for messages whose length depends on
    /// input.
    pub fn encode<H: Encode>(
        &mut self,
        out: &mut Vec<u8>,
        kind: Kind,
        flags: Flags,
        request_id: u64,
        header: &H,
        payload_len: usize,
    ) {
        if let Err(error) = self.try_encode(out, kind, flags, request_id, header, payload_len) {
            panic!("{kind:?} {request_id}: {error}");
        }
    }

    /// Like [`Encoder::encode`], for messages that may be too long, such as a batch of paths.
    ///
    /// # Errors
    /// `HeaderLength` or `PayloadLength`; nothing is appended then.
    pub fn try_encode<H: Encode>(
        &mut self,
        out: &mut Vec<u8>,
        kind: Kind,
        flags: Flags,
        request_id: u64,
        header: &H,
        payload_len: usize,
    ) -> Result<(), FrameError> {
        header.serialize_into(&mut self.scratch);
        self.append_serialized(out, kind, flags, request_id, payload_len)
    }

    /// Appends a frame whose header is the message that was serialized last.
    fn append_serialized(
        &mut self,
        out: &mut Vec<u8>,
        kind: Kind,
        flags: Flags,
        request_id: u64,
        payload_len: usize,
    ) -> Result<(), FrameError> {
        let mut scratch = std::mem::take(&mut self.scratch);
        if payload_len > PAYLOAD_BYTES_MAX {
            return Err(FrameError::PayloadLength(payload_len as u64));
        }
        let (flags, table) =
            if scratch.needs_table() { (flags.with(Flags::ADDED), scratch.take_table()) } else { (flags, Vec::new()) };
        let archive = &scratch.archive;
        let header_len = (table.len() + archive.len()).next_multiple_of(HEADER_ALIGN);
        if header_len > HEADER_BYTES_MAX {
            return Err(FrameError::HeaderLength(u32::try_from(header_len).unwrap_or(u32::MAX)));
        }

        let prelude = Prelude {
            kind,
            flags,
            header_len: header_len as u32,
            header_crc: 0,
            payload_len: payload_len as u64,
            request_id,
        };
        let start = out.len();
        out.extend_from_slice(&prelude.to_bytes());
        if !table.is_empty() {
            out.extend_from_slice(&table);
        }
        // A copy of constant length is one instruction; one of the padding's length would call `memset`.
        out.extend_from_slice(&[0; HEADER_ALIGN]);
        out.truncate(start + PRELUDE_BYTES + header_len - archive.len());
        out.extend_from_slice(archive);
        write_checksum(&mut out[start..]);
        if archive.capacity() <= SCRATCH_BYTES_MAX {
            self.scratch = scratch;
        }
        Ok(())
    }

    /// Appends a request.
    ///
    /// # Panics
    /// If the header or the payload is too long.
    pub fn request<R: Request>(&mut self, out: &mut Vec<u8>, request_id: u64, request: &R, payload_len: usize) {
        self.encode(out, R::KIND, Flags::default(), request_id, request, payload_len);
    }

    /// Like [`Encoder::request`], for requests that may be too long.
    ///
    /// # Errors
    /// `HeaderLength` or `PayloadLength`; nothing is appended then.
    pub fn try_request<R: Request>(
        &mut self,
        out: &mut Vec<u8>,
        request_id: u64,
        request: &R,
        payload_len: usize,
    ) -> Result<(), FrameError> {
        self.try_encode(out, R::KIND, Flags::default(), request_id, request, payload_len)
    }

    /// Appends the reply to a request, or the failure in its place. A reply that is too long for a frame becomes a
    /// failure and does not panic, because the client determines the length of a reply (it may open 4,096 paths at
    /// once) and must not be able to stop the server.
    pub fn reply<R: Request>(&mut self, out: &mut Vec<u8>, request_id: u64, reply: &Result<R::Reply, Failure>) {
        match reply {
            Ok(reply) => {
                if let Err(error) = self.try_encode(out, R::KIND, Flags::REPLY, request_id, reply, 0) {
                    let message = format!("the reply is too long for one frame ({error}): request less at once");
                    self.failure(out, R::KIND, request_id, &Failure::invalid(message));
                }
            }
            Err(failure) => self.failure(out, R::KIND, request_id, failure),
        }
    }

    /// Appends the failure of a request. If its message is too long for a frame, only its status is sent.
    pub fn failure(&mut self, out: &mut Vec<u8>, kind: Kind, request_id: u64, failure: &Failure) {
        let flags = Flags::REPLY.with(Flags::FAILED);
        if self.try_encode(out, kind, flags, request_id, failure, 0).is_err() {
            let short = Failure::new(failure.status, "the error message is too long for one frame");
            self.encode(out, kind, flags, request_id, &short, 0);
        }
    }
}

/// The prelude and the header of a frame. The payload is separate, so that the caller can receive a large one directly
/// into its destination.
#[derive(Clone, Copy, Debug)]
pub struct Head<'a> {
    /// The prelude; its checksum matches the header.
    pub prelude: Prelude,
    /// The header.
    pub header: &'a [u8],
}

impl<'a> Head<'a> {
    /// Validates the header as an archived message, without copying. It lacks the [`Added`](crate::Added) fields.
    ///
    /// # Errors
    /// [`FrameError::Archive`] if it is not a valid `T`.
    pub fn access<T: Message>(&self) -> Result<&'a T::Archived, FrameError> {
        rkyv::access::<T::Archived, ArchiveError>(self.header).map_err(|_| FrameError::Archive(self.prelude.kind))
    }

    /// Deserializes the header.
    ///
    /// # Errors
    /// [`FrameError::Archive`] if it is not a valid `T`.
    pub fn read<T: Message>(&self) -> Result<T, FrameError> {
        let layout = if self.prelude.flags.has(Flags::ADDED) { Layout::WithTable } else { Layout::Plain };
        T::deserialize_from(self.header, layout).ok_or(FrameError::Archive(self.prelude.kind))
    }

    /// Deserializes the reply to a request of type `R`.
    ///
    /// # Errors
    /// The failure that the peer sent, or `Protocol` if the frame is not a reply to an `R`.
    pub fn read_reply<R: Request>(&self) -> Result<R::Reply, Failure> {
        if self.prelude.kind != R::KIND || !self.prelude.flags.has(Flags::REPLY) {
            return Err(FrameError::Archive(self.prelude.kind).into());
        }
        if self.prelude.flags.has(Flags::FAILED) {
            return Err(self.read::<Failure>()?);
        }
        Ok(self.read::<R::Reply>()?)
    }
}

/// Buffers received bytes and splits them into frames.
///
/// The caller receives into [`FrameBuffer::spare`], reports the number of bytes with [`FrameBuffer::filled`], and calls
/// [`FrameBuffer::next_head`] until it returns `None`. After each head it takes the payload with
/// [`FrameBuffer::take_payload`]; the rest of a large payload, which has not arrived yet, is best received directly
/// into its destination. Payload bytes that the caller does not take are parsed as the next frame. So an unexpected
/// payload must be refused, or taken and dropped.
///
/// Invariants: `start <= end <= bytes.len()`; the bytes between `start` and `end` are received and not yet taken. The
/// buffer grows with the bytes that have arrived, never with the length that a peer announces, and never past
/// `frame_bytes_max`.
#[derive(Debug)]
pub struct FrameBuffer {
    bytes: Vec<u8>,
    start: usize,
    end: usize,
    frame_bytes_max: usize,
}

impl FrameBuffer {
    /// Creates a buffer with room for `capacity` bytes, which grows when a frame is longer.
    pub fn new(capacity: usize) -> Self {
        Self { bytes: vec![0; capacity.max(PRELUDE_BYTES)], start: 0, end: 0, frame_bytes_max: FRAME_BYTES_MAX }
    }

    /// Sets the longest frame that is accepted from now on, which is also the largest size of the buffer. A handshake
    /// lowers it, so that a peer without the token cannot use up memory, and raises it to `FRAME_BYTES_MAX` at its end.
    pub fn limit_frames(&mut self, frame_bytes_max: usize) {
        self.frame_bytes_max = frame_bytes_max.clamp(PRELUDE_BYTES, FRAME_BYTES_MAX);
    }

    /// The free space at the end of the buffer, to receive into. It is never empty.
    ///
    /// # Panics
    /// If the buffer is full because the caller does not take the frames in it.
    pub fn spare(&mut self) -> &mut [u8] {
        if self.start == self.end {
            self.start = 0;
            self.end = 0;
        }
        let free = self.bytes.len() - self.end;
        // Little free space leads to many small receives, so the remaining bytes are moved to the front. This is cheap
        // if at least as many bytes were taken as remain: then no more bytes are moved than are taken.
        if free == 0 || free < self.bytes.len() / 4 && self.start >= self.buffered() {
            self.bytes.copy_within(self.start..self.end, 0);
            self.end -= self.start;
            self.start = 0;
        }
        if self.end == self.bytes.len() {
            // One incomplete frame fills the buffer: `next_head` has refused invalid and too long ones.
            let longer = (self.bytes.len() * 2).min(self.frame_bytes_max);
            assert!(longer > self.bytes.len(), "the frame buffer is full: its owner does not take the received frames");
            // The content of free space does not matter, and `resize` writes byte by byte in unoptimised builds.
            self.bytes.extend_from_within(..longer - self.end);
        }
        &mut self.bytes[self.end..]
    }

    /// Reports that `count` bytes were received into [`FrameBuffer::spare`].
    pub fn filled(&mut self, count: usize) {
        self.end += count;
        assert!(self.end <= self.bytes.len());
    }

    /// Enlarges the buffer, unless it has this capacity already.
    pub fn grow_to(&mut self, capacity: usize) {
        self.bytes.resize(self.bytes.len().max(capacity.min(self.frame_bytes_max)), 0);
    }

    /// Number of received bytes that are not yet taken.
    pub fn buffered(&self) -> usize {
        self.end - self.start
    }

    /// Takes the head of the next frame, or returns `None` if it has not arrived completely.
    ///
    /// # Errors
    /// Any [`FrameError`]; the caller must close the connection.
    pub fn next_head(&mut self) -> Result<Option<Head<'_>>, FrameError> {
        let Some(prelude) = self.peek_prelude()? else { return Ok(None) };
        let head_bytes = PRELUDE_BYTES + prelude.header_len as usize;
        if self.buffered() < head_bytes {
            return Ok(None);
        }
        let header = &self.bytes[self.start + PRELUDE_BYTES..self.start + head_bytes];
        prelude.verify(header)?;
        self.start += head_bytes;
        Ok(Some(Head { prelude, header }))
    }

    /// Takes the next frame with its payload, or returns `None` if it has not arrived completely.
    ///
    /// # Errors
    /// Any [`FrameError`]; the caller must close the connection.
    pub fn next_frame(&mut self) -> Result<Option<(Head<'_>, &[u8])>, FrameError> {
        let Some(prelude) = self.peek_prelude()? else { return Ok(None) };
        let head_bytes = PRELUDE_BYTES + prelude.header_len as usize;
        let frame_bytes = prelude.frame_bytes();
        if self.buffered() < frame_bytes {
            return Ok(None);
        }
        let frame = &self.bytes[self.start..self.start + frame_bytes];
        let header = &frame[PRELUDE_BYTES..head_bytes];
        prelude.verify(header)?;
        self.start += frame_bytes;
        Ok(Some((Head { prelude, header }, &frame[head_bytes..])))
    }

    /// Takes the next frame if it is a single `stat`, and `answer` returns something for it. Any other frame, also a
    /// damaged one, is left for [`FrameBuffer::next_frame`].
    #[inline]
    pub fn take_stat<T>(&mut self, answer: impl FnOnce(SingleStat<'_>) -> Option<T>) -> Option<T> {
        /// A longer frame is hardly a `stat`, and not worth verifying twice.
        const STAT_FRAME_BYTES_MAX: usize = 1 << 10;
        let prelude = self.peek_prelude().ok()??;
        let frame = self.bytes[self.start..self.end].get_mut(..prelude.frame_bytes())?;
        if frame.len() > STAT_FRAME_BYTES_MAX || !has_valid_checksum(frame, &prelude) {
            return None;
        }
        let answered = answer(SingleStat::recognise(&Head { prelude, header: &frame[PRELUDE_BYTES..] })?)?;
        self.start += frame.len();
        Some(answered)
    }

    /// Takes up to `count` bytes of payload, as many as have arrived.
    pub fn take_payload(&mut self, count: usize) -> &[u8] {
        let count = count.min(self.buffered());
        self.start += count;
        &self.bytes[self.start - count..self.start]
    }

    #[inline]
    fn peek_prelude(&self) -> Result<Option<Prelude>, FrameError> {
        let Some(bytes) = self.bytes[self.start..self.end].first_chunk::<PRELUDE_BYTES>() else { return Ok(None) };
        let prelude = Prelude::parse(bytes)?;
        let bytes = prelude.frame_bytes();
        let limit = self.frame_bytes_max;
        if bytes > limit { Err(FrameError::FrameLength { bytes, limit }) } else { Ok(Some(prelude)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Status;
    use crate::data::{Done, Read, ReadMode, ReadReply, Write};
    use crate::ids::{Epoch, Handle, Incarnation, Serial, WorkerId};
    use crate::meta::{Batch, BatchReply, Operation};
    use crate::ring::{Member, Ring};

    fn read(offset: u64) -> Read {
        Read { handle: Handle(1), length: 4096, offset, mode: ReadMode::Cache }
    }

    fn frame<R: Request>(request_id: u64, request: &R, payload: &[u8]) -> Vec<u8> {
        let mut frame = Vec::new();
        Encoder::default().request(&mut frame, request_id, request, payload.len());
        frame.extend_from_slice(payload);
        frame
    }

    /// Copies `bytes` into the buffer as a socket would: each time as many as fit into `spare`.
    fn receive(buffer: &mut FrameBuffer, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let spare = buffer.spare();
            let count = spare.len().min(bytes.len());
            spare[..count].copy_from_slice(&bytes[..count]);
            buffer.filled(count);
            bytes = &bytes[count..];
        }
    }

    #[test]
    fn decodes_frame_split_at_every_byte() {
        let bytes = frame(9, &Write { handle: Handle(1), offset: 2 }, b"payload");
        let head_bytes = bytes.len() - b"payload".len();
        for cut in 0..bytes.len() {
            let mut heads = FrameBuffer::new(32);
            let mut frames = FrameBuffer::new(32);
            receive(&mut heads, &bytes[..cut]);
            receive(&mut frames, &bytes[..cut]);
            assert!(frames.next_frame().unwrap().is_none(), "{cut}");
            let early = heads.next_head().unwrap().is_some();
            assert_eq!(early, cut >= head_bytes, "{cut}");

            receive(&mut heads, &bytes[cut..]);
            receive(&mut frames, &bytes[cut..]);
            let (head, payload) = frames.next_frame().unwrap().unwrap();
            assert_eq!((head.read::<Write>().unwrap().offset, payload), (2, &b"payload"[..]));
            assert_eq!(frames.buffered(), 0);
            if !early {
                assert_eq!(heads.next_head().unwrap().unwrap().read::<Write>().unwrap().offset, 2);
            }
            assert_eq!(heads.take_payload(usize::MAX), b"payload");
        }
    }

    /// Receives of many sizes into buffers smaller and larger than a frame: all frames are decoded in order.
    #[test]
    fn decodes_pipelined_frames() {
        let stream: Vec<u8> = (0..100).flat_map(|i| frame(i, &read(i), &[])).collect();
        for capacity in [32, 100, 4096, stream.len()] {
            for step in [1, 7, 63, 64, 65, 1000, stream.len()] {
                let mut buffer = FrameBuffer::new(capacity);
                let mut rest = &stream[..];
                let mut next = 0;
                while !rest.is_empty() {
                    let spare = buffer.spare();
                    let count = spare.len().min(step).min(rest.len());
                    spare[..count].copy_from_slice(&rest[..count]);
                    buffer.filled(count);
                    rest = &rest[count..];
                    while let Some(head) = buffer.next_head().unwrap() {
                        assert_eq!((head.prelude.request_id, head.read::<Read>().unwrap()), (next, read(next)));
                        next += 1;
                    }
                }
                assert_eq!((next, buffer.buffered()), (100, 0), "{capacity} {step}");
            }
        }
    }

    #[test]
    fn takes_payload_in_pieces_between_two_frames() {
        let payload: Vec<u8> = (0..=255).collect();
        let mut buffer = FrameBuffer::new(64);
        let mut bytes = frame(1, &Write { handle: Handle(1), offset: 0 }, &payload);
        bytes.extend(frame(2, &read(7), &[]));
        let mut rest = &bytes[..];
        let mut taken = Vec::new();
        let mut payload_len = None;
        while taken.len() < payload.len() {
            let spare = buffer.spare();
            let count = spare.len().min(rest.len());
            spare[..count].copy_from_slice(&rest[..count]);
            buffer.filled(count);
            rest = &rest[count..];
            if payload_len.is_none() {
                payload_len = buffer.next_head().unwrap().map(|head| head.prelude.payload_len as usize);
            }
            if let Some(payload_len) = payload_len {
                taken.extend_from_slice(buffer.take_payload((payload_len - taken.len()).min(50)));
            }
        }
        assert_eq!(taken, payload);
        receive(&mut buffer, rest);
        assert_eq!(buffer.next_head().unwrap().unwrap().prelude.request_id, 2);
        assert!(buffer.take_payload(1).is_empty());
    }

    #[test]
    fn buffer_grows_at_most_to_the_longest_frame() {
        let payload = vec![0x5a; PAYLOAD_BYTES_MAX];
        let mut bytes = frame(1, &Write { handle: Handle(1), offset: 0 }, &payload);
        let mut buffer = FrameBuffer::new(4096);
        receive(&mut buffer, &bytes);
        assert!(buffer.bytes.len() <= FRAME_BYTES_MAX && buffer.bytes.len() < bytes.len() * 2);
        assert_eq!(buffer.next_frame().unwrap().unwrap().1.len(), PAYLOAD_BYTES_MAX);

        // A frame with both the longest header and the longest payload still fits.
        let header = vec![0; HEADER_BYTES_MAX];
        let mut prelude = Prelude {
            kind: Kind::Write,
            flags: Flags::default(),
            header_len: HEADER_BYTES_MAX as u32,
            header_crc: 0,
            payload_len: PAYLOAD_BYTES_MAX as u64,
            request_id: 0,
        };
        prelude.header_crc = prelude.checksum(&header);
        bytes = [&prelude.to_bytes()[..], &header, &payload].concat();
        assert_eq!(bytes.len(), FRAME_BYTES_MAX);
        receive(&mut buffer, &bytes);
        assert_eq!(buffer.bytes.len(), FRAME_BYTES_MAX);
        assert!(buffer.next_frame().unwrap().is_some());
    }

    /// The buffer grows with the bytes that arrive, not with the lengths that a prelude announces.
    #[test]
    fn announced_lengths_allocate_no_memory() {
        let mut bytes = frame(1, &Write { handle: Handle(1), offset: 0 }, &[]);
        let mut announce = |header_len: u32, payload_len: u64| {
            bytes[8..12].copy_from_slice(&header_len.to_le_bytes());
            bytes[16..24].copy_from_slice(&payload_len.to_le_bytes());
            let mut buffer = FrameBuffer::new(64);
            receive(&mut buffer, &bytes);
            let result = buffer.next_head().map(|head| head.is_some());
            assert!(buffer.bytes.len() <= 128, "{} bytes", buffer.bytes.len());
            result
        };
        let header_max = HEADER_BYTES_MAX as u32;
        let payload_max = PAYLOAD_BYTES_MAX as u64;
        assert_eq!(announce(u32::MAX, 0), Err(FrameError::HeaderLength(u32::MAX)));
        assert_eq!(announce(header_max + 16, 0), Err(FrameError::HeaderLength(header_max + 16)));
        assert_eq!(announce(16, u64::MAX), Err(FrameError::PayloadLength(u64::MAX)));
        assert_eq!(announce(16, payload_max + 1), Err(FrameError::PayloadLength(payload_max + 1)));
        // Lengths within the limits are accepted, and still nothing is allocated for them.
        assert_eq!(announce(header_max, payload_max), Ok(false));
    }

    #[test]
    fn refuses_frame_over_the_limit_after_its_prelude() {
        let short = frame(1, &read(0), &[]);
        let mut buffer = FrameBuffer::new(32);
        buffer.limit_frames(short.len());
        receive(&mut buffer, &short);
        assert!(buffer.next_frame().unwrap().is_some());

        let long = frame(2, &Write { handle: Handle(1), offset: 0 }, &[0; 100]);
        receive(&mut buffer, &long[..PRELUDE_BYTES]);
        let error = FrameError::FrameLength { bytes: long.len(), limit: short.len() };
        assert_eq!(buffer.next_head().unwrap_err(), error);
        assert_eq!(buffer.next_frame().unwrap_err(), error);

        buffer.limit_frames(usize::MAX);
        receive(&mut buffer, &long[PRELUDE_BYTES..]);
        assert!(buffer.next_frame().unwrap().is_some());
    }

    #[test]
    #[should_panic(expected = "its owner does not take the received frames")]
    fn panics_if_frames_are_never_taken() {
        let mut buffer = FrameBuffer::new(64);
        buffer.limit_frames(256);
        loop {
            let count = buffer.spare().len();
            buffer.filled(count);
        }
    }

    #[test]
    fn finds_damage_in_every_byte_of_the_header() {
        let good = frame(1, &read(5), &[]);
        for at in PRELUDE_BYTES..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 0x10;
            let mut buffer = FrameBuffer::new(64);
            receive(&mut buffer, &bad);
            assert!(matches!(buffer.next_head().unwrap_err(), FrameError::Checksum { .. }), "byte {at}");
        }
    }

    #[test]
    fn takes_only_whole_undamaged_stats_that_are_answered() {
        let operations = vec![Operation::Stat { path: "/data/table".to_owned() }];
        let good = frame(1, &Batch { first: Serial(1), operations }, &[]);
        let buffer_of = |bytes: &[u8]| {
            let mut buffer = FrameBuffer::new(64);
            receive(&mut buffer, bytes);
            buffer
        };
        for at in 0..good.len() {
            let mut bad = good.clone();
            bad[at] ^= 0x10;
            assert_eq!(buffer_of(&bad).take_stat(|_| Some(at)), None);
            assert_eq!(buffer_of(&good[..at]).take_stat(|_| Some(at)), None);
        }
        let mut buffer = buffer_of(&good.repeat(2));
        assert_eq!(buffer.take_stat(|stat| Some(stat.path() == "/data/table")), Some(true));
        assert_eq!(buffer.take_stat(|_| None::<()>), None);
        assert!(buffer.next_frame().unwrap().is_some() && buffer.buffered() == 0);
    }

    #[test]
    fn empty_message_has_empty_header() {
        let mut bytes = Vec::new();
        Encoder::default().reply::<Write>(&mut bytes, 4, &Ok(Done {}));
        assert_eq!(bytes.len(), PRELUDE_BYTES);
        let mut buffer = FrameBuffer::new(64);
        receive(&mut buffer, &bytes);
        let head = buffer.next_head().unwrap().unwrap();
        assert_eq!(head.read_reply::<Write>(), Ok(Done {}));
        // The empty header is too short for a message with fields.
        assert_eq!(head.access::<ReadReply>().err(), Some(FrameError::Archive(Kind::Write)));
    }

    #[test]
    fn read_reply_checks_kind_and_flags() {
        let mut encoder = Encoder::default();
        let mut bytes = Vec::new();
        let failure = Failure::new(Status::NotFound, "gone");
        encoder.reply::<Read>(&mut bytes, 1, &Err(failure.clone()));
        encoder.request(&mut bytes, 2, &read(0), 0);
        let mut buffer = FrameBuffer::new(4096);
        receive(&mut buffer, &bytes);
        let head = buffer.next_head().unwrap().unwrap();
        assert_eq!(head.read_reply::<Read>(), Err(failure));
        assert_eq!(head.read_reply::<Write>().unwrap_err().status, Status::Protocol, "a reply to another request");
        let head = buffer.next_head().unwrap().unwrap();
        assert_eq!(head.read_reply::<Read>().unwrap_err().status, Status::Protocol, "a request");
    }

    fn long_failure() -> Failure {
        Failure::new(Status::NotEmpty, "x".repeat(HEADER_BYTES_MAX))
    }

    /// A client may send 4,096 operations in one batch, whatever the length of their results; that must not stop the
    /// server.
    #[test]
    fn too_long_reply_becomes_a_failure_without_a_panic() {
        let mut encoder = Encoder::default();
        let mut bytes = Vec::new();
        let results = vec![Err(Failure::new(Status::NotFound, "x".repeat(1 << 10))); 4096];
        encoder.reply::<Batch>(&mut bytes, 1, &Ok(BatchReply { results }));
        encoder.reply::<Batch>(&mut bytes, 2, &Err(long_failure()));
        let mut buffer = FrameBuffer::new(4096);
        receive(&mut buffer, &bytes);
        let mut status = || buffer.next_head().unwrap().unwrap().read_reply::<Batch>().unwrap_err().status;
        assert_eq!([status(), status()], [Status::InvalidArgument, Status::NotEmpty]);

        bytes.clear();
        let operations = vec![Operation::Stat { path: "x".repeat(4096) }; 1024];
        let batch = Batch { first: Serial(1), operations };
        let error = encoder.try_request(&mut bytes, 1, &batch, 0).unwrap_err();
        assert!(matches!(error, FrameError::HeaderLength(length) if length as usize > HEADER_BYTES_MAX));
        let error = encoder.try_request(&mut bytes, 1, &read(0), PAYLOAD_BYTES_MAX + 1).unwrap_err();
        assert_eq!(error, FrameError::PayloadLength(PAYLOAD_BYTES_MAX as u64 + 1));
        assert!(bytes.is_empty());
    }

    #[test]
    #[should_panic(expected = "at most")]
    fn encode_panics_on_too_long_message() {
        Encoder::default().encode(&mut Vec::new(), Kind::Read, Flags::default(), 1, &long_failure(), 0);
    }

    #[test]
    fn failure_carries_the_ring() {
        let member = Member {
            worker: WorkerId(1),
            incarnation: Incarnation(2),
            data_address: "127.0.0.1:1".into(),
            socket_path: String::new(),
            host: "h".into(),
            shards: 1,
            weight: 1,
            disk_weight: 0,
            zone: String::new(),
        };
        let failure = Failure::wrong_epoch(Ring { epoch: Epoch(3), members: vec![member] });
        let mut bytes = Vec::new();
        Encoder::default().failure(&mut bytes, Kind::Read, 1, &failure);
        let mut buffer = FrameBuffer::new(64);
        receive(&mut buffer, &bytes);
        assert_eq!(buffer.next_head().unwrap().unwrap().read_reply::<Read>(), Err(failure));
    }
}
