//! Connections between masters. They begin like any other on the RPC port, with a handshake for the cluster's token and
//! [`Target::Log`]. Then they carry messages of the log, which may be larger than a frame, one call at a time:
//!
//! ```text
//!  length u32 | CRC32 of the message u32 | message          little endian
//! ```
//! While a request is arriving, the receiver sends an empty message now and then. So the sender can tell a slow link
//! from a dead one, whatever buffers and tunnels lie between them.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{Buf, Bytes};
use citius_rpc::{Address, Channel, Deadline, Dialer, Tokio};
use citius_wire::{ClientId, Failure, Target, Token};
use futures::future::BoxFuture;
use hashbrown::HashMap;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::raft::{CallProgress, MESSAGE_BYTES_MAX, Raft, Transport};
use crate::state_machine::StateMachine;

/// Limit for the idle connections kept to one master. It allows concurrent Raft calls for entries, heartbeats, votes
/// and a snapshot.
const IDLE_MAX: usize = 8;
/// A connection on which nothing arrives for this long is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
/// How often the receiver of a large request tells the sender that bytes are still arriving. It is well below Raft's
/// call timeout.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

type Stream = BufReader<citius_rpc::Stream<TcpStream>>;

/// Sends Raft messages over TCP. The Raft layer applies the timeout for each call.
#[derive(Clone)]
pub(crate) struct TcpTransport {
    token: Token,
    idle: Arc<Mutex<HashMap<String, Vec<Stream>>>>,
}

impl TcpTransport {
    pub(crate) fn new(token: Token) -> Self {
        Self { token, idle: Arc::default() }
    }

    async fn call_on(
        &self,
        address: &str,
        mut stream: Stream,
        request: &[u8],
        progress: &CallProgress,
    ) -> io::Result<Bytes> {
        let (mut input, mut output) = tokio::io::split(&mut stream);
        let reply = async {
            loop {
                match receive(&mut input, None).await? {
                    report if report.is_empty() => progress.report(),
                    reply => return Ok(reply),
                }
            }
        };
        let ((), reply) = futures::future::try_join(send(&mut output, request), reply).await?;
        let mut idle = self.idle.lock();
        let streams = idle.entry_ref(address).or_default();
        streams.push(stream);
        streams.truncate(IDLE_MAX);
        Ok(reply)
    }
}

impl Transport for TcpTransport {
    fn call(&self, address: &str, request: Bytes, progress: CallProgress) -> BoxFuture<'static, io::Result<Bytes>> {
        let this = self.clone();
        let address = address.to_owned();
        Box::pin(async move {
            let idle = this.idle.lock().get_mut(&address).and_then(Vec::pop);
            // A pooled connection may be dead because the peer has restarted. Retry on a new one, so that this does not
            // trigger an election. The retry is safe, because Raft tolerates duplicate messages.
            if let Some(stream) = idle
                && let Ok(reply) = this.call_on(&address, stream, &request, &progress).await
            {
                return Ok(reply);
            }
            let connect = || async {
                let socket = TcpStream::connect(&address).await?;
                socket.set_nodelay(true).map(|()| socket)
            };
            let no_limit = Deadline::on(&Tokio, Duration::MAX);
            let (stream, _) = dialer(&this.token).open(connect, Target::Log, no_limit).await?;
            progress.report();
            this.call_on(&address, BufReader::new(stream), &request, &progress).await
        })
    }
}

/// Answers the calls of another master, until one fails.
pub(crate) async fn serve(stream: impl crate::rpc::Stream, raft: &Raft<StateMachine>) -> io::Result<()> {
    let (input, mut output) = tokio::io::split(stream);
    let mut input = BufReader::new(input);
    loop {
        let request = receive(&mut input, Some(&mut output)).await?;
        let reply = raft.receive(request).await.map_err(io::Error::other)?;
        timeout(IDLE_TIMEOUT, send(&mut output, &reply)).await??;
    }
}

async fn send(stream: &mut (impl AsyncWrite + Unpin), message: &[u8]) -> io::Result<()> {
    let head = [message.len() as u32, crc32fast::hash(message)].map(u32::to_le_bytes);
    stream.write_all_buf(&mut Buf::chain(head.as_flattened(), message)).await
}

/// Reads a message, and reports its progress to the sender if `reports` is given.
async fn receive(
    stream: &mut (impl AsyncRead + Unpin),
    mut reports: Option<&mut (dyn AsyncWrite + Unpin + Send)>,
) -> io::Result<Bytes> {
    let damaged = || io::Error::new(io::ErrorKind::InvalidData, "a message of another master is damaged");
    let head = timeout(IDLE_TIMEOUT, stream.read_u64_le()).await??;
    let length = head as u32 as usize;
    let crc = (head >> 32) as u32;
    if length > MESSAGE_BYTES_MAX {
        return Err(damaged());
    }
    let mut message = vec![0; length];
    let mut filled = 0;
    let mut reported = Instant::now();
    while filled < length {
        match timeout(IDLE_TIMEOUT, stream.read(&mut message[filled..])).await?? {
            0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            count => filled += count,
        }
        if let Some(output) = reports.as_mut().filter(|_| reported.elapsed() >= PROGRESS_INTERVAL) {
            timeout(IDLE_TIMEOUT, send(output, &[])).await??;
            reported = Instant::now();
        }
    }
    if crc32fast::hash(&message) == crc { Ok(message.into()) } else { Err(damaged()) }
}

fn dialer(token: &Token) -> Dialer {
    Dialer::new(&Tokio, token.clone(), ClientId([0; 16]))
}

/// Opens a connection for non-Raft requests to a specific master, whether it is the leader or not.
pub(crate) async fn connect(address: &str, token: &Token, target: Target) -> Result<Channel, Failure> {
    // No deadline is needed, because the dialer has its own timeouts.
    let tcp = Address::Tcp(address.to_owned());
    let no_limit = Deadline::on(&Tokio, Duration::MAX);
    dialer(token).connect(&tcp, target, no_limit).await.map_err(|fault| fault.into_unreachable(address))
}
