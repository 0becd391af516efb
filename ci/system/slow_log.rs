//! The log of slow operations. With a threshold of 0 every timed operation is slow, so no test depends on speed.

use crate::full_disk::get;
use crate::support::{Process, noise, poll, put};

fn lines(local: &Process, operation: &str) -> Vec<String> {
    let start = format!("slow operation operation={operation} elapsed_ms=");
    local.log().lines().filter(|line| line.contains(&start)).map(str::to_owned).collect()
}

fn count(local: &Process) -> u64 {
    let page = get(local, "/metrics");
    page.lines().find_map(|line| line.strip_prefix("citius_master_slow_operations_total ")).unwrap().parse().unwrap()
}

#[test]
fn operations_of_master_and_worker_are_logged_with_their_files() {
    let data = tempfile::tempdir().unwrap();
    put(data.path().join("a"), &noise(4096, 1));
    // The `upload` entry needs a large file, because a small file is uploaded as a part of `publish`.
    put(data.path().join("large"), &noise(1 << 20, 2));
    let local = Process::local(&["--slow-threshold", "0", "--mount", &format!("/data={}", data.path().display())]);
    local.run(&["ls", "/data"]);
    local.run(&["cp", "--write-type", "cache-through", "/data/large", "/data/b"]);
    local.run(&["cp", "--write-type", "async-through", "/data/a", "/data/c"]);
    local.run(&["mv", "/data/b", "/data/d"]);
    for (operation, subject) in [
        ("list", "\"/data\""),
        ("rename", "\"/data/b\""),
        ("fetch", "4096 bytes at 0"),
        ("memory-wait", " bytes"),
        ("upload", "block 0"),
        ("publish", "\"b in mount "),
        ("journal-commit", "\"c in mount "),
        ("persist", "\"c in mount "),
    ] {
        poll(operation, || lines(&local, operation).into_iter().find(|line| line.contains(subject)).ok_or(local.log()));
    }
}

#[test]
fn floods_are_counted_but_not_logged_and_fast_operations_are_neither() {
    const DIRECTORIES: u64 = 100;
    let run = |threshold| {
        let local = Process::local(&["--slow-threshold", threshold]);
        // The command would send them in a batch, which is one operation.
        let client = local.client();
        (0..DIRECTORIES).for_each(|number| client.mkdir(&format!("/{number}"), false).unwrap());
        (lines(&local, "mkdir").len() as u64, count(&local))
    };
    let (logged, counted) = run("0");
    assert!((10..DIRECTORIES).contains(&logged) && counted >= DIRECTORIES, "{logged} logged, {counted} counted");
    assert_eq!(run("1h"), (0, 0));
}
