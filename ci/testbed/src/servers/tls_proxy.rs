//! A proxy that adds TLS to a server without it. Its certificate is issued by its own certificate authority.

use std::{
    fs, io,
    net::SocketAddr,
    path::{Path, PathBuf},
    process::Command,
    sync::Arc,
    time::Duration,
};

use tempfile::TempDir;
use tokio::{
    io::copy_bidirectional,
    net::{TcpListener, TcpStream},
    sync::oneshot,
    task::JoinSet,
    time::timeout,
};
use tokio_rustls::{
    TlsAcceptor,
    rustls::{
        ServerConfig,
        pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    },
};

use super::setup;
use citius_understore::{MountSpec, Secret};

const CONNECTIONS_MAX: usize = 256;
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(20);

/// The kind of certificate that the proxy sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ServerCertificate {
    /// Valid for 127.0.0.1.
    Valid,
    /// For 127.0.0.1, but expired yesterday.
    Expired,
    /// For 127.0.0.1, but valid only in a month.
    NotYetValid,
    /// For another host.
    OtherHost,
    /// The certificate of the authority itself.
    CaCertificate,
}

/// A running proxy. Dropping it stops the proxy and closes all connections.
#[derive(Debug)]
pub struct TlsProxy {
    folder: TempDir,
    address: SocketAddr,
    upstream: String,
    _ended: oneshot::Sender<()>,
}

impl TlsProxy {
    /// Starts a proxy in front of the server at `upstream` (`host:port`). It has its own thread because several tests
    /// may share it, each with its own runtime.
    ///
    /// # Errors
    /// If a port, a thread, or `openssl`, which creates the certificates with libfaketime, are not available.
    pub fn start(upstream: &str, kind: ServerCertificate) -> io::Result<Self> {
        let folder = setup::temp_folder("tls")?;
        let (certificate, key) = create_certificate(folder.path(), kind)?;
        let acceptor = acceptor(&certificate, &key)?;
        let listener = std::net::TcpListener::bind(("127.0.0.1", 0))?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        let (_ended, ended) = oneshot::channel::<()>();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let to = upstream.to_owned();
        std::thread::Builder::new().name("tls".into()).spawn(move || {
            runtime.block_on(async move {
                let Ok(listener) = TcpListener::from_std(listener) else { return };
                tokio::select! {
                    () = serve(listener, acceptor, &to) => {}
                    _ = ended => {}
                }
            });
        })?;
        Ok(Self { folder, address, upstream: upstream.to_owned(), _ended })
    }

    /// The URL that clients connect to.
    pub fn endpoint(&self) -> String {
        format!("https://{}", self.address)
    }

    /// The certificate file of the authority.
    pub fn ca_file(&self) -> PathBuf {
        self.folder.path().join("ca.pem")
    }

    /// The files of a certificate and its key, for another TLS server.
    pub fn server_files(&self) -> (PathBuf, PathBuf) {
        (self.folder.path().join("server.pem"), self.folder.path().join("server.key"))
    }

    /// Redirects a mount of the server through the proxy. It does not add the authority to the mount's options.
    #[must_use]
    pub fn mount(&self, mut spec: MountSpec) -> MountSpec {
        let plain = format!("://{}", self.upstream);
        let proxy_address = format!("://{}", self.address);
        let through = |text: &str| match text.split_once(&plain) {
            // The schemes with TLS are `https` and `webdavs`.
            Some((scheme, rest)) => format!("{scheme}s{proxy_address}{rest}"),
            None => text.to_owned(),
        };
        spec.uri = through(&spec.uri);
        for value in spec.options.values_mut() {
            *value = Secret::new(through(value.expose()));
        }
        spec
    }
}

/// Creates an authority and a server certificate. Returns the files of the certificate to send and its key.
fn create_certificate(folder: &Path, kind: ServerCertificate) -> io::Result<(PathBuf, PathBuf)> {
    let new_key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes"];
    let openssl = |clock: &str, arguments: &[&str]| {
        // The command `faketime` fails if a killed process with the same id has left its semaphore behind. Its library
        // does not.
        let clock = [("LD_PRELOAD", "/usr/$LIB/faketime/libfaketimeMT.so.1"), ("FAKETIME", clock)];
        setup::run_command(Command::new("openssl").envs(clock).args(arguments).current_dir(folder))
    };
    let (clock, alternative) = match kind {
        ServerCertificate::Expired => ("-3d", "subjectAltName=IP:127.0.0.1"),
        ServerCertificate::NotYetValid => ("+30d", "subjectAltName=IP:127.0.0.1"),
        ServerCertificate::OtherHost => ("+0d", "subjectAltName=DNS:elsewhere.example"),
        ServerCertificate::Valid | ServerCertificate::CaCertificate => ("+0d", "subjectAltName=IP:127.0.0.1"),
    };
    let authority = ["-subj", "/CN=Citius test authority", "-keyout", "ca.key", "-out", "ca.pem", "-days", "90"];
    openssl("-5d", &[&["req", "-x509", "-addext", alternative], &new_key[..], &authority].concat())?;
    if kind == ServerCertificate::CaCertificate {
        return Ok((folder.join("ca.pem"), folder.join("ca.key")));
    }
    let request = ["-subj", "/CN=Citius test server", "-keyout", "server.key", "-out", "server.csr"];
    openssl("+0d", &[&["req", "-addext", alternative], &new_key[..], &request].concat())?;
    let signed = ["x509", "-req", "-in", "server.csr", "-copy_extensions", "copy", "-days", "2", "-out", "server.pem"];
    openssl(clock, &[&signed[..], &["-CA", "ca.pem", "-CAkey", "ca.key"]].concat())?;
    fs::remove_file(folder.join("ca.key"))?;
    Ok((folder.join("server.pem"), folder.join("server.key")))
}

/// A TLS acceptor for the certificate and key in these PEM files.
pub(super) fn acceptor(certificate: &Path, key: &Path) -> io::Result<TlsAcceptor> {
    let chain = vec![CertificateDer::from_pem_file(certificate).map_err(io::Error::other)?];
    let key = PrivateKeyDer::from_pem_file(key).map_err(io::Error::other)?;
    let builder =
        ServerConfig::builder_with_provider(citius_rpc::crypto_provider().into()).with_safe_default_protocol_versions();
    let config = builder.map_err(io::Error::other)?.with_no_client_auth().with_single_cert(chain, key);
    Ok(TlsAcceptor::from(Arc::new(config.map_err(io::Error::other)?)))
}

async fn serve(listener: TcpListener, acceptor: TlsAcceptor, upstream: &str) {
    let mut connections = JoinSet::new();
    loop {
        tokio::select! {
            accepted = listener.accept(), if connections.len() < CONNECTIONS_MAX => {
                let Ok((stream, _)) = accepted else { return };
                let acceptor = acceptor.clone();
                let upstream = upstream.to_owned();
                // A failed handshake or a broken connection ends only this connection.
                connections.spawn(async move {
                    let mut encrypted = timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await.ok()?.ok()?;
                    let mut plain = TcpStream::connect(upstream).await.ok()?;
                    copy_bidirectional(&mut encrypted, &mut plain).await.ok()
                });
            }
            Some(_) = connections.join_next() => {}
        }
    }
}
