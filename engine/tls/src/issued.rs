//! The certificates that a server issues to itself. They are made when a connection needs one, and never stored.

use crate::acceptor::{http_config, rpc_config};
use crate::authority::{Authority, Identity};
use citius_wire::Token;
use core::net::IpAddr;
use core::time::Duration;
use parking_lot::Mutex;
use rustls::ServerConfig;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::SystemTime;

/// New connections get a new key and certificate after this time.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(24 * 3600);
/// The maximum number of local addresses for which certificates are cached.
const ADDRESSES_MAX: usize = 64;

#[derive(Debug)]
pub(crate) struct Issued {
    token: Token,
    names: Vec<String>,
    /// The certificates by local IP address. They are issued on demand, because a listener on all interfaces learns its
    /// addresses only from its connections.
    by_address: Mutex<BTreeMap<IpAddr, Configs>>,
}

#[derive(Clone, Debug)]
pub(crate) struct Configs {
    pub(crate) rpc: Arc<ServerConfig>,
    pub(crate) http: Arc<ServerConfig>,
    issued_at: SystemTime,
}

impl Issued {
    pub(crate) fn new(token: &Token, names: impl IntoIterator<Item = String>) -> Self {
        // Add the loopback names, under which clients reach the server through a forwarded port.
        let names = names.into_iter().chain(["localhost", "127.0.0.1", "::1"].map(str::to_owned));
        let names = names.filter(|name| name.is_ascii() && !name.is_empty());
        let names = names.map(|name| name.trim_matches(['[', ']']).to_owned()).collect();
        Self { token: token.clone(), names, by_address: Mutex::default() }
    }

    /// Returns the TLS configurations for a connection that has arrived at the local IP address `address`.
    pub(crate) fn get(&self, address: IpAddr, now: SystemTime) -> io::Result<Configs> {
        let mut by_address = self.by_address.lock();
        let is_fresh =
            |configs: &&Configs| now.duration_since(configs.issued_at).is_ok_and(|age| age < RENEWAL_INTERVAL);
        if let Some(configs) = by_address.get(&address).filter(is_fresh) {
            return Ok(configs.clone());
        }
        let mut names = [&self.names[..], &[address.to_canonical().to_string()]].concat();
        names.sort_unstable();
        names.dedup();
        let identity =
            Authority::of(&self.token).and_then(|authority| authority.issue(names, now)).map_err(io::Error::other)?;
        let own = Identity { chain: identity.chain[..1].to_vec(), key: identity.key.clone_key() };
        let configs = Configs { rpc: rpc_config(identity)?, http: http_config(own)?, issued_at: now };
        if by_address.len() >= ADDRESSES_MAX {
            by_address.clear();
        }
        by_address.insert(address, configs.clone());
        Ok(configs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renews_after_a_day_or_if_the_clock_goes_back_and_keeps_few() {
        let issued = Issued::new(&Token([1; 32]), []);
        let start = SystemTime::now();
        let at = |now| issued.get([10, 0, 0, 1].into(), now).unwrap().http;
        let first = at(start);
        assert!(Arc::ptr_eq(&first, &at(start + RENEWAL_INTERVAL / 2)));
        let second = at(start + RENEWAL_INTERVAL);
        assert!(!Arc::ptr_eq(&first, &second) && !Arc::ptr_eq(&second, &at(start)));
        for host in 0..=ADDRESSES_MAX as u8 {
            issued.get([127, 0, 0, host].into(), start).unwrap();
            assert!(issued.by_address.lock().len() <= ADDRESSES_MAX);
        }
    }
}
