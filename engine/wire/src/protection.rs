//! Describes whether a connection uses TLS. The authentication handshake needs to know that.

use crate::status::{Cause, Failure, Status};
use core::fmt;
use core::net::{IpAddr, Ipv4Addr, SocketAddr};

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
    /// As `Plain`, and the server tells the client that it was reached at this address.
    PlainAt(SocketAddr),
    /// The connection does not use TLS, but the server requires it.
    Missing,
}

impl Protection {
    /// Stands for the address of a Unix socket. No TCP connection has it.
    pub const UNIX_ADDRESS: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), 0);

    pub(crate) fn plain_address(self) -> Option<SocketAddr> {
        if let Self::PlainAt(address) = self { Some(address) } else { None }
    }

    pub(crate) fn binding(self) -> Result<Option<ChannelBinding>, Failure> {
        match self {
            Self::Tls(binding) => Ok(Some(binding)),
            Self::Plain | Self::PlainAt(_) => Ok(None),
            Self::Missing => {
                let message = "this server requires TLS: connect with TLS, or start the server with --tls off";
                Err(Failure::new(Status::Unauthenticated, message).caused_by(Cause::TlsRequired))
            }
        }
    }
}

impl fmt::Debug for ChannelBinding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ChannelBinding(..)")
    }
}
