//! Tests `citius bench`. `distant` compares its counts with those of a bucket.

use crate::support::{Process, files_below, poll, put};
use serde_json::Value;
use std::process::Stdio;

const QUICK: &str = "bench --path /data --bytes 8MiB --count 20 --time 50ms --concurrency 1,2";

fn start(data: &tempfile::TempDir, flags: &[&str]) -> Process {
    put(data.path().join("theirs"), b"theirs");
    Process::local(&[&["--mount", &format!("/data={}", data.path().display())], flags].concat())
}

pub(crate) fn rows(local: &Process, command: &str) -> Vec<Value> {
    let text = local.text(&Vec::from_iter(["--json"].into_iter().chain(command.split(' '))));
    text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
}

fn assert_untouched(data: &tempfile::TempDir, local: &Process) {
    assert_eq!((files_below(data.path()).len(), &*local.text(&["ls", "/data"])), (1, "theirs\n"));
}

#[test]
fn sweep_has_every_workload_and_interface_beside_the_store() {
    let data = tempfile::tempdir().unwrap();
    let local = start(&data, &["--s3-listen", "127.0.0.1:0"]);
    let plot = local.home.join("plot.svg");
    let flags =
        format!("--interface library,mapped,tcp,s3 --folder {} --plot {}", data.path().display(), plot.display());
    let rows = rows(&local, &format!("{QUICK} --size 4KiB {flags}"));
    for interface in ["library", "tcp", "s3", "folder"] {
        for workload in ["large", "random", "small", "metadata", "write"] {
            assert!(
                rows.iter().any(|row| row["interface"] == interface && row["workload"] == workload),
                "{interface} {workload}"
            );
        }
    }
    for row in &rows {
        assert!(row["operations"].as_u64() > Some(0) && row["store"]["p99_ns"].as_u64() > Some(0), "{row}");
        assert!(row["cache"].is_null() || (row["cache"] == "warm") == (row["fetched_bytes"] == 0), "{row}");
    }
    assert!(rows.iter().any(|row| row["cache"] == "cold") && rows.iter().any(|row| row["interface"] == "mapped"));
    assert_eq!(std::fs::read_to_string(plot).unwrap().matches("under-store").count(), 5);
    assert!(local.text(&Vec::from_iter(QUICK.split(' ').chain(["--workload=metadata"]))).contains("the gain ends"));
    assert_untouched(&data, &local);
}

#[test]
fn file_that_does_not_fit_is_never_called_warm() {
    let data = tempfile::tempdir().unwrap();
    let local = start(&data, &[]);
    local.run(&["quota", "set", "/data", "8MiB"]);
    let rows = rows(
        &local,
        "bench --path /data --workload large --interface library --bytes 160MiB --size 80MiB --concurrency 2 --time 1ms",
    );
    assert_eq!(Vec::from_iter(rows.iter().map(|row| row["cache"].as_str().unwrap())), ["cold", "mixed"]);
}

#[test]
fn interrupt_removes_its_files() {
    let data = tempfile::tempdir().unwrap();
    let local = start(&data, &[]);
    let mut command = local.command(&["bench", "--path=/data", "--workload=small", "--count=20", "--time=1h"]);
    let bench = command.stderr(Stdio::piped()).spawn().unwrap();
    poll("its files exist", || if files_below(data.path()).len() > 20 { Ok(()) } else { Err(String::new()) });
    assert!(std::process::Command::new("kill").args(["-INT", &bench.id().to_string()]).status().unwrap().success());
    assert_eq!(bench.wait_with_output().unwrap().status.code(), Some(130));
    assert_untouched(&data, &local);
    for flag in ["--size=1GiB", "--size=12", "--time=0", "--concurrency=0", "--path=/data/theirs"] {
        local.fails(2, &["bench", flag]);
    }
}
