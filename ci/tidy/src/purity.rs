//! Checks that pure rooms are deterministic: the same input gives the same output, on every machine and under the
//! simulator.

use crate::finding::Finding;
use crate::rust_source::RustSource;

const CHECK: &str = "purity";

/// Rooms that must not use clocks, randomness, I/O or threads. Their tests may.
const PURE_ROOMS: &[&str] = &[
    "engine/wire/src",
    "engine/src/index",
    "engine/src/spread",
    "control/state/src",
    "ffi/client/src/draft/state",
    "ffi/client/src/draft/attempts",
];

/// Paths of crates and modules that do I/O or give different results in each run, with everything below them.
const IMPURE_PATHS: &[&str] = &[
    "async_std",
    "getrandom",
    "glommio",
    "io_uring",
    "libc",
    "mio",
    "rand",
    "rustix",
    "std::env",
    "std::fs",
    "std::net",
    "std::os",
    "std::process",
    "std::thread",
    "tokio",
];

/// Types that are impure under any path.
const IMPURE_TYPES: &[&str] = &["Instant", "SystemTime", "RandomState", "OsRng", "ThreadRng"];

/// The types of `std::net` that are allowed: addresses are plain values.
const ADDRESSES: &[&str] =
    &["IpAddr", "Ipv4Addr", "Ipv6Addr", "SocketAddr", "SocketAddrV4", "SocketAddrV6", "AddrParseError"];

/// Finds uses of impure paths and types in pure rooms.
pub(crate) fn check(sources: &[RustSource]) -> Vec<Finding> {
    let mut findings = Vec::new();
    for source in sources {
        let Some(room) = PURE_ROOMS.iter().find(|room| source.is_in(room)) else {
            continue;
        };
        for mention in source.mentions.iter().filter(|mention| !mention.in_test) {
            if is_impure(&mention.name) {
                findings.push(Finding::at_line(
                    CHECK,
                    &source.path,
                    mention.line,
                    format!(
                        "uses `{}`, but {room} must be deterministic: let the caller do this, and pass time, random \
                         numbers and data as arguments",
                        mention.name
                    ),
                ));
            }
        }
    }
    findings
}

fn is_impure(name: &str) -> bool {
    if name.split("::").any(|segment| IMPURE_TYPES.contains(&segment)) {
        return true;
    }
    // A single word is not a path into a crate, but for example an argument named `rand`.
    name.contains("::") && !is_address(name) && IMPURE_PATHS.iter().any(|path| is_below(name, path))
}

fn is_address(name: &str) -> bool {
    ADDRESSES.iter().any(|address| is_below(name, &format!("std::net::{address}")))
}

fn is_below(name: &str, path: &str) -> bool {
    name.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with("::"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn messages(path: &str, text: &str) -> Vec<String> {
        check(&[RustSource::lex(path, text).expect("lexes")]).into_iter().map(|finding| finding.message).collect()
    }

    #[test]
    fn finds_impure_paths_in_every_pure_room() {
        for impure in [
            "use std::time::Instant;",
            "use std::time; fn f() { time::SystemTime::now(); }",
            "use std::{fs, mem};",
            "fn f() { std::fs::read(p); }",
            "use std::net::{SocketAddr, TcpStream};",
            "use std::thread;",
            "use std::collections::hash_map::RandomState;",
            "async fn f() { tokio::task::yield_now().await }",
            "use glommio::timer;",
            "fn f() { getrandom::fill(&mut b); }",
            "fn f() { rand::random() }",
            "fn f() { unsafe { libc::read(0, p, 1) } }",
        ] {
            for path in ["engine/wire/src/a.rs", "engine/src/index/a.rs", "control/state/src/a.rs"] {
                assert_eq!(messages(path, impure).len(), 1, "{path}: {impure}");
            }
        }
    }

    #[test]
    fn allows_plain_values() {
        for pure in [
            "use std::time::Duration;",
            "use std::net::{IpAddr, SocketAddr}; fn f() -> std::net::SocketAddrV4 { g() }",
            "// std::fs\nfn f(instant_ms: u64, rand: u8) { rand }",
        ] {
            assert_eq!(messages("engine/src/index/a.rs", pure), [""; 0], "{pure}");
        }
    }

    #[test]
    fn allows_impure_paths_in_tests_and_other_rooms() {
        let text = "#[cfg(test)] mod tests { use std::fs; }";
        assert_eq!(messages("engine/src/index/a.rs", text), [""; 0]);
        assert_eq!(messages("engine/src/host/a.rs", "use std::fs;"), [""; 0]);
    }
}
