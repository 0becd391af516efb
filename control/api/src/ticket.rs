//! Tickets: credentials for one purpose that expire, and do not reveal the token that they were made from.
//!
//! ```text
//!  issued_ms (16 hex digits) | nonce (16) | keyed BLAKE3 of both and of the purpose (64) | id of a user's token (16)
//! ```
//! The key is derived from the token that it stands for. So sessions need no storage, survive restarts, and end with
//! that token.

use citius_client::{Error, Status, Token, TokenId};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use std::collections::BTreeSet;

/// Used sign-in codes that are remembered. Beyond this number, the oldest expire early.
const USED_CODES_MAX: usize = 4096;
const ESCAPED_IN_PATHS: &AsciiSet = &NON_ALPHANUMERIC.remove(b'/').remove(b'-').remove(b'_');

/// The only use of a ticket.
#[derive(Clone, Copy)]
pub(crate) enum Purpose<'a> {
    /// To start one session at the master with this HTTP listen address.
    SignIn(&'a str),
    /// To call the API.
    Session,
    /// To read the file at this path.
    Download(&'a str),
    /// To report the change events of the mount at this path.
    Webhook(&'a str),
}

impl Purpose<'_> {
    pub(crate) const fn lifetime_ms(self) -> u64 {
        match self {
            Self::SignIn(_) => 3_600_000,
            Self::Session => 7 * 24 * 3_600_000,
            Self::Download(_) => 60_000,
            // A store cannot renew it.
            Self::Webhook(_) => 100 * 365 * 24 * 3_600_000,
        }
    }

    fn sign(self, token: &Token, head: &str) -> blake3::Hash {
        let (context, subject) = match self {
            Self::SignIn(address) => ("citius 2026-12-25 sign-in code", address),
            Self::Session => ("citius 2026-12-25 session", ""),
            Self::Download(path) => ("citius 2026-12-25 download link", path),
            Self::Webhook(path) => ("citius 2026-12-28 webhook", path),
        };
        blake3::keyed_hash(&blake3::derive_key(context, &token.0), format!("{head}{subject}").as_bytes())
    }
}

/// A ticket that was verified.
pub(crate) struct Ticket {
    /// The token that it was made from.
    pub(crate) token: Token,
    pub(crate) expires_ms: u64,
    nonce: u64,
}

/// Creates a ticket with the rights of `token`.
pub(crate) fn issue(token: &Token, purpose: Purpose<'_>, now_ms: u64) -> Result<String, Error> {
    let head = format!("{now_ms:016x}{}", random_id()?);
    let id = token.id().map(|id| id.to_string()).unwrap_or_default();
    Ok(format!("{head}{}{id}", purpose.sign(token, &head).to_hex()))
}

/// Sixteen random hexadecimal digits.
pub(crate) fn random_id() -> Result<String, Error> {
    let no_random = |error| Error::new(Status::Internal, format!("the kernel gives no random bytes: {error}"));
    Ok(format!("{:016x}", getrandom::u64().map_err(no_random)?))
}

/// Verifies a ticket with the token of the cluster.
pub(crate) fn verify(token: &Token, purpose: Purpose<'_>, text: &str, now_ms: u64) -> Option<Ticket> {
    let (head, rest) = text.split_at_checked(32)?;
    let (mac, id) = rest.split_at_checked(64)?;
    let id = if id.is_empty() { None } else { Some(TokenId::from_hex(id)?) };
    let mac = blake3::Hash::from_hex(mac).ok()?;
    // Hashes are compared in constant time.
    let (_, signer) = token.accepted(id).into_iter().find(|(_, signer)| purpose.sign(signer, head) == mac)?;
    let head = u128::from_str_radix(head, 16).ok()?;
    let expires_ms = ((head >> 64) as u64).checked_add(purpose.lifetime_ms())?;
    (now_ms < expires_ms).then_some(Ticket { token: signer, expires_ms, nonce: head as u64 })
}

/// Returns a link that opens the web UI at `path`, signed in with the role of `token`. It works once, within an hour.
///
/// `host` replaces a listen address such as `0.0.0.0`. The code is in the fragment, which browsers send to no server.
///
/// # Errors
/// If the kernel has no random bytes.
pub fn sign_in_link(cluster: &crate::Cluster, token: &Token, host: &str, path: Option<&str>) -> Result<String, Error> {
    let listen = &cluster.endpoints.http;
    let origin = http_origin(cluster, host);
    let code = issue(token, Purpose::SignIn(listen), cluster.time_ms.max(crate::now_ms()))?;
    let path = path.map(|path| format!("&path={}", utf8_percent_encode(path, ESCAPED_IN_PATHS))).unwrap_or_default();
    Ok(format!("{origin}/#code={code}{path}"))
}

/// Returns the URL to which a store can send the change events of the mount at `path`. It allows nothing else.
///
/// # Errors
/// If the kernel has no random bytes.
pub fn webhook_url(cluster: &crate::Cluster, token: &Token, host: &str, path: &str) -> Result<String, Error> {
    let ticket = issue(token, Purpose::Webhook(path), cluster.time_ms)?;
    let path = utf8_percent_encode(path, ESCAPED_IN_PATHS);
    Ok(format!("{}/api/v1/mounts/events?path={path}&ticket={ticket}", http_origin(cluster, host)))
}

fn http_origin(cluster: &crate::Cluster, host: &str) -> String {
    let address = match cluster.endpoints.http.parse::<std::net::SocketAddr>() {
        Ok(any) if any.ip().is_unspecified() => format!("{host}:{}", any.port()),
        _ => cluster.endpoints.http.clone(),
    };
    format!("{}://{address}", citius_client::TlsMode::of_process().http_scheme(&address))
}

/// Makes sure that each sign-in code works once.
pub(crate) struct UsedCodes {
    /// Codes that expire earlier may have been used and forgotten, also by an earlier process.
    expires_ms_min: u64,
    /// Expiry and nonce of the others.
    used: BTreeSet<(u64, u64)>,
}

impl UsedCodes {
    pub(crate) fn new(now_ms: u64) -> Self {
        Self { expires_ms_min: now_ms + Purpose::SignIn("").lifetime_ms(), used: BTreeSet::new() }
    }

    /// Marks a code as used, and returns whether it was unused.
    pub(crate) fn redeem(&mut self, code: &Ticket, now_ms: u64) -> bool {
        if self.used.len() >= USED_CODES_MAX {
            // The holder of a token chooses the time in a code, and must not be able to bar codes that are yet to be
            // made.
            let (oldest, _) = self.used.pop_first().unwrap_or_default();
            self.expires_ms_min = oldest.saturating_add(1).min(Self::new(now_ms).expires_ms_min);
        }
        code.expires_ms >= self.expires_ms_min && self.used.insert((code.expires_ms, code.nonce))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TOKEN: Token = Token([7; 32]);

    #[test]
    fn a_ticket_has_one_role_one_purpose_and_an_end() {
        let purpose = Purpose::Download("/a");
        let text = issue(&TOKEN.for_clients(), purpose, 5).unwrap();
        assert!(verify(&TOKEN, purpose, &text, 60_004).unwrap().token.matches(&TOKEN.for_clients()));
        let user = TOKEN.for_user(TokenId([1; 8]));
        let own = issue(&user, purpose, 5).unwrap();
        assert!(verify(&TOKEN, purpose, &own, 5).unwrap().token.matches(&user));
        assert!(
            verify(&TOKEN, purpose, &own[..96], 5).is_none()
                && verify(&TOKEN, purpose, &format!("{text}{}", &own[96..]), 5).is_none()
        );
        assert!(verify(&TOKEN, purpose, &text, 60_005).is_none());
        assert!(verify(&Token([8; 32]), purpose, &text, 5).is_none());
        for other in [Purpose::Download("/ab"), Purpose::SignIn("/a"), Purpose::Session] {
            assert!(verify(&TOKEN, other, &text, 5).is_none());
        }
        for at in 0..text.len() {
            let digit = if &text[at..=at] == "1" { "2" } else { "1" };
            assert!(verify(&TOKEN, purpose, &[&text[..at], digit, &text[at + 1..]].concat(), 5).is_none(), "{at}");
        }
    }

    #[test]
    fn a_code_works_once_also_after_it_is_forgotten() {
        let purpose = Purpose::SignIn("host:1");
        let code = |now_ms| verify(&TOKEN, purpose, &issue(&TOKEN, purpose, now_ms).unwrap(), now_ms).unwrap();
        let mut codes = UsedCodes::new(10);
        let first = code(10);
        assert!(!codes.redeem(&code(9), 10), "an earlier process may have seen it");
        assert!(codes.redeem(&first, 10) && !codes.redeem(&first, 10));
        assert!((11..5000).all(|now_ms| codes.redeem(&code(now_ms), now_ms)));
        assert!(codes.used.len() <= USED_CODES_MAX && !codes.redeem(&first, 5000));
    }
}
