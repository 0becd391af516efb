//! Tests that blocked operations report why they wait, obey their timeouts, and do not delay other operations.

use crate::bucket::Prefix;
use crate::http_api::Api;
use crate::outage::Proxy;
use crate::support::{Process, TIMEOUT, poll, put};
use citius_client::{Config, CreateOptions, Status, WaitObserver, WriteType};
use std::io::Write;
use std::time::Duration;
use tempfile::TempDir;

const MIB: usize = 1 << 20;

fn wait_for_warning(process: &Process, words: &str, is_expected: bool) {
    let client = process.client();
    poll("the warnings", || {
        let warnings = client.cluster().unwrap().warnings.concat();
        (warnings.contains(words) == is_expected).then_some(()).ok_or(warnings)
    });
}

/// Starts a cluster whose mount `/full` persists nothing, because a plain file occupies the name of its staging folder.
fn start_with_full_backlog() -> (Process, TempDir) {
    let folder = tempfile::tempdir().unwrap();
    put(folder.path().join(citius_understore::STAGING), b"");
    let local = Process::with_root(&[&format!("--mount=/full={}", folder.path().display()), "--backlog-limit=5B"]);
    crate::async_through::write(&local.client(), "/full/first", b"first");
    (local, folder)
}

#[test]
fn a_full_backlog_stops_only_the_writers_of_its_mount_and_tells_them_why() {
    let (local, _folder) = start_with_full_backlog();
    let copy = |from, to| ["cp", "--timeout=4s", "--write-type=async-through", from, to];
    let mut healthy = copy("file:/etc/passwd", "/healthy");
    healthy[1] = "--timeout=60s";
    local.run(&healthy);
    wait_for_warning(&local, "the backlog of /full is full", true);
    let said = local.fails(5, &copy("file:/etc/passwd", "/full/second"));
    assert!(said.starts_with("waiting: cannot write /full/second yet: the backlog of /full is full"), "{said}");
    let said = local.fails(5, &copy("/healthy", "/full/third"));
    assert!(said.starts_with("waiting: cannot write /full/third yet"), "a job tells it too: {said}");
}

#[test]
fn a_writer_without_memory_is_told_why_and_leaves_the_queue_at_its_time_limit() {
    let local = Process::start(&["local", "--listen=127.0.0.1:0", "--memory=64MiB", "--shards=2"]);
    let bucket = Prefix::new("slow-load");
    let source = tempfile::NamedTempFile::new().unwrap();
    bucket.put("block", vec![1; 64 * MIB]);
    bucket.mount_through(bucket.endpoint(), &local, "/slow", &["--option", "read_bytes_per_second=1048576"]);
    local.run(&["mkdir", "/d"]);
    // This load holds all memory for a minute.
    local.run(&["load", "--detach", "/slow/block"]);
    poll("the load has the memory", || {
        let used = local.client().cluster().unwrap().workers[0].counters.memory_used_bytes;
        if used == 64 * MIB as u64 { Ok(()) } else { Err(used.to_string()) }
    });
    put(source.path(), &vec![2; 30 * MIB]);
    let from = format!("file:{}", source.path().display());
    std::thread::scope(|scope| {
        let copy = scope.spawn(|| local.fails(5, &["cp", "--timeout=8s", &from, "/d/f"]));
        wait_for_warning(&local, "writers wait for memory on the worker at", true);
        let said = copy.join().unwrap();
        assert!(said.starts_with("waiting: the worker at") && said.contains("--memory (given up after"), "{said}");
    });
    wait_for_warning(&local, "writers wait for memory", false);
}

/// The path is locked by a rename, which keeps its locks for as long as its under-store does not answer.
#[test]
fn changes_and_readers_of_a_locked_path_are_told_why_they_wait() {
    let local = Process::local(&[]);
    let bucket = Prefix::new("locked");
    bucket.put_all((0..50).map(|i| (format!("from/{i}"), vec![1])));
    let proxy = Proxy::start(bucket.endpoint());
    bucket.mount_through(&format!("http://{}", proxy.address()), &local, "/data", &["--option", "retry_timeout=1s"]);
    proxy.close_after(30);
    local.fails(5, &["--timeout=5s", "mv", "/data/from", "/data/to"]);

    let on_wait = Some(WaitObserver::new(|reason, _| !reason.message().contains("waits for its under-store")));
    let client = local.client_with(Config { timeout: TIMEOUT, on_wait, ..Config::default() });
    let options = CreateOptions { write_type: WriteType::Through, ..CreateOptions::default() };
    let errors = [
        client.create("/data/from/new", options).unwrap_err(),
        client.stat("/data/to").unwrap_err(),
        client.list("/data/from").unwrap().next().unwrap().unwrap_err(),
    ];
    for error in errors {
        let said = error.to_string();
        assert!(said.contains("is locked by an operation") && said.contains("renaming /data/from"), "{said}");
        assert_eq!(error.status(), Status::Busy, "the observer has ended the call, and not its timeout");
    }
}

/// Regression: waiting uploads took all threads of the API for ten minutes, even after their senders had left.
#[test]
fn uploads_that_wait_leave_the_api_to_others() {
    let (local, _folder) = start_with_full_backlog();
    let api = Api::of(&local);
    let upload = |i| api.begin(&format!("PUT /content?write_type=async-through&path=/full/{i}"), 1);
    let mut uploads: Vec<_> = (0..70).map(upload).collect();
    uploads.iter_mut().for_each(|upload| upload.write_all(b"x").unwrap());
    let warnings = api.get("/status")["warnings"].to_string();
    assert!(warnings.contains("the backlog of /full is full"), "{warnings}");
    api.expect(200, "PUT /content?write_type=async-through&path=/healthy", &serde_json::json!("x"));
    for upload in &uploads {
        upload.set_nonblocking(true).unwrap();
        assert!(upload.peek(&mut [0]).is_err(), "the others were served while the uploads waited");
    }
}

/// The rename copies 192 objects, 8 at a time, each with 3 sequential requests of 250 ms. That takes 18 s, twice the
/// client's timeout.
#[test]
fn a_rename_outlasts_its_time_limit_while_the_store_makes_progress() {
    let prefix = Prefix::new("long-rename");
    prefix.put_all((0..192).map(|number| (format!("staged/{number}"), b"content".to_vec())));
    let proxy = Proxy::start(prefix.endpoint());
    let local = prefix.local_at(&format!("http://{}", proxy.address()));
    let client = local.client_with(Config { timeout: Duration::from_secs(9), ..Config::default() });
    proxy.delay_requests(Duration::from_millis(250));
    client.rename("/data/staged", "/data/final", false).unwrap();
    assert_eq!((prefix.entries("final").len(), prefix.entries("staged").len()), (192, 0));
}
