//! The guide shows this crate, and its program obeys its policies.

#![allow(clippy::unwrap_used)]

use serde_json::Value;
use std::path::Path;
use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(120);
const FILE_BYTES: usize = 8 << 20;

fn run(home: &Path, arguments: &[&str]) -> Output {
    program(home).args(arguments).output().unwrap()
}

fn program(home: &Path) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_citius-own-policies"));
    command.env_clear().env("CITIUS_HUGEPAGE_POOL", "false").env("CITIUS_HOME", home);
    command
}

struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

fn wait_until(what: &str, holds: impl Fn() -> bool) {
    let started = Instant::now();
    while !holds() {
        assert!(started.elapsed() < TIMEOUT, "never: {what}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn the_guide_shows_these_files() {
    let guide = include_str!("../README.md");
    for source in [include_str!("../src/clock.rs"), include_str!("../src/logs.rs"), include_str!("../src/main.rs")] {
        assert!(guide.contains(source), "{source}");
    }
}

#[test]
fn an_unknown_policy_is_refused_with_all_names() {
    let home = tempfile::tempdir().unwrap();
    let said = String::from_utf8(run(home.path(), &["local", "--eviction", "arc"]).stderr).unwrap();
    assert!(said.contains("lru, lrfu, s3-fifo, reuse, clock"), "{said}");
}

#[test]
fn evicted_blocks_go_where_the_example_sends_them() {
    let temporary = tempfile::tempdir().unwrap();
    let [home, root, ssd, hdd] = ["home", "root", "ssd", "hdd"].map(|name| temporary.path().join(name));
    let first = ["tmp/a", "logs/a", "tables/a"].map(str::to_owned);
    let paths = Vec::from_iter(first.into_iter().chain((0..12).map(|number| format!("tmp/{number}"))));
    for path in paths.iter().map(|path| root.join(path)) {
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, vec![7; FILE_BYTES]).unwrap();
    }
    let mut local = program(&home);
    local.args([
        "local",
        "--listen=127.0.0.1:0",
        "--memory=64MiB",
        "--shards=1",
        "--keep-memory=0",
        "--eviction=clock",
    ]);
    local.args([format!("--tier=ssd={}:64MiB", ssd.display()), format!("--tier=hdd={}:64MiB", hdd.display())]);
    let _server = Server(local.arg("--root").arg(&root).stdout(Stdio::null()).spawn().unwrap());
    wait_until("the server starts", || run(&home, &["cat", "/tmp/a"]).status.success());
    for path in &paths[1..] {
        assert_eq!(run(&home, &["cat", &format!("/{path}")]).stdout.len(), FILE_BYTES);
    }
    let tiers_of = |path| {
        let file: Value = serde_json::from_slice(&run(&home, &["--json", "stat", path]).stdout).unwrap();
        let used = file["tiers"].as_object().unwrap().iter().filter(|(_, bytes)| bytes.as_u64() > Some(0));
        Vec::from_iter(used.map(|(tier, _)| tier.clone()))
    };
    wait_until("the table is on the SSD", || tiers_of("/tables/a") == ["ssd"]);
    wait_until("the log is on the HDD", || tiers_of("/logs/a") == ["hdd"]);
    wait_until("the temporary file is gone", || tiers_of("/tmp/a").is_empty());
}
