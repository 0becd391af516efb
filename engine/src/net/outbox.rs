//! The queue of replies to one client. It gathers headers and pages into as few system calls as possible.
//!
//! ```text
//!   heads  | sent | head 1 | head 2 | head 3 |     one buffer, reused; positions count from the connection's first byte
//!   parts           head 1, page span, head 2, page span, head 3 + descriptor
//!                   '------- one sendmsg -------------'   '- another one: a descriptor goes with its first byte -'
//! ```
//!
//! Payload is sent directly from its page, and the queue holds the page until the kernel has taken the last byte.
//! Nothing here waits: when the socket is full, [`Outbox::send`] returns [`Progress::Blocked`], and the caller tries
//! again later. With TLS, bytes stay in the queue until the kernel has taken their records, so the same limits hold.
//!
//! The caller limits the queue by [`Outbox::queued_bytes`] and [`Outbox::queued_descriptors`]. Bytes that were sent
//! take no memory, even if a slow peer never lets the queue run empty.

use crate::io_queue::Span;
use crate::net::stream::SharedTls;
use citius_wire::{Encode, Encoder, Failure, Flags, Kind, Status};
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::mem::MaybeUninit;
use std::ops::Range;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};

/// Parts that are sent with one system call.
const IOVECS_MAX: usize = 128;
/// Capacity of the header buffer that is kept when the queue is empty. Also the number of sent header bytes past which
/// the buffer is compacted.
const HEADS_KEPT_BYTES: usize = 256 << 10;
/// Capacity of the list of parts that is kept when the queue is empty.
const PARTS_KEPT: usize = 4096;
const SEND_FLAGS: SendFlags = SendFlags::DONTWAIT.union(SendFlags::NOSIGNAL);

/// State of the queue after an attempt to send it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Progress {
    /// Everything was sent.
    Empty,
    /// The socket accepts no more bytes now.
    Blocked,
}

enum Part {
    /// Header bytes, by their positions, and the descriptor of the message that they start.
    Head(Range<u64>, Option<OwnedFd>),
    /// Bytes of a page, or of a buffer made for one reply.
    Payload(Span),
}

/// The queue of replies to one client.
#[derive(Default)]
pub(crate) struct Outbox {
    encoder: Encoder,
    heads: Vec<u8>,
    /// Position of the first byte in `heads`.
    heads_start: u64,
    /// Position up to which headers were sent.
    heads_sent: u64,
    parts: VecDeque<Part>,
    queued_bytes: usize,
    queued_descriptors: usize,
    /// Only TCP connections have one, so no descriptor is ever queued beside it.
    tls: Option<SharedTls>,
}

impl Outbox {
    pub(crate) fn new(tls: Option<SharedTls>) -> Self {
        Self { tls, ..Self::default() }
    }

    /// Bytes in the queue.
    pub(crate) fn queued_bytes(&self) -> usize {
        self.queued_bytes
    }

    /// Descriptors in the queue.
    pub(crate) fn queued_descriptors(&self) -> usize {
        self.queued_descriptors
    }

    /// As [`Encoder::note_miss`], for the next reply or failure.
    pub(crate) fn note_miss(&mut self, miss: citius_wire::Miss) {
        self.encoder.note_miss(miss);
    }

    /// Queues a reply without payload. If it does not fit a frame, the client gets a failure instead, because its
    /// request determines the length.
    pub(crate) fn reply(&mut self, kind: Kind, request_id: u64, header: &impl Encode) {
        let start = self.heads_end();
        if let Err(error) = self.encoder.try_encode(&mut self.heads, kind, Flags::REPLY, request_id, header, 0) {
            let words = format!("the reply does not fit into a frame ({error}): request less at once");
            return self.failure(kind, request_id, &Failure::new(Status::InvalidArgument, words));
        }
        self.push_head(start);
    }

    /// Queues a reply with a payload.
    pub(crate) fn reply_with(
        &mut self,
        kind: Kind,
        request_id: u64,
        header: &impl Encode,
        payload: impl AsRef<[Span]> + IntoIterator<Item = Span>,
    ) {
        let payload_len = payload.as_ref().iter().map(Span::len).sum();
        let start = self.heads_end();
        self.encoder.encode(&mut self.heads, kind, Flags::REPLY, request_id, header, payload_len);
        self.push_head(start);
        self.parts.extend(payload.into_iter().filter(|span| !span.is_empty()).map(Part::Payload));
        self.queued_bytes += payload_len;
    }

    /// Queues a reply with a descriptor.
    pub(crate) fn reply_descriptor(&mut self, kind: Kind, request_id: u64, header: &impl Encode, descriptor: OwnedFd) {
        let start = self.heads_end();
        self.encoder.encode(&mut self.heads, kind, Flags::REPLY.with(Flags::DESCRIPTOR), request_id, header, 0);
        let range = start..self.heads_end();
        self.queued_bytes += length(&range);
        self.queued_descriptors += 1;
        self.parts.push_back(Part::Head(range, Some(descriptor)));
    }

    /// Queues a failure.
    pub(crate) fn failure(&mut self, kind: Kind, request_id: u64, failure: &Failure) {
        let start = self.heads_end();
        self.encoder.failure(&mut self.heads, kind, request_id, failure);
        self.push_head(start);
    }

    /// Sends as much as the socket accepts now.
    ///
    /// # Errors
    /// If the connection is broken.
    pub(crate) fn send(&mut self, socket: BorrowedFd<'_>) -> io::Result<Progress> {
        while !self.parts.is_empty() {
            match self.send_once(socket) {
                Ok(count) => self.advance(count),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(Progress::Blocked),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        debug_assert_eq!((self.queued_bytes, self.queued_descriptors), (0, 0));
        self.heads_start += self.heads.len() as u64;
        self.heads.clear();
        self.heads.shrink_to(HEADS_KEPT_BYTES);
        self.parts.shrink_to(PARTS_KEPT);
        Ok(Progress::Empty)
    }

    fn heads_end(&self) -> u64 {
        self.heads_start + self.heads.len() as u64
    }

    fn head(&self, range: &Range<u64>) -> &[u8] {
        &self.heads[(range.start - self.heads_start) as usize..(range.end - self.heads_start) as usize]
    }

    /// Queues the header bytes from `start` on.
    fn push_head(&mut self, start: u64) {
        let range = start..self.heads_end();
        self.queued_bytes += length(&range);
        // Consecutive headers are merged into one part, so replies without payload cost one slice in total.
        if let Some(Part::Head(last, None)) = self.parts.back_mut()
            && last.end == range.start
        {
            last.end = range.end;
        } else {
            self.parts.push_back(Part::Head(range, None));
        }
    }

    #[allow(unsafe_code)]
    fn send_once(&self, socket: BorrowedFd<'_>) -> io::Result<usize> {
        let mut slices = [IoSlice::new(&[]); IOVECS_MAX];
        let mut count = 0;
        let mut descriptor = None;
        for part in &self.parts {
            let bytes = match part {
                Part::Head(range, None) => self.head(range),
                Part::Head(_, Some(_)) if count > 0 => break,
                Part::Head(range, Some(with)) => {
                    descriptor = Some(with.as_fd());
                    self.head(range)
                }
                // SAFETY: replies contain only valid grains. Nothing writes a valid grain until its memory is released,
                // and this span prevents that.
                Part::Payload(span) => unsafe { span.bytes() },
            };
            slices[count] = IoSlice::new(bytes);
            count += 1;
            if count == IOVECS_MAX {
                break;
            }
        }
        if let Some(tls) = &self.tls {
            return tls.borrow_mut().send(&slices[..count], &mut RecordWriter(socket));
        }
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let mut ancillary = SendAncillaryBuffer::new(&mut space);
        if descriptor.is_some() {
            let fits = ancillary.push(SendAncillaryMessage::ScmRights(descriptor.as_slice()));
            debug_assert!(fits, "the buffer has space for one descriptor");
        }
        Ok(sendmsg(socket, &slices[..count], &mut ancillary, SEND_FLAGS)?)
    }

    /// Removes sent bytes from the front. The rest of a part is an ordinary part: its descriptor went with its first
    /// byte.
    fn advance(&mut self, mut count: usize) {
        self.queued_bytes -= count;
        while count > 0 {
            let part = self.parts.pop_front().expect("at most the queued bytes are sent");
            let rest = match part {
                Part::Head(range, descriptor) => {
                    self.queued_descriptors -= usize::from(descriptor.is_some());
                    let sent = length(&range).min(count);
                    count -= sent;
                    self.heads_sent = range.start + sent as u64;
                    (self.heads_sent < range.end).then_some(Part::Head(self.heads_sent..range.end, None))
                }
                Part::Payload(span) => {
                    let sent = span.len().min(count);
                    count -= sent;
                    (sent < span.len()).then(|| Part::Payload(span.slice(sent..span.len())))
                }
            };
            if let Some(rest) = rest {
                debug_assert_eq!(count, 0);
                self.parts.push_front(rest);
            }
        }
        self.compact_heads();
    }

    /// Moves the unsent headers to the front of the buffer, once the sent ones are many and at least as long.
    fn compact_heads(&mut self) {
        let sent = (self.heads_sent - self.heads_start.min(self.heads_sent)) as usize;
        if sent >= HEADS_KEPT_BYTES && sent * 2 >= self.heads.len() {
            self.heads.drain(..sent);
            self.heads_start = self.heads_sent;
        }
    }
}

/// Sends TLS records without waiting.
struct RecordWriter<'a>(BorrowedFd<'a>);

impl io::Write for RecordWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.write_vectored(&[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, records: &[IoSlice<'_>]) -> io::Result<usize> {
        Ok(sendmsg(self.0, records, &mut SendAncillaryBuffer::default(), SEND_FLAGS)?)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn length(range: &Range<u64>) -> usize {
    (range.end - range.start) as usize
}

#[cfg(test)]
mod tests {
    use super::*;
    use citius_wire::{
        Done, FrameBuffer, Map, Mapped, Read, ReadReply, ReadReplyView, Resident, ResidentBlock, ResidentReply, Seal,
    };
    use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
    use std::io::{IoSliceMut, Read as _};
    use std::os::fd::AsFd;
    use std::os::unix::net::UnixStream;

    #[test]
    fn replies_arrive_in_order_through_a_full_socket() {
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        ours.set_nonblocking(true).unwrap();
        let mut outbox = Outbox::default();
        let payload: Vec<u8> = (0..600_000_u32).map(|i| i as u8).collect();
        for id in 0..20 {
            let crcs = [id as u32; 3];
            let view = ReadReplyView { offset: id, crcs: &crcs };
            outbox.reply_with(Kind::Read, id, &view, [Span::from(payload.clone())]);
            outbox.reply(Kind::Seal, 1000 + id, &Done {});
        }
        let reader = std::thread::spawn(move || {
            let mut input = FrameBuffer::new(64 << 10);
            let mut seen = Vec::new();
            while seen.len() < 40 {
                let count = theirs.read(input.spare()).unwrap();
                input.filled(count);
                while let Some((head, bytes)) = input.next_frame().unwrap() {
                    if head.prelude.kind == Kind::Read {
                        let reply: ReadReply = head.read_reply::<Read>().unwrap();
                        assert_eq!((reply.offset, bytes.len()), (head.prelude.request_id, 600_000));
                        assert!(bytes.iter().enumerate().all(|(i, &byte)| byte == i as u8));
                    }
                    seen.push(head.prelude.request_id);
                }
            }
            seen
        });
        let mut blocked = 0;
        while outbox.send(ours.as_fd()).unwrap() == Progress::Blocked {
            blocked += 1;
            std::thread::yield_now();
        }
        assert!(blocked > 0, "the test needs a full socket");
        assert_eq!(outbox.queued_bytes(), 0);
        let expected: Vec<u64> = (0..20).flat_map(|id| [id, 1000 + id]).collect();
        assert_eq!(reader.join().unwrap(), expected);
    }

    /// Regression: headers were freed only when the queue ran empty. With a peer that is always a little behind that
    /// never happens, so the memory of its connection grew without end.
    #[test]
    fn frees_sent_headers_even_if_queue_never_runs_empty() {
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        ours.set_nonblocking(true).unwrap();
        let mut outbox = Outbox::default();
        let mut input = FrameBuffer::new(64 << 10);
        let mut answered = 0;
        let mut next = 0;
        while answered < 50_000 {
            while outbox.queued_bytes() < 1 << 20 {
                outbox.reply(Kind::Seal, next, &Done {});
                next += 1;
            }
            assert_eq!(outbox.send(ours.as_fd()).unwrap(), Progress::Blocked);
            let count = theirs.read(input.spare()).unwrap();
            input.filled(count);
            while let Some((head, _)) = input.next_frame().unwrap() {
                assert_eq!(head.prelude.request_id, answered);
                answered += 1;
            }
        }
        assert!(outbox.heads.capacity() <= 4 << 20, "{} bytes for 1 MiB in the queue", outbox.heads.capacity());
    }

    /// A full socket may cut a message with a descriptor anywhere, also before its first byte. The descriptor must
    /// arrive once, with the first byte of its own reply.
    #[test]
    fn each_descriptor_arrives_once_with_its_reply() {
        let (ours, theirs) = UnixStream::pair().unwrap();
        ours.set_nonblocking(true).unwrap();
        let mut outbox = Outbox::default();
        let file = std::fs::File::open("/dev/null").unwrap();
        const ANSWERS: u64 = 64;
        for id in 0..ANSWERS {
            // Long headers, so that the socket fills up within them.
            let reply = Mapped { length: id as u32, crcs: vec![7; 20_000], offset: 0 };
            outbox.reply_descriptor(Kind::Map, id, &reply, file.try_clone().unwrap().into());
        }
        assert_eq!(outbox.queued_descriptors(), ANSWERS as usize);
        let mut input = FrameBuffer::new(256 << 10);
        let mut answered = 0;
        let mut descriptors = 0;
        while answered < ANSWERS {
            outbox.send(ours.as_fd()).unwrap();
            let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(4))];
            let mut ancillary = RecvAncillaryBuffer::new(&mut space);
            let mut slices = [IoSliceMut::new(&mut input.spare()[..10_000])];
            let received = recvmsg(&theirs, &mut slices, &mut ancillary, RecvFlags::empty()).unwrap();
            for message in ancillary.drain() {
                if let RecvAncillaryMessage::ScmRights(rights) = message {
                    descriptors += rights.count();
                }
            }
            input.filled(received.bytes);
            while let Some((head, _)) = input.next_frame().unwrap() {
                assert_eq!(head.read_reply::<Map>().unwrap().length as u64, answered);
                answered += 1;
                assert!(descriptors as u64 >= answered, "the descriptor of reply {answered} has arrived");
            }
        }
        assert_eq!(descriptors as u64, ANSWERS);
        assert_eq!((outbox.queued_bytes(), outbox.queued_descriptors()), (0, 0));
    }

    #[test]
    fn too_long_reply_becomes_a_failure() {
        let (ours, mut theirs) = UnixStream::pair().unwrap();
        let mut outbox = Outbox::default();
        let block = ResidentBlock::default();
        outbox.reply(Kind::Resident, 5, &ResidentReply { blocks: vec![block; 300_000] });
        outbox.reply(Kind::Seal, 6, &Done {});
        assert_eq!(outbox.send(ours.as_fd()).unwrap(), Progress::Empty);
        let mut input = FrameBuffer::new(4096);
        let count = theirs.read(input.spare()).unwrap();
        input.filled(count);
        let (first, _) = input.next_frame().unwrap().unwrap();
        assert_eq!(first.read_reply::<Resident>().unwrap_err().status, Status::InvalidArgument);
        let (second, _) = input.next_frame().unwrap().unwrap();
        assert_eq!(second.read_reply::<Seal>(), Ok(Done {}));
    }

    #[test]
    fn broken_connection_is_an_error_and_no_signal() {
        let (ours, theirs) = UnixStream::pair().unwrap();
        drop(theirs);
        let mut outbox = Outbox::default();
        outbox.reply(Kind::Seal, 1, &Done {});
        assert!(outbox.send(ours.as_fd()).is_err());
    }
}
