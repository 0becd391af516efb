//! The servers' side of TLS, for masters, workers and the S3 endpoint. `docs/tls.md` is the guide, and `citius-rpc` has
//! the client's side.
//!
//! ```text
//! cluster's token ──► Authority ──► a certificate for each address of a server, new each day ──┐
//!                     CertificateFiles of an administrator, for HTTP, read again each minute ──┴─► Acceptor
//! ```
//!
//! | file | contents |
//! |---|---|
//! | `acceptor` | tells TLS from plain connections, and runs the handshake |
//! | `authority` | the cluster's certificate authority |
//! | `issued` | the certificates that a server has got from it, and their renewal |
//! | `files` | certificates that an administrator brings |

mod acceptor;
mod authority;
mod files;
mod issued;

pub use acceptor::{Acceptor, HTTPS_REQUIRED, HttpStream};
pub use citius_rpc::TlsMode;
pub use files::CertificateFiles;
