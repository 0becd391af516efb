//! Trusted certificates, and advice for failed TLS handshakes.
//!
//! Connections trust the machine's authorities (its trust store, or the files that `SSL_CERT_FILE` and `SSL_CERT_DIR`
//! name), and those in the file that the option [`CA_FILE`] names: those of a company or of a single server.

use std::fs;

use object_store::ClientOptions;

use super::chain;
use citius_understore::{TrafficSettings, read_key_list};

/// The option with the path of a certificate file in PEM format.
pub const CA_FILE: &str = "ca_certificate_file";

/// The client options of a mount for `object_store`. They have no timeouts except the one for connections, because
/// [`TrafficClient`](crate::TrafficClient) applies the others.
pub fn client_options(rules: &TrafficSettings) -> ClientOptions {
    ClientOptions::new().with_connect_timeout(rules.connect_timeout).with_timeout_disabled()
}

/// Reads the certificates in a PEM file with `parse`.
///
/// # Errors
/// The reason if the file is unreadable or contains no certificate.
pub fn certificates<C, E: std::error::Error>(
    file: &str,
    parse: impl FnOnce(&[u8]) -> Result<Vec<C>, E>,
) -> Result<Vec<C>, String> {
    let pem = fs::File::open(file).and_then(read_key_list).map_err(|error| format!("{file}: {error}"))?;
    match parse(&pem) {
        Ok(certificates) if certificates.is_empty() => Err(format!("{file} holds no certificate")),
        Ok(certificates) => Ok(certificates),
        Err(error) => Err(format!("{file}: {}", chain(&error))),
    }
}

/// A failure within the server. It may be temporary, so there is no advice.
const TRANSIENT: &str = "received fatal alert: InternalError";

/// Parts of rustls' error messages, with the next step for each. The first match counts. The text is compared because
/// the libraries above rustls hide its error types.
const TLS_ERRORS: &[(&str, &str)] = &[
    (
        "invalid peer certificate: UnknownIssuer",
        "its certificate is signed by an authority that this machine does not trust: set the file with the authority's \
         certificate as ca_certificate_file (every master and worker needs the file); for a test server, \
         allow_invalid_certificates=true skips this check",
    ),
    (
        "invalid peer certificate: BadSignature",
        "its certificate is signed by another authority with the same name as a trusted one: set the file of the right \
         authority as ca_certificate_file",
    ),
    ("certificate expired", "its certificate has expired: have it renewed, or correct the clock of this machine"),
    (
        "certificate not valid yet",
        "the validity of its certificate has not begun: correct the clock of this machine, or have a new certificate issued",
    ),
    (
        "certificate not valid for name",
        "its certificate is another host's: use a name for which it is valid, or have a certificate issued for this name",
    ),
    (
        "CaUsedAsEndEntity",
        "its certificate is that of an authority, not of a server: have one issued with basicConstraints CA:FALSE",
    ),
    ("invalid peer certificate", "its certificate is invalid: have a new one issued"),
    (
        "received corrupt message",
        "this port does not speak TLS: name the one that does, or use http:// if the mount allows it",
    ),
    (
        "received fatal alert: ProtocolVersion",
        "it supports only insecure versions of TLS: enable TLS 1.2 or 1.3 on the server",
    ),
    (
        "peer is incompatible",
        "it has no secure TLS settings in common with this machine: enable TLS 1.2 or 1.3 on the server",
    ),
    (TRANSIENT, ""),
    (
        "received fatal alert",
        "it refused the handshake: check its log, and whether the endpoint has the right host name",
    ),
    ("peer misbehaved", "it violates the TLS protocol: check for a proxy between it and this machine"),
];

/// Returns the next step if `reason` is a failed TLS handshake, and `None` for all other failures.
pub fn tls_advice(reason: &str) -> Option<&'static str> {
    let tls_error = TLS_ERRORS.iter().find(|(words, _)| reason.contains(words));
    tls_error.filter(|(words, _)| *words != TRANSIENT).map(|(_, advice)| *advice)
}
