//! Parses the HTTP headers that the server reads before it has authenticated the sender. A fuzz target includes this
//! file, so it must not depend on the rest of the crate.

use std::net::{IpAddr, Ipv6Addr};

use axum::http::{HeaderMap, Uri, header};
use citius_wire::Token;

/// Returns the bearer token of a request if this cluster has issued it. Revocation is not checked here.
pub(super) fn token_of(headers: &HeaderMap, token: &Token) -> Option<Token> {
    let presented = headers.get(header::AUTHORIZATION);
    let presented = presented.and_then(|value| value.to_str().ok()).and_then(|value| {
        let (scheme, hex) = value.split_once(' ')?;
        scheme.eq_ignore_ascii_case("bearer").then(|| Token::from_hex(hex)).flatten()
    });
    presented.filter(|presented| token.role_of(presented).is_some())
}

pub(super) fn host_of<'a>(headers: &'a HeaderMap, uri: &'a Uri) -> Option<&'a str> {
    let host = uri.authority().map(axum::http::uri::Authority::as_str);
    host.or_else(|| headers.get(header::HOST)?.to_str().ok())
}

pub(super) fn is_own_host(host: &str, hosts: &[String]) -> bool {
    let name = match host.strip_prefix('[') {
        Some(rest) => return rest.split_once(']').is_some_and(|(address, _)| address.parse::<Ipv6Addr>().is_ok()),
        None => host.rsplit_once(':').map_or(host, |(name, _)| name),
    };
    name.parse::<IpAddr>().is_ok()
        || name.eq_ignore_ascii_case("localhost")
        || hosts.iter().any(|own| own.eq_ignore_ascii_case(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn accepts_only_own_host_names() {
        let hosts = ["node1".to_owned()];
        for own in ["127.0.0.1:80", "127.0.0.1", "localhost:1", "LOCALHOST", "[::1]:9", "node1:5"] {
            assert!(is_own_host(own, &hosts), "{own}");
        }
        for other in ["evil.example", "127.0.0.1.evil.example:80", "[evil]:1", "", "node12", "localhost.evil:1"] {
            assert!(!is_own_host(other, &hosts), "{other}");
        }
    }
}
