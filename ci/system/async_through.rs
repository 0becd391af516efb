//! `async-through` and `citius persist`: what close promises, and what happens until a file is in its under-store.

use crate::bucket::Prefix;
use crate::cluster::worker;
use crate::full_disk::{get, limit_files};
use crate::support::{Process, files_below, noise, poll, put, random};
use citius_client::{Client, Config, CreateOptions, Error, Local, Operation, Outcome, Persistence, Status, WriteType};
use citius_testbed::servers::Ports;
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;
use std::time::Duration;

/// Small blocks, so that a file is spread over all shards and workers.
pub(crate) const BLOCK_BYTES: u32 = 2 << 20;
pub(crate) const LENGTH: usize = 7 * (BLOCK_BYTES as usize) + 12_345;

/// A folder to mount at /data, which can refuse new files while it still answers everything else.
pub(crate) struct Store(tempfile::TempDir);

impl Store {
    pub(crate) fn accepting() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    /// Returns a store that refuses new files, because a plain file occupies the name of its staging folder.
    pub(crate) fn refusing() -> Self {
        let store = Self::accepting();
        put(store.path(citius_understore::STAGING), b"");
        store
    }

    pub(crate) fn accept(&self) {
        std::fs::remove_file(self.path(citius_understore::STAGING)).unwrap();
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    pub(crate) fn mount(&self) -> String {
        format!("--mount=/data={}", self.0.path().display())
    }

    pub(crate) fn master(&self) -> Process {
        Process::start(&["master", "--listen", "127.0.0.1:0", &self.mount()])
    }

    /// Checks that the folder has exactly these files, once temporary ones are gone.
    pub(crate) fn assert_holds(&self, expected: &[(&str, &[u8])]) {
        for (name, bytes) in expected {
            assert!(std::fs::read(self.path(name)).is_ok_and(|stored| stored == *bytes), "{name} in the under-store");
        }
        poll("the under-store has no other files", || match files_below(self.0.path()) {
            files if files.len() == expected.len() => Ok(()),
            files => Err(format!("{files:?}")),
        });
    }
}

pub(crate) fn options(write_type: WriteType) -> CreateOptions {
    CreateOptions { write_type, block_bytes: BLOCK_BYTES, overwrite: true, parents: true }
}

pub(crate) fn write_as(write_type: WriteType, client: &Client, path: &str, bytes: &[u8]) -> Result<(), Error> {
    let mut writer = client.create(path, options(write_type))?;
    writer.append(bytes)?;
    writer.close().map(drop)
}

pub(crate) fn write(client: &Client, path: &str, bytes: &[u8]) {
    write_as(WriteType::AsyncThrough, client, path, bytes).unwrap();
}

/// Reads a file through mapped memory and over TCP.
pub(crate) fn assert_reads(cluster: &Process, path: &str, bytes: &[u8]) {
    for local in [Local::Auto, Local::Never] {
        let read = cluster.client_with(Config { local, ..Config::default() }).read_files(&[path]).remove(0);
        assert!(read.unwrap() == bytes, "{path} read as {local:?}");
    }
}

/// The files of a worker's journal that hold blocks. The open segment stays when it has only holes and zeros.
pub(crate) fn journal(worker: &Process) -> Vec<PathBuf> {
    let is_blank = |path: &PathBuf| {
        path.extension().is_some_and(|extension| extension == "segment")
            && std::fs::read(path).ok().is_none_or(|bytes| bytes == vec![0; bytes.len()])
    };
    files_below(&worker.home.join("journal")).into_iter().filter(|path| !is_blank(path)).collect()
}

pub(crate) fn wait_for_empty_journal(worker: &Process) {
    poll("the journal is empty", || journal(worker).first().map_or(Ok(()), |left| Err(format!("{left:?}"))));
}

pub(crate) fn wait_for_failure(client: &Client) -> String {
    poll("an attempt fails", || client.cluster().unwrap().backlog.failure.ok_or_else(String::new)).message
}

#[test]
fn backlog_is_reported_retried_and_persisted_unasked() {
    let store = Store::refusing();
    let source = Store::accepting();
    let local = Process::local(&[&store.mount()]);
    let bytes = noise(LENGTH, 1);
    let files: [(&str, &[u8]); 3] = [("d/large", &bytes), ("d/e/small", b"small"), ("d/empty", b"")];
    files.iter().for_each(|(name, bytes)| put(source.path(name), bytes));
    local.run(&["cp", "-r", "--write-type=async-through", &format!("file:{}", source.path("d").display()), "/data/d"]);

    assert!(local.text(&["ls", "-l", "/data/d"]).contains("pending"));
    assert_eq!(local.json(&["stat", "/data/d/large"])["pending"], true);
    assert!(wait_for_failure(&local.client()).contains("cannot persist /data/d/"));
    let shown = local.text(&["cluster"]);
    assert!(shown.contains("backlog 3 files") && shown.contains("last error: cannot persist"), "{shown}");
    assert!(local.json(&["cluster"])["backlog"]["oldest_age_ms"].as_u64().unwrap() > 0);
    assert!(get(&local, "/metrics").contains(&format!("\ncitius_backlog_bytes {}\n", LENGTH + 5)));
    assert!(local.fails(1, &["mount", "rm", "/data"]).contains("`citius persist /data`"));
    assert!(local.fails(1, &["persist", "--timeout=2s", "/data"]).contains("keeps trying"));
    local.run(&["free", "/data/d/large"]);
    assert_reads(&local, "/data/d/large", &bytes);

    store.accept();
    wait_for_empty_journal(&local);
    poll("the mount can be removed", || local.client().mount_remove("/data").map_err(|error| error.to_string()));
    store.assert_holds(&files);
}

#[test]
fn file_larger_than_memory_survives_a_kill_of_everything() {
    let store = Store::refusing();
    let flags = ["--listen", "127.0.0.1:0", "--memory", "32MiB", "--shards", "1", &store.mount()];
    let mut local = Process::start(&[&["local"], &flags[..]].concat());
    let client = local.client();
    let bytes = noise(5 * LENGTH, 2);
    write(&client, "/data/deleted", b"deleted");
    let mut unfinished = client.create("/data/unfinished", options(WriteType::AsyncThrough)).unwrap();
    unfinished.append(&bytes[..LENGTH]).unwrap();
    write(&client, "/data/f", &bytes);
    client.delete("/data/deleted", false).unwrap();
    local.kill();

    local.set_flag("--shards", "2");
    local.restart();
    assert_eq!(local.client().stat("/data/f").unwrap().persistence, Persistence::Pending);
    assert_reads(&local, "/data/f", &bytes);
    store.accept();
    local.run(&["persist", "/"]);
    store.assert_holds(&[("f", &bytes)]);
    wait_for_empty_journal(&local);
}

#[test]
fn survivors_serve_and_persist_after_a_worker_dies_with_its_disk() {
    let store = Store::refusing();
    let master = store.master();
    let mut workers = vec![worker(&master), worker(&master), worker(&master)];
    let bytes = noise(3 * LENGTH, 3);
    write(&master.client(), "/data/f", &bytes);
    let early = master.client_with(Config { local: Local::Never, ..Config::default() }).open("/data/f").unwrap();
    assert_eq!(early.resident().unwrap().len(), 2 * bytes.len().div_ceil(BLOCK_BYTES as usize));

    workers.remove(0).kill();
    let mut read = vec![0; bytes.len()];
    early.read_exact_at(&mut read, 0).unwrap();
    assert!(read == bytes);
    store.accept();
    master.run(&["persist", "/data/f"]);
    store.assert_holds(&[("f", &bytes)]);
    workers.iter().for_each(wait_for_empty_journal);
}

#[test]
fn backlog_waits_for_stopped_workers_and_a_killed_master() {
    let store = Store::refusing();
    let ports = Ports::<1>::take().unwrap();
    let listen = format!("--listen=127.0.0.1:{}", ports[0]);
    let mut master = Process::start(&["master", &listen, "--http-listen=127.0.0.1:0", &store.mount()]);
    let mut workers = [worker(&master), worker(&master)];
    let bytes = noise(LENGTH, 4);
    write(&master.client(), "/data/f", &bytes);
    workers.iter_mut().for_each(|worker| assert_eq!(worker.terminate(), Some(0)));
    master.kill();
    master.restart();

    let _newcomer = worker(&master);
    assert!(master.fails(5, &["cat", "--timeout=2s", "/data/f"]).contains("which is not running"));
    workers[1].restart();
    assert_reads(&master, "/data/f", &bytes);
    store.accept();
    master.run(&["persist", "/data"]);
    store.assert_holds(&[("f", &bytes)]);
    workers[0].restart();
    workers.iter().for_each(wait_for_empty_journal);
}

#[test]
fn only_last_names_and_versions_reach_the_under_store() {
    let store = Store::refusing();
    ["deleted", "replaced"].iter().for_each(|name| put(store.path(name), b"old"));
    let mut local = Process::local(&[&store.mount()]);
    let client = local.client();
    for name in ["deleted", "moved", "target", "dir/f", "gone/f", "replaced", "orphan/f"] {
        write(&client, &format!("/data/{name}"), name.as_bytes());
    }
    client.delete("/data/deleted", false).unwrap();
    client.delete("/data/gone", true).unwrap();
    client.rename("/data/moved", "/data/target", true).unwrap();
    client.rename("/data/dir", "/data/new", false).unwrap();
    write(&client, "/data/replaced", b"second");
    std::fs::remove_dir(store.path("orphan")).unwrap();
    local.kill();

    store.accept();
    local.restart();
    local.run(&["persist", "/data"]);
    store.assert_holds(&[
        ("target", b"moved"),
        ("new/f", b"dir/f"),
        ("replaced", b"second"),
        ("orphan/f", b"orphan/f"),
    ]);
    assert!(!store.path("gone").exists() && !store.path("dir").exists());
}

/// Changes the files of a directory at random until `is_done`. No change may fail. Returns what must be there.
fn change_at_random(client: &Client, mut seed: u64, is_done: impl Fn() -> bool) -> Vec<(String, Vec<u8>)> {
    let mut dir = format!("/data/{seed}");
    let mut files = BTreeMap::new();
    client.mkdir(&dir, false).unwrap();
    while !is_done() {
        let one = random(&mut seed) % 6;
        let other = random(&mut seed) % 6;
        let path = format!("{dir}/{one}");
        let bytes = noise((random(&mut seed) % 100_000) as usize, seed);
        match (random(&mut seed) % 10, files.contains_key(&one)) {
            (0, true) => {
                client.delete(&path, false).unwrap();
                files.remove(&one);
            }
            (1, true) if one != other => {
                client.rename(&path, &format!("{dir}/{other}"), true).unwrap();
                let moved = files.remove(&one).unwrap();
                files.insert(other, moved);
            }
            (2, _) => client.rename(&std::mem::replace(&mut dir, format!("/data/{seed}")), &dir, false).unwrap(),
            (3, true) => assert!(client.read_files(&[&path]).remove(0).unwrap() == files[&one], "{path}"),
            (kind, _) => {
                let write_type = if kind == 4 { WriteType::CacheThrough } else { WriteType::AsyncThrough };
                write_as(write_type, client, &path, &bytes).unwrap();
                files.insert(one, bytes);
            }
        }
        let listed = client.list(&dir).unwrap().map(|entry| entry.unwrap().path);
        assert_eq!(listed.collect::<Vec<_>>(), files.keys().map(u64::to_string).collect::<Vec<_>>());
    }
    files.into_iter().map(|(name, bytes)| (format!("{}/{name}", &dir["/data/".len()..]), bytes)).collect()
}

#[test]
fn changes_that_race_with_persisting_match_a_model() {
    let store = Store::accepting();
    let local = Process::local(&[&store.mount()]);
    let client = &local.client();
    let start = std::time::Instant::now();
    let expected = std::thread::scope(|scope| {
        let is_done = move || start.elapsed() > Duration::from_secs(5);
        let threads = [1, 2, 3, 4].map(|seed| scope.spawn(move || change_at_random(client, seed, is_done)));
        threads.map(|thread| thread.join().unwrap()).concat()
    });
    client.persist("/data").unwrap();
    store.assert_holds(&expected.iter().map(|(name, bytes)| (&name[..], &bytes[..])).collect::<Vec<_>>());
    wait_for_empty_journal(&local);
}

/// A listing reads the names of unpersisted files in chunks. It must not miss a file that moves to the under-store
/// between two chunks.
#[test]
fn long_listings_miss_no_file_while_it_is_persisted() {
    const FILES: usize = 1500;
    let local = Process::local(&[]);
    let client = local.client();
    let write_type = WriteType::MustCache;
    let paths = (0..FILES).map(|i| format!("/d/{i:04}"));
    let create = |path| Operation::Create {
        path,
        overwrite: false,
        parents: true,
        write_type,
        block_bytes: 0,
        terms: None,
        claiming: Default::default(),
    };
    let complete = |created| match created {
        Ok(Outcome::Created(created)) => {
            Operation::Complete { file: created.file, length: 0, attributes: None, after: None }
        }
        other => panic!("{other:?}"),
    };
    client.batch(client.batch(paths.map(create).collect()).into_iter().map(complete).collect());
    std::thread::scope(|scope| {
        let persisting = scope.spawn(|| client.persist("/d").unwrap());
        while !persisting.is_finished() {
            assert_eq!(client.list("/d").unwrap().map(Result::unwrap).count(), FILES);
        }
    });
}

#[test]
fn open_readers_and_writers_go_on_after_a_file_is_persisted() {
    for write_type in [WriteType::AsyncThrough, WriteType::MustCache] {
        let store = Store::refusing();
        let master = store.master();
        let workers = [worker(&master), worker(&master)];
        let client = master.client();
        let bytes = noise(LENGTH, 5);
        write_as(write_type, &client, "/data/d/e/f", &bytes).unwrap();
        write_as(WriteType::MustCache, &client, "/data/beside", b"stays in memory").unwrap();
        let readers = [Local::Auto, Local::Never].map(|local| {
            let file = master.client_with(Config { local, ..Config::default() }).open("/data/d/e/f").unwrap();
            file.read_exact_at(&mut [0], 0).unwrap();
            file
        });
        let mut writer = client.create("/data/d/e/f", options(WriteType::CacheThrough)).unwrap();

        store.accept();
        assert!(master.fails(7, &["persist", "/data/d", "/data/missing"]).contains("no such file"));
        store.assert_holds(&[("d/e/f", &bytes)]);
        workers.iter().for_each(wait_for_empty_journal);
        for file in readers {
            let mut read = vec![0; LENGTH];
            file.read_exact_at(&mut read, 0).unwrap();
            assert!(read == bytes);
        }
        writer.append(b"next").unwrap();
        writer.close().unwrap();
        store.assert_holds(&[("d/e/f", b"next")]);
    }
}

#[test]
fn writers_wait_while_the_backlog_is_full() {
    let store = Store::refusing();
    let journal = tempfile::tempdir().unwrap();
    let local = Process::local(&[&store.mount(), "--backlog-limit=5B", "--journal", journal.path().to_str().unwrap()]);
    let client = local.client();
    write(&client, "/data/first", b"first");
    assert!(files_below(journal.path()).iter().any(|path| path.metadata().unwrap().len() > 0));
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| write(&client, "/data/second", b"second"));
        let timeout = Duration::from_secs(2);
        let impatient = local.client_with(Config { timeout, transfer_timeout: timeout, ..Config::default() });
        let error = write_as(WriteType::AsyncThrough, &impatient, "/data/third", b"").unwrap_err();
        assert!(error.status() == Status::Busy && error.to_string().contains("--backlog-limit"), "{error}");
        assert!(!waiting.is_finished());
        store.accept();
    });
    client.persist("/data").unwrap();
    store.assert_holds(&[("first", b"first"), ("second", b"second")]);
}

#[test]
fn full_journal_fails_the_write_and_leaves_nothing() {
    let local = Process::local_limited();
    let client = local.client();
    let bytes = noise(20 << 20, 6);
    // This file size limit leaves room for the block's data, in memory and in the journal. It is too small for the data
    // plus the checksums that the journal adds.
    limit_files(&local, &bytes.len().to_string());
    let one_block = CreateOptions { block_bytes: bytes.len() as u32, ..options(WriteType::AsyncThrough) };
    let mut writer = client.create("/f", one_block).unwrap();
    let error = writer.append(&bytes).and_then(|()| writer.close()).unwrap_err();
    assert!(error.status() == Status::NoSpace && error.to_string().contains("cannot write to the journal"), "{error}");
    assert_eq!(client.stat("/f").unwrap_err().status(), Status::NotFound);
    wait_for_empty_journal(&local);

    limit_files(&local, "unlimited");
    write(&client, "/f", &bytes);
    assert_reads(&local, "/f", &bytes);
}

#[test]
fn damaged_journal_is_reported_and_never_persisted() {
    let store = Store::refusing();
    let mut local = Process::local(&[&store.mount()]);
    write(&local.client(), "/data/damaged", b"content");
    let segment = journal(&local).remove(0);
    write(&local.client(), "/data/good", b"good");
    local.kill();
    let mut bytes = std::fs::read(&segment).unwrap();
    let content = bytes.windows(7).position(|window| window == b"content").unwrap();
    bytes[content + 3] ^= 1;
    put(&segment, &bytes);

    store.accept();
    local.restart();
    local.fails(6, &["cat", "/data/damaged"]);
    assert!(local.fails(6, &["persist", "/data"]).contains("does not match its checksum"));
    assert_eq!(local.client().stat("/data/damaged").unwrap().persistence, Persistence::Lost);
    local.run(&["rm", "/data/damaged"]);
    store.assert_holds(&[("good", b"good")]);
    wait_for_empty_journal(&local);
}

#[test]
fn ephemeral_cluster_persists_its_backlog_before_it_exits() {
    let store = Store::accepting();
    let mut local = Process::local(&[&store.mount(), "--ephemeral"]);
    write(&local.client(), "/data/f", b"content");
    assert_eq!(local.terminate(), Some(0));
    store.assert_holds(&[("f", b"content")]);
}

/// The bucket's metadata is cached, and has said that nothing is at these paths.
#[test]
fn files_become_plain_objects_and_stay_cached() {
    let prefix = Prefix::new("async/plain");
    let local = prefix.local();
    let client = local.client();
    let bytes = noise(5 * LENGTH, 7);
    let mut writer =
        client.create("/data/f", CreateOptions { block_bytes: 0, ..options(WriteType::AsyncThrough) }).unwrap();
    writer.append(&bytes).unwrap();
    writer.close().unwrap();
    write(&client, "/data/temporary/small", b"small");
    client.rename("/data/temporary", "/data/final", false).unwrap();
    while client.stat("/data/f").unwrap().persistence == Persistence::Pending {
        assert!(client.cluster().unwrap().backlog.oldest_age_ms < crate::support::TIMEOUT.as_millis() as u64);
    }
    client.persist("/data").unwrap();
    assert!(prefix.get("f").unwrap() == bytes && prefix.get("final/small").unwrap() == b"small");
    assert_eq!((prefix.get("temporary/small"), prefix.uploads()), (None, Vec::new()));
    wait_for_empty_journal(&local);
    assert_eq!(local.json(&["stat", "/data/f"])["cached_bytes"], bytes.len());
}

/// Publishes a new version of /data/f with the content `bytes`. Where possible, it sends only the range `changed`, and
/// the workers take the rest from their blocks of the previous version.
fn patch(client: &Client, bytes: &[u8], changed: Range<u64>) -> Result<(), Error> {
    citius_client::wait(Box::pin(async {
        let client = client.as_async();
        let source = client.open("/data/f").await?;
        let mut writer = client.create("/data/f", options(WriteType::AsyncThrough)).await?;
        while let Some(block) = writer.patchable_block(&source) {
            let within = changed.start.clamp(block.start, block.end)..changed.end.clamp(block.start, block.end);
            let new = bytes.get(within.start as usize..within.end as usize).unwrap_or_default().to_vec();
            let ranges = Vec::from_iter((!within.is_empty()).then_some(within));
            writer.append_patched(&source, block.end.min(bytes.len() as u64), &ranges, new).await?;
        }
        writer.append(&bytes[writer.position() as usize..]).await?;
        writer.close().await.map(drop)
    }))?
}

#[test]
fn a_patched_file_survives_a_lost_worker_and_a_crash_of_the_others() {
    let store = Store::refusing();
    let master = store.master();
    let mut workers = vec![worker(&master), worker(&master), worker(&master)];
    let client = master.client();
    let mut bytes = noise(LENGTH, 5);
    write(&client, "/data/f", &bytes);
    let block = BLOCK_BYTES as usize;
    // The first four changes are appends: of one byte, up to the end of the last block, into a new block, and across a
    // block boundary. The fifth overwrites bytes on both sides of the first block boundary.
    let ends = [LENGTH, LENGTH + 1, LENGTH.next_multiple_of(block), LENGTH + block, LENGTH + 2 * block];
    for changed in ends.windows(2).map(|pair| pair[0]..pair[1]).chain(std::iter::once(block - 10..block + 5000)) {
        bytes.resize(bytes.len().max(changed.end), 0);
        bytes[changed.clone()].copy_from_slice(&noise(changed.len(), 6));
        patch(&client, &bytes, changed.start as u64..changed.end as u64).unwrap();
        assert_reads(&master, "/data/f", &bytes);
    }

    workers.iter_mut().for_each(Process::kill);
    workers.remove(0);
    workers.iter_mut().for_each(Process::restart);
    assert_reads(&master, "/data/f", &bytes);
    store.accept();
    master.run(&["persist", "/data/f"]);
    store.assert_holds(&[("f", &bytes)]);
    workers.iter().for_each(wait_for_empty_journal);
}
