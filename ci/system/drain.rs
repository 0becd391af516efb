//! Workers that stop, die, drain or are removed while they hold files that are in no under-store.

use crate::async_through::{BLOCK_BYTES, LENGTH, Store, assert_reads, journal, options, write, write_as};
use crate::bucket::Prefix;
use crate::cluster::{worker, worker_with};
use crate::full_disk::get;
use crate::support::{Process, citius, noise, poll, put};
use citius_client::raw::wire::NameChange;
use citius_client::{Client, Config, Local, Persistence, WriteType};
use citius_testbed::servers::CountingProxy;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

fn journal_dir(worker: &Process) -> PathBuf {
    std::fs::read_dir(worker.home.join("journal")).unwrap().next().unwrap().unwrap().path()
}

fn id(worker: &Process) -> String {
    journal_dir(worker).file_name().unwrap().to_str().unwrap().to_owned()
}

/// Makes every write to a worker's on-disk journal fail, by renaming its folder away. If `is_broken` is false, renames
/// it back.
fn set_journal_broken(dir: &std::path::Path, is_broken: bool) {
    let away = dir.with_extension("away");
    if is_broken { std::fs::rename(dir, away) } else { std::fs::rename(away, dir) }.unwrap();
}

fn listed(master: &Process, id: &str) -> Option<serde_json::Value> {
    let lines = master.text(&["--json", "workers", "ls"]);
    lines.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap()).find(|worker| worker["id"] == id)
}

fn wait_for_state(master: &Process, id: &str, state: &str) {
    poll(state, || listed(master, id).filter(|worker| worker["state"] == state).map(drop).ok_or_else(String::new));
}

fn wait_for_warning(master: &Process, text: &str, is_expected: bool) {
    let client = master.client();
    poll(text, || {
        let warnings = client.cluster().unwrap().warnings.concat();
        (warnings.contains(text) == is_expected).then_some(()).ok_or(warnings)
    });
}

/// Starts a worker with a different host name. With copies on two hosts, a write is acknowledged without waiting for
/// the workers' on-disk journals.
fn worker_on_another_host(master: &Process, dir: &std::path::Path) -> Process {
    let script = dir.join("citius");
    let user = if rustix::process::geteuid().is_root() { "" } else { "--map-root-user" };
    let inner = "'hostname another && exec \"$0\" \"$@\"'";
    put(
        &script,
        format!("#!/bin/sh\nexec unshare {user} --uts sh -c {inner} {:?} \"$@\"\n", citius().get_program()).as_bytes(),
    );
    std::fs::set_permissions(&script, std::fs::Permissions::from_mode(0o700)).unwrap();
    worker_with(master, script.to_str(), &["--stop-timeout=1s"])
}

/// Regression: if writing a block to the journal failed after the file's close, it was never retried, and stopping the
/// worker lost the block.
#[test]
fn acknowledged_block_outside_the_journal_is_shown_retried_and_holds_up_the_stop() {
    let store = Store::refusing();
    let dir = tempfile::tempdir().unwrap();
    let master = store.master();
    let mut workers = [worker(&master), worker_on_another_host(&master, dir.path())];
    let client = master.client();
    // The last block is too long for a segment, so it has a file of its own.
    let bytes = noise(BLOCK_BYTES as usize + 300_000, 1);
    let mut writer = client.create("/data/f", options(WriteType::AsyncThrough)).unwrap();
    writer.append(&bytes).unwrap();
    // A FIFO in place of the block's file makes the append hang until the FIFO gets a reader, and then fail.
    let last_blocks = workers.each_ref().map(|worker| {
        let first = poll("the first block is journaled", || journal(worker).pop().ok_or_else(String::new));
        let last = format!("{}1", first.to_str().unwrap().strip_suffix('0').unwrap());
        assert!(Command::new("mkfifo").arg(&last).status().unwrap().success());
        PathBuf::from(last)
    });
    writer.close().unwrap();
    let ids = workers.each_ref().map(id);
    let dirs = workers.each_ref().map(journal_dir);
    poll("the unsynced bytes are shown", || {
        let metrics = get(&master, "/metrics");
        metrics.contains("\ncitius_backlog_unsynced_bytes 600000\n").then_some(()).ok_or(metrics)
    });
    assert_eq!(listed(&master, &ids[1]).unwrap()["unsynced_bytes"], 300_000);
    for (dir, fifo) in dirs.iter().zip(&last_blocks) {
        set_journal_broken(dir, true);
        std::fs::File::open(dir.with_extension("away").join(fifo.file_name().unwrap())).unwrap();
        std::fs::remove_file(dir.with_extension("away").join(fifo.file_name().unwrap())).unwrap();
    }
    wait_for_warning(&master, &format!("300000 acknowledged bytes are in no journal of worker {}", ids[1]), true);

    assert_eq!(workers[0].terminate(), Some(0), "the other worker has the block");
    workers[1].signal("TERM");
    poll("the last holder waits", || {
        workers[1].log().contains("not stopping yet").then_some(()).ok_or_else(String::new)
    });
    set_journal_broken(&dirs[1], false);
    assert_eq!(workers[1].terminate(), Some(0));
    assert!(workers[1].log().contains(r#"start the worker again: ["/data/f"]"#));
    workers[1].restart();
    store.accept();
    master.run(&["persist", "/data"]);
    store.assert_holds(&[("f", &bytes)]);
}

/// Regression: after a worker died, an unpersisted file was left with a single copy, without a warning.
#[test]
fn dead_copy_is_a_warning_until_it_is_replaced() {
    let store = Store::refusing();
    let master = store.master();
    let mut workers = vec![worker(&master), worker(&master)];
    let bytes = noise(LENGTH, 2);
    write(&master.client(), "/data/f", &bytes);
    let early = master.client_with(Config { local: Local::Never, ..Config::default() }).open("/data/f").unwrap();
    workers.remove(0).kill();
    wait_for_warning(&master, "1 of the pending files have only one copy", true);

    workers.push(worker(&master));
    wait_for_warning(&master, "only one copy", false);
    assert_eq!(workers[0].terminate(), Some(0));
    let mut read = vec![0; LENGTH];
    early.read_exact_at(&mut read, 0).unwrap();
    assert!(read == bytes, "a reader follows the copies");
    store.accept();
    master.run(&["persist", "/data"]);
    store.assert_holds(&[("f", &bytes)]);
}

#[test]
fn restarted_worker_replaces_its_damaged_and_missing_blocks() {
    let store = Store::refusing();
    let master = store.master();
    let mut workers = [worker(&master), worker(&master)];
    let bytes = noise(LENGTH, 3);
    write(&master.client(), "/data/f", &bytes);
    workers[0].kill();
    let blocks = journal(&workers[0]);
    put(&blocks[0], b"torn");
    std::fs::remove_file(&blocks[1]).unwrap();
    workers[0].restart();

    master.run(&["workers", "drain", &id(&workers[1])]);
    assert_reads(&master, "/data/f", &bytes);
}

#[test]
fn drain_moves_all_files_and_waits_for_open_ones() {
    let store = Store::refusing();
    let master = store.master();
    let mut first = worker(&master);
    let client = master.client();
    let bytes = noise(LENGTH, 4);
    let drained = id(&first);
    write(&client, "/data/pending", &bytes);
    write_as(WriteType::MustCache, &client, "/data/memory", &bytes).unwrap();
    let early = master.client_with(Config { local: Local::Never, ..Config::default() }).open("/data/memory").unwrap();
    let mut open = client.create("/data/open", options(WriteType::MustCache)).unwrap();
    let _second = worker(&master);
    assert!(master.fails(1, &["workers", "rm", &drained]).contains("citius workers drain"));

    std::thread::scope(|scope| {
        scope.spawn(|| master.run(&["workers", "drain", &drained]));
        wait_for_state(&master, &drained, "draining");
        poll("the closed files have moved", || match listed(&master, &drained).unwrap() {
            status if status["only_here_files"] == 0 => Ok(()),
            status => Err(status.to_string()),
        });
        open.append(&bytes).unwrap();
        open.close().unwrap();
    });
    assert_eq!((first.terminate(), listed(&master, &drained)), (Some(0), None));
    let mut read = vec![0; LENGTH];
    early.read_exact_at(&mut read, 0).unwrap();
    assert!(read == bytes, "a reader follows the copies");
    store.accept();
    master.run(&["persist", "/data"]);
    store.assert_holds(&[("pending", &bytes), ("memory", &bytes), ("open", &bytes)]);
}

/// Regression: on SIGTERM, workers silently dropped their must-cache files, which exist only in memory.
#[test]
fn workers_that_stop_together_keep_their_must_cache_files() {
    for store in [Store::accepting(), Store::refusing()] {
        let master = store.master();
        let mut workers = [worker(&master), worker(&master)];
        let bytes = noise(LENGTH, 5);
        write_as(WriteType::MustCache, &master.client(), "/data/f", &bytes).unwrap();
        workers.iter().for_each(|worker| worker.signal("TERM"));
        workers.iter_mut().for_each(|worker| assert_eq!(worker.terminate(), Some(0)));
        workers.iter_mut().for_each(Process::restart);
        assert_reads(&master, "/data/f", &bytes);
    }
}

#[test]
fn stop_names_the_files_that_it_cannot_save() {
    for (flag, expected) in [("--stop-timeout=2s", r#"lost: ["/data/f"]"#), ("--stop-timeout=0", r#"["f in mount"#)] {
        let store = Store::refusing();
        let mut local = Process::local(&[&store.mount(), flag]);
        write_as(WriteType::MustCache, &local.client(), "/data/f", b"content").unwrap();
        set_journal_broken(&journal_dir(&local), true);
        assert_eq!(local.terminate(), Some(6), "{flag}");
        assert!(local.log().contains(expected), "{flag}");
    }
}

#[test]
fn a_worker_without_a_master_names_the_files_that_end_with_it() {
    let store = Store::refusing();
    let mut master = store.master();
    let mut worker = worker_with(&master, None, &["--stop-timeout=0"]);
    write_as(WriteType::MustCache, &master.client(), "/data/f", b"content").unwrap();
    master.kill();
    assert_eq!(worker.terminate(), Some(6));
    assert!(worker.log().contains(r#"["f in mount"#));
}

#[test]
fn a_stop_fails_until_the_store_has_every_file() {
    for command in [&["local", "--listen=127.0.0.1:0", "--shards=1"][..], &["playground"]] {
        let store = Store::refusing();
        let mut cluster = Process::start(&[command, &["--memory=256MiB", &store.mount()]].concat());
        write(&cluster.client(), "/data/f", b"content");
        assert_eq!(cluster.terminate(), Some(5), "{}", cluster.log());
        store.accept();
        cluster.restart();
        cluster.run(&["persist", "/data"]);
        assert_eq!(cluster.terminate(), Some(0), "{}", cluster.log());
        store.assert_holds(&[("f", b"content")]);
    }
}

#[test]
fn files_of_a_removed_worker_are_lost_instead_of_pending() {
    let store = Store::refusing();
    let master = store.master();
    let mut gone = worker(&master);
    let client = master.client();
    write(&client, "/data/f", b"content");
    assert_eq!(gone.terminate(), Some(0));
    let _other = worker(&master);
    store.accept();
    wait_for_warning(&master, "only on workers that are down", true);
    assert_eq!(client.stat("/data/f").unwrap().persistence, Persistence::Pending);
    assert!(master.fails(5, &["workers", "drain", &id(&gone)]).contains("not running"));
    master.fails(3, &["workers", "rm", "nobody"]);

    assert_eq!(master.json(&["workers", "rm", &id(&gone)])["only_here_paths"][0], "/data/f");
    assert_eq!(client.stat("/data/f").unwrap().persistence, Persistence::Lost);
    master.fails(6, &["cat", "/data/f"]);
    master.fails(6, &["persist", "/data"]);
    assert!(!master.text(&["workers", "ls"]).contains(&id(&gone)));
}

#[test]
fn a_stop_fails_if_the_bucket_lacks_a_mkdir_or_a_mode() {
    let bucket = Prefix::new("drain/unstored");
    bucket.put("f", b"content".to_vec());
    let upstream = bucket.endpoint().strip_prefix("http://").unwrap();
    let proxy = CountingProxy::start_with_policy(upstream, |request| !request.method.is_safe()).unwrap();
    let mkdir = |client: &Client| {
        client.batch(vec![NameChange::Mkdir("/data/d".into(), None).with(WriteType::AsyncThrough)]).remove(0).map(drop)
    };
    let chmod = |client: &Client| client.set_attributes("/data/f", crate::users::mode(0o755)).map(drop);
    for change in [mkdir, chmod] {
        let mut local = Process::local(&["--stop-timeout=1s"]);
        bucket.mount_through(&proxy.endpoint(), &local, "/data", &[]);
        change(&local.client()).unwrap();
        assert_eq!(local.terminate(), Some(5), "{}", local.log());
    }
}
