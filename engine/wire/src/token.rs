//! Tokens: both sides of a connection prove one first. The cluster's token gives all rights; it is stored in
//! `<home>/token`, readable by its owner only. The client token is derived from it, for machines whose programs only
//! read and write files.
//!
//! The token of a user is derived from it too, so every server can check one, and neither the log nor a backup has a
//! secret of it:
//!
//! ```text
//!  0        4      12                                         32
//!  | prefix | id   | BLAKE3 of the cluster's token and the id |
//! ```
//! Only the masters know whose it is, and whether it is still valid.

use crate::capability::MacKey;
use core::fmt;
use rkyv::{Archive, Deserialize, Serialize};
use sha2::{Digest, Sha256};

/// The first bytes of a user's token. They let a client know that the next ones are no secret.
const USER_PREFIX: [u8; 4] = [0xc1, 0x71, 0x05, 0x01];

/// Names the token of a user. As text it has 16 hexadecimal digits.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TokenId(pub [u8; 8]);

impl TokenId {
    /// The id of the *node token*, with which the CSI driver on a node acts for users, and can do nothing else. Helm must
    /// be able to derive it, so its secret is the SHA-256 of `citius node token ` and the digits of the cluster's token.
    pub const NODE: Self = Self([0; 8]);

    /// Parses its digits.
    pub fn from_hex(text: &str) -> Option<Self> {
        crate::hex::from_hex(text).map(Self)
    }
}

impl fmt::Display for TokenId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", u64::from_be_bytes(self.0))
    }
}

/// The rights that a token gives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Use files, as the masters allow: the client token, or that of a user.
    Client,
    /// Everything: also change mounts and register as a worker, which gets the keys of all under-stores.
    Administrator,
}

/// 32 random bytes, written to a file as 64 hexadecimal digits. Its `Debug` output hides them, and no message can
/// contain it.
#[derive(Clone)]
pub struct Token(pub [u8; 32]);

impl Token {
    /// Parses the content of a token file. White space around the digits is allowed.
    pub fn from_hex(text: &str) -> Option<Self> {
        crate::hex::from_hex(text.trim()).map(Self)
    }

    /// The digits. Use them only to write the token file.
    pub fn to_hex(&self) -> String {
        self.0.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    /// The client token of a cluster, derived from the cluster's token.
    #[must_use]
    pub fn for_clients(&self) -> Self {
        Self(blake3::derive_key("citius 2026-12-24 client token", &self.0))
    }

    /// The token of a user with this id, derived from the cluster's token.
    #[must_use]
    pub fn for_user(&self, id: TokenId) -> Self {
        let mut bytes = if id == TokenId::NODE {
            Sha256::digest(format!("citius node token {}", self.to_hex())).into()
        } else {
            blake3::derive_key("citius 2026-12-29 user token", &[&self.0[..], &id.0].concat())
        };
        bytes[..4].copy_from_slice(&USER_PREFIX);
        bytes[4..12].copy_from_slice(&id.0);
        Self(bytes)
    }

    /// The key that signs capabilities, derived from the cluster's token and a key in the log. Each holder of the token
    /// can learn it, so it must change with the token.
    pub fn signing_key(&self, logged: &MacKey) -> MacKey {
        MacKey(blake3::keyed_hash(&logged.0, &self.0).into())
    }

    /// Its id, if it is the token of a user.
    pub fn id(&self) -> Option<TokenId> {
        self.0.strip_prefix(&USER_PREFIX)?.first_chunk().copied().map(TokenId)
    }

    /// The tokens of this cluster that a peer can have if it names this id.
    pub fn accepted(&self, id: Option<TokenId>) -> [(Role, Self); 2] {
        let other = id.map_or_else(|| self.for_clients(), |id| self.for_user(id));
        [(Role::Administrator, self.clone()), (Role::Client, other)]
    }

    /// The role of a peer that shows `presented` to a server with this cluster's token; `None` if it is no token of the
    /// cluster.
    pub fn role_of(&self, presented: &Self) -> Option<Role> {
        self.accepted(presented.id()).into_iter().find(|(_, token)| token.matches(presented)).map(|(role, _)| role)
    }

    /// Compares two tokens in constant time, so that the duration tells an attacker nothing.
    pub fn matches(&self, other: &Self) -> bool {
        blake3::Hash::from_bytes(self.0) == blake3::Hash::from_bytes(other.0)
    }
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_its_file_form_and_hides_it_in_debug_output() {
        let token = Token([0xa5; 32]);
        assert!(Token::from_hex(&format!("{}\n", token.to_hex())).unwrap().matches(&token));
        assert!(Token::from_hex("a5").is_none());
        assert!(!token.matches(&Token([0xa4; 32])));
        assert_eq!(format!("{token:?}"), "Token(..)");
    }

    #[test]
    fn client_token_gives_the_role_of_a_client_only() {
        let token = Token([0xa5; 32]);
        let client = token.for_clients();
        assert_eq!(token.role_of(&token), Some(Role::Administrator));
        assert_eq!(token.role_of(&client), Some(Role::Client));
        assert_eq!(client.role_of(&token), None);
        assert_eq!(token.role_of(&Token([0xa4; 32])), None);
    }
}
