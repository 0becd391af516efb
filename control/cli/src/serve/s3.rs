//! Starts the S3 endpoint of a worker.

use super::processes::resolve;
use super::tls::{self, Tls};
use crate::args::S3Flags;
use crate::error::CliError;
use citius_client::{AsyncClient, Endpoint, TlsMode};
use citius_s3::{Config, Server};
use std::net::{SocketAddr, TcpListener};
use std::time::Duration;

const PORT_DEFAULT: u16 = 7703;
const UPLOAD_TIMEOUT_MIN: Duration = Duration::from_secs(1);
/// How long an S3 request waits for free capacity in the cluster. It must fail with the reason before its client gives
/// up, which boto3 does after a minute.
const WAIT_TIMEOUT: Duration = Duration::from_secs(50);

/// An S3 endpoint that has checked its flags and bound its port, but does not serve until its worker has joined.
pub(super) struct Prepared(TcpListener, Config);

/// Checks the S3 flags and binds the port. Returns `None` if S3 is turned off.
///
/// `local_listen` is given only by `citius local`, which serves S3 even without `--s3-listen`, and is the address on
/// which that command listens. `advertise` is a worker's advertised address.
pub(super) fn prepare(
    flags: &S3Flags,
    tls: &Tls,
    local_listen: Option<&str>,
    advertise: Option<&str>,
) -> Result<Option<Prepared>, CliError> {
    let loopback = |port| SocketAddr::from(([127, 0, 0, 1], port));
    let addresses = match (flags.s3_listen.as_deref(), local_listen) {
        (Some("off"), _) | (None, None) => return Ok(None),
        (Some(address), _) => vec![resolve("--s3-listen", address)?],
        (None, Some(listen)) if listen.ends_with(":0") => vec![loopback(0)],
        (None, Some(_)) => vec![loopback(PORT_DEFAULT), loopback(0)],
    };
    let certificate = flags.s3_certificate.as_deref();
    let key = flags.s3_private_key.as_deref();
    let own_files = tls::open_files(certificate, key, "--s3-certificate and --s3-private-key")?;
    if let Some(domain) = flags.s3_domain.iter().find(|domain| domain.is_empty() || domain.contains([':', '/'])) {
        return Err(CliError::usage(format!("invalid --s3-domain {domain:?}: expected a name such as s3.example.com")));
    }
    if flags.s3_upload_timeout < UPLOAD_TIMEOUT_MIN {
        return Err(CliError::usage(format!("--s3-upload-timeout must be at least {UPLOAD_TIMEOUT_MIN:?}")));
    }
    let listener = TcpListener::bind(&*addresses).map_err(|error| {
        CliError::failure(format!("cannot listen on {}: {error}; choose another --s3-listen", addresses[0]))
    })?;
    let host_of = |address: &str| address.rsplit_once(':').map(|(host, _)| host.to_owned());
    let own = if addresses[0].ip().is_unspecified() {
        advertise.and_then(host_of)
    } else {
        host_of(flags.s3_listen.as_deref().unwrap_or("127.0.0.1:0"))
    };
    let domains = flags.s3_domain.iter().flat_map(|domain| [domain.clone(), format!("*.{domain}")]);
    let mut tls = tls.acceptor(domains.chain(own.clone()), advertise);
    if own_files.is_some() {
        (tls.files, tls.mode) = (own_files, TlsMode::Always);
    }
    let config = Config {
        host: flags.s3_domain.first().cloned().or(own).unwrap_or_else(super::host_name),
        tls,
        domains: flags.s3_domain.iter().cloned().chain(["localhost".to_owned()]).collect(),
        public_buckets: flags.s3_public.iter().map(|bucket| bucket.trim_matches('/').to_owned()).collect(),
        has_root_buckets: flags.s3_root_buckets,
        upload_timeout: flags.s3_upload_timeout,
    };
    Ok(Some(Prepared(listener, config)))
}

pub(super) async fn start(prepared: Option<Prepared>, endpoint: Endpoint) -> Result<Option<Server>, CliError> {
    let Some(Prepared(listener, config)) = prepared else { return Ok(None) };
    // The master recognizes an S3 endpoint by this interface name.
    let interface = citius_client::raw::wire::Interface::S3.name();
    let limits = citius_client::Config {
        interface,
        wait_timeout: Some(WAIT_TIMEOUT),
        runtime: citius_s3::CLIENT_RUNTIME,
        ..Default::default()
    };
    let client = AsyncClient::connect(endpoint, limits).await?;
    let server = Server::start(listener, client, config)
        .map_err(|error| CliError::failure(format!("cannot start the S3 endpoint: {error}")))?;
    server.announce().await;
    Ok(Some(server))
}

pub(super) async fn stop(server: Option<Server>, limit: impl Future<Output = ()>) {
    if let Some(server) = server {
        server.stop(limit).await;
    }
}
