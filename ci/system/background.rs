//! `citius local --background` and `citius stop`.

use crate::support::{citius, put};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::process::Output;

/// A home whose path is too long for the address of a socket. Dropping it stops its process.
struct Home(PathBuf);

impl Home {
    fn below(top: &Path) -> Self {
        Self(top.join("h".repeat(120)))
    }

    /// Returns only when no process has the command's output any more.
    fn run(&self, arguments: &[&str]) -> Output {
        citius().arg("--json").arg("--home").arg(&self.0).args(arguments).output().unwrap()
    }

    fn start(&self, flags: &[&str]) -> Output {
        self.run(&[&["local", "--background", "--listen=127.0.0.1:0", "--memory=128MiB", "--shards=1"], flags].concat())
    }
}

impl Drop for Home {
    fn drop(&mut self) {
        self.run(&["stop"]);
    }
}

fn result_of(output: &Output) -> Value {
    assert!(output.status.success(), "{output:?}");
    serde_json::from_slice(&output.stdout).unwrap()
}

fn error_of(output: &Output, code: i32) -> String {
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    serde_json::from_slice::<Value>(&output.stderr).unwrap()["error"]["message"].to_string()
}

#[test]
fn a_start_returns_when_ready_and_a_stop_when_all_is_stored() {
    let (top, data) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let home = Home::below(top.path());
    put(top.path().join("file"), b"content");
    let (source, mount) =
        (format!("file:{}/file", top.path().display()), format!("--mount=/data={}", data.path().display()));
    for (name, flag) in [("passing", "--ephemeral"), ("first", "--keep-memory=0"), ("second", "--keep-memory=0")] {
        // With this timeout, a signal would lose the file.
        let ready = result_of(&home.start(&[&mount, flag, "--stop-timeout=0"]));
        assert!(home.run(&["cp", "--write-type=must-cache", &source, &format!("/data/{name}")]).status.success());
        assert!(error_of(&home.start(&[]), 5).contains("is in use"));
        let log = std::fs::read_to_string(ready["log"].as_str().unwrap()).unwrap();
        assert!(log.contains("is ready") && !log.contains('#'), "{log}");
        assert_eq!(result_of(&home.run(&["stop"]))["pid"], ready["pid"]);
        assert_eq!(std::fs::read(data.path().join(name)).unwrap(), b"content");
        assert_eq!(home.0.exists(), flag != "--ephemeral");
        assert!(error_of(&home.run(&["stop"]), 5).contains("no `citius local` is running"));
    }
}

#[test]
fn a_failed_start_has_the_error_of_the_foreground() {
    let top = tempfile::tempdir().unwrap();
    let home = Home::below(top.path());
    assert!(error_of(&home.start(&["--metadata-cache=1KiB"]), 2).contains("too small"));
}

#[test]
fn a_stop_that_would_leave_a_change_behind_is_refused() {
    let top = tempfile::tempdir().unwrap();
    let (home, data) = (Home::below(top.path()), top.path().join("data"));
    put(data.join("old"), b"content");
    result_of(&home.start(&[&format!("--mount=/data={}", data.display()), "--keep-memory=0"]));
    assert!(home.run(&["cp", "--write-type=must-cache", "/data/old", "/data/new"]).status.success());
    std::fs::rename(&data, top.path().join("away")).unwrap();
    put(&data, b"no folder");
    let refused = home.run(&["stop", "--timeout=2s"]);
    let is_running = home.run(&["cluster"]).status.success();
    std::fs::remove_file(&data).unwrap();
    std::fs::rename(top.path().join("away"), &data).unwrap();
    assert!(is_running && String::from_utf8_lossy(&refused.stderr).contains("keeps running"), "{refused:?}");
    result_of(&home.run(&["stop"]));
    assert_eq!(std::fs::read(data.join("new")).unwrap(), b"content");
}
