//! The servers' side of TLS, for masters, workers and the S3 endpoint. `docs/security.md` is the guide, and
//! `citius-rpc` has the client's side.
//!
//! ```text
//! cluster's token ──► Authority ──► a certificate for each address of a server, new each day ──┐
//!                     CertificateFiles of an administrator, for HTTP, read again each minute ──┴─► Acceptor
//! ```
//!
//! - `acceptor` tells TLS from plain connections, and runs the handshake.
//! - `authority` is the cluster's certificate authority (CA).
//! - `issued` caches and renews the certificates that a server gets from that CA.
//! - `files` loads certificates supplied by an administrator.

mod acceptor;
mod authority;
mod files;
mod issued;

pub use acceptor::{Acceptor, HTTPS_REQUIRED, HttpStream};
pub use citius_rpc::TlsMode;
pub use files::CertificateFiles;
