//! Signing in: an identity that another system vouches for is exchanged for an ordinary token that ends by itself.
//!
//! It is the only request of a connection to [`Target::SignIn`](crate::Target::SignIn). A caller without a token makes
//! the handshake with [`SIGN_IN_TOKEN`], which proves nothing to either side, so it must check the master's certificate
//! before it sends a secret.

use crate::codec::Request;
use crate::frame::Kind;
use crate::secret::Secret;
use crate::token::Token;
use rkyv::{Archive, Deserialize, Serialize};

/// The token that everybody knows. Only masters accept it, and only for signing in.
pub const SIGN_IN_TOKEN: Token = Token([0; 32]);
/// The longest ID token. Providers that list groups in it reach several kilobytes.
pub const ID_TOKEN_BYTES_MAX: usize = 32 << 10;

/// Asks the leader for a token.
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub enum SignIn {
    /// A JSON Web Token of an OpenID Connect provider.
    IdToken(Secret),
    /// An account whose uid a worker has seen on its socket. Only servers send this.
    Account {
        /// The name of the account.
        name: String,
        /// The host of the worker.
        host: String,
    },
    /// Reports a credential that a server has rejected. The leader logs and delays the refusal like any other failed
    /// sign-in.
    Rejected,
    /// The number of rejected credentials that a server has had no time to report. The audit log counts them as lost.
    Unreported(u64),
}

/// Answers [`SignIn`].
#[derive(Archive, Serialize, Deserialize, Clone, Debug)]
pub struct SignedIn {
    /// The digits of the token.
    pub token: Secret,
    /// The remaining lifetime of the token.
    pub lifetime_ms: u64,
    /// `HOST:PORT` of the masters, with commas between them. The process that has called the leader fills this field
    /// in.
    pub masters: String,
}

impl Request for SignIn {
    const KIND: Kind = Kind::SignIn;
    type Reply = SignedIn;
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
