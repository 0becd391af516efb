//! Checks that crates depend on each other only along the arrows in ARCHITECTURE.md.
//!
//! ```text
//!   cli ──► engine, control, client, object-stores, network-stores
//!             engine, control ──► wire, understore        control ──► raft, state, view ──► wire
//!             object-stores, network-stores ──► store-http ──► understore ──► wire
//!             cli, engine, control ──► slow-log
//!             c, python ──► client ──► wire               client, engine, control, store-http ──► rpc ──► wire
//!             cli, engine, control, s3 ──► tls ──► rpc, wire
//!             object-store ──► client, rpc, wire
//!   perf, benches, ci ──► any room; nothing ──► them, but tests ──► ci/testbed, ci/features
//! ```

use crate::finding::Finding;
use crate::metadata::{Metadata, Package};

const CHECK: &str = "arrows";

/// Each room, and the rooms on which it may depend outside tests. Add a new room here first.
const ARROWS: &[(&str, &[&str])] = &[
    ("citius-wire", &[]),
    ("citius-rpc", &["citius-wire"]),
    ("citius-tls", &["citius-rpc", "citius-wire"]),
    ("citius-slow-log", &[]),
    ("citius-shares", &["citius-wire"]),
    ("citius-understore", &["citius-wire"]),
    ("citius-store-http", &["citius-rpc", "citius-understore"]),
    ("citius-object-stores", &["citius-rpc", "citius-store-http", "citius-understore", "citius-wire"]),
    ("citius-network-stores", &["citius-store-http", "citius-understore", "citius-wire"]),
    ("citius-hub", &[]),
    ("citius-hub-store", &["citius-hub", "citius-store-http", "citius-understore"]),
    ("citius-keeper", &[]),
    (
        "citius-engine",
        &[
            "citius-keeper",
            "citius-rpc",
            "citius-shares",
            "citius-slow-log",
            "citius-tls",
            "citius-wire",
            "citius-understore",
        ],
    ),
    ("citius-state", &["citius-wire"]),
    ("citius-view", &["citius-understore", "citius-wire"]),
    ("citius-raft", &[]),
    ("citius-oidc", &["citius-rpc", "citius-wire"]),
    (
        "citius-control",
        &[
            "citius-oidc",
            "citius-raft",
            "citius-rpc",
            "citius-shares",
            "citius-slow-log",
            "citius-state",
            "citius-tls",
            "citius-view",
            "citius-wire",
            "citius-understore",
        ],
    ),
    ("citius-upgrade", &["citius-control", "citius-rpc", "citius-understore", "citius-wire"]),
    ("citius-client", &["citius-rpc", "citius-wire"]),
    ("citius-jobs", &["citius-client", "citius-wire"]),
    ("citius-api", &["citius-client", "citius-jobs", "citius-shares", "citius-wire"]),
    ("citius-bench", &["citius-client", "citius-understore"]),
    ("citius-lineage", &["citius-client", "citius-jobs", "citius-wire"]),
    ("citius-mount", &["citius-client", "citius-rpc", "citius-wire"]),
    ("citius-csi", &["citius-client", "citius-mount", "citius-keeper", "citius-rpc"]),
    ("citius-c", &["citius-client"]),
    ("citius-python", &["citius-client"]),
    ("citius-s3", &["citius-client", "citius-hub", "citius-rpc", "citius-shares", "citius-tls", "citius-wire"]),
    ("citius-object-store", &["citius-client", "citius-rpc", "citius-wire"]),
    (
        "citius",
        &[
            "citius-engine",
            "citius-rpc",
            "citius-slow-log",
            "citius-tls",
            "citius-api",
            "citius-bench",
            "citius-csi",
            "citius-keeper",
            "citius-mount",
            "citius-s3",
            "citius-jobs",
            "citius-lineage",
            "citius-control",
            "citius-upgrade",
            "citius-client",
            "citius-object-stores",
            "citius-hub",
            "citius-hub-store",
            "citius-network-stores",
            "citius-store-http",
        ],
    ),
];

/// Folders of crates that only measure and check. They may depend on every room, and no room may depend on them.
const OBSERVERS: &[&str] = &["perf/", "benches/", "ci/"];

/// Tests and measurements may depend on these crates, to start real under-stores, and to share one build and one model.
const FOR_TESTS: &[&str] = &["citius-testbed", "citius-features", "citius-freshness"];

/// The composition root. Its tests run the whole system, so they may depend on every room.
const COMPOSITION_ROOT: &str = "citius";

/// The crate that must do no I/O.
const SANS_IO: &str = "citius-wire";

/// Crates that do I/O. The wire crate must not depend on them, not even through other crates.
const IO_CRATES: &[&str] =
    &["async-std", "glommio", "io-uring", "mio", "nix", "polling", "rustix", "smol", "socket2", "tokio"];

/// Crates on which the wire crate must not depend directly. It may depend on them through other crates, because the
/// detection of CPU features uses libc on some platforms.
const IO_CRATES_DIRECT: &[&str] = &["libc"];

/// Compares the dependencies of every workspace member with the tables above.
pub(crate) fn check(metadata: &Metadata) -> Vec<Finding> {
    let mut findings = Vec::new();
    let is_observer = |package: &Package| {
        let manifest = metadata.manifest_of(package);
        OBSERVERS.iter().any(|folder| manifest.starts_with(folder))
    };
    for package in metadata.members() {
        let manifest = metadata.manifest_of(package);
        let mut find = |message: String| findings.push(Finding::in_file(CHECK, manifest, message));
        let allowed = ARROWS.iter().find(|(room, _)| *room == package.name).map(|(_, allowed)| *allowed);
        if allowed.is_none() && !is_observer(package) {
            find(format!(
                "`{}` is not in the table of rooms: add it, with the rooms on which it may depend, to ARROWS in \
                 ci/tidy/src/arrows.rs",
                package.name
            ));
            continue;
        }
        for dependency in &package.dependencies {
            let Some(used) = metadata.members().find(|member| member.name == dependency.name) else {
                continue;
            };
            if used.id == package.id {
                continue;
            }
            if FOR_TESTS.contains(&used.name.as_str()) && (dependency.is_dev() || is_observer(package)) {
                continue;
            }
            if is_observer(used) {
                find(format!(
                    "`{}` depends on `{}`, which only measures and checks: remove the dependency",
                    package.name, used.name
                ));
                continue;
            }
            let for_tests = dependency.is_dev() && package.name == COMPOSITION_ROOT;
            let by_table = allowed.is_none_or(|rooms| rooms.contains(&used.name.as_str()));
            if !for_tests && !by_table {
                find(format!(
                    "`{}` must not depend on `{}`: exchange messages of citius-wire, or combine the two in control/cli",
                    package.name, used.name
                ));
            }
        }
        if package.name == SANS_IO {
            for message in io_dependencies(metadata, package) {
                find(message);
            }
        }
    }
    findings
}

/// A message for each dependency of the wire crate on a crate that does I/O.
fn io_dependencies(metadata: &Metadata, wire: &Package) -> Vec<String> {
    let direct = wire
        .dependencies
        .iter()
        .filter(|dependency| IO_CRATES_DIRECT.contains(&dependency.name.as_str()))
        .map(|dependency| format!("`{}` must do no I/O: remove the dependency `{}`", wire.name, dependency.name));
    let by_chain = IO_CRATES.iter().filter_map(|name| {
        let chain = metadata.chain_to(wire, name)?;
        Some(format!("`{}` must do no I/O: remove the indirect dependency {}", wire.name, chain.join(" -> ")))
    });
    direct.chain(by_chain).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::metadata::fixture::{Line, workspace};

    const WIRE: (&str, &str, &[Line]) = ("citius-wire", "engine/wire", &[]);
    const UNDERSTORE: (&str, &str, &[Line]) =
        ("citius-understore", "engine/stores/contract", &[("citius-understore", "*", "dev")]);
    const TESTBED: (&str, &str, &[Line]) = ("citius-testbed", "ci/testbed", &[("citius-understore", "*", "")]);
    const PERF: (&str, &str, &[Line]) = (
        "citius-perf",
        "perf",
        &[("citius-wire", "*", ""), ("citius-understore", "*", ""), ("citius-testbed", "*", "")],
    );

    fn findings_with(room: (&'static str, &'static str, &[Line])) -> Vec<Finding> {
        check(&workspace(&[WIRE, UNDERSTORE, TESTBED, PERF, room], &[]))
    }

    #[test]
    fn allows_dependencies_along_the_arrows() {
        let engine: &[Line] = &[("citius-wire", "*", ""), ("citius-understore", "*", "")];
        assert_eq!(findings_with(("citius-engine", "engine", engine)), []);
        let client: &[Line] = &[("citius-wire", "*", ""), ("citius-testbed", "*", "dev")];
        assert_eq!(findings_with(("citius-client", "ffi/client", client)), []);
        let cli: &[Line] = &[("citius-wire", "*", "dev"), ("citius-understore", "*", "dev")];
        assert_eq!(findings_with(("citius", "control/cli", cli)), []);
    }

    #[test]
    fn finds_dependency_between_unrelated_rooms() {
        let client: &[Line] = &[("citius-understore", "*", "")];
        let found = findings_with(("citius-client", "ffi/client", client));
        assert_eq!(found.len(), 1);
        assert_eq!(found[0].path, "ffi/client/Cargo.toml");
        assert!(found[0].message.contains("must not depend on `citius-understore`"));
    }

    #[test]
    fn finds_build_dependencies_too() {
        let cli: &[Line] = &[("citius-wire", "*", "build")];
        assert_eq!(findings_with(("citius", "control/cli", cli)).len(), 1);
    }

    #[test]
    fn finds_dependency_on_an_observer_even_in_tests() {
        let cli: &[Line] = &[("citius-perf", "*", "dev")];
        let found = findings_with(("citius", "control/cli", cli));
        assert!(found[0].message.contains("only measures and checks"), "{found:?}");
        let engine: &[Line] = &[("citius-testbed", "*", "")];
        assert_eq!(findings_with(("citius-engine", "engine", engine)).len(), 1, "the product does not use the testbed");
    }

    #[test]
    fn finds_room_missing_from_the_table() {
        let found = findings_with(("citius-attic", "attic", &[]));
        assert!(found[0].message.contains("not in the table of rooms"), "{found:?}");
    }

    #[test]
    fn finds_direct_and_indirect_io_dependencies_of_the_wire_crate() {
        let wire: &[Line] = &[("codec", "*", ""), ("libc", "*", ""), ("runner", "*", "dev")];
        let outside: &[(&str, &[Line])] = &[
            ("codec", &[("sockets", "*", "")]),
            ("sockets", &[("tokio", "*", "")]),
            ("runner", &[("rustix", "*", "")]),
            ("tokio", &[]),
            ("rustix", &[]),
            ("libc", &[]),
        ];
        let found = check(&workspace(&[("citius-wire", "engine/wire", wire)], outside));
        let messages: Vec<_> = found.iter().map(|finding| finding.message.as_str()).collect();
        assert_eq!(
            messages,
            [
                "`citius-wire` must do no I/O: remove the dependency `libc`",
                "`citius-wire` must do no I/O: remove the indirect dependency citius-wire -> codec -> sockets -> tokio"
            ]
        );
    }
}
