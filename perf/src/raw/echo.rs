//! An echo server on tokio with fixed sizes of requests and replies: the minimal cost of a metadata request.
//!
//! The server replies with one write to all requests that one receive returned. It copies the tag of each request to
//! its reply, at the position of the request id in a frame. The client drives many connections from one thread, and
//! sends requests that were encoded in advance. It measures both the echo server and Citius.

use crate::measure::Side;
use anyhow::{Context as _, Result, ensure};
use citius_wire::{ClientHandshake, Credentials, Nonce, PRELUDE_BYTES};
use futures::future::try_join_all;
use std::net::{SocketAddr, TcpListener};
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;

/// Length of the tag, which is copied to the reply.
const TAG_BYTES: usize = 8;
/// Offset of the tag: that of the request id in a frame.
const TAG_AT: usize = PRELUDE_BYTES - TAG_BYTES;
const TAG_END: usize = TAG_AT + TAG_BYTES;
/// Largest number of replies in one write.
const BATCH_REPLIES_MAX: usize = 64;

/// Sizes of requests and replies.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sizes {
    /// Bytes of a request, at least those of a prelude.
    pub(crate) request_bytes: usize,
    /// Bytes of a reply, at least those of a prelude.
    pub(crate) reply_bytes: usize,
}

/// Serves until the listener fails.
pub(crate) fn serve(listener: TcpListener, sizes: Sizes) -> Result<()> {
    ensure!(sizes.request_bytes >= TAG_END && sizes.reply_bytes >= TAG_END, "{sizes:?}: no room for a tag");
    listener.set_nonblocking(true)?;
    one_thread()?.block_on(async {
        let listener = tokio::net::TcpListener::from_std(listener)?;
        loop {
            let (stream, _) = listener.accept().await.context("accepting")?;
            // The task ends when the peer closes the connection; its result does not matter.
            tokio::spawn(serve_connection(stream, sizes));
        }
    })
}

fn one_thread() -> Result<Runtime> {
    tokio::runtime::Builder::new_current_thread().enable_io().build().context("starting tokio")
}

async fn serve_connection(mut stream: TcpStream, sizes: Sizes) -> Result<()> {
    stream.set_nodelay(true)?;
    let mut requests = vec![0; sizes.request_bytes * BATCH_REPLIES_MAX];
    let mut replies = vec![0; sizes.reply_bytes * BATCH_REPLIES_MAX];
    let mut received = 0;
    loop {
        let count = stream.read(&mut requests[received..]).await?;
        if count == 0 {
            return Ok(());
        }
        received += count;
        let complete = received / sizes.request_bytes;
        let pairs = requests.chunks_exact(sizes.request_bytes).zip(replies.chunks_exact_mut(sizes.reply_bytes));
        for (request, reply) in pairs.take(complete) {
            reply[TAG_AT..TAG_END].copy_from_slice(&request[TAG_AT..TAG_END]);
        }
        stream.write_all(&replies[..complete * sizes.reply_bytes]).await?;
        requests.copy_within(complete * sizes.request_bytes..received, 0);
        received -= complete * sizes.request_bytes;
    }
}

/// The requests of one round.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Workload {
    /// Number of connections.
    pub(crate) connections: usize,
    /// Requests on each connection.
    pub(crate) requests: usize,
    /// Requests in flight on each connection.
    pub(crate) depth: usize,
}

/// The bytes that the client sends and expects. They are the same for the echo server and for Citius, so that the
/// client does the same work.
#[derive(Clone, Debug)]
pub(crate) struct Exchange {
    /// The credentials for the handshake of each connection, if the server is a master.
    pub(crate) credentials: Option<Credentials>,
    /// As many encoded requests as are in flight at the same time, each with its own tag.
    pub(crate) requests: Vec<u8>,
    /// Sizes of a request and its reply.
    pub(crate) sizes: Sizes,
}

impl Exchange {
    fn tags(&self) -> Vec<[u8; TAG_BYTES]> {
        self.requests.chunks_exact(self.sizes.request_bytes).map(tag_of).collect()
    }

    /// Blocks until the connection is ready. It must be called within a runtime.
    fn connect(&self, address: SocketAddr) -> Result<TcpStream> {
        let mut stream = std::net::TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        if let Some(credentials) = &self.credentials {
            let mut nonce = Nonce::default();
            getrandom::fill(&mut nonce)?;
            ClientHandshake::new(credentials, nonce).run(&mut stream)?;
        }
        stream.set_nonblocking(true)?;
        Ok(TcpStream::from_std(stream)?)
    }
}

fn tag_of(frame: &[u8]) -> [u8; TAG_BYTES] {
    let mut tag = [0; TAG_BYTES];
    tag.copy_from_slice(&frame[TAG_AT..TAG_END]);
    tag
}

/// Sends requests on one connection and receives their replies.
async fn run_requests(
    stream: &mut TcpStream,
    exchange: &Exchange,
    tags: &[[u8; TAG_BYTES]],
    requests: usize,
) -> Result<()> {
    let Sizes { request_bytes, reply_bytes } = exchange.sizes;
    let depth = tags.len();
    let mut replies = vec![0; reply_bytes * depth];
    let mut sent = 0_usize;
    let mut replied = 0_usize;
    let mut received = 0;
    while replied < requests {
        let mut count = (requests - sent).min(depth - (sent - replied));
        while count > 0 {
            // The encoded requests are reused in turn, so a run that reaches the end continues at the start.
            let first = sent % depth;
            let run = count.min(depth - first);
            stream.write_all(&exchange.requests[first * request_bytes..(first + run) * request_bytes]).await?;
            sent += run;
            count -= run;
        }
        let count = stream.read(&mut replies[received..]).await?;
        ensure!(count > 0, "the server closed the connection");
        received += count;
        let complete = received / reply_bytes;
        for reply in replies[..complete * reply_bytes].chunks_exact(reply_bytes) {
            ensure!(tag_of(reply) == tags[replied % depth], "a reply is out of order or has another length");
            replied += 1;
        }
        replies.copy_within(complete * reply_bytes..received, 0);
        received -= complete * reply_bytes;
    }
    Ok(())
}

/// The result of a round.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Metric {
    /// Requests per second of elapsed time.
    PerSecond,
    /// Requests per second of the server's CPU time.
    PerServerSecond,
}

/// Returns the CPU time that a server has used.
type CpuTime = Box<dyn Fn() -> Result<Duration>>;

/// A client with many connections to one server, driven by one thread.
pub(crate) struct EchoClient {
    runtime: Runtime,
    streams: Vec<TcpStream>,
    exchange: Exchange,
    workload: Workload,
    metric: Metric,
    /// Also keeps the server alive.
    server_time: CpuTime,
    /// The CPU time that the server used in the last round.
    cpu_time: Duration,
}

impl EchoClient {
    /// Connects to a server in another process. `server_time` must keep that process alive.
    pub(crate) fn connect(
        address: SocketAddr,
        exchange: Exchange,
        workload: Workload,
        metric: Metric,
        server_time: CpuTime,
    ) -> Result<Self> {
        let runtime = one_thread()?;
        let streams = runtime.block_on(async {
            let mut streams = Vec::with_capacity(workload.connections);
            for _ in 0..workload.connections {
                streams.push(exchange.connect(address)?);
            }
            Result::<_>::Ok(streams)
        });
        Ok(Self {
            runtime,
            streams: streams.context("connecting")?,
            exchange,
            workload,
            metric,
            server_time,
            cpu_time: Duration::ZERO,
        })
    }
}

impl Side for EchoClient {
    fn round(&mut self, _seed: u64) -> Result<f64> {
        let exchange = &self.exchange;
        let requests = self.workload.requests;
        let tags = exchange.tags();
        let before = (self.server_time)()?;
        let start = Instant::now();
        let streams = &mut self.streams;
        self.runtime
            .block_on(try_join_all(streams.iter_mut().map(|stream| run_requests(stream, exchange, &tags, requests))))?;
        self.cpu_time = (self.server_time)()? - before;
        let seconds = match self.metric {
            Metric::PerSecond => start.elapsed(),
            Metric::PerServerSecond => self.cpu_time,
        };
        Ok((self.workload.connections * requests) as f64 / seconds.as_secs_f64())
    }

    fn cpu_seconds(&self) -> Option<f64> {
        Some(self.cpu_time.as_secs_f64())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    #[test]
    fn replies_match_their_requests_at_every_depth() {
        for (request_bytes, reply_bytes) in [(32, 32), (80, 144), (300, 40)] {
            let sizes = Sizes { request_bytes, reply_bytes };
            let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
            let address = listener.local_addr().unwrap();
            std::thread::spawn(move || serve(listener, sizes));
            for (connections, requests, depth) in [(1, 10, 1), (5, 300, 32), (3, 300, 100), (2, 3, 32)] {
                let workload = Workload { connections, requests, depth };
                let tagged = |tag: usize| {
                    let mut request = vec![0; request_bytes];
                    request[TAG_AT..TAG_END].copy_from_slice(&tag.to_le_bytes());
                    request
                };
                let exchange = Exchange { credentials: None, requests: (0..depth).flat_map(tagged).collect(), sizes };
                let idle: CpuTime = Box::new(|| Ok(Duration::ZERO));
                let mut echoes = EchoClient::connect(address, exchange, workload, Metric::PerSecond, idle).unwrap();
                for round in 0..2 {
                    assert!(echoes.round(round).unwrap() > 0.0);
                }
            }
        }
    }

    #[test]
    fn rejects_requests_too_short_for_a_tag() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        assert!(serve(listener, Sizes { request_bytes: 31, reply_bytes: 32 }).is_err());
    }
}
