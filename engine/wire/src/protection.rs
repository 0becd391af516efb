//! Describes whether a connection uses TLS. The authentication handshake needs to know that.

use crate::status::{Failure, Status};
use core::fmt;

/// The message with which a server refuses a plain connection. It must not change, because clients recognise the
/// refusal by this text. Older clients could not decode a new status.
const TLS_REQUIRED: &str = "this server requires TLS: upgrade the client, or start the server with --tls off";

/// A value that only the two ends of a TLS session know: `tls-exporter` of RFC 9266.
#[derive(Clone, Copy)]
pub struct ChannelBinding(pub [u8; 32]);

/// The protection of a connection that a server has accepted.
#[derive(Clone, Copy, Debug)]
pub enum Protection {
    /// The connection uses TLS. The value is a secret that identifies the TLS session.
    Tls(ChannelBinding),
    /// The connection does not use TLS, and the server allows that.
    Plain,
    /// The connection does not use TLS, but the server requires it.
    Missing,
}

impl Protection {
    pub(crate) fn binding(self) -> Result<Option<ChannelBinding>, Failure> {
        match self {
            Self::Tls(binding) => Ok(Some(binding)),
            Self::Plain => Ok(None),
            Self::Missing => Err(Failure::new(Status::Unauthenticated, TLS_REQUIRED)),
        }
    }
}

impl Failure {
    /// Whether this failure means that the server refused the connection for not using TLS.
    pub fn is_tls_required(&self) -> bool {
        self.message == TLS_REQUIRED
    }
}

impl fmt::Debug for ChannelBinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ChannelBinding(..)")
    }
}
