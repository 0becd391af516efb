//! A full disk under the master's log: users cannot cause it, and the master reports it and recovers.

use crate::support::{MEMORY, Process, poll};
use citius_client::{Client, CreateOptions, Error, Status, WriteType};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The environment variable that passes the path of the small disk to the test's child process.
const DISK_VARIABLE: &str = "SMALL_DISK_OF_TEST";
const LOCAL: [&str; 5] = ["local", "--listen=127.0.0.1:0", "--shards=1", "--memory", MEMORY];
const MASTER: [&str; 2] = ["master", "--listen=127.0.0.1:0"];

/// Simulates a full disk for a running process, by limiting the size of the files that it may write.
pub(crate) fn limit_files(process: &Process, bytes: &str) {
    let limit = format!("--fsize={bytes}:");
    let status = Command::new("prlimit").args(["--pid", &process.id().to_string(), &limit]).status().unwrap();
    assert!(status.success());
}

/// Sends an HTTP request to the master, and returns the response with its headers.
pub(crate) fn get(process: &Process, path: &str) -> String {
    let address = process.json(&["cluster"])["endpoints"]["http"].as_str().unwrap().to_owned();
    let token = std::fs::read_to_string(process.home.join("token")).unwrap();
    let mut stream = TcpStream::connect(address).unwrap();
    let bearer = if path == "/healthz" { String::new() } else { format!("Authorization: Bearer {}\r\n", token.trim()) };
    write!(stream, "GET {path} HTTP/1.1\r\nHost: localhost\r\n{bearer}Connection: close\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

/// Regression: when the master could not write its Raft log, it reported no error. Clients retried until their timeout,
/// and `/healthz` reported ok.
#[test]
fn full_disk_is_reported_immediately_and_everywhere() {
    let mut local = Process::local_limited();
    local.run(&["mkdir", "/before"]);
    assert!(get(&local, "/healthz").starts_with("HTTP/1.1 200 "));
    assert!(get(&local, "/metrics").contains("\ncitius_master_log_stopped 0\n"));

    limit_files(&local, "1");
    for arguments in [["mkdir", "/after"], ["mkdir", "/after"], ["ls", "/"], ["stat", "/before"], ["rm", "/before"]] {
        let said = local.fails(5, &arguments);
        assert!(said.contains("File too large") && said.contains("restart the master"), "{arguments:?}: {said}");
        assert!(!said.contains("given up"), "the client retried: {said}");
    }
    let shown = local.text(&["cluster"]);
    assert!(shown.contains("warning: the log in ") && shown.contains("Free space"), "{shown}");
    let health = get(&local, "/healthz");
    assert!(health.starts_with("HTTP/1.1 503 ") && health.contains("File too large"), "{health}");
    assert!(!health.contains(local.home.to_str().unwrap()), "{health}");
    let metrics = get(&local, "/metrics");
    assert!(metrics.contains("\ncitius_master_log_stopped 1\n") && metrics.contains("\ncitius_master_up 0\n"));

    // The master resumes on its own only after ENOSPC or EDQUOT. The file size limit causes another error, so the
    // master keeps failing until it is restarted.
    limit_files(&local, "unlimited");
    local.fails(5, &["mkdir", "/after"]);
    assert_eq!(local.terminate(), Some(0));
    local.restart();
    assert!(local.text(&["ls", "/"]).contains("before"));
    local.run(&["mkdir", "/more"]);
    assert!(get(&local, "/healthz").starts_with("HTTP/1.1 200 "));
}

/// Runs the current test again in a mount namespace of its own, where it gets a file system of 128 MiB.
fn on_small_disk(test: impl FnOnce(&Path)) {
    if let Some(disk) = std::env::var_os(DISK_VARIABLE) {
        return test(Path::new(&disk));
    }
    let disk = tempfile::tempdir().unwrap();
    let script = "mount -t tmpfs -o size=128m,nr_inodes=512,mode=700 none \"$0\" && exec \"$@\"";
    let output = Command::new("unshare")
        .args((!rustix::process::geteuid().is_root()).then_some("--map-root-user"))
        .args(["--mount", "sh", "-c", script])
        .args([disk.path(), &std::env::current_exe().unwrap()])
        .args(["--exact", std::thread::current().name().unwrap()])
        .env(DISK_VARIABLE, disk.path())
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && said.contains(" 1 passed"), "{said}");
}

/// Fills a disk as another program would, and returns the path of the filler file.
fn fill(disk: &Path) -> PathBuf {
    let filler = disk.join("filler");
    std::io::copy(&mut std::io::repeat(0), &mut std::fs::File::create(&filler).unwrap()).unwrap_err();
    filler
}

fn write(client: &Client, path: &str, bytes: &[u8], write_type: WriteType) -> Result<(), Error> {
    client.write_file(path, bytes, CreateOptions { write_type, ..CreateOptions::default() }).map(drop)
}

/// Repeats a call with new paths until it is refused to protect the disk space reserved for the master's log.
fn exhaust(prefix: &str, call: impl Fn(&str) -> Result<(), Error>) {
    let error = (0..1000).find_map(|number| call(&format!("{prefix}-{number}")).err()).unwrap();
    assert!(error.status() == Status::NoSpace && error.to_string().contains("reserved for the log"), "{error}");
}

/// Checks that the reserve of 64 MiB and 64 inodes is free, except for the little that the log itself has taken.
fn assert_reserve_is_free(disk: &Path) {
    let space = rustix::fs::statvfs(disk).unwrap();
    let free_mib = (space.f_bavail * space.f_frsize) >> 20;
    assert!(free_mib >= 62 && space.f_favail >= 60, "{free_mib} MiB and {} inodes are free", space.f_favail);
}

/// Regression: any user could fill the disk that holds the master's log, because by default the under-store of the root
/// mount is on the same disk.
#[test]
fn files_of_users_leave_room_for_the_log() {
    on_small_disk(|disk| {
        let local = Process::start_at(disk.join("home"), &LOCAL);
        let client = local.client();
        client.mkdir("/d", false).unwrap();
        for length in [8 << 20, 200 << 10] {
            exhaust(&format!("/d/{length}"), |path| write(&client, path, &vec![1; length], WriteType::CacheThrough));
        }
        assert!(!local.try_run(&["cp", "/d/8388608-0", "/d/copy"]).status.success());
        assert_reserve_is_free(disk);
        local.run(&["rm", "-r", "/d"]);

        exhaust("/empty", |path| write(&client, path, &[], WriteType::CacheThrough));
        exhaust("/directory", |path| client.mkdir(path, false));
        assert_reserve_is_free(disk);
    });
}

#[test]
fn the_tier_and_the_journal_of_another_process_leave_room_for_the_log() {
    on_small_disk(|disk| {
        let lake = tempfile::tempdir().unwrap();
        let master = Process::start_at(disk.join("master"), &MASTER);
        let address = format!("--master={}", master.endpoint());
        let token = format!("--token-file={}", master.home.join("token").display());
        let tier = format!("--tier=ssd={}:1GiB", disk.display());
        let flags = ["worker", "--data-listen=127.0.0.1:0", "--shards=1", "--memory=128MiB", &address, &token, &tier];
        let worker = Process::start_at(disk.join("worker"), &flags);
        master.run(&["mount", "add", "/lake", lake.path().to_str().unwrap()]);
        let client = master.client();
        let mut paths = (0..).map(|number| format!("/lake/{number}"));
        poll("the tier is full", || {
            write(&client, &paths.next().unwrap(), &vec![1; 8 << 20], WriteType::CacheThrough).unwrap();
            worker.log().contains("the file system is full").then_some(()).ok_or(worker.log())
        });
        assert_reserve_is_free(disk);
        let error = write(&client, "/lake/journaled", &vec![1; 64 << 20], WriteType::AsyncThrough).unwrap_err();
        assert!(error.status() == Status::NoSpace && error.to_string().contains("reserved for the log"), "{error}");
    });
}

/// A long path, so that a few changes use up the space that the log has preallocated.
fn long_path(number: usize) -> String {
    format!("/{number:0250}")
}

#[test]
fn a_master_goes_on_by_itself_when_its_disk_has_room_again() {
    on_small_disk(|disk| {
        let local = Process::start_at(disk.join("home"), &LOCAL);
        let client = local.client();
        // This file is in no under-store, so it survives only if the master's log and the worker's memory do.
        write(&client, &long_path(0), b"unpersisted", WriteType::MustCache).unwrap();
        let mut number = 0;
        for _ in 0..2 {
            let filler = fill(disk);
            while client.rename(&long_path(number), &long_path(number + 1), false).is_ok() {
                number += 1;
            }
            assert!(local.fails(5, &["ls", "/"]).contains("No space left"));

            std::fs::remove_file(filler).unwrap();
            poll("the master goes on", || client.mkdir("/d", true).map_err(|error| error.to_string()));
            // The rename that failed may have taken effect.
            number += usize::from(client.stat(&long_path(number + 1)).is_ok());
            assert_eq!(client.read_file(&long_path(number)).unwrap(), b"unpersisted");
            write(&client, &format!("/d/{number}"), b"new", WriteType::CacheThrough).unwrap();
            assert!(get(&local, "/healthz").starts_with("HTTP/1.1 200 "));
        }
    });
}

#[test]
fn a_follower_votes_again_when_its_disk_has_room_again() {
    on_small_disk(|disk| {
        let first = Process::start(&MASTER);
        let join = format!("--join={}", first.endpoint());
        let token = format!("--token-file={}", first.home.join("token").display());
        let flags = [&MASTER[..], &[&join, &token]].concat();
        let mut second = Process::start(&flags);
        let full = Process::start_at(disk.join("home"), &flags);
        let filler = fill(disk);
        let client = first.client();
        client.mkdir(&long_path(0), false).unwrap();
        for number in (0..).take_while(|_| !full.log().contains("the replicated log stops")) {
            client.rename(&long_path(number), &long_path(number + 1), false).unwrap();
        }
        std::fs::remove_file(filler).unwrap();
        second.kill();
        first.run(&["--timeout=60s", "user", "add", "ada"]);
    });
}
