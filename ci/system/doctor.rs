//! `citius doctor` finds real defects of a machine and of a cluster.

use crate::support::{MEMORY, Process, citius, noise, poll, put};
use serde_json::Value;
use std::process::{Command, Output};

/// The findings of one check, each as `severity: message: fix`.
fn findings(output: &Output, check: &str) -> String {
    let all = serde_json::Deserializer::from_slice(&output.stdout).into_iter::<Value>().map(Result::unwrap);
    let text =
        |finding: Value| ["severity", "message", "fix"].map(|key| finding[key].as_str().unwrap_or_default()).join(": ");
    all.filter(|finding| finding["check"] == check).map(text).collect::<Vec<_>>().join("\n")
}

#[test]
fn low_limits_are_found_without_a_cluster_and_nothing_is_left_behind() {
    let folder = tempfile::tempdir().unwrap();
    let doctor = |flag: &str| {
        let mut command = Command::new("prlimit");
        command.env_remove("CITIUS_MASTER").arg("--nofile=100:200").arg(citius().get_program());
        command.args(["doctor", flag, "--home"]).arg(folder.path().join("new")).output().unwrap()
    };
    let output = doctor("--json");
    assert!(output.status.success(), "{output:?}");
    assert!(findings(&output, "open-files").starts_with("warning: at most 200"), "{output:?}");
    assert!(findings(&output, "io-uring").starts_with("ok"), "{output:?}");
    assert!(findings(&output, "home").contains("per sync"), "{output:?}");
    assert!(findings(&output, "cluster").contains("`citius local`"), "{output:?}");
    assert_eq!(folder.path().read_dir().unwrap().count(), 0);

    assert_eq!(doctor("--strict").status.code(), Some(1));
    let quiet = String::from_utf8(doctor("--quiet").stdout).unwrap();
    assert!(quiet.contains("fix: `sudo prlimit") && !quiet.contains("io-uring"), "{quiet}");
}

#[test]
fn missing_workers_wrong_addresses_and_dead_masters_are_errors() {
    let mut master = Process::start(&["master", "--listen", "127.0.0.1:0"]);
    let expect = |master: &Process, check, text| {
        let output = master.try_run(&["doctor", "--json"]);
        assert!(output.status.code() == Some(1) && findings(&output, check).contains(text), "{output:?}");
    };
    expect(&master, "health", "`citius worker");

    let address = master.endpoint();
    let token = master.home.join("token");
    let join = ["worker", "--master", &address, "--token-file", token.to_str().unwrap(), "--memory", MEMORY];
    let listen = ["--shards", "1", "--data-listen", "127.0.0.1:0", "--advertise", "127.0.0.1:1"];
    let worker = Process::start(&[&join[..], &listen].concat());
    expect(&master, "worker", "error: 127.0.0.1:1: this machine cannot connect");
    expect(&worker, "cluster", "ok: master");

    let folder = tempfile::tempdir().unwrap();
    master.run(&["mount", "add", "/gone", folder.path().to_str().unwrap()]);
    drop(folder);
    expect(&master, "mount", "`citius mount check /gone`");

    master.kill();
    expect(&master, "cluster", "error: cannot be used");
}

#[test]
fn the_fix_for_unevictable_memory_works() {
    let local = Process::start(&["local", "--listen", "127.0.0.1:0", "--memory", "32MiB", "--shards", "1"]);
    let source = tempfile::NamedTempFile::new().unwrap();
    put(source.path(), &noise(30 << 20, 1));
    local.run(&["cp", "--write-type", "must-cache", &format!("file:{}", source.path().display()), "/f"]);
    let wait_until_advised = |is_expected: bool| {
        poll("the advice to persist", || {
            let found = findings(&local.try_run(&["doctor", "--json"]), "worker");
            (found.contains("`citius persist /`") == is_expected).then_some(()).ok_or(found)
        });
    };
    wait_until_advised(true);
    local.run(&["persist", "/"]);
    wait_until_advised(false);
    local.run(&["doctor"]);
}
