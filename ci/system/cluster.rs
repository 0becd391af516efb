//! A master and several workers: workers join, leave and die during reads and writes.

use crate::bucket::Prefix;
use crate::support::{Process, files_below, noise, poll, put, random};
use citius_client::{Client, Config, CreateOptions, File, Local, Persistence, ReadType, Status, WriteType};
use citius_testbed::servers::Ports;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// Small blocks, so that the blocks of a file are spread over all workers.
const BLOCK_BYTES: u32 = 2 << 20;
/// Length of a file with several blocks, the last of them short.
const LENGTH: usize = 7 * (BLOCK_BYTES as usize) + 12_345;
/// Several times longer than a master needs to notice the death of a worker.
const TIMEOUT: Duration = Duration::from_secs(90);

/// A master with a folder mounted at /data, and its workers.
struct Cluster {
    // Dropped first, so that workers stop before their master.
    workers: Vec<Process>,
    master: Process,
    data: tempfile::TempDir,
}

impl Cluster {
    fn start(workers: usize) -> Self {
        let data = tempfile::tempdir().unwrap();
        let mount = format!("/data={}", data.path().display());
        let master = Process::start(&["master", "--listen", "127.0.0.1:0", "--mount", &mount]);
        let mut cluster = Self { workers: Vec::new(), master, data };
        for _ in 0..workers {
            cluster.add_worker();
        }
        cluster
    }

    fn add_worker(&mut self) {
        self.workers.push(worker(&self.master));
        self.wait_live(self.workers.len());
    }

    /// Waits until `count` workers are live.
    fn wait_live(&self, count: usize) {
        poll("the expected number of workers is live", || {
            let cluster = self.master.json(&["cluster"]);
            let live = cluster["workers"].as_array().unwrap().iter().filter(|worker| worker["live"] == true).count();
            if live == count { Ok(()) } else { Err(cluster.to_string()) }
        });
    }

    fn client(&self, local: Local) -> Client {
        client(&self.master, local)
    }
}

/// Starts a worker that joins `master`.
pub(crate) fn worker(master: &Process) -> Process {
    worker_with(master, None, &[])
}

/// Like `worker`, with further flags, and optionally with another build of `citius`.
pub(crate) fn worker_with(master: &Process, program: Option<&str>, more_flags: &[&str]) -> Process {
    let endpoint = master.endpoint();
    let token = master.home.join("token").display().to_string();
    let reach = ["--master", &endpoint, "--token-file", &token];
    let defaults = [["--data-listen", "127.0.0.1:0"], ["--shards", "1"], ["--memory", "256MiB"]];
    let flags: Vec<_> = defaults.into_iter().filter(|[flag, _]| !more_flags.contains(flag)).flatten().collect();
    Process::start_program(program, &[&["worker"], &reach[..], &flags, more_flags].concat())
}

fn client(master: &Process, local: Local) -> Client {
    master.client_with(Config { local, timeout: TIMEOUT, transfer_timeout: TIMEOUT, ..Config::default() })
}

fn options(write_type: WriteType) -> CreateOptions {
    CreateOptions { write_type, block_bytes: BLOCK_BYTES, ..CreateOptions::default() }
}

fn write(client: &Client, path: &str, bytes: &[u8], write_type: WriteType) {
    let mut writer = client.create(path, options(write_type)).unwrap();
    writer.append(bytes).unwrap();
    writer.close().unwrap();
}

fn read_file(file: &File) -> Vec<u8> {
    let mut bytes = vec![0; file.len() as usize];
    file.read_exact_at(&mut bytes, 0).unwrap();
    bytes
}

fn read(client: &Client, path: &str) -> Vec<u8> {
    read_file(&client.open(path).unwrap())
}

#[test]
fn files_are_spread_over_workers_and_readable_locally_and_remotely() {
    let cluster = Cluster::start(2);
    for (i, write_type) in [WriteType::CacheThrough, WriteType::Through, WriteType::MustCache].into_iter().enumerate() {
        for (j, local) in [Local::Auto, Local::Never].into_iter().enumerate() {
            let path = format!("/data/{}-{j}", write_type.name());
            let bytes = noise(LENGTH + i, (10 * i + j) as u64);
            write(&cluster.client(local), &path, &bytes, write_type);
            for reader in [Local::Auto, Local::Never] {
                assert!(read(&cluster.client(reader), &path) == bytes, "{path} read as {reader:?}");
            }
            let stored = std::fs::read(cluster.data.path().join(&path["/data/".len()..])).ok();
            assert!(stored == (write_type != WriteType::MustCache).then_some(bytes), "{path} in the under-store");
        }
    }
    // Each worker owns some of the blocks.
    let files =
        ["/data/must-cache-0", "/data/must-cache-1"].map(|path| cluster.client(Local::Never).open(path).unwrap());
    let mut owners: Vec<_> = files.iter().flat_map(|file| file.resident().unwrap()).map(|block| block.worker).collect();
    assert_eq!(owners.len(), 16);
    owners.sort_unstable();
    owners.dedup();
    assert_eq!(owners.len(), 2, "all blocks are on one worker");
}

/// Regression: readers got "the shard's io_uring is closed" from a worker that stopped.
#[test]
fn workers_leave_while_files_are_read() {
    const FILES: usize = 200;
    let mut cluster = Cluster::start(3);
    for i in 0..FILES {
        put(cluster.data.path().join(format!("f{i}")), &noise(300_000 + i, i as u64));
    }
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let read_all = || {
            // Each read goes to the disk.
            let config = Config {
                local: Local::Never,
                timeout: TIMEOUT,
                read_type: Some(ReadType::NoCache),
                ..Config::default()
            };
            let client = cluster.master.client_with(config);
            let mut rounds = 0;
            while rounds == 0 || !is_over.load(Ordering::Acquire) {
                for i in 0..FILES {
                    assert!(read(&client, &format!("/data/f{i}")) == noise(300_000 + i, i as u64), "f{i}");
                }
                rounds += 1;
            }
        };
        let readers: Vec<_> = (0..4).map(|_| scope.spawn(read_all)).collect();
        for worker in &mut cluster.workers[1..] {
            std::thread::sleep(Duration::from_millis(700));
            assert_eq!(worker.terminate(), Some(0));
        }
        is_over.store(true, Ordering::Release);
        readers.into_iter().for_each(|reader| reader.join().unwrap());
    });
}

/// Regression: each read took memory for its whole read-ahead, and then found that none of it may be cached.
#[test]
fn a_file_that_another_program_writes_takes_no_memory() {
    let cluster = Cluster::start(1);
    let log = cluster.data.path().join("log");
    let content = noise(LENGTH, 1);
    put(&log, &content);
    let _writer = std::fs::File::options().append(true).open(log).unwrap();
    assert!(read(&cluster.client(Local::Never), "/data/log") == content);
    let used_bytes = poll("the worker has reported the reads", || {
        let worker = &cluster.master.client().cluster().unwrap().workers[0];
        (worker.counters.fetched_bytes >= LENGTH as u64)
            .then_some(worker.counters.memory_used_bytes)
            .ok_or(format!("{worker:?}"))
    });
    assert_eq!(used_bytes, 0);
}

/// The master is paused too, so the reads cannot have waited for the worker to leave the ring.
#[test]
fn a_hanging_worker_is_passed_by_until_it_answers() {
    const FILES: usize = 40;
    let cluster = Cluster::start(2);
    // Local clients map the longer files.
    let content = |i: usize| noise([300_000, 3 << 20][i % 2], i as u64);
    (0..FILES).for_each(|i| put(cluster.data.path().join(format!("f{i}")), &content(i)));
    let clients = [Local::Auto, Local::Never].map(|local| cluster.client(local));
    let files = clients.each_ref().map(|client| {
        assert!(read(client, "/data/f0") == content(0));
        Vec::from_iter((0..FILES).map(|i| client.open(&format!("/data/f{i}")).unwrap()))
    });
    let read_all = |files: &[File]| (0..FILES).for_each(|i| assert!(read_file(&files[i]) == content(i), "f{i}"));
    [&cluster.workers[0], &cluster.master].iter().for_each(|process| process.signal("STOP"));
    std::thread::scope(|scope| files.iter().for_each(|files| drop(scope.spawn(|| read_all(files)))));
    [&cluster.master, &cluster.workers[0]].iter().for_each(|process| process.signal("CONT"));

    // A substitute caches nothing.
    poll("both workers cache their files", || {
        read_all(&files[1]);
        let is_cached = |i| cluster.master.json(&["stat", &format!("/data/f{i}")])["cached_bytes"] == content(i).len();
        (0..FILES).all(is_cached).then_some(()).ok_or(String::new())
    });
}

/// Regression: a master counted its own pause as the silence of its workers, and aborted the first writes after it.
#[test]
fn a_master_that_was_paused_waits_for_its_workers() {
    let cluster = Cluster::start(1);
    let mut writer = cluster.client(Local::Never).create("/data/file", options(WriteType::CacheThrough)).unwrap();
    [&cluster.workers[0], &cluster.master].iter().for_each(|process| process.signal("STOP"));
    std::thread::sleep(Duration::from_secs(11));
    // The master looks for dead workers before a heartbeat can arrive.
    cluster.master.signal("CONT");
    std::thread::sleep(Duration::from_secs(2));
    cluster.workers[0].signal("CONT");
    writer.append(b"content").unwrap();
    writer.close().unwrap();
}

/// A write to a bucket must be published within 30 s after it was sealed, and its intent is logged in between.
#[test]
fn a_close_waits_for_a_master_that_is_slower_than_the_deadline_of_its_publication() {
    let (prefix, cluster) = (Prefix::new("slow-intent"), Cluster::start(1));
    prefix.mount_at(&cluster.master, "/bucket", "1s");
    let client = cluster.client(Local::Never);
    write(&client, "/bucket/first", b"opens the store", WriteType::CacheThrough);
    let mut writer = client.create("/bucket/file", options(WriteType::CacheThrough)).unwrap();
    writer.append(b"content").unwrap();
    cluster.master.signal("STOP");
    std::thread::scope(|scope| {
        scope.spawn(|| writer.close().unwrap());
        std::thread::sleep(Duration::from_secs(33));
        cluster.master.signal("CONT");
    });
    assert_eq!(prefix.get("file").unwrap(), b"content");
}

#[test]
fn a_worker_that_only_clients_cannot_reach_is_named() {
    let mut cluster = Cluster::start(1);
    cluster.workers.push(worker_with(&cluster.master, None, &["--advertise", "127.0.0.1:1"]));
    cluster.wait_live(2);
    let client = cluster.client(Local::Never);
    for i in 0..crate::identity::FILES {
        put(cluster.data.path().join(i.to_string()), b"content");
        assert_eq!(read(&client, &format!("/data/{i}")), b"content");
    }
    let words = "clients get no answer from the worker at 127.0.0.1:1,";
    crate::identity::assert_degraded(&cluster.master, words, "citius_worker_passed_by");
}

/// A third worker joins while one client reads and another writes.
#[test]
fn join_of_a_worker_loses_no_data() {
    const FILES: usize = 48;
    let mut cluster = Cluster::start(2);
    for i in 0..FILES {
        put(cluster.data.path().join(format!("f{i}")), &noise(50_000 + i, i as u64));
    }
    let client = cluster.client(Local::Never);
    for (i, local) in [Local::Auto, Local::Never].into_iter().enumerate() {
        let path = format!("/data/kept{i}");
        write(&cluster.client(local), &path, &noise(LENGTH, 100 + i as u64), WriteType::MustCache);
    }
    // Opened with two workers in the ring, read with three.
    let opened: Vec<File> = (0..FILES).map(|i| client.open(&format!("/data/f{i}")).unwrap()).collect();
    let kept_open = client.open("/data/kept0").unwrap();
    let bytes = noise(LENGTH, 200);
    let in_memory = noise(LENGTH, 201);
    let mut writer = client.create("/data/written", options(WriteType::CacheThrough)).unwrap();
    let mut writer_in_memory = client.create("/data/in-memory", options(WriteType::MustCache)).unwrap();
    writer.append(&bytes[..LENGTH / 2]).unwrap();
    writer_in_memory.append(&in_memory[..LENGTH / 2]).unwrap();

    let is_joined = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| {
            let client = self::client(&cluster.master, Local::Auto);
            let mut rounds = 0;
            loop {
                let is_last = is_joined.load(Ordering::Acquire);
                assert!(read(&client, "/data/kept1") == noise(LENGTH, 101), "read while a worker joins");
                rounds += 1;
                if is_last {
                    return rounds;
                }
            }
        });
        cluster.workers.push(worker(&cluster.master));
        is_joined.store(true, Ordering::Release);
        assert!(reader.join().unwrap() >= 1);
    });
    cluster.wait_live(3);

    writer.append(&bytes[LENGTH / 2..]).unwrap();
    writer.close().unwrap();
    writer_in_memory.append(&in_memory[LENGTH / 2..]).unwrap();
    writer_in_memory.close().unwrap();
    for (i, file) in opened.iter().enumerate() {
        if client.stats().wrong_epochs == 0 {
            // The other workers learn of the join with their next heartbeats.
            std::thread::sleep(Duration::from_millis(100));
        }
        assert!(read_file(file) == noise(50_000 + i, i as u64), "f{i}, opened before the join");
    }
    assert!(read_file(&kept_open) == noise(LENGTH, 100), "in memory, opened before the join");
    for local in [Local::Auto, Local::Never] {
        let client = cluster.client(local);
        assert!(
            read(&client, "/data/kept0") == noise(LENGTH, 100) && read(&client, "/data/kept1") == noise(LENGTH, 101)
        );
        assert!(read(&client, "/data/written") == bytes && read(&client, "/data/in-memory") == in_memory);
    }
    // The new worker now owns some of the files, and the previous owners redirected the client.
    assert!(client.stats().wrong_epochs > 0, "{:?}", client.stats());
    poll("a worker reports the redirected requests", || {
        let cluster = cluster.master.json(&["cluster"]);
        let counted: u64 = cluster["workers"]
            .as_array()
            .unwrap()
            .iter()
            .filter_map(|worker| worker["counters"]["wrong_epochs"].as_u64())
            .sum();
        if counted > 0 { Ok(()) } else { Err(cluster.to_string()) }
    });
}

/// A new worker fetches its blocks from their previous owner, instead of from the under-store again.
#[test]
fn new_worker_fetches_blocks_from_the_previous_owner() {
    const FILES: usize = 40;
    let bytes = |i: usize| noise(60_000 + i, i as u64);
    let mut cluster = Cluster::start(1);
    let prefix = Prefix::new("moved");
    prefix.mount_at(&cluster.master, "/s3", "30s");
    for i in 0..FILES {
        prefix.put(&format!("f{i}"), bytes(i));
    }
    let sum = |cluster: &Cluster, counter: &str| -> u64 {
        let all = cluster.master.json(&["cluster"]);
        all["workers"].as_array().unwrap().iter().filter_map(|worker| worker["counters"][counter].as_u64()).sum()
    };
    let length: u64 = (0..FILES).map(|i| bytes(i).len() as u64).sum();
    let read_all = |cluster: &Cluster| {
        let client = cluster.client(Local::Never);
        for i in 0..FILES {
            assert!(read(&client, &format!("/s3/f{i}")) == bytes(i), "f{i}");
        }
    };
    read_all(&cluster);
    cluster.add_worker();
    read_all(&cluster);
    let mut moved = 0;
    poll("the new worker reports moved bytes", || {
        moved = sum(&cluster, "moved_bytes");
        if moved > 0 { Ok(()) } else { Err("nothing yet".to_owned()) }
    });
    // Read everything again, and wait until the workers have reported those reads. Their counters then include all
    // earlier reads too.
    let requests = sum(&cluster, "requests");
    read_all(&cluster);
    poll("the workers report the last reads", || {
        if sum(&cluster, "requests") >= requests + FILES as u64 { Ok(()) } else { Err("not yet".to_owned()) }
    });
    let moved = moved.max(sum(&cluster, "moved_bytes"));
    assert!(moved < length, "the first worker must keep some of the files");
    assert_eq!(
        sum(&cluster, "fetched_bytes"),
        length,
        "each file must be fetched from the under-store once; {moved} bytes moved"
    );
    // If the previous owner does not have a file, it is fetched from the under-store. The top directory may have been
    // listed.
    prefix.put("later/file", bytes(1));
    assert!(read(&cluster.client(Local::Never), "/s3/later/file") == bytes(1));
}

/// One of three workers shuts down while clients read files from it.
#[test]
fn shutdown_of_a_worker_does_not_interrupt_reads() {
    const FILES: usize = 12;
    let mut cluster = Cluster::start(3);
    let client = cluster.client(Local::Never);
    for i in 0..FILES {
        write(&client, &format!("/data/f{i}"), &noise(300_000 + i, i as u64), WriteType::CacheThrough);
    }
    put(cluster.data.path().join("large"), &noise(70 << 20, 99));
    let opened: Vec<File> = (0..FILES).map(|i| client.open(&format!("/data/f{i}")).unwrap()).collect();
    let has_left = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for local in [Local::Auto, Local::Never] {
            let master = &cluster.master;
            let has_left = &has_left;
            scope.spawn(move || {
                let client = self::client(master, local);
                let large = noise(70 << 20, 99);
                loop {
                    let is_last = has_left.load(Ordering::Acquire);
                    assert!(read(&client, "/data/large") == large, "{local:?}");
                    for i in 0..FILES {
                        assert!(
                            read(&client, &format!("/data/f{i}")) == noise(300_000 + i, i as u64),
                            "{local:?}, f{i}"
                        );
                    }
                    if is_last {
                        break;
                    }
                }
            });
        }
        assert_eq!(cluster.workers.pop().unwrap().terminate(), Some(0));
        has_left.store(true, Ordering::Release);
    });
    cluster.wait_live(2);
    for (i, file) in opened.iter().enumerate() {
        assert!(read_file(file) == noise(300_000 + i, i as u64), "f{i}, opened before the shutdown");
    }
}

/// When a worker dies, files in the under-store stay readable. Files that were only in its memory are reported as lost.
#[test]
fn killed_worker_loses_only_must_cache_files() {
    const FILES: usize = 8;
    // Enough blocks that they are never all on one worker, even if it has twice the memory of the other.
    const SPREAD: usize = 24 * (BLOCK_BYTES as usize) + 12_345;
    let mut cluster = Cluster::start(2);
    let clients = [cluster.client(Local::Auto), cluster.client(Local::Never)];
    for i in 0..FILES {
        let client = &clients[i % 2];
        write(client, &format!("/data/stored{i}"), &noise(LENGTH, i as u64), WriteType::CacheThrough);
        write(client, &format!("/data/kept{i}"), &noise(100_000, 50 + i as u64), WriteType::MustCache);
    }
    // This file has blocks on both workers.
    write(&clients[0], "/data/spread", &noise(SPREAD, 77), WriteType::MustCache);
    let mut cut = clients[0].create("/data/cut", options(WriteType::MustCache)).unwrap();
    cut.append(&noise(SPREAD, 78)).unwrap();
    let owners_of = |path: &str| {
        let file = clients[1].open(path).unwrap();
        file.locations(0..file.len()).unwrap().iter().map(|location| location.worker).collect::<Vec<_>>()
    };
    let owners: Vec<_> = (0..FILES).map(|i| owners_of(&format!("/data/kept{i}"))[0]).collect();
    let spread = owners_of("/data/spread");
    assert!(spread.iter().any(|worker| *worker != spread[0]), "25 blocks on one of two workers");

    let mut dying = cluster.workers.pop().unwrap();
    let id = std::fs::read_to_string(dying.home.join("worker")).unwrap();
    let id = citius_client::raw::wire::WorkerId(u64::from_str_radix(id.trim(), 16).unwrap());
    dying.kill();
    for client in &clients {
        for i in 0..FILES {
            assert!(read(client, &format!("/data/stored{i}")) == noise(LENGTH, i as u64), "stored{i}");
        }
    }
    cluster.wait_live(1);
    cluster.master.run(&["workers", "rm", &id.to_string()]);
    for (i, owner) in owners.iter().enumerate() {
        let path = format!("/data/kept{i}");
        for client in &clients {
            if *owner == id {
                assert_eq!(client.stat(&path).unwrap().persistence, Persistence::Lost);
                let read = client.open(&path).and_then(|file| file.read_at(&mut [0; 8], 0));
                assert_eq!(read.unwrap_err().status(), Status::DataLost, "{path}");
            } else {
                assert!(read(client, &path) == noise(100_000, 50 + i as u64), "{path}");
            }
        }
    }
    cluster.master.fails(6, &["cat", "/data/spread"]);
    // The write always fails; the status depends on whether its last block was on the dead worker.
    let status = cut.close().unwrap_err().status();
    assert!(matches!(status, Status::Aborted | Status::Unavailable), "{status:?}");
    assert_eq!(clients[0].stat("/data/cut").unwrap_err().status(), Status::NotFound);

    // A lost file can be written again, on the remaining workers.
    let mut replacement =
        clients[0].create("/data/spread", CreateOptions { overwrite: true, ..options(WriteType::MustCache) }).unwrap();
    replacement.append(&noise(LENGTH, 79)).unwrap();
    replacement.close().unwrap();
    assert!(read(&clients[1], "/data/spread") == noise(LENGTH, 79));
}

/// The master is killed repeatedly while clients write. Each write is acknowledged in the end, whatever the master had
/// logged of it, and no write happens twice or in part.
#[test]
fn writes_survive_restarts_of_the_master() {
    const KILLS: u64 = 8;
    const WRITERS: u64 = 3;
    // A fixed port, because the worker reconnects to the same address.
    let ports = Ports::<1>::take().unwrap();
    let listen = format!("127.0.0.1:{}", ports[0]);
    let data = tempfile::tempdir().unwrap();
    let mount = format!("/data={}", data.path().display());
    let mut master =
        Process::start(&["master", "--listen", &listen, "--http-listen", "127.0.0.1:0", "--mount", &mount]);
    let worker = worker(&master);
    let clients: Vec<Client> =
        (0..WRITERS).map(|i| client(&master, if i % 2 == 0 { Local::Auto } else { Local::Never })).collect();
    let is_over = AtomicBool::new(false);
    let written: u64 = std::thread::scope(|scope| {
        let writers: Vec<_> = clients
            .iter()
            .zip(0..)
            .map(|(client, writer): (_, u64)| {
                let is_over = &is_over;
                scope.spawn(move || {
                    let mut count = 0;
                    while !is_over.load(Ordering::Acquire) {
                        let write_type = [WriteType::CacheThrough, WriteType::Through, WriteType::MustCache][count % 3];
                        let length = if count.is_multiple_of(5) { LENGTH } else { 1_000 + count };
                        let path = format!("/data/w{writer}-{count}");
                        write(client, &path, &noise(length, writer << 32 | count as u64), write_type);
                        count += 1;
                    }
                    count as u64
                })
            })
            .collect();
        let mut state = std::process::id().into();
        for _ in 0..KILLS {
            std::thread::sleep(Duration::from_millis(20 + random(&mut state) % 150));
            master.kill();
            master.restart();
        }
        is_over.store(true, Ordering::Release);
        writers
            .into_iter()
            .zip(0..)
            .map(|(writer, number): (_, u64)| {
                let count = writer.join().unwrap();
                for i in 0..count {
                    let length = if i.is_multiple_of(5) { LENGTH } else { 1_000 + i as usize };
                    let path = format!("/data/w{number}-{i}");
                    assert!(read(&clients[0], &path) == noise(length, number << 32 | i), "{path}");
                }
                count
            })
            .sum()
    });
    assert!(written >= KILLS, "only {written} files were written: too few for this test");
    let listed = clients[0].list("/data").unwrap().filter(|entry| entry.is_ok()).count();
    assert_eq!(listed as u64, written);
    poll("no temporary file is left", || {
        let left = files_below(data.path()).into_iter().find(|path| path.to_string_lossy().contains(".citius-"));
        left.map_or(Ok(()), |path| Err(path.display().to_string()))
    });
    drop(worker);
}

/// A worker is suspended until the master considers it dead, and then continues. The files in its memory are available
/// again, but it must not publish a write that the master has aborted meanwhile.
#[test]
fn suspended_worker_rejoins_with_its_files() {
    let cluster = Cluster::start(1);
    let client = cluster.client(Local::Never);
    write(&client, "/data/kept", &noise(LENGTH, 1), WriteType::MustCache);
    let mut cut = client.create("/data/cut", options(WriteType::CacheThrough)).unwrap();
    cut.append(&noise(LENGTH, 2)).unwrap();
    cluster.workers[0].signal("STOP");
    cluster.wait_live(0);
    assert_eq!(client.stat("/data/kept").unwrap().persistence, Persistence::MemoryOnly);
    let said = cluster.master.fails(5, &["--timeout", "2s", "cat", "/data/kept"]) + &cluster.master.text(&["cluster"]);
    assert!(said.contains("which is away") && !said.contains("is lost") && !said.contains("are lost"), "{said}");
    cluster.workers[0].signal("CONT");
    cluster.wait_live(1);

    assert_eq!(client.stat("/data/kept").unwrap().persistence, Persistence::MemoryOnly);
    for local in [Local::Auto, Local::Never] {
        assert!(read(&cluster.client(local), "/data/kept") == noise(LENGTH, 1), "{local:?}");
    }
    let closed = cut.close();
    assert_eq!(closed.as_ref().map_err(|error| error.status()), Err(Status::Aborted), "{closed:?}");
    assert_eq!(client.stat("/data/cut").unwrap_err().status(), Status::NotFound);
    poll("the staged file of the write is removed", || {
        let left = files_below(cluster.data.path());
        if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
    });
    write(&client, "/data/cut", &noise(LENGTH, 3), WriteType::CacheThrough);
    assert!(read(&client, "/data/cut") == noise(LENGTH, 3));
}

/// Regression: after a restart, a worker refused the close with `NotFound` or `InvalidArgument`. Callers do not retry
/// after those errors, so the status must be `Aborted`.
#[test]
fn writes_are_aborted_by_the_restart_of_their_worker() {
    let mut cluster = Cluster::start(1);
    let client = cluster.client(Local::Never);
    let mut writers = Vec::new();
    for write_type in [WriteType::CacheThrough, WriteType::AsyncThrough, WriteType::MustCache] {
        for length in [1, BLOCK_BYTES as usize] {
            let mut writer =
                client.create(&format!("/data/{}-{length}", write_type.name()), options(write_type)).unwrap();
            writer.append(&noise(length, 1)).unwrap();
            writers.push(writer);
        }
    }
    let address = client.cluster().unwrap().workers.remove(0).data_address;
    cluster.workers[0].kill();
    cluster.workers[0].set_flag("--data-listen", &address);
    cluster.workers[0].restart();
    for writer in writers {
        let error = writer.close().unwrap_err();
        assert_eq!(error.status(), Status::Aborted, "{error}");
    }
}

/// Regression: asking where a `must-cache` file is cached waited until the timeout for a worker that had left.
#[test]
fn a_file_in_memory_is_located_after_another_worker_has_left() {
    let mut cluster = Cluster::start(0);
    cluster.workers.push(worker_with(&cluster.master, None, &["--stop-timeout=0"]));
    cluster.add_worker();
    let client = cluster.client(Local::Never);
    let paths = (0..32).map(|i| format!("/data/{i}"));
    paths.clone().for_each(|path| write(&client, &path, b"x", WriteType::MustCache));
    cluster.workers[0].terminate();
    cluster.wait_live(1);
    let id = std::fs::read_to_string(cluster.workers[0].home.join("worker")).unwrap();
    cluster.master.run(&["workers", "rm", id.trim()]);
    let survivor = paths.clone().find(|path| client.stat(path).unwrap().persistence != Persistence::Lost).unwrap();
    assert_eq!(client.open(&survivor).unwrap().resident().unwrap().len(), 1);
    let reports_loss = || client.cluster().unwrap().warnings.concat().contains("are lost");
    assert!(reports_loss());
    paths.filter(|path| *path != survivor).for_each(|path| client.delete(&path, false).unwrap());
    assert!(!reports_loss());
}
