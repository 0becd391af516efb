//! Connections between masters. They begin like any other on the RPC port, with a hello that has the cluster's token and
//! [`MASTER_PEER_SHARD`]. Then they carry messages of the log, which may be larger than a frame, one call at a time:
//!
//! ```text
//!  length u32 | CRC32 of the message u32 | message          little endian
//! ```

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes};
use citius_wire::{ClientId, Encoder, Failure, FrameBuffer, Hello, MASTER_PEER_SHARD, Request, Status, Token};
use futures::future::BoxFuture;
use hashbrown::HashMap;
use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::raft::{MESSAGE_BYTES_MAX, Raft, Transport};
use crate::service::StateMachine;

/// Idle connections to one master: enough for entries, heartbeats, votes and a snapshot.
const IDLE_MAX: usize = 8;
/// A connection without a complete call for this long is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);
const REPLY_BYTES_EXPECTED: usize = 4096;

type Stream = BufReader<TcpStream>;

/// Sends the messages of the log. The log limits the time of each call.
#[derive(Clone)]
pub(crate) struct TcpTransport {
    token: Token,
    idle: Arc<Mutex<HashMap<String, Vec<Stream>>>>,
}

impl TcpTransport {
    pub(crate) fn new(token: Token) -> Self {
        Self { token, idle: Arc::default() }
    }

    async fn call_on(&self, address: &str, mut stream: Stream, request: &[u8]) -> io::Result<Bytes> {
        send(&mut stream, request).await?;
        let reply = receive(&mut stream).await?;
        let mut idle = self.idle.lock();
        let streams = idle.entry_ref(address).or_default();
        streams.push(stream);
        streams.truncate(IDLE_MAX);
        Ok(reply)
    }
}

impl Transport for TcpTransport {
    fn call(&self, address: &str, request: Bytes) -> BoxFuture<'static, io::Result<Bytes>> {
        let (this, address) = (self.clone(), address.to_owned());
        Box::pin(async move {
            let idle = this.idle.lock().get_mut(&address).and_then(Vec::pop);
            // The peer may have restarted since. That must not cost an election, and the log tolerates duplicates.
            if let Some(stream) = idle
                && let Ok(reply) = this.call_on(&address, stream, &request).await
            {
                return Ok(reply);
            }
            let (stream, _) = connect(&address, &this.token, MASTER_PEER_SHARD).await.map_err(io::Error::other)?;
            this.call_on(&address, BufReader::new(stream), &request).await
        })
    }
}

/// Answers the calls of another master, until one fails.
pub(crate) async fn serve(stream: TcpStream, raft: &Raft<StateMachine>) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let request = timeout(IDLE_TIMEOUT, receive(&mut stream)).await??;
        let reply = raft.receive(request).await.map_err(io::Error::other)?;
        timeout(IDLE_TIMEOUT, send(&mut stream, &reply)).await??;
    }
}

async fn send(stream: &mut Stream, message: &[u8]) -> io::Result<()> {
    let head = [message.len() as u32, crc32fast::hash(message)].map(u32::to_le_bytes);
    stream.write_all_buf(&mut Buf::chain(head.as_flattened(), message)).await
}

async fn receive(stream: &mut Stream) -> io::Result<Bytes> {
    let damaged = || io::Error::new(io::ErrorKind::InvalidData, "a message of another master is damaged");
    let (length, crc) = (stream.read_u32_le().await? as usize, stream.read_u32_le().await?);
    if length > MESSAGE_BYTES_MAX {
        return Err(damaged());
    }
    let mut message = vec![0; length];
    stream.read_exact(&mut message).await?;
    if crc32fast::hash(&message) == crc { Ok(message.into()) } else { Err(damaged()) }
}

/// Connects to a master, and returns the payload of its welcome too.
pub(super) async fn connect(address: &str, token: &Token, shard: u16) -> Result<(TcpStream, Vec<u8>), Failure> {
    let unreachable = |error| Failure::new(Status::Unavailable, format!("cannot connect to {address}: {error}"));
    let mut stream = TcpStream::connect(address).await.map_err(unreachable)?;
    stream.set_nodelay(true).map_err(unreachable)?;
    let (_, payload) = request(&mut stream, &Hello { token: token.clone(), client: ClientId([0; 16]), shard }).await?;
    Ok((stream, payload))
}

/// Sends one frame, and returns its reply with the payload.
pub(super) async fn request<R: Request>(stream: &mut TcpStream, request: &R) -> Result<(R::Reply, Vec<u8>), Failure> {
    let broken = |error: io::Error| Failure::new(Status::Unavailable, format!("the connection broke: {error}"));
    let (mut frame, mut buffer) = (Vec::new(), FrameBuffer::new(REPLY_BYTES_EXPECTED));
    Encoder::default().request(&mut frame, 1, request, 0);
    stream.write_all(&frame).await.map_err(broken)?;
    loop {
        if let Some((head, payload)) = buffer.next_frame()? {
            return Ok((head.read_reply::<R>()?, payload.to_vec()));
        }
        match stream.read(buffer.spare()).await.map_err(broken)? {
            0 => return Err(broken(io::ErrorKind::UnexpectedEof.into())),
            count => buffer.filled(count),
        }
    }
}
