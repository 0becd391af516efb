//! A connection of the agent to the master or to another worker, with many requests in flight. It runs on tokio.
//!
//! One task writes and one reads; replies find their callers by request id. When either task ends, the connection is
//! closed and every caller gets a failure. Reads of clients do not use it.

use citius_wire::{Encoder, Failure, Head, Hello, PRELUDE_BYTES, Prelude, Request, Status, WorkerId};
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::OwnedReadHalf;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

/// Requests that may wait to be written.
const OUTGOING_MAX: usize = 1024;
/// Time limit for connecting, and again for the hello.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// A reply frame.
pub(crate) struct ReplyFrame {
    prelude: Prelude,
    header: Vec<u8>,
    /// The bytes after the header.
    pub(crate) payload: Vec<u8>,
}

type Pending = Arc<Mutex<Option<HashMap<u64, oneshot::Sender<ReplyFrame>>>>>;

/// An open connection.
pub(crate) struct RpcConnection {
    address: String,
    outgoing: mpsc::Sender<Vec<u8>>,
    /// The callers that wait for replies, by request id. `None` once the connection is closed.
    pending: Pending,
    next_request: AtomicU64,
    /// The worker at the other end; 0 for a master.
    pub(crate) worker: WorkerId,
}

impl RpcConnection {
    /// Connects and sends the hello. Also returns the payload of the welcome.
    pub(crate) async fn connect(address: &str, hello: &Hello) -> Result<(Self, Vec<u8>), Failure> {
        let unavailable =
            |why: String| Failure::new(Status::Unavailable, format!("cannot connect to {address}: {why}"));
        let stream = timeout(CONNECT_TIMEOUT, TcpStream::connect(address))
            .await
            .map_err(|_| unavailable(format!("no answer within {CONNECT_TIMEOUT:?}")))?
            .map_err(|error| unavailable(error.to_string()))?;
        stream.set_nodelay(true).map_err(|error| unavailable(error.to_string()))?;

        let (incoming, mut writing) = stream.into_split();
        let (outgoing, mut queue) = mpsc::channel::<Vec<u8>>(OUTGOING_MAX);
        let pending: Pending = Arc::new(Mutex::new(Some(HashMap::new())));
        tokio::spawn(async move {
            while let Some(mut bytes) = queue.recv().await {
                while let Ok(more) = queue.try_recv() {
                    bytes.extend_from_slice(&more);
                }
                if writing.write_all(&bytes).await.is_err() {
                    break;
                }
            }
            // Dropping the write half tells the peer that no request follows. The peer closes the connection, and the
            // reader ends.
        });
        let callers = Arc::clone(&pending);
        tokio::spawn(async move {
            let end = receive_replies(incoming, &callers).await;
            tracing::debug!(?end, "a connection of the agent ended");
            // Dropping the senders wakes every caller.
            drop(lock(&callers).take());
        });
        let (next_request, worker) = (AtomicU64::new(1), WorkerId(0));
        let mut connection = Self { address: address.to_owned(), outgoing, pending, next_request, worker };
        let welcome = connection.call_with_payload(hello, CONNECT_TIMEOUT).await;
        let welcome = welcome.map_err(|failure| Failure { status: Status::Unavailable, ..failure })?;
        connection.worker = welcome.head().read_reply::<Hello>()?.worker;
        Ok((connection, welcome.payload))
    }

    /// Whether the connection is closed.
    pub(crate) fn is_closed(&self) -> bool {
        lock(&self.pending).is_none()
    }

    /// Sends a request and waits for the reply.
    pub(crate) async fn call<R: Request>(&self, request: &R, timeout: Duration) -> Result<R::Reply, Failure> {
        let answer = self.call_with_payload(request, timeout).await?;
        answer.head().read_reply::<R>()
    }

    /// As [`call`](Self::call), but returns the whole reply frame with its payload.
    pub(crate) async fn call_with_payload<R: Request>(
        &self,
        request: &R,
        timeout: Duration,
    ) -> Result<ReplyFrame, Failure> {
        let closed = || Failure::new(Status::Unavailable, format!("the connection to {} broke", self.address));
        let id = self.next_request.fetch_add(1, Ordering::Relaxed);
        let mut bytes = Vec::new();
        Encoder::default().request(&mut bytes, id, request, 0);
        let (sender, receiver) = oneshot::channel();
        lock(&self.pending).as_mut().ok_or_else(closed)?.insert(id, sender);
        self.outgoing.send(bytes).await.map_err(|_| closed())?;
        match tokio::time::timeout(timeout, receiver).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(_)) => Err(closed()),
            Err(_) => {
                if let Some(pending) = lock(&self.pending).as_mut() {
                    pending.remove(&id);
                }
                Err(Failure::new(Status::TimedOut, format!("{} did not answer within {timeout:?}", self.address)))
            }
        }
    }
}

impl ReplyFrame {
    /// Prelude and header, for parsing the reply.
    pub(crate) fn head(&self) -> Head<'_> {
        Head { prelude: self.prelude, header: &self.header }
    }
}

/// Makes the failure of a handshake that of an unreachable peer, if the server that answered is a stranger.
pub(super) fn unreachable_if_stranger(address: &str, failure: Failure) -> Failure {
    if matches!(failure.status, Status::Protocol | Status::Unauthenticated) {
        stranger(address, &failure.message)
    } else {
        failure
    }
}

/// The failure for an address that now belongs to another server.
pub(super) fn stranger(address: &str, why: &str) -> Failure {
    Failure::new(Status::Unavailable, format!("cannot connect to {address}: another server answers there ({why})"))
}

fn lock(pending: &Pending) -> std::sync::MutexGuard<'_, Option<HashMap<u64, oneshot::Sender<ReplyFrame>>>> {
    pending.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Reads replies until the connection ends or sends an invalid frame.
async fn receive_replies(mut incoming: OwnedReadHalf, pending: &Pending) -> Result<(), String> {
    loop {
        let mut prelude = [0; PRELUDE_BYTES];
        incoming.read_exact(&mut prelude).await.map_err(|error| error.to_string())?;
        let prelude = Prelude::parse(&prelude).map_err(|error| error.to_string())?;
        let mut header = vec![0; prelude.header_len as usize];
        incoming.read_exact(&mut header).await.map_err(|error| error.to_string())?;
        prelude.verify(&header).map_err(|error| error.to_string())?;
        let mut payload = vec![0; prelude.payload_len as usize];
        incoming.read_exact(&mut payload).await.map_err(|error| error.to_string())?;
        let caller = lock(pending).as_mut().and_then(|pending| pending.remove(&prelude.request_id));
        if let Some(caller) = caller {
            // A caller that timed out no longer listens, which is no error.
            let _ = caller.send(ReplyFrame { prelude, header, payload });
        }
    }
}
