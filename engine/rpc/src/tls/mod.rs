//! TLS 1.3 around calls. `docs/tls.md` is the guide.
//!
//! A client with a token checks no certificate. The handshake of the token runs inside TLS, and its MACs cover the
//! [`ChannelBinding`](citius_wire::ChannelBinding) of the session, so they prove that the holder of the token is the
//! other end. Until then the session is as unauthenticated as a plain connection: nothing secret may be sent.
//!
//! | file | contents |
//! |---|---|
//! | `mode` | which connections are encrypted |
//! | `session` | encrypts and decrypts, without I/O of its own |
//! | `stream` | a socket with or without a session |
//! | `verifier` | the client's configuration |

mod mode;
mod session;
mod stream;
mod verifier;

pub use mode::{Route, TlsMode};
pub use session::TlsSession;
pub use stream::Stream;
