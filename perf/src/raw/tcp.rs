//! A blocking TCP server, using only `std`, that sends ranges of a working set: the minimal cost of a remote read.
//!
//! ```text
//! request (20 bytes): offset u64 | length u32 | id u64        reply: length u32 | id u64 | length bytes
//! ```
//!
//! All integers are little endian. Each connection has a thread. It replies to all requests that one receive returned
//! with one gathering write, directly from the working set. This takes no copy, and two system calls for any number of
//! requests that arrive together.

use crate::child::Server;
use crate::measure::Side;
use anyhow::{Context as _, Result, bail, ensure};
use citius_bench::{Latencies, Offsets};
use std::collections::VecDeque;
use std::io::{IoSlice, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Instant;

const REQUEST_BYTES: usize = 20;
const REPLY_HEAD_BYTES: usize = 12;
/// Largest number of replies in one write.
const BATCH_REPLIES_MAX: usize = 64;
/// Longest range, which is that of the longest read among the ratios.
const LENGTH_MAX: usize = 1 << 20;

/// Serves until the listener fails. An invalid request closes only its own connection. `wrap` puts a layer such as TLS
/// around each.
pub(crate) fn serve<S: Read + Write>(
    listener: &TcpListener,
    set: &[u8],
    wrap: fn(TcpStream) -> Result<S>,
) -> Result<()> {
    std::thread::scope(|scope| {
        loop {
            let (stream, _) = listener.accept().context("accepting")?;
            stream.set_nodelay(true)?;
            // The thread ends when the connection does; its result does not matter.
            scope.spawn(move || wrap(stream).and_then(|stream| serve_connection(stream, set)).is_ok());
        }
    })
}

fn serve_connection(mut stream: impl Read + Write, set: &[u8]) -> Result<()> {
    let mut requests = [0; REQUEST_BYTES * BATCH_REPLIES_MAX];
    let mut received = 0;
    loop {
        let count = stream.read(&mut requests[received..])?;
        if count == 0 {
            return Ok(());
        }
        received += count;
        let complete = received / REQUEST_BYTES;
        let mut heads = [[0; REPLY_HEAD_BYTES]; BATCH_REPLIES_MAX];
        let mut ranges = [&[][..]; BATCH_REPLIES_MAX];
        for (i, request) in requests[..complete * REQUEST_BYTES].as_chunks::<REQUEST_BYTES>().0.iter().enumerate() {
            let (range, head) = request.split_at(8);
            ranges[i] =
                range_of(set, u64_at(range, 0), u32_at(head, 0)).context("the range is not in the working set")?;
            heads[i].copy_from_slice(head);
        }
        let mut slices = [IoSlice::new(&[]); 2 * BATCH_REPLIES_MAX];
        for i in 0..complete {
            slices[2 * i] = IoSlice::new(&heads[i]);
            slices[2 * i + 1] = IoSlice::new(ranges[i]);
        }
        write_all(&mut stream, &mut slices[..2 * complete])?;
        requests.copy_within(complete * REQUEST_BYTES..received, 0);
        received -= complete * REQUEST_BYTES;
    }
}

fn range_of(set: &[u8], offset: u64, length: u32) -> Option<&[u8]> {
    let start = usize::try_from(offset).ok()?;
    let length = length as usize;
    if length > LENGTH_MAX {
        return None;
    }
    set.get(start..start.checked_add(length)?)
}

fn write_all(stream: &mut impl Write, mut slices: &mut [IoSlice<'_>]) -> Result<()> {
    while !slices.is_empty() {
        let count = stream.write_vectored(slices)?;
        ensure!(count > 0, "the peer accepts no more data");
        IoSlice::advance_slices(&mut slices, count);
    }
    Ok(stream.flush()?)
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from(u32_at(bytes, at)) | u64::from(u32_at(bytes, at + 4)) << 32
}

fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes([bytes[at], bytes[at + 1], bytes[at + 2], bytes[at + 3]])
}

/// A client that keeps a constant number of requests in flight and receives all replies into one buffer.
#[derive(Debug)]
pub(crate) struct Client<S = TcpStream> {
    stream: S,
    requests: Vec<u8>,
    buffer: Vec<u8>,
    in_flight: VecDeque<(u64, Instant)>,
    id: u64,
}

/// The requests of one round.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Workload {
    /// Number of requests.
    pub(crate) requests: usize,
    /// Bytes of each.
    pub(crate) length: usize,
    /// Requests in flight.
    pub(crate) depth: usize,
}

impl Client {
    pub(crate) fn connect(address: SocketAddr) -> Result<Self> {
        Self::connect_with(address, Ok)
    }
}

impl<S: Read + Write> Client<S> {
    pub(crate) fn connect_with(address: SocketAddr, wrap: impl FnOnce(TcpStream) -> Result<S>) -> Result<Self> {
        let stream = TcpStream::connect(address).with_context(|| format!("connecting to {address}"))?;
        stream.set_nodelay(true)?;
        let buffer = vec![0; 2 * (REPLY_HEAD_BYTES + LENGTH_MAX)];
        Ok(Self { stream: wrap(stream)?, requests: Vec::new(), buffer, in_flight: VecDeque::new(), id: 0 })
    }

    /// Sends the requests of `workload` and receives their replies. Calls `each` for every reply, in order, with its
    /// offset, its bytes, and the time that it took.
    pub(crate) fn run(
        &mut self,
        workload: Workload,
        offsets: &mut Offsets,
        mut each: impl FnMut(u64, &[u8], std::time::Duration),
    ) -> Result<()> {
        let mut to_send = workload.requests;
        let mut to_receive = workload.requests;
        self.send_requests(workload.depth.min(to_send), workload, offsets)?;
        to_send -= workload.depth.min(to_send);
        let reply_bytes = REPLY_HEAD_BYTES + workload.length;
        let mut received = 0;
        while to_receive > 0 {
            let count = self.stream.read(&mut self.buffer[received..])?;
            ensure!(count > 0, "the server closed the connection");
            received += count;
            let complete = received / reply_bytes;
            for reply in self.buffer[..complete * reply_bytes].chunks_exact(reply_bytes) {
                let Some((offset, sent)) = self.in_flight.pop_front() else { bail!("a reply without a request") };
                let id = self.id - self.in_flight.len() as u64;
                let said_length = u32_at(reply, 0);
                let said_id = u64_at(reply, 4);
                ensure!(
                    said_length as usize == workload.length && said_id == id,
                    "reply {said_id} of {said_length} bytes instead of {id} of {}",
                    workload.length
                );
                each(offset, &reply[REPLY_HEAD_BYTES..], sent.elapsed());
            }
            self.buffer.copy_within(complete * reply_bytes..received, 0);
            received -= complete * reply_bytes;
            to_receive -= complete;
            self.send_requests(complete.min(to_send), workload, offsets)?;
            to_send -= complete.min(to_send);
        }
        Ok(())
    }

    /// Sends `count` requests with one write.
    fn send_requests(&mut self, count: usize, workload: Workload, offsets: &mut Offsets) -> Result<()> {
        self.requests.clear();
        for _ in 0..count {
            let offset = offsets.next_offset();
            self.id += 1;
            self.requests.extend_from_slice(&offset.to_le_bytes());
            self.requests.extend_from_slice(&(workload.length as u32).to_le_bytes());
            self.requests.extend_from_slice(&self.id.to_le_bytes());
            self.in_flight.push_back((offset, Instant::now()));
        }
        Ok(self.stream.write_all(&self.requests)?)
    }
}

/// The result of a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Metric {
    /// Median time of a request in nanoseconds.
    MedianLatency,
    /// Requests per second of the server's CPU time.
    RequestsPerServerSecond,
    /// Bytes per second of the server's CPU time.
    BytesPerServerSecond,
}

/// Reads from a server in another process.
#[derive(Debug)]
pub(crate) struct Reads<S = TcpStream> {
    /// The server process.
    pub(crate) server: Server,
    /// The client connected to it.
    pub(crate) client: Client<S>,
    /// The requests of each round.
    pub(crate) workload: Workload,
    /// Size of the server's working set in bytes.
    pub(crate) set_bytes: usize,
    /// The result to return.
    pub(crate) metric: Metric,
}

impl<S: Read + Write> Side for Reads<S> {
    fn round(&mut self, seed: u64) -> Result<f64> {
        let workload = self.workload;
        let mut offsets = Offsets::new(seed, self.set_bytes, workload.length);
        let mut latencies = Latencies::default();
        let before = self.server.cpu_time()?;
        self.client.run(workload, &mut offsets, |_, _, time| latencies.add(time))?;
        let server_seconds = (self.server.cpu_time()? - before).as_secs_f64();
        Ok(match self.metric {
            Metric::MedianLatency => latencies.percentile(50.0) as f64,
            Metric::RequestsPerServerSecond => workload.requests as f64 / server_seconds,
            Metric::BytesPerServerSecond => (workload.requests * workload.length) as f64 / server_seconds,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::{PageKind, WorkingSet};
    use std::net::Ipv4Addr;

    /// Starts a server on a thread that runs until the test process ends.
    fn start() -> SocketAddr {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = listener.local_addr().unwrap();
        let set = WorkingSet::new(8 << 20, PageKind::Small).unwrap();
        std::thread::spawn(move || serve(&listener, &set, Ok));
        address
    }

    #[test]
    fn returns_the_right_bytes_at_every_depth_and_length() {
        let set = WorkingSet::new(8 << 20, PageKind::Small).unwrap();
        let address = start();
        for (requests, length, depth) in
            [(50, 4096, 1), (500, 4096, 32), (500, 4096, 200), (20, LENGTH_MAX, 4), (9, 24, 9), (3, 64, 32)]
        {
            let mut client = Client::connect(address).unwrap();
            let mut replies = 0;
            // Runs twice on the same connection, to check that the first run leaves nothing behind.
            for seed in 0..2 {
                let mut offsets = Offsets::new(seed, set.len(), length);
                let mut expected = Offsets::new(seed, set.len(), length);
                client
                    .run(Workload { requests, length, depth }, &mut offsets, |offset, bytes, _| {
                        assert_eq!(offset, expected.next_offset());
                        assert!(bytes == &set[offset as usize..][..length], "{offset}");
                        replies += 1;
                    })
                    .unwrap();
            }
            assert_eq!(replies, 2 * requests);
        }
    }

    #[test]
    fn an_invalid_range_closes_only_its_connection() {
        let address = start();
        for (offset, length) in [(8 << 20, 1_u32), ((8 << 20) - 1, 2), (u64::MAX, 4096), (0, LENGTH_MAX as u32 + 1)] {
            let mut stream = TcpStream::connect(address).unwrap();
            stream.write_all(&offset.to_le_bytes()).unwrap();
            stream.write_all(&length.to_le_bytes()).unwrap();
            stream.write_all(&[0; 8]).unwrap();
            assert_eq!(stream.read(&mut [0; 64]).unwrap(), 0, "{offset} {length}");
        }
        let mut client = Client::connect(address).unwrap();
        let workload = Workload { requests: 1, length: 8, depth: 1 };
        client.run(workload, &mut Offsets::new(0, 8 << 20, 8), |_, _, _| {}).unwrap();
    }
}
