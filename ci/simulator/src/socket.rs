//! Simulated connections. Like TCP they keep bytes in order. A cut link delays the bytes, and a lossy link delays them
//! or resets the connection.

use std::collections::VecDeque;
use std::io::{self, IoSlice, Read};
use std::net::{IpAddr, Ipv4Addr};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use citius_rpc::{Address, Fault, Runtime, Socket};
use citius_wire::{Batch, BatchReply, Encoder, FrameBuffer, Kind, Outcome};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::Bug;
use crate::cluster::cluster;
use crate::executor::{Process, WORLD, chance, event, sleep_ms, sleep_until};
use crate::network::{Link, Machine};

/// Keeps each connection of a FUSE server open until that server's process ends.
static OF_MOUNTS: Mutex<Vec<(Process, Connection)>> = Mutex::new(Vec::new());

/// The executor and the network as citius-rpc sees them.
#[derive(Debug)]
pub(crate) struct SimulatedRuntime;

impl Runtime for SimulatedRuntime {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn sleep_until(&self, at: Instant) -> BoxFuture<'static, ()> {
        Box::pin(sleep_until(at))
    }

    fn connect<'a>(&self, address: &'a Address) -> BoxFuture<'a, io::Result<Box<dyn Socket>>> {
        let link = Link { from: Process::current().machine(), to: Machine::at(&address.to_string()) };
        Box::pin(async move {
            travel(link).await;
            let there = Pipe::new(link);
            let back = Pipe::new(link.reversed());
            let accepted = Connection { input: there.clone(), output: back.clone() };
            cluster().accept(link.to, accepted).ok_or(io::ErrorKind::ConnectionRefused)?;
            if matches!(link.from, Machine::Mount(_)) {
                OF_MOUNTS.lock().push((Process::current(), Connection { input: back.clone(), output: there.clone() }));
            }
            Ok(Box::new(Connection { input: back, output: there }) as Box<dyn Socket>)
        })
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) -> io::Result<()> {
        Process::current().spawn(task);
        Ok(())
    }
}

/// One end of a connection. Sending never waits.
pub(crate) struct Connection {
    input: Arc<Mutex<Pipe>>,
    output: Arc<Mutex<Pipe>>,
}

/// One direction of a connection.
struct Pipe {
    link: Link,
    in_transit: Vec<u8>,
    is_delivering: bool,
    /// Whether the end of the stream follows the bytes in transit.
    is_closing: bool,
    arrived: VecDeque<u8>,
    /// The result that reads return once all delivered bytes are consumed: the end of the stream, or an error.
    end: Option<Result<usize, io::ErrorKind>>,
    reader: Option<(Process, Waker)>,
}

impl Pipe {
    fn new(link: Link) -> Arc<Mutex<Pipe>> {
        let (in_transit, arrived) = Default::default();
        Arc::new(Mutex::new(Pipe {
            link,
            in_transit,
            is_delivering: false,
            is_closing: false,
            arrived,
            end: None,
            reader: None,
        }))
    }

    /// Delivers the bytes in transit. Returns the reader's waker instead of calling it, because the waker may lock the
    /// pipe.
    fn deliver(&mut self) -> Option<(Process, Waker)> {
        self.is_delivering = false;
        let network = &mut *cluster().network.lock();
        if chance(network.fault_percent / 2) {
            event("connection reset", format_args!("{} to {}", self.link.from, self.link.to));
            self.end = Some(Err(io::ErrorKind::ConnectionReset));
        } else {
            network.count_bytes(self.link, self.in_transit.len());
            self.arrived.append(&mut std::mem::take(&mut self.in_transit).into());
            self.end = self.is_closing.then_some(Ok(0));
        }
        self.reader.take()
    }
}

impl Connection {
    /// Sends all of `bytes`, and returns their number, as a system call does.
    pub(crate) fn send(&self, bytes: &[u8]) -> usize {
        let mut pipe = self.output.lock();
        pipe.in_transit.extend_from_slice(bytes);
        if pipe.end.is_none() && !std::mem::replace(&mut pipe.is_delivering, true) {
            // If the sending process is dead, sometimes delay the delivery by up to 3 s. This imitates a power loss,
            // after which no FIN is sent, so the peer notices only much later.
            let is_silent = !Process::current().is_alive() && chance(50);
            let output = self.output.clone();
            let link = pipe.link;
            WORLD.spawn(Box::pin(async move {
                if is_silent {
                    sleep_ms(0..3000).await;
                }
                travel(link).await;
                let reader = output.lock().deliver();
                if let Some((process, reader)) = reader {
                    process.wake_with(|| reader.wake());
                }
            }));
        }
        bytes.len()
    }

    pub(crate) fn poll_input(&self, context: &Context<'_>, buffer: &mut [u8]) -> Poll<io::Result<usize>> {
        let mut pipe = self.input.lock();
        if !pipe.arrived.is_empty() {
            return Poll::Ready(pipe.arrived.read(buffer));
        }
        pipe.reader = Some((Process::current(), context.waker().clone()));
        pipe.end.map_or(Poll::Pending, |end| Poll::Ready(Ok(end?)))
    }

    pub(crate) fn close(&self) {
        self.output.lock().is_closing = true;
        self.send(&[]);
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.input.lock().end = Some(Ok(0));
        self.close();
    }
}

impl Socket for Connection {
    /// Reports a direct route, so that the RPC layer does not use TLS on simulated connections. TLS would take
    /// randomness from the kernel, so a run could not be replayed.
    fn route(&self) -> citius_rpc::Route {
        citius_rpc::Route::Direct
    }

    fn poll_receive(&mut self, context: &mut Context<'_>, buffer: &mut [u8]) -> Poll<Result<usize, Fault>> {
        self.poll_input(context, buffer).map_err(Fault::Broken)
    }

    fn poll_send(&mut self, _: &mut Context<'_>, parts: &[IoSlice<'_>]) -> Poll<Result<usize, Fault>> {
        Poll::Ready(Ok(parts.iter().map(|part| self.send(part)).sum()))
    }
}

impl AsyncRead for Connection {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.poll_input(context, buffer.initialize_unfilled()).map_ok(|count| buffer.advance(count))
    }
}

impl AsyncWrite for Connection {
    fn poll_write(self: Pin<&mut Self>, _: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if cluster().has_bug(Bug::LeaseNotRecalled) {
            self.send(&without_recalls(bytes));
            return Poll::Ready(Ok(bytes.len()));
        }
        Poll::Ready(Ok(self.send(bytes)))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.close();
        Poll::Ready(Ok(()))
    }
}

impl citius_control::host::Stream for Connection {
    fn peer_ip(&self) -> io::Result<IpAddr> {
        Ok(Ipv4Addr::LOCALHOST.into())
    }
}

/// Closes the connections of a mount's server, as its kernel does when the process ends.
pub(crate) fn close_connections_of(server: Process) {
    OF_MOUNTS.lock().retain(|(owner, _)| *owner != server);
}

/// Simulates the transit time of a TCP segment, including retransmissions while the link is cut.
async fn travel(link: Link) {
    let is_late = chance(cluster().network.lock().fault_percent);
    sleep_ms(if is_late { 10..1000 } else { 0..3 }).await;
    while cluster().network.lock().cut.contains(&link) {
        sleep_ms(100..400).await;
    }
}

/// Rewrites a master's reply frames so that their lease recalls (cache invalidations) name no directories.
fn without_recalls(mut frames: &[u8]) -> Vec<u8> {
    let mut input = FrameBuffer::new(frames.len());
    let mut out = Vec::new();
    input.spare()[..frames.len()].copy_from_slice(frames);
    input.filled(frames.len());
    while let Some((head, _)) = input.next_frame().expect("frames are valid") {
        let frame = frames.split_off(..head.prelude.frame_bytes()).expect("the frame is whole");
        if head.prelude.kind == Kind::Batch
            && let Ok(BatchReply { mut results }) = head.read_reply::<Batch>()
            && let [Ok(Outcome::Polled(polled))] = &mut results[..]
            && let Some(recalls) = &mut polled.recalls
        {
            recalls.directories = Some(Vec::new());
            Encoder::default().reply::<Batch>(&mut out, head.prelude.request_id, &Ok(BatchReply { results }));
        } else {
            out.extend_from_slice(frame);
        }
    }
    out
}
