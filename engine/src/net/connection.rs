//! The connection of one client on its shard: request frames in, replies out.
//!
//! Cost of warm reads over TCP, which `tests/budget` checks: for all requests that one receive brings, one `recv`, one
//! `sendmsg` for each 64 of them, and one `io_uring_enter` to wait for more; no allocation in steady state, and no copy
//! in user space except of headers. A request that must wait (a miss, a map of an incomplete block, a publication) runs
//! in a task of its own and is answered when it is ready, in any order.
//!
//! Limits: [`TASKS_MAX`] requests may wait at once; [`REPLY_BYTES_MAX`] bytes of replies may be queued or being
//! fetched, and [`QUEUED_DESCRIPTORS_MAX`] descriptors may be queued. At any of these limits the connection stops
//! reading requests, so a client that does not receive its replies costs a bounded amount of memory.

use crate::executor::{Queue, catch_panic, catch_panic_sync};
use crate::io_queue::Fd;
use crate::net::acceptor::{Accepted, Caller, Transport};
use crate::net::outbox::{Outbox, Progress};
use crate::net::stream::Stream;
use crate::shard::{AttachedFile, Handles, PendingWrite, Shard, WarmRead};
use citius_rpc::yield_now;
use citius_wire::{
    Attach, Attached as AttachedReply, CAPABILITY_BYTES_MAX, COPIED_RANGES_MAX, Commit, CountersRequest, Describe,
    Detach, Done, Failure, FindSource, FrameBuffer, FrameError, Free, Get, Handle, Head, JoinFiles, Kind, Load, Map,
    MapFile, MapWrite, PATCH_BYTES_MAX, PATCH_RANGES_MAX, PAYLOAD_BYTES_MAX, PRELUDE_BYTES, PUT_BYTES_MAX, PassPart,
    Patch, Prelude, Publish, Put, Read, ReadAhead, Recall, Reopen, Request, Resident, Restage, Role, Seal, Stage,
    StageCopy, StageParts, Staged, Status, TakeParts, Write,
};
use futures::future::{Either, LocalBoxFuture, select};
use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::pin::pin;
use std::rc::Rc;
use std::task::{Poll, Waker};
use tokio::sync::Notify;
use tokio::sync::oneshot;

/// Requests of one connection that may wait in tasks at once.
const TASKS_MAX: usize = 256;
/// Bytes of replies that are queued or being fetched. Past this, the connection reads no more requests.
const REPLY_BYTES_MAX: usize = 32 << 20;
/// Queued descriptors. Past this, the connection reads no more requests.
const QUEUED_DESCRIPTORS_MAX: usize = 64;
/// Warm reads that are located before they are answered.
const WARM_READS_MAX: usize = 64;
/// A warm read of this length or more is answered at once, because batching saves little beside the cost of sending it.
/// With [`WARM_READS_MAX`] this limits a batch to 4 MiB that no other limit counts.
const BATCHED_READ_BYTES_MAX: u32 = 64 << 10;
/// Longest header of a request to a shard: a capability and its surroundings.
const HEADER_BYTES_MAX: usize = 2 * CAPABILITY_BYTES_MAX;
/// Size of the receive buffer.
const RECEIVE_BYTES: usize = 64 << 10;
/// Size of the buffer for discarding the payload of a refused request.
const DISCARD_BYTES: usize = 64 << 10;

/// State that the tasks of one connection share.
pub(crate) struct Connection {
    /// The socket for sending. A [`Stream`] receives from it.
    socket: Rc<OwnedFd>,
    transport: Transport,
    caller: Caller,
    pub(crate) handles: RefCell<Handles>,
    outbox: RefCell<Outbox>,
    /// Located warm reads, which the next send answers. Empty while any task waits.
    warm_reads: RefCell<Vec<WarmRead>>,
    /// Whether a task is waiting for the socket to accept more bytes.
    is_blocked: Cell<bool>,
    is_broken: Cell<bool>,
    /// Notified when `is_broken` is set.
    closed: Notify,
    /// Whether a task that has ended is about to send, for all that end in the same turn.
    is_send_due: Cell<bool>,
    tasks: Cell<usize>,
    /// Bytes of the replies that tasks are working on.
    expected_bytes: Cell<usize>,
    /// Wakes the receiving task when the connection is no longer at a limit.
    receiver: RefCell<Option<Waker>>,
}

/// Serves a connection until it ends.
pub(crate) async fn serve(shard: Rc<Shard>, accepted: Accepted) {
    let Accepted { socket, tls, transport, caller, permit } = accepted;
    let socket = Rc::new(socket);
    let tls = tls.map(|tls| Rc::new(RefCell::new(*tls)));
    let mut stream = Stream::new(Rc::clone(&socket), tls.clone(), shard.io.clone(), shard.executor.clone());
    let connection = Rc::new(Connection {
        socket,
        transport,
        caller,
        handles: RefCell::new(Handles::of(caller.client)),
        outbox: RefCell::new(Outbox::new(tls)),
        warm_reads: RefCell::default(),
        is_blocked: Cell::new(false),
        is_broken: Cell::new(false),
        closed: Notify::new(),
        is_send_due: Cell::new(false),
        tasks: Cell::new(0),
        expected_bytes: Cell::new(0),
        receiver: RefCell::default(),
    });
    shard.counters.borrow_mut().connections += 1;
    if let Some(Err(error)) = catch_panic(connection.run(&shard, &mut stream)).await {
        tracing::debug!(%error, "a connection ended");
    }
    // Tasks that still work for this connection see that it is closed. The last of them closes the socket.
    connection.close();
    connection.handles.take();
    shard.drop_abandoned_writes();
    shard.counters.borrow_mut().connections -= 1;
    drop(permit);
}

impl Connection {
    async fn run(self: &Rc<Self>, shard: &Rc<Shard>, stream: &mut Stream) -> io::Result<()> {
        let mut input = FrameBuffer::new(RECEIVE_BYTES);
        input.limit_frames(PRELUDE_BYTES + HEADER_BYTES_MAX + PAYLOAD_BYTES_MAX);
        loop {
            let is_drained = self.take_frames(shard, stream, &mut input).await?;
            self.send(shard);
            self.wait_until_not_full().await?;
            if is_drained {
                match stream.receive(input.spare()).await? {
                    0 => return Ok(()),
                    count => input.filled(count),
                }
            }
        }
    }

    /// Handles the complete frames in the buffer. Returns true when no frame is left, and false when the connection is
    /// at a limit.
    async fn take_frames(
        self: &Rc<Self>,
        shard: &Rc<Shard>,
        stream: &mut Stream,
        input: &mut FrameBuffer,
    ) -> io::Result<bool> {
        while !self.is_full() {
            let head = match input.next_head() {
                Ok(Some(head)) => head,
                Ok(None) => return Ok(true),
                Err(error) => return Err(self.close_with_error(shard, 0, Kind::Hello, &error.to_string())),
            };
            let prelude = head.prelude;
            let id = prelude.request_id;
            match prelude.kind {
                Kind::Write | Kind::Unknown(_) => {
                    let write = (prelude.kind == Kind::Write).then(|| head.read::<Write>().ok()).flatten();
                    let length = prelude.payload_len as usize;
                    // Earlier replies must not wait for this payload.
                    self.send(shard);
                    if let Some(write) = write {
                        let result = self.write(shard, stream, input, write, length).await?;
                        self.answer::<Write>(shard, id, &result);
                    } else {
                        discard(stream, input, length).await?;
                        self.fail(shard, prelude.kind, id, &Failure::unknown_request(prelude.kind));
                    }
                }
                kind if head.header.len() > HEADER_BYTES_MAX + content_bytes_max(kind) => {
                    return Err(self.close_with_error(shard, id, kind, "the header of the request is too long"));
                }
                Kind::Put
                    if prelude.payload_len <= PUT_BYTES_MAX as u64
                        && let Ok(request) = head.read() =>
                {
                    self.put(shard, stream, input, request, prelude).await?;
                }
                kind if prelude.payload_len > 0 => {
                    let why = "a request of this kind must not have such a payload";
                    return Err(self.close_with_error(shard, id, kind, why));
                }
                _ => self.dispatch(shard, &head),
            }
        }
        Ok(false)
    }

    /// Answers a request at once, or starts a task if it has to wait. A panic fails only this request.
    fn dispatch(self: &Rc<Self>, shard: &Rc<Shard>, head: &Head<'_>) {
        let kind = head.prelude.kind;
        let id = head.prelude.request_id;
        let outcome = catch_panic_sync(|| match kind {
            Kind::Read => self.read(shard, id, head),
            Kind::Get => self.get(shard, id, head),
            _ => self.dispatch_other(shard, id, head),
        });
        match outcome {
            Some(Ok(())) => {}
            Some(Err(_)) => self.fail(shard, kind, id, &Failure::unknown_request(kind)),
            None => self.fail(shard, kind, id, &internal_error()),
        }
    }

    fn read(self: &Rc<Self>, shard: &Rc<Shard>, id: u64, head: &Head<'_>) -> Result<(), FrameError> {
        let read: Read = head.read()?;
        let handles = self.handles.borrow();
        self.read_file(shard, id, handles.get(read.handle, shard.now_ms()), read);
        Ok(())
    }

    fn get(self: &Rc<Self>, shard: &Rc<Shard>, id: u64, head: &Head<'_>) -> Result<(), FrameError> {
        let get: Get = head.read()?;
        let file = AttachedFile::check(&get.file.capability, &shard.view().keys, shard.now_ms()).map(Rc::new);
        self.read_file(shard, id, file.as_ref().map_err(Failure::clone), get.read());
        Ok(())
    }

    #[inline(always)]
    fn read_file(self: &Rc<Self>, shard: &Rc<Shard>, id: u64, file: Result<&Rc<AttachedFile>, Failure>, read: Read) {
        let locate = |file: &Rc<AttachedFile>| {
            if self.caller.follows_redirections && self.transport == Transport::Tcp {
                shard.admit_read(self.caller.client, file, &read)?;
            }
            shard.locate_warm(file, &read, id)
        };
        match file.and_then(|file| Ok((file, locate(file)?))) {
            Ok((_, Some(found))) => {
                self.count_content(shard, read.length as usize);
                let mut batch = self.warm_reads.borrow_mut();
                batch.push(found);
                if batch.len() >= WARM_READS_MAX || read.length >= BATCHED_READ_BYTES_MAX {
                    drop(batch);
                    self.answer_warm(shard);
                }
            }
            Ok((file, None)) => self.read_cold(shard, id, Rc::clone(file), read),
            Err(failure) => self.fail(shard, Kind::Read, id, &failure),
        }
    }

    /// Answers the located warm reads. A read whose block was evicted meanwhile becomes a cold read.
    fn answer_warm(self: &Rc<Self>, shard: &Rc<Shard>) {
        let mut reads = self.warm_reads.take();
        shard.answer_warm(&mut reads, &mut self.outbox.borrow_mut());
        for read in reads.drain(..) {
            self.read_cold(shard, read.id, read.file, read.read);
        }
        // Nothing was added meanwhile, so the buffer is reused.
        self.warm_reads.replace(reads);
    }

    fn read_cold(self: &Rc<Self>, shard: &Rc<Shard>, id: u64, file: Rc<AttachedFile>, read: Read) {
        let expected = ExpectedReply::new(self, read.length as usize);
        self.spawn_task(shard, Kind::Read, id, move |this, shard| async move {
            let (result, miss) = shard.with_miss(pin!(shard.read_cold(&file, &read))).await;
            drop(expected);
            this.outbox.borrow_mut().note_miss(miss);
            match result {
                Ok(answer) => {
                    shard.counters.borrow_mut().requests += 1;
                    this.count_content(&shard, read.length as usize);
                    this.outbox.borrow_mut().reply_with(Kind::Read, id, &answer.reply, answer.payload);
                }
                Err(failure) => this.fail(&shard, Kind::Read, id, &failure),
            }
        });
    }

    fn dispatch_other(self: &Rc<Self>, shard: &Rc<Shard>, id: u64, head: &Head<'_>) -> Result<(), FrameError> {
        let is_local = self.transport == Transport::Unix;
        match head.prelude.kind {
            Kind::Attach => {
                let request: Attach = head.read()?;
                let view = shard.view();
                let result = self.handles.borrow_mut().attach(&request.capability, &view.keys, shard.now_ms());
                let erased_until = shard.erased_until();
                self.answer::<Attach>(shard, id, &result.map(|handle| AttachedReply { handle, erased_until }));
            }
            Kind::Detach => {
                let request: Detach = head.read()?;
                let result = self.handles.borrow_mut().detach(request.handle);
                self.answer::<Detach>(shard, id, &result.map(|()| Done {}));
            }
            Kind::Seal => self.spawn_request(shard, head, async |this, shard, request: Seal| {
                let file = this.file(shard, request.handle)?;
                shard.seal(&file, request.index, request.length).await?;
                shard.journal(&file, request.index).map(|()| Done {})
            })?,
            Kind::Commit => self.spawn_request(shard, head, async |this, shard, request: Commit| {
                shard.commit(&*this.file(shard, request.handle)?, request.must_sync).await.map(|()| Done {})
            })?,
            Kind::Stage => self.spawn_request(shard, head, async |this, shard, request: Stage| {
                shard.stage(&*this.file(shard, request.handle)?, request).await.map(|()| Done {})
            })?,
            Kind::StageParts => self.spawn_request(shard, head, async |this, shard, request: StageParts| {
                shard.stage_parts(&*this.file(shard, request.handle)?, request).await.map(|()| Done {})
            })?,
            Kind::PassPart => self.spawn_request(shard, head, async |this, shard, request: PassPart| {
                shard.pass_part(&*this.file(shard, request.handle)?, request).await.map(|()| Done {})
            })?,
            Kind::TakeParts => self.spawn_request(shard, head, async |this, shard, request: TakeParts| {
                shard.take_parts(&*this.file(shard, request.handle)?, request).await.map(|()| Done {})
            })?,
            Kind::Reopen => self.spawn_request(shard, head, async |this, shard, request: Reopen| {
                shard.reopen(&*this.file(shard, request.handle)?, request.index).map(|()| Done {})
            })?,
            Kind::Restage => self.spawn_request(shard, head, async |this, shard, request: Restage| {
                shard.restage(&*this.file(shard, request.handle)?, request).await.map(|()| Done {})
            })?,
            Kind::StageCopy => self.spawn_request(shard, head, async |this, shard, request: StageCopy| {
                shard.stage_copy(&*this.file(shard, request.handle)?, &request.capability).await.map(|()| Done {})
            })?,
            Kind::Staged => self.spawn_request(shard, head, async |this, shard, request: Staged| {
                shard.mark_staged_by_peer(&*this.file(shard, request.handle)?, request.index).map(|()| Done {})
            })?,
            Kind::Publish => self.spawn_request(shard, head, async |this, shard, request: Publish| {
                shard.publish(&*this.file(shard, request.handle)?, request.length, request.closing).await
            })?,
            Kind::Patch => self.spawn_request(shard, head, async |this, shard, request: Patch| {
                let _held = ExpectedReply::new(this, request.bytes.len());
                this.count_content(shard, request.bytes.len());
                shard.patch(&*this.file(shard, request.handle)?, request).await.map(|()| Done {})
            })?,
            Kind::Load => self.spawn_request(shard, head, async |this, shard, request: Load| {
                let file = AttachedFile::check(&request.capability, &shard.view().keys, shard.now_ms())?;
                shard.load(&Rc::new(file), request, this.caller.client, this.until_closed()).await.map(|()| Done {})
            })?,
            Kind::Describe => {
                self.spawn_request(shard, head, async |_, shard, request: Describe| shard.describe(request).await)?
            }
            Kind::Free => self.spawn_request(shard, head, async |this, shard, request: Free| {
                this.file(shard, request.handle).map(|file| shard.free(&file))
            })?,
            Kind::Resident => self.spawn_request(shard, head, async |this, shard, request: Resident| {
                this.file(shard, request.handle).map(|file| shard.resident(&file))
            })?,
            Kind::ReadAhead => self.spawn_request(shard, head, async |this, shard, request: ReadAhead| {
                shard
                    .read_ahead(&this.file(shard, request.handle)?, request, this.until_closed())
                    .await
                    .map(|()| Done {})
            })?,
            Kind::FindSource if self.caller.role == Role::Administrator => {
                self.spawn_request(shard, head, async |_, shard, request: FindSource| {
                    shard.find_source(&request).await
                })?
            }
            Kind::MapFile if is_local => self.spawn_map(shard, head, async |this, shard, request: MapFile| {
                Ok((Done {}, shard.map_file(&*this.file(shard, request.handle)?).await?))
            })?,
            Kind::JoinFiles if is_local => self.spawn_request(shard, head, async |_, shard, _: JoinFiles| {
                shard.join_cached_files().await;
                Ok(Done {})
            })?,
            Kind::Map if is_local => self.spawn_map(shard, head, async |this, shard, request: Map| {
                shard.map(&this.file(shard, request.handle)?, request, || this.is_broken.get()).await
            })?,
            Kind::MapWrite if is_local => self.spawn_map(shard, head, async |this, shard, request: MapWrite| {
                Ok((Done {}, shard.map_write(&this.file(shard, request.handle)?, request.index).await?))
            })?,
            Kind::Recall if is_local => self.recall(shard, id, head.read()?),
            Kind::Counters => {
                let _: CountersRequest = head.read()?;
                self.answer::<CountersRequest>(shard, id, &Ok(shard.snapshot_counters()));
            }
            kind => {
                let failure = Failure::new(
                    Status::Unsupported,
                    format!("{kind:?} requests are not supported on this connection"),
                );
                self.fail(shard, kind, id, &failure);
            }
        }
        Ok(())
    }

    fn recall(self: &Rc<Self>, shard: &Rc<Shard>, id: u64, Recall { seen }: Recall) {
        self.spawn_task(shard, Kind::Recall, id, async move |this: Rc<Self>, shard: Rc<Shard>| {
            if let Either::Right((recalled, _)) = select(pin!(this.until_closed()), pin!(shard.recalled(seen))).await {
                this.answer::<Recall>(&shard, id, &Ok(recalled));
            }
        });
    }

    /// A client cancels its calls by closing their connection.
    async fn until_closed(&self) {
        if !self.is_broken.get() {
            self.closed.notified().await;
        }
    }

    /// The file that this connection has attached as `handle`.
    fn file(&self, shard: &Shard, handle: Handle) -> Result<Rc<AttachedFile>, Failure> {
        self.handles.borrow().get(handle, shard.now_ms()).map(Rc::clone)
    }

    /// Runs a request in a task of its own, and sends its result. The task starts at once, so `work` finds the handles
    /// as they are now.
    fn spawn_request<R: Request + 'static>(
        self: &Rc<Self>,
        shard: &Rc<Shard>,
        head: &Head<'_>,
        work: impl AsyncFnOnce(&Rc<Self>, &Rc<Shard>, R) -> Result<R::Reply, Failure> + 'static,
    ) -> Result<(), FrameError> {
        let (id, request) = (head.prelude.request_id, head.read()?);
        self.spawn_task(shard, R::KIND, id, move |this, shard| async move {
            let result = work(&this, &shard, request).await;
            this.answer::<R>(&shard, id, &result);
        });
        Ok(())
    }

    /// As [`Connection::spawn_request`], for a request whose reply carries a descriptor to map.
    fn spawn_map<R: Request + 'static>(
        self: &Rc<Self>,
        shard: &Rc<Shard>,
        head: &Head<'_>,
        work: impl AsyncFnOnce(&Rc<Self>, &Rc<Shard>, R) -> Result<(R::Reply, OwnedFd), Failure> + 'static,
    ) -> Result<(), FrameError> {
        let (id, request) = (head.prelude.request_id, head.read()?);
        self.spawn_task(shard, R::KIND, id, move |this, shard| async move {
            let (result, miss) = shard.with_miss(pin!(work(&this, &shard, request))).await;
            this.outbox.borrow_mut().note_miss(miss);
            match result {
                Ok((reply, descriptor)) => {
                    shard.counters.borrow_mut().requests += 1;
                    this.outbox.borrow_mut().reply_descriptor(R::KIND, id, &reply, descriptor);
                }
                Err(failure) => this.fail(&shard, R::KIND, id, &failure),
            }
        });
        Ok(())
    }

    /// Starts a task for one request. Its reply is sent when the task ends.
    fn spawn_task<Work>(
        self: &Rc<Self>,
        shard: &Rc<Shard>,
        kind: Kind,
        id: u64,
        work: impl FnOnce(Rc<Self>, Rc<Shard>) -> Work + 'static,
    ) where
        Work: Future<Output = ()> + 'static,
    {
        // Boxed, because each future around it would double its size and copy it: an eighth of the time of a read from
        // a disk.
        self.spawn_boxed(shard, kind, id, Box::pin(work(Rc::clone(self), Rc::clone(shard))));
    }

    /// The part of `spawn_task` that is not generic, so that it is compiled once and not for each kind of request.
    fn spawn_boxed(self: &Rc<Self>, shard: &Rc<Shard>, kind: Kind, id: u64, work: LocalBoxFuture<'static, ()>) {
        self.tasks.set(self.tasks.get() + 1);
        let this = Rc::clone(self);
        let own = Rc::clone(shard);
        let queue = match kind {
            Kind::Load | Kind::ReadAhead | Kind::Put | Kind::Patch | Kind::Seal => Queue::Background,
            _ => Queue::Reads,
        };
        shard.executor.spawn_in(queue, async move {
            if catch_panic(work).await.is_none() {
                this.fail(&own, kind, id, &internal_error());
            }
            this.tasks.set(this.tasks.get() - 1);
            if !this.is_send_due.replace(true) {
                yield_now().await;
                this.is_send_due.set(false);
                this.send(&own);
                this.wake_receiver();
            }
        });
    }

    /// Receives the payload of a write directly into the pages of its block.
    async fn write(
        self: &Rc<Self>,
        shard: &Rc<Shard>,
        stream: &mut Stream,
        input: &mut FrameBuffer,
        write: Write,
        length: usize,
    ) -> io::Result<Result<Done, Failure>> {
        self.count_content(shard, length);
        let prepared = match self.file(shard, write.handle) {
            Ok(file) => shard.prepare_write(&file, write.offset, length).await.map(|pending| (file, pending)),
            Err(failure) => Err(failure),
        };
        let (file, mut pending) = match prepared {
            Ok(prepared) => prepared,
            Err(failure) => {
                discard(stream, input, length).await?;
                return Ok(Err(failure));
            }
        };
        receive_into(stream, input, pending.bytes_mut()).await?;
        Ok(shard.finish_write(&file, pending).await.map(|()| Done {}))
    }

    /// Starts the task of a put, and receives its payload directly into the pages of its block. If the task has to wait
    /// for those, the payload goes into a buffer, so that the other requests of this connection need not wait too.
    async fn put(
        self: &Rc<Self>,
        shard: &Rc<Shard>,
        stream: &mut Stream,
        input: &mut FrameBuffer,
        request: Put,
        Prelude { request_id: id, payload_len, .. }: Prelude,
    ) -> io::Result<()> {
        let (length, crc) = (payload_len as usize, request.crc);
        let ((offer, mut offered), (deliver, delivered)) = (oneshot::channel(), oneshot::channel());
        let fill = async |pending: PendingWrite| match (offer.send(pending), delivered.await) {
            (_, Ok((Some(pending), _))) => Some(pending),
            (Err(mut pending), Ok((None, buffer))) => {
                pending.bytes_mut().copy_from_slice(Vec::as_slice(&buffer));
                Some(pending)
            }
            _ => None,
        };
        // Earlier replies must not wait for this payload.
        self.send(shard);
        self.count_content(shard, length);
        self.spawn_task(shard, Kind::Put, id, move |this, shard| async move {
            let _held = ExpectedReply::new(&this, length);
            this.answer::<Put>(&shard, id, &shard.put(request, length, fill).await);
        });
        offered.close();
        let mut pending = offered.try_recv().ok();
        let mut buffer = vec![0; if pending.is_some() { 0 } else { length }];
        let content = pending.as_mut().map_or(&mut buffer[..], PendingWrite::bytes_mut);
        receive_into(stream, input, content).await?;
        if crc32fast::hash(content) != crc {
            return Err(self.close_with_error(shard, id, Kind::Put, "the payload does not match its checksum"));
        }
        drop(deliver.send((pending, buffer)));
        Ok(())
    }

    /// Counts bytes of a file that pass over this connection, in either direction.
    fn count_content(&self, shard: &Shard, bytes: usize) {
        if self.caller.is_in_other_zone {
            shard.counters.borrow_mut().cross_zone_bytes += bytes as u64;
        }
    }

    fn answer<R: Request>(&self, shard: &Shard, id: u64, result: &Result<R::Reply, Failure>) {
        match result {
            Ok(reply) => self.outbox.borrow_mut().reply(R::KIND, id, reply),
            Err(failure) => return self.fail(shard, R::KIND, id, failure),
        }
        shard.counters.borrow_mut().requests += 1;
    }

    fn fail(&self, shard: &Shard, kind: Kind, id: u64, failure: &Failure) {
        shard.counters.borrow_mut().requests += 1;
        // These two only send a reader to another worker.
        if !matches!((kind, failure.status), (Kind::Read, Status::NotFound | Status::Redirected)) {
            shard.counters.borrow_mut().failures += 1;
        }
        if failure.status == Status::WrongEpoch {
            shard.counters.borrow_mut().wrong_epochs += 1;
        }
        self.outbox.borrow_mut().failure(kind, id, failure);
    }

    /// Reports a protocol error and closes the connection, because the following bytes cannot be parsed.
    fn close_with_error(self: &Rc<Self>, shard: &Rc<Shard>, id: u64, kind: Kind, why: &str) -> io::Error {
        self.answer_warm(shard);
        self.outbox.borrow_mut().failure(kind, id, &Failure::new(Status::Protocol, why));
        // Sends what the socket accepts at once, and does not wait for the rest.
        let _ = self.outbox.borrow_mut().send(self.socket.as_fd());
        io::Error::new(io::ErrorKind::InvalidData, why.to_owned())
    }

    /// Sends the queued replies. If the socket accepts no more, a task sends the rest.
    fn send(self: &Rc<Self>, shard: &Rc<Shard>) {
        self.answer_warm(shard);
        if self.is_blocked.get() || self.is_broken.get() {
            return;
        }
        if self.try_send() == Progress::Blocked {
            self.is_blocked.set(true);
            let this = Rc::clone(self);
            let own = Rc::clone(shard);
            shard.executor.spawn(async move {
                if catch_panic(this.send_rest(&own)).await.is_none() {
                    this.close();
                }
                this.is_blocked.set(false);
                this.wake_receiver();
            });
        }
    }

    /// Sends until the queue is empty, and waits for the socket in between.
    async fn send_rest(&self, shard: &Shard) {
        while !self.is_broken.get() {
            let socket = Fd::from(Rc::clone(&self.socket));
            if let Err(error) = shard.io.poll_add(socket, libc::POLLOUT as u32).await {
                tracing::warn!(%error, "closed a connection: cannot poll its socket");
                self.close();
            }
            if self.try_send() == Progress::Empty {
                return;
            }
            self.wake_receiver();
        }
    }

    fn try_send(&self) -> Progress {
        let sent = self.outbox.borrow_mut().send(self.socket.as_fd());
        sent.unwrap_or_else(|error| {
            tracing::debug!(%error, "a client disconnected");
            self.close();
            Progress::Empty
        })
    }

    fn is_full(&self) -> bool {
        let outbox = self.outbox.borrow();
        self.tasks.get() >= TASKS_MAX
            || outbox.queued_bytes() + self.expected_bytes.get() >= REPLY_BYTES_MAX
            || outbox.queued_descriptors() >= QUEUED_DESCRIPTORS_MAX
    }

    /// Waits until the connection is below all limits.
    async fn wait_until_not_full(&self) -> io::Result<()> {
        poll_fn(|context| {
            if self.is_broken.get() {
                return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
            }
            if !self.is_full() {
                return Poll::Ready(Ok(()));
            }
            *self.receiver.borrow_mut() = Some(context.waker().clone());
            Poll::Pending
        })
        .await
    }

    fn wake_receiver(&self) {
        if let Some(waker) = self.receiver.borrow_mut().take() {
            waker.wake();
        }
    }

    /// Closes the connection: the receiving task sees the end of the stream, and nothing more is sent.
    fn close(&self) {
        self.is_broken.set(true);
        self.closed.notify_waiters();
        // The peer may have closed the socket already.
        let _ = rustix::net::shutdown(&*self.socket, rustix::net::Shutdown::Both);
        self.wake_receiver();
    }
}

/// Counts the bytes of a future reply, or of a waiting request, against the limit of its connection, until dropped.
struct ExpectedReply {
    connection: Rc<Connection>,
    bytes: usize,
}

impl ExpectedReply {
    fn new(connection: &Rc<Connection>, bytes: usize) -> Self {
        connection.expected_bytes.set(connection.expected_bytes.get() + bytes);
        Self { connection: Rc::clone(connection), bytes }
    }
}

impl Drop for ExpectedReply {
    fn drop(&mut self) {
        self.connection.expected_bytes.set(self.connection.expected_bytes.get() - self.bytes);
    }
}

fn internal_error() -> Failure {
    Failure::new(Status::Internal, "the request failed because of a bug in the worker: see its log")
}

/// Receives exactly `into`: first the buffered bytes, then directly from the socket.
async fn receive_into(stream: &mut Stream, input: &mut FrameBuffer, into: &mut [u8]) -> io::Result<()> {
    let buffered = input.take_payload(into.len());
    let mut at = buffered.len();
    into[..at].copy_from_slice(buffered);
    while at < into.len() {
        match stream.receive_payload(&mut into[at..]).await? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => at += count,
        }
    }
    Ok(())
}

async fn discard(stream: &mut Stream, input: &mut FrameBuffer, length: usize) -> io::Result<()> {
    let mut rest = length - input.take_payload(length).len();
    let mut buffer = vec![0; DISCARD_BYTES.min(rest)];
    while rest > 0 {
        let want = rest.min(buffer.len());
        match stream.receive(&mut buffer[..want]).await? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => rest -= count,
        }
    }
    Ok(())
}

/// The bytes of a file, or about them, that the header of a request may carry.
fn content_bytes_max(kind: Kind) -> usize {
    match kind {
        Kind::Put => CAPABILITY_BYTES_MAX,
        Kind::Patch => PATCH_BYTES_MAX + PATCH_RANGES_MAX * size_of::<[u32; 2]>(),
        Kind::Stage => COPIED_RANGES_MAX * CAPABILITY_BYTES_MAX,
        _ => 0,
    }
}
