//! The TLS below a connection, as far as its handshake needs to know.

use crate::status::{Failure, Status};
use core::fmt;

/// Clients recognise the refusal by these words, because older ones cannot decode a new status. They must not change.
const TLS_REQUIRED: &str = "this server requires TLS: upgrade the client, or start the server with --tls off";

/// A value that only the two ends of a TLS session know: `tls-exporter` of RFC 9266.
#[derive(Clone, Copy)]
pub struct ChannelBinding(pub [u8; 32]);

/// The protection of a connection that a server has accepted.
#[derive(Clone, Copy, Debug)]
pub enum Protection {
    /// It runs inside this TLS session.
    Tls(ChannelBinding),
    /// It is plain, and may be.
    Plain,
    /// It is plain, and the server requires TLS.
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
    /// Whether a server has refused a hello because its connection lacks TLS.
    pub fn is_tls_required(&self) -> bool {
        self.message == TLS_REQUIRED
    }
}

impl fmt::Debug for ChannelBinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ChannelBinding(..)")
    }
}
