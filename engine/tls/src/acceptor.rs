//! Sets up the connections that a listener has accepted. One port serves both TLS and plain connections; their first
//! byte tells them apart.

use crate::authority::Identity;
use crate::files::CertificateFiles;
use crate::issued::{Configs, Issued};
use citius_rpc::{Socket as _, Stream, TlsMode, TlsSession};
use citius_wire::{Protection, Token};
use rustls::server::NoServerSessionStorage;
use rustls::{NamedGroup, ServerConfig, ServerConnection, SupportedProtocolVersion, version};
use std::io;
use std::sync::Arc;
use std::time::{Instant, SystemTime};
use tokio::net::TcpStream;
use tokio::time::timeout_at;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

/// The first byte of a TLS handshake. No Citius frame or HTTP request begins with this byte.
const TLS_FIRST_BYTE: u8 = 0x16;

/// The error message sent in response to plain HTTP requests on an [`HttpStream::Refused`] connection.
pub const HTTPS_REQUIRED: &str =
    "this server requires TLS: use https://, and trust the certificate that `citius tls ca` prints";

/// Performs the server side of TLS on new connections. Holds the certificates and the policy for requiring TLS.
#[derive(Clone, Debug)]
pub struct Acceptor {
    /// Which connections must use TLS. The default is the process-wide setting, `TlsMode::of_process`.
    pub mode: TlsMode,
    /// An administrator's certificate, which HTTP uses instead of the cluster's certificates.
    pub files: Option<Arc<CertificateFiles>>,
    issued: Arc<Issued>,
}

/// A new connection of an HTTP server.
#[derive(Debug)]
pub enum HttpStream {
    /// A connection that has completed its TLS handshake.
    Tls(Box<TlsStream<TcpStream>>),
    /// A plain connection that does not need TLS.
    Plain(TcpStream),
    /// A plain connection that must be refused, because TLS is required.
    Refused(TcpStream),
}

impl Acceptor {
    /// Creates an acceptor from the cluster's `token`. Certificates are valid for `names`, for loopback, and for the
    /// address that a client has reached.
    pub fn new(token: &Token, names: impl IntoIterator<Item = String>) -> Self {
        Self { mode: TlsMode::of_process(), files: None, issued: Arc::new(Issued::new(token, names)) }
    }

    /// Runs the TLS handshake of an RPC connection, if the client begins one. Pass the result to the token
    /// authentication that follows, which refuses plain connections if TLS is required. A client that sends nothing
    /// until the deadline is treated as plain, so that it can be told why it is refused.
    ///
    /// # Errors
    /// If the connection breaks, or the handshake fails or misses the deadline.
    pub async fn accept_rpc(
        &self,
        socket: TcpStream,
        deadline: tokio::time::Instant,
    ) -> io::Result<(Stream<TcpStream>, Protection)> {
        if !timeout_at(deadline, begins_with_tls(&socket)).await.unwrap_or(Ok(false))? {
            let protection = if self.mode.requires_tls(socket.route()) {
                Protection::Missing
            } else {
                Protection::PlainAt(socket.local_addr()?)
            };
            return Ok((Stream::plain(socket), protection));
        }
        let session = TlsSession::new(ServerConnection::new(self.issued_for(&socket)?.rpc).map_err(io::Error::other)?);
        let stream = timeout_at(deadline, Stream::with_handshake(socket, session)).await??;
        let protection = stream.binding()?.map_or(Protection::Missing, Protection::Tls);
        Ok((stream, protection))
    }

    /// Runs the TLS handshake of an HTTP connection, if its client begins one. The caller limits the time.
    ///
    /// # Errors
    /// If the connection breaks, or the handshake fails.
    pub async fn accept_http(&self, socket: TcpStream) -> io::Result<HttpStream> {
        if !begins_with_tls(&socket).await? {
            let is_refused = self.mode.requires_tls(socket.route());
            return Ok(if is_refused { HttpStream::Refused(socket) } else { HttpStream::Plain(socket) });
        }
        let config = match &self.files {
            Some(files) => files.get(Instant::now()),
            None => self.issued_for(&socket)?.http,
        };
        Ok(HttpStream::Tls(Box::new(Box::pin(TlsAcceptor::from(config).accept(socket)).await?)))
    }

    fn issued_for(&self, socket: &TcpStream) -> io::Result<Configs> {
        self.issued.get(socket.local_addr()?.ip(), SystemTime::now())
    }
}

async fn begins_with_tls(socket: &TcpStream) -> io::Result<bool> {
    let mut first = [0];
    socket.peek(&mut first).await?;
    Ok(first == [TLS_FIRST_BYTE])
}

/// The TLS configuration for RPC, without session resumption. It allows only TLS 1.3, because in older versions the
/// exported channel binding is not unique to a session.
pub(crate) fn rpc_config(identity: Identity) -> io::Result<Arc<ServerConfig>> {
    let mut config = config(identity, &[&version::TLS13])?;
    (config.send_tls13_tickets, config.session_storage) = (0, Arc::new(NoServerSessionStorage {}));
    Ok(Arc::new(config))
}

pub(crate) fn http_config(identity: Identity) -> io::Result<Arc<ServerConfig>> {
    config(identity, rustls::DEFAULT_VERSIONS).map(Arc::new)
}

fn config(identity: Identity, versions: &[&'static SupportedProtocolVersion]) -> io::Result<ServerConfig> {
    let mut provider = citius_rpc::crypto_provider();
    // A server of rustls prefers this slow curve in any order of groups, and makes each client send its hello again for it.
    provider.kx_groups.retain(|group| group.name() != NamedGroup::secp384r1);
    ServerConfig::builder_with_provider(provider.into())
        .with_protocol_versions(versions)
        .and_then(|builder| builder.with_no_client_auth().with_single_cert(identity.chain, identity.key))
        .map_err(io::Error::other)
}
