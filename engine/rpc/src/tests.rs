//! Tests connections over fake sockets whose bytes the test controls, and pools over real sockets.
#![allow(clippy::unwrap_used)]

use crate::connection::Connection;
use crate::*;
use citius_wire::units::SECTOR_BYTES;
use citius_wire::{
    ClientId, CountersRequest, Encoder, Flags, FrameBuffer, Handle, Kind, Read, ReadMode, ReadReply, ServerHandshake,
    Status, Token, Welcome, WorkerId, Write,
};
use core::task::{Context, Poll, Waker};
use core::time::Duration;
use futures::FutureExt as _;
use futures::executor::LocalPool;
use futures::future::join_all;
use futures::task::LocalSpawnExt as _;
use parking_lot::Mutex;
use proptest::prelude::*;
use std::collections::VecDeque;
use std::io::{IoSlice, Read as _};
use std::net::TcpListener;
use std::sync::Arc;

const TOKEN: Token = Token([1; 32]);
const LONG: Duration = Duration::from_secs(60);

/// A fake socket. The test plays the server: it supplies the incoming bytes and inspects those that were sent.
#[derive(Clone, Default)]
struct Wire(Arc<Mutex<WireState>>);

#[derive(Default)]
struct WireState {
    incoming: VecDeque<u8>,
    sent: Vec<u8>,
    sends: usize,
    /// The number of bytes that can still be sent before the fake socket blocks.
    room: usize,
    reader: Option<Waker>,
    writer: Option<Waker>,
}

impl Socket for Wire {
    fn poll_receive(&mut self, context: &mut Context<'_>, buffer: &mut [u8]) -> Poll<Result<usize, Fault>> {
        let state = &mut *self.0.lock();
        if state.incoming.is_empty() {
            state.reader = Some(context.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(Ok(state.incoming.read(buffer).unwrap()))
    }

    fn poll_send(&mut self, context: &mut Context<'_>, parts: &[IoSlice<'_>]) -> Poll<Result<usize, Fault>> {
        let state = &mut *self.0.lock();
        if state.room == 0 {
            state.writer = Some(context.waker().clone());
            return Poll::Pending;
        }
        let before = state.sent.len();
        state.sent.extend(parts.iter().flat_map(|part| part.iter()).take(state.room));
        let count = state.sent.len() - before;
        (state.room, state.sends) = (state.room - count, state.sends + 1);
        Poll::Ready(Ok(count))
    }
}

impl Wire {
    fn connect(room: usize) -> (Self, Arc<Connection>) {
        let wire = Self::default();
        wire.make_room(room);
        (wire.clone(), Connection::new(Box::new(wire), false, Default::default()))
    }

    fn deliver(&self, bytes: &[u8]) {
        self.0.lock().incoming.extend(bytes);
        let waker = self.0.lock().reader.take();
        waker.into_iter().for_each(Waker::wake);
    }

    fn make_room(&self, bytes: usize) {
        self.0.lock().room = bytes;
        let waker = self.0.lock().writer.take();
        waker.into_iter().for_each(Waker::wake);
    }

    /// The kinds and payloads of the frames that were sent.
    fn frames(&self) -> Vec<(Kind, Vec<u8>)> {
        let sent = &self.0.lock().sent;
        let mut frames = FrameBuffer::new(sent.len() + 1);
        frames.spare()[..sent.len()].copy_from_slice(sent);
        frames.filled(sent.len());
        let next = || frames.next_frame().unwrap().map(|(head, payload)| (head.prelude.kind, payload.to_vec()));
        core::iter::from_fn(next).collect()
    }
}

fn content(id: u64, length: usize) -> Vec<u8> {
    (0..length as u64).map(|at| ((at + (id >> 32) * 7) % 251) as u8).collect()
}

fn read_reply(id: u64, length: usize) -> Vec<u8> {
    let payload = content(id, length);
    let mut frame = Vec::new();
    let reply = ReadReply { offset: 0, crcs: payload.chunks(SECTOR_BYTES).map(crc32fast::hash).collect() };
    Encoder::default().encode(&mut frame, Kind::Read, Flags::REPLY, id, &reply, length);
    [frame, payload].concat()
}

async fn read(mut channel: Channel, length: usize) -> Result<Vec<u8>, Fault> {
    channel.queue(&Read { handle: Handle(0), length: length as u32, offset: 0, mode: ReadMode::Cache });
    channel.flush().await?;
    channel.receive(length).await?;
    let mut bytes = vec![0; length];
    channel.read_sectors(0..length as u64, 0, &mut bytes).await.map(|()| bytes)
}

/// How a simulated caller behaves: it reads its whole reply, is cancelled, or is no longer polled. In the last two
/// cases, the caller stops once the test has delivered more than the given number of chunks to the socket.
#[derive(Clone, Copy, Debug)]
enum Fate {
    Completes,
    IsCancelled(usize),
    IsNotPolled(usize),
}

fn fate() -> impl Strategy<Value = Fate> {
    prop_oneof![2 => Just(Fate::Completes), 1 => (0..20_usize).prop_map(Fate::IsCancelled), 1 => (0..20_usize).prop_map(Fate::IsNotPolled)]
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]
    /// The callers are polled only when they are woken, so this test also catches a lost wake-up.
    #[test]
    fn each_caller_gets_its_bytes_whatever_becomes_of_the_others(
        callers in prop::collection::vec((1_usize..40_000, fate(), any::<u8>()), 1..6),
        pieces in prop::collection::vec(1_usize..30_000, 1..20),
    ) {
        let (wire, connection) = Wire::connect(usize::MAX);
        let mut pool = LocalPool::new();
        let delivered = std::rc::Rc::new(core::cell::Cell::new(0));
        let mut replies = Vec::new();
        let mut results = Vec::new();
        for (length, fate, order) in callers {
            let channel = Channel::new(Arc::clone(&connection));
            let delivered = std::rc::Rc::clone(&delivered);
            let id = channel.request_id_next();
            let mut reading = Box::pin(read(channel, length));
            let caller = core::future::poll_fn(move |context| match fate {
                Fate::IsCancelled(after) if delivered.get() > after => Poll::Ready(None),
                Fate::IsNotPolled(after) if delivered.get() > after => Poll::Pending,
                _ => reading.poll_unpin(context).map(Some),
            });
            replies.push((order, read_reply(id, length)));
            results.push((id, length, fate, pool.spawner().spawn_local_with_handle(caller).unwrap()));
        }
        replies.sort();
        let bytes: Vec<u8> = replies.into_iter().flat_map(|(_, reply)| reply).collect();
        let mut rest = &bytes[..];
        for piece in pieces.into_iter().chain([usize::MAX]) {
            pool.run_until_stalled();
            delivered.set(delivered.get() + 1);
            wire.deliver(rest.split_off(..piece.min(rest.len())).unwrap());
        }
        pool.run_until_stalled();
        for (id, length, fate, result) in results {
            match result.now_or_never().flatten() {
                Some(bytes) => prop_assert!(bytes.unwrap() == content(id, length)),
                None => prop_assert!(!matches!(fate, Fate::Completes), "a caller still waits"),
            }
        }
    }
}

#[test]
fn requests_of_one_task_share_a_system_call() {
    let (wire, connection) = Wire::connect(usize::MAX);
    let mut pool = LocalPool::new();
    let reads: Vec<_> = (0..20).map(|_| read(Channel::new(Arc::clone(&connection)), 1)).collect();
    pool.spawner().spawn_local(join_all(reads).map(drop)).unwrap();
    pool.run_until_stalled();
    assert_eq!((wire.frames().len(), { wire.0.lock().sends }), (20, 1));
}

/// Starts a write of 1,000 bytes, of which the socket takes only a part, and then a read.
fn write_and_read(
    pool: &mut LocalPool,
) -> (Wire, impl Future + use<>, impl Future<Output = Result<Vec<u8>, Fault>> + use<>) {
    let (wire, connection) = Wire::connect(500);
    let mut writer = Channel::new(Arc::clone(&connection));
    let write = async move { writer.send_with_payload(&Write { handle: Handle(0), offset: 0 }, &[7; 1000]).await };
    let write = pool.spawner().spawn_local_with_handle(write).unwrap();
    let read = pool.spawner().spawn_local_with_handle(read(Channel::new(connection), 1)).unwrap();
    pool.run_until_stalled();
    (wire, write, read)
}

#[test]
fn no_frame_is_sent_in_the_middle_of_a_payload() {
    let mut pool = LocalPool::new();
    let (wire, _write, _read) = write_and_read(&mut pool);
    wire.make_room(usize::MAX);
    pool.run_until_stalled();
    assert_eq!(wire.frames(), [(Kind::Write, vec![7; 1000]), (Kind::Read, Vec::new())]);
}

/// Regression test: a writer did not get the reply to its `Seal` while a later write of another waited for memory, which
/// only the upload of the sealed block could free.
#[test]
fn a_request_that_was_sent_does_not_wait_for_a_later_payload() {
    let (_wire, connection) = Wire::connect(500);
    let (mut first, mut writer) = (Channel::new(Arc::clone(&connection)), Channel::new(connection));
    first.queue(&CountersRequest {});
    let write = Write { handle: Handle(0), offset: 0 };
    let mut stalled = Box::pin(writer.send_with_payload(&write, &[7; 1000]));
    assert!(stalled.as_mut().now_or_never().is_none());
    let mut flush = Box::pin(first.flush());
    assert!((0..2).any(|_| matches!(flush.as_mut().now_or_never(), Some(Ok(())))));
}

#[test]
fn cancelling_in_the_middle_of_a_payload_closes_the_connection() {
    let mut pool = LocalPool::new();
    let (wire, write, read) = write_and_read(&mut pool);
    drop(write);
    pool.run_until_stalled();
    assert!(matches!(read.now_or_never(), Some(Err(Fault::Broken(_)))));
    assert_eq!((Arc::strong_count(&wire.0), wire.frames()), (1, Vec::new()));
}

/// Creates a peer that expects worker 1, and a listener for it that has `id` and `token`. The listener completes
/// handshakes, but answers no request.
fn peer_at(id: u64, token: Token, connections_max: usize) -> (Arc<Dialer>, Arc<Peer>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = Address::Tcp(format!("localhost:{}", listener.local_addr().unwrap().port()));
    std::thread::spawn(move || {
        let mut open = Vec::new();
        for mut stream in listener.incoming().flatten() {
            let welcome = Welcome { worker: WorkerId(id), ..Welcome::default() };
            drop(ServerHandshake::new(&token, [2; 32]).run(&mut stream, |_| Ok((welcome, Vec::new()))));
            open.push(stream);
        }
    });
    let mut dialer = Dialer::new(&System, TOKEN, ClientId([0; 16]));
    (dialer.connections_max, dialer.connect_timeout) = (connections_max, LONG);
    let dialer = Arc::new(dialer);
    (Arc::clone(&dialer), Peers::new(dialer).shard(address, WorkerId(1), 0))
}

fn checkouts(peer: &Arc<Peer>, usage: Usage, count: usize) -> Vec<Checkout> {
    let all = join_all((0..count).map(|_| peer.checkout(usage, Deadline::after(LONG))));
    block_on(all).into_iter().map(Result::unwrap).collect()
}

#[test]
fn another_worker_at_the_address_of_a_peer_is_unavailable() {
    let status = |id, token| {
        let checkout = block_on(peer_at(id, token, 1).1.checkout(Usage::Small, Deadline::after(LONG)));
        checkout.err().map(|fault| fault.status())
    };
    assert_eq!(status(1, TOKEN), None);
    assert_eq!(status(2, TOKEN), Some(Status::Unavailable));
    assert_eq!(status(1, TOKEN.for_clients()), Some(Status::Unavailable));
}

#[test]
fn usage_decides_how_many_connections_are_made() {
    for (usage, count, connections) in [
        (Usage::Small, 33, 2),
        (Usage::Small, 500, 4),
        (Usage::Bulk, 3, 3),
        (Usage::Bulk, 500, 4),
        (Usage::SharedWrites, 5 * 32, 5),
        (Usage::Exclusive, 6, 6),
    ] {
        let (dialer, peer) = peer_at(1, TOKEN, 4);
        drop(checkouts(&peer, usage, count));
        assert!(checkouts(&peer, Usage::Exclusive, 1)[0].was_idle());
        assert_eq!(dialer.connects(), connections, "{count} of {usage:?}");
    }
}

#[test]
fn calls_do_not_join_writes_and_listings_even_at_the_limit() {
    let (dialer, peer) = peer_at(1, TOKEN, 1);
    let _held =
        [Usage::Exclusive, Usage::SharedWrites, Usage::Small, Usage::Bulk].map(|usage| checkouts(&peer, usage, 1));
    assert_eq!(dialer.connects(), 3);
}

#[test]
fn a_connection_with_an_abandoned_request_is_not_used_again() {
    let (dialer, peer) = peer_at(1, TOKEN, 1);
    let mut both = checkouts(&peer, Usage::Small, 2);
    let called = block_on(Deadline::after(Duration::ZERO).limit(both.remove(0).call(&CountersRequest {})));
    assert!(matches!(called, Err(Fault::TimedOut(_))));
    assert!(!checkouts(&peer, Usage::Small, 1)[0].was_idle());
    assert_eq!(dialer.connects(), 2);
}

#[test]
fn calls_and_idle_connections_count_as_connected_but_listings_do_not() {
    let (dialer, peer) = peer_at(1, TOKEN, 4);
    assert!(!peer.is_connected());
    let listing = checkouts(&peer, Usage::Exclusive, 1);
    assert!(!peer.is_connected());
    drop(listing);
    assert!(peer.is_connected());
    let _call = checkouts(&peer, Usage::Small, 1);
    assert!(peer.is_connected());
    assert_eq!(dialer.connects(), 1);
}

#[test]
fn futures_move_between_executors() {
    let (_, peer) = peer_at(1, TOKEN, 1);
    let mut work = Box::pin(async {
        System.sleep_until(System.now() + 4 * STOP_CHECK_INTERVAL).await;
        peer.checkout(Usage::Small, Deadline::after(LONG)).await.map(drop)
    });
    // Inside `FuturesUnordered`, the future is polled again only if its own waker is woken.
    let mut woken_only: futures::stream::FuturesUnordered<_> = [&mut work].into_iter().collect();
    assert!(block_on_until(futures::StreamExt::next(&mut woken_only), || true).is_none());
    futures::executor::block_on(futures::StreamExt::next(&mut woken_only)).unwrap().unwrap();
}

#[test]
fn blocking_calls_can_be_nested_and_wait_for_tasks() {
    let (sender, receiver) = futures::channel::oneshot::channel();
    let task = async {
        System.sleep_until(System.now() + STOP_CHECK_INTERVAL).await;
        sender.send(7).unwrap();
    };
    System.spawn(Box::pin(async { panic!("of one task, which ends no other") })).unwrap();
    System.spawn(Box::pin(task)).unwrap();
    assert_eq!(block_on(async { block_on(receiver) }), Ok(7));
}
