//! TLS 1.3 for RPC connections. `docs/security.md` is the guide.
//!
//! A client with a token (a shared secret) does not verify the server's certificate. Instead, both sides prove inside
//! TLS that they know the token. Their MACs cover the session's [`ChannelBinding`](citius_wire::ChannelBinding), which
//! rules out a man in the middle. Until then the session is unauthenticated, and nothing secret may be sent.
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
pub use verifier::{crypto_provider, install_crypto_provider};
