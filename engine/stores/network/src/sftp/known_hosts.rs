//! Looks up a server's key in a `known_hosts` file, by the rules of `ssh`.
//!
//! - A line applies to hosts by names, patterns with `*` and `?`, and exceptions with `!`; or by a hashed name.
//! - A server at another port than 22 is `[host]:port`. If no line has that name, the lines of `host` count.
//! - A host can have several keys. `@revoked` refuses a key whatever other lines say. `@cert-authority` lines are for
//!   certificates, which are not supported, and apply to no key.
//! - Lines that cannot be parsed are skipped.

use std::path::Path;

use ring::hmac;
use russh::keys::{
    PublicKey,
    ssh_key::known_hosts::{Entry, HostPatterns, KnownHosts, Marker},
};

const SSH_PORT: u16 = 22;

/// The lines that apply to one server.
#[derive(Debug)]
pub(super) struct HostKeys {
    known: Vec<PublicKey>,
    revoked: Vec<PublicKey>,
}

/// The result of looking up a key.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    /// It is a key of the server.
    Known,
    /// The server has other keys, or none.
    Unknown,
    /// The server has another key of the same type: it may be another server.
    Changed,
    /// The key is marked as revoked.
    Revoked,
}

impl HostKeys {
    /// Reads the keys of a server. A missing file has none.
    ///
    /// # Errors
    /// If the file cannot be read.
    pub(super) fn read(file: &Path, host: &str, port: u16) -> std::io::Result<Self> {
        match std::fs::File::open(file).and_then(citius_understore::read_key_list) {
            Ok(text) => Ok(Self::parse(&String::from_utf8_lossy(&text), host, port)),
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Self::parse("", host, port)),
            Err(error) => Err(error),
        }
    }

    fn parse(text: &str, host: &str, port: u16) -> Self {
        let entries: Vec<Entry> = KnownHosts::new(text).flatten().collect();
        let host = host.to_ascii_lowercase();
        let of_name = |name: &str| {
            let of_server = || entries.iter().filter(|entry| applies_to(entry.host_patterns(), name));
            let keys = |marker| {
                let marked = of_server().filter(move |entry| entry.marker() == marker);
                marked.map(|entry| entry.public_key().clone()).collect()
            };
            Self { known: keys(None), revoked: keys(Some(&Marker::Revoked)) }
        };
        if port == SSH_PORT {
            return of_name(&host);
        }
        let at_port = of_name(&format!("[{host}]:{port}"));
        if !at_port.known.is_empty() {
            return at_port;
        }
        let mut at_any_port = of_name(&host);
        at_any_port.revoked.extend(at_port.revoked);
        at_any_port
    }

    /// The known keys.
    pub(super) fn known(&self) -> &[PublicKey] {
        &self.known
    }

    /// Checks the key that a server shows.
    pub(super) fn check(&self, shown: &PublicKey) -> Verdict {
        let has = |keys: &[PublicKey]| keys.iter().any(|key| key.key_data() == shown.key_data());
        if has(&self.revoked) {
            Verdict::Revoked
        } else if has(&self.known) {
            Verdict::Known
        } else if self.known.iter().any(|key| key.algorithm() == shown.algorithm()) {
            Verdict::Changed
        } else {
            Verdict::Unknown
        }
    }
}

fn applies_to(hosts: &HostPatterns, name: &str) -> bool {
    match hosts {
        HostPatterns::HashedName { salt, hash } => {
            let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, salt);
            hmac::verify(&key, name.as_bytes(), hash).is_ok()
        }
        HostPatterns::Patterns(patterns) => {
            let mut applies = false;
            for pattern in patterns {
                let pattern = pattern.to_ascii_lowercase();
                match pattern.strip_prefix('!') {
                    Some(exception) if matches(exception.as_bytes(), name.as_bytes()) => return false,
                    Some(_) => {}
                    None => applies |= matches(pattern.as_bytes(), name.as_bytes()),
                }
            }
            applies
        }
    }
}

/// Whether a name matches a pattern with `*` and `?`.
fn matches(pattern: &[u8], name: &[u8]) -> bool {
    // After a mismatch, the last star takes one more byte.
    let mut at = 0;
    let mut in_name = 0;
    let mut star = None;
    while in_name < name.len() {
        match pattern.get(at) {
            Some(b'*') => {
                star = Some((at + 1, in_name));
                at += 1;
            }
            Some(byte) if *byte == b'?' || *byte == name[in_name] => {
                at += 1;
                in_name += 1;
            }
            _ => {
                let Some((after_star, taken)) = star else { return false };
                (at, in_name, star) = (after_star, taken + 1, Some((after_star, taken + 1)));
            }
        }
    }
    pattern[at..].iter().all(|byte| *byte == b'*')
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use super::*;

    const ONE: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIB9dG4kjRhQTtWTVzd2t27+t0DEHBPW7iOD23TUiYLio";
    const TWO: &str = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIJdD7y3aLq454yWBdwLWbieU1ebz9/cu7/QEXn9OIeZJ";

    fn verdict(file: &str, host: &str, port: u16) -> Verdict {
        let file = file.replace("ONE", ONE).replace("TWO", TWO);
        HostKeys::parse(&file, host, port).check(&PublicKey::from_openssh(ONE).unwrap())
    }

    #[test]
    fn lines_apply_as_in_ssh() {
        use Verdict::{Changed, Known, Revoked, Unknown};
        for (file, host, port, expected) in [
            ("a ONE", "a", 22, Known),
            ("a ONE", "A", 22, Known),
            ("a ONE", "b", 22, Unknown),
            ("a TWO", "a", 22, Changed),
            ("a TWO\na ONE comment", "a", 22, Known),
            ("a,b ONE", "b", 22, Known),
            ("*.example.org,!bad.example.org ONE", "x.example.org", 22, Known),
            ("*.example.org,!bad.example.org ONE", "bad.example.org", 22, Unknown),
            ("h?st ONE", "host", 22, Known),
            ("[a]:2222 ONE", "a", 2222, Known),
            ("[a]:2222 ONE", "a", 22, Unknown),
            ("a ONE", "a", 2222, Known),
            ("[a]:2222 TWO\na ONE", "a", 2222, Changed),
            ("@revoked * ONE\na ONE", "a", 22, Revoked),
            ("@cert-authority * ONE", "a", 22, Unknown),
            ("# a ONE\nnonsense\n\na ONE", "a", 22, Known),
            ("", "a", 22, Unknown),
        ] {
            assert_eq!(verdict(file, host, port), expected, "{host}:{port} in {file:?}");
        }
    }

    #[test]
    fn hashed_names_are_recognized() {
        let key = hmac::Key::new(hmac::HMAC_SHA1_FOR_LEGACY_USE_ONLY, b"salt");
        let hash = hmac::sign(&key, b"[a]:2222").as_ref().try_into().unwrap();
        let hosts = HostPatterns::HashedName { salt: b"salt".to_vec(), hash };
        assert!(applies_to(&hosts, "[a]:2222") && !applies_to(&hosts, "a"));
    }

    #[test]
    fn patterns_backtrack() {
        for (pattern, name, expected) in
            [("*", "", true), ("a*b*c", "axbxbc", true), ("a*b*c", "axbxb", false), ("**", "x", true), ("?", "", false)]
        {
            assert_eq!(matches(pattern.as_bytes(), name.as_bytes()), expected, "{pattern} {name}");
        }
    }
}
