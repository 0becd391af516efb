//! Signing in exchanges an external identity, such as an OpenID Connect token, for an expiring Citius token.
//!
//! A connection to [`Target::SignIn`](crate::Target::SignIn) carries only this one request. A caller without a token
//! uses the public [`SIGN_IN_TOKEN`] in the handshake. That authenticates neither side, so the caller must verify the
//! master's TLS certificate before it sends a secret.

use crate::secret::Secret;
use crate::token::Token;
use rkyv::{Archive, Deserialize, Serialize};

/// A public placeholder token for clients that have no token yet. Only masters accept it, and only for signing in.
pub const SIGN_IN_TOKEN: Token = Token([0; 32]);
/// The longest ID token. Providers that list groups in it reach several kilobytes.
pub const ID_TOKEN_BYTES_MAX: usize = 32 << 10;

/// Asks the leader for a token.
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub enum SignIn {
    /// A JSON Web Token of an OpenID Connect provider.
    IdToken(Secret),
    /// A Unix account that a worker has identified by the peer uid on its sign-in socket. Only servers send this.
    Account {
        /// The name of the account.
        name: String,
        /// The host of the worker.
        host: String,
    },
    /// Tells the leader that a server, such as an S3 endpoint, has rejected a client's credential. The leader treats
    /// this like a failed sign-in: it logs the failure, and delays its reply.
    Rejected,
    /// Tells the leader how many credentials a server has rejected without sending `Rejected` for them. The audit log
    /// adds this number to its count of lost records.
    Unreported(u64),
}

/// Answers [`SignIn`].
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub struct SignedIn {
    /// The issued token, in text form.
    pub token: Secret,
    /// The remaining lifetime of the token.
    pub lifetime_ms: u64,
    /// `HOST:PORT` of the masters, with commas between them. This is filled in by the process that receives the reply,
    /// not by the leader.
    pub masters: String,
}

impl SignIn {
    /// Builds the request for an ID token, or returns `None` if the text does not look like a JSON Web Token.
    /// Surrounding white space is ignored.
    pub fn with_id_token(text: &str) -> Option<Self> {
        let text = text.trim();
        let is_base64 = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
        let has_form = text.len() <= ID_TOKEN_BYTES_MAX && text.split('.').count() == 3 && text.bytes().all(is_base64);
        has_form.then(|| Self::IdToken(text.into()))
    }
}
