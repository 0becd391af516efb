//! The continuation tokens of listings. A token has the key after which the next page begins. It also says when its listing
//! began, so that the pages of one listing share the bucket's answers, as the calls of a scan do.
//!
//! ```text
//!  base64url of: | key | 0xFF | id of the endpoint | start of the listing |      2 x u64, little-endian
//! ```
//! The time is in microseconds since the endpoint's start. No key has the byte 0xFF, so a bare key is a token too.

use base64::prelude::{BASE64_URL_SAFE_NO_PAD, Engine as _};
use citius_client::AsyncClient;
use citius_wire::stable_hash;
use std::time::{Duration, Instant};

const SEPARATOR: u8 = 0xFF;

/// Makes and reads the tokens of one endpoint.
#[derive(Clone, Copy)]
pub(crate) struct Tokens {
    id: u64,
    origin: Instant,
}

impl Tokens {
    pub(crate) fn new(client: &AsyncClient) -> Self {
        Self { id: stable_hash("", &client.id().0), origin: client.config().runtime.lease_time() }
    }

    pub(crate) fn make(self, key: &str, began: Instant) -> String {
        let numbers = [self.id, (began - self.origin).as_micros() as u64].map(u64::to_le_bytes);
        BASE64_URL_SAFE_NO_PAD.encode([key.as_bytes(), &[SEPARATOR], numbers.as_flattened()].concat())
    }

    /// Returns the key, and the time from which on the page may use answers. `None` if it is no token.
    pub(crate) fn read(self, token: &str, now: Instant) -> Option<(String, Instant)> {
        let bytes = BASE64_URL_SAFE_NO_PAD.decode(token).ok()?;
        let mut parts = bytes.splitn(2, |byte| *byte == SEPARATOR);
        let key = str::from_utf8(parts.next()?).ok()?;
        let began = match parts.next().map(<[u8]>::as_chunks) {
            None => None,
            Some((&[id, began], [])) => {
                let began = self.origin.checked_add(Duration::from_micros(u64::from_le_bytes(began)));
                began.filter(|_| u64::from_le_bytes(id) == self.id)
            }
            Some(_) => return None,
        };
        Some((key.to_owned(), began.unwrap_or(now).min(now)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_page_at_the_same_endpoint_shares_the_answers_of_its_listing() {
        let tokens = Tokens { id: u64::MAX, origin: Instant::now() };
        let at = |ms| tokens.origin + Duration::from_millis(ms);
        let token = tokens.make("a/é", at(255));
        assert_eq!(tokens.read(&token, at(5_999)), Some(("a/é".to_owned(), at(255))));
        assert_eq!(Tokens { id: 1, ..tokens }.read(&token, at(5_001)), Some(("a/é".to_owned(), at(5_001))));
        assert_eq!(tokens.read("YQ", at(1)), Some(("a".to_owned(), at(1))), "the token of an earlier release");
        assert_eq!([&token[..12], "not a token"].map(|text| tokens.read(text, at(1))), [None, None]);
    }
}
