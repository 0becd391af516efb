//! A proxy in front of the S3 server. It makes the store slow, and lets a fault begin exactly when a request arrives.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;

use super::network::{HOSTS, Host, MASTERS};
use crate::trap::{Caught, Traps};

/// How long the proxy lets the server finish a request after its sender has disconnected. This imitates Amazon S3;
/// SeaweedFS would cancel the request.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(1);
const BUFFER_BYTES: usize = 64 << 10;

/// A kind of S3 request whose arrival can trigger a fault.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Request {
    /// The deletion of an object that `rm -r` removes.
    DeleteInTree,
    /// Any request that changes the store.
    Change,
}

impl Request {
    fn matches(self, bytes: &[u8]) -> bool {
        let line = String::from_utf8_lossy(&bytes[..bytes.len().min(120)]);
        let line = line.lines().next().unwrap_or_default();
        match self {
            Self::DeleteInTree => {
                (line.starts_with("POST ") && line.contains("?delete"))
                    || (line.starts_with("DELETE ") && line.contains("/rewrite-"))
            }
            Self::Change => ["PUT /", "POST /", "DELETE /"].iter().any(|method| line.starts_with(method)),
        }
    }
}

#[derive(Default)]
pub(crate) struct Proxy {
    /// The delay of replies to masters, and to workers.
    delays: Mutex<(Duration, Duration)>,
    traps: Traps<(Vec<Host>, Request)>,
}

impl Proxy {
    /// Forwards connections to `server`, from the network namespace of the calling thread.
    pub(super) fn serve(self: &Arc<Self>, listener: &TcpListener, server: SocketAddr) {
        for client in listener.incoming().flatten() {
            let proxy = Arc::clone(self);
            // Errors are ignored, because a failed connection is just one more fault for the cluster.
            thread::spawn(move || drop(proxy.forward(&client, server)));
        }
    }

    pub(crate) fn delay_replies(&self, to_masters: Duration, to_workers: Duration) {
        *self.delays.lock() = (to_masters, to_workers);
    }

    pub(crate) fn delay_to_masters(&self) -> Duration {
        self.delays.lock().0
    }

    /// Waits until one of `senders` sends a request of this kind, and holds the request back.
    pub(crate) fn catch(&self, senders: &[Host], request: Request, timeout: Duration) -> Option<Caught> {
        self.traps.catch((senders.to_vec(), request), timeout)
    }

    fn forward(&self, client: &TcpStream, server: SocketAddr) -> io::Result<()> {
        let peer = client.peer_addr()?.ip();
        let server = TcpStream::connect(server)?;
        client.set_nodelay(true)?;
        server.set_nodelay(true)?;
        let is_master = MASTERS.iter().any(|host| host.address() == peer);
        thread::scope(|scope| {
            scope.spawn(|| {
                pump(&server, client, |bytes| {
                    let (to_masters, to_workers) = *self.delays.lock();
                    if bytes.starts_with(b"HTTP/") {
                        thread::sleep(if is_master { to_masters } else { to_workers });
                    }
                });
                let _ = client.shutdown(Shutdown::Both);
            });
            pump(client, &server, |bytes| self.hold_if_awaited(peer, bytes));
            thread::sleep(COMPLETION_TIMEOUT);
            server.shutdown(Shutdown::Both)
        })
    }

    fn hold_if_awaited(&self, peer: IpAddr, bytes: &[u8]) {
        let Some(sender) = HOSTS.into_iter().flatten().find(|host| host.address() == peer) else { return };
        self.traps.pass(*sender, |(senders, request)| senders.contains(sender) && request.matches(bytes));
    }
}

/// Copies bytes from one socket to the other until either closes. `inspect` sees each chunk first, and may delay it.
fn pump(mut from: &TcpStream, mut to: &TcpStream, inspect: impl Fn(&[u8])) {
    let mut buffer = vec![0; BUFFER_BYTES];
    while let Ok(count @ 1..) = from.read(&mut buffer) {
        inspect(&buffer[..count]);
        if to.write_all(&buffer[..count]).is_err() {
            return;
        }
    }
}
