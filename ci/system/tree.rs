//! `citius find`, `du` and `df`.

use crate::support::{Process, noise, poll, put};
use serde_json::json;
use tempfile::TempDir;

const NOT_FOUND: i32 = 3;
const PARTIAL: i32 = 7;

fn cluster() -> (TempDir, Process) {
    let data = tempfile::tempdir().unwrap();
    for (name, length) in [("a.csv", 4096), ("d/b.csv", 8192), ("d/c.txt", 100)] {
        put(data.path().join(name), &noise(length, 1));
    }
    let local = Process::local(&["--mount", &format!("/data={}", data.path().display())]);
    (data, local)
}

#[test]
fn find_applies_all_conditions() {
    let (_data, local) = cluster();
    local.run(&["cp", "--write-type", "must-cache", "/data/d/c.txt", "/data/new"]);
    let find = |flags: &[&str]| local.text(&[&["find", "/"], flags].concat());
    assert_eq!(find(&["--name", "?.csv"]), "/data/a.csv\n/data/d/b.csv\n");
    assert_eq!(find(&["--name", "*.csv", "--min-size", "8KiB"]), "/data/d/b.csv\n");
    assert_eq!(find(&["--type", "d"]), "/\n/data\n/data/d\n");
    assert_eq!(find(&["--unpersisted"]), "/data/new\n");
    assert_eq!(local.json(&["find", "/data", "--name", "c*"])["path"], "/data/d/c.txt");
    local.fails(NOT_FOUND, &["find", "/missing"]);
}

#[test]
fn du_and_df_count_files_and_cached_bytes() {
    let (data, local) = cluster();
    let expected = json!({ "path": "/data", "files": 3, "directories": 2, "bytes": 12_388, "cached_bytes": 8192 });
    // A file that has just been changed is not cached.
    poll("one cached file", || {
        local.run(&["cat", "/data/d/b.csv"]);
        let du = local.json(&["du", "--cached", "/data"]);
        let df = local.json(&["df"]);
        (du == expected && df["used_bytes"].as_u64() >= Some(8192)).then_some(()).ok_or(format!("{du} {df}"))
    });
    assert!(local.text(&["df"]).contains("mem   512 MiB"));

    std::os::unix::fs::symlink("nowhere", data.path().join("d/broken")).unwrap();
    let output = local.try_run(&["du", "/data"]);
    assert!(output.status.code() == Some(PARTIAL) && String::from_utf8_lossy(&output.stdout).contains("12 KiB"));
}
