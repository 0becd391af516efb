//! Tokens: both sides of a connection prove one first. The cluster's token gives all rights; it is stored in `<home>/token`,
//! readable by its owner only. The client token is derived from it, for machines whose programs only read and write
//! files.

use core::fmt;

/// The rights that a token gives.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Read and write files.
    Client,
    /// Everything: also change mounts and register as a worker, which gets the keys of all under-stores.
    Administrator,
}

/// 32 random bytes, written to a file as 64 hexadecimal digits. Its `Debug` output hides them, and no message can contain it.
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

    /// The role of a peer that shows `presented` to a server with this cluster's token; `None` if it is neither token.
    pub fn role_of(&self, presented: &Self) -> Option<Role> {
        if self.matches(presented) {
            Some(Role::Administrator)
        } else {
            self.for_clients().matches(presented).then_some(Role::Client)
        }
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
