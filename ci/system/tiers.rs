//! Tests that a worker stays within its memory limit, that writers wait for free memory, and that disk tiers survive a
//! crash.

use crate::bucket::Prefix;
use crate::support::{Process, noise, poll, put};
use citius_client::{Client, Config, CreateOptions, Local, Status};
use std::collections::HashMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use tempfile::TempDir;

const MIB: usize = 1 << 20;

/// Starts `citius local` with a folder at `/data`.
fn start(memory: &str, shards: &str, more: &[&str]) -> (Process, TempDir) {
    let data = tempfile::tempdir().unwrap();
    let mount = format!("/data={}", data.path().display());
    let arguments = ["local", "--listen", "127.0.0.1:0", "--memory", memory, "--shards", shards, "--mount", &mount];
    (Process::start(&[&arguments, more].concat()), data)
}

fn put_zeros(path: &Path, mib: usize) {
    std::fs::File::create(path).unwrap().set_len((mib * MIB) as u64).unwrap();
    // A file that was just changed is not cached.
    std::thread::sleep(std::time::Duration::from_millis(50));
}

fn write(client: &Client, path: &str, mib: usize) -> Result<(), citius_client::Error> {
    let mut writer = client.create(path, CreateOptions::default())?;
    let piece = vec![7; MIB];
    (0..mib).try_for_each(|_| writer.append(&piece))?;
    writer.close().map(drop)
}

/// Bytes in the blocks that a worker has open or that this process maps, as the kernel sees them.
fn block_bytes(worker: &Process) -> u64 {
    let mut by_inode = HashMap::new();
    for line in std::fs::read_to_string("/proc/self/maps").unwrap().lines().filter(|line| line.contains("citius-block"))
    {
        by_inode.insert(line.split_whitespace().nth(4).unwrap().parse().unwrap(), 64 * MIB as u64);
    }
    for entry in std::fs::read_dir(format!("/proc/{}/fd", worker.id())).unwrap().map_while(Result::ok) {
        if std::fs::read_link(entry.path()).is_ok_and(|name| name.to_string_lossy().contains("citius-block")) {
            by_inode.extend(std::fs::metadata(entry.path()).map(|file| (file.ino(), file.blocks() * 512)));
        }
    }
    by_inode.values().sum()
}

/// One `cat` of 3 GiB once took 3.3 GiB with `--memory 256MiB`, because the reader kept evicted blocks mapped.
#[test]
fn mapped_blocks_count_against_the_memory_and_are_recalled() {
    let (local, data) = start("128MiB", "2", &[]);
    put_zeros(&data.path().join("big"), 512);
    // Without read-ahead nothing changes while the memory is measured.
    let reader = local.client_with(Config { readahead_blocks: 0, ..Config::default() });
    let file = reader.open("/data/big").unwrap();
    let mut buffer = vec![1; 32 * MIB];
    for offset in (0..file.len()).step_by(buffer.len()) {
        assert_eq!(file.read_at(&mut buffer, offset).unwrap(), buffer.len());
        let held = block_bytes(&local);
        assert!(held > 0 && held <= 128 * MIB as u64, "{held} bytes at {offset}");
    }
    assert!(reader.stats().maps > 2, "{:?}", reader.stats());
    // The idle reader still has all of the worker's memory mapped. This write must succeed anyway.
    write(&local.client(), "/data/new", 100).unwrap();
}

/// Mapped files once took all memory, and writes failed with `NoSpace`.
#[test]
fn file_maps_leave_writers_their_room() {
    let (local, data) = start("128MiB", "2", &[]);
    let client = local.client();
    let map = |number: u8| {
        put_zeros(&data.path().join(number.to_string()), 32);
        client.open(&format!("/data/{number}")).unwrap().map().unwrap()
    };
    let maps: Vec<_> = (0..4).map(map).collect();
    write(&client, "/data/new", 80).unwrap();
    assert!(maps.iter().all(|map| map[32 * MIB - 1] == 0));
    assert_eq!(client.stats().maps, 2, "the other files are copied into this process");
    drop(maps);
    let _shared = map(4);
    assert_eq!(client.stats().maps, 3, "closed maps no longer count");
}

#[test]
fn a_view_keeps_its_memory_until_it_is_dropped() {
    let (local, data) = start("64MiB", "1", &[]);
    put_zeros(&data.path().join("model"), 64);
    let client = local.client();
    let map = client.open("/data/model").unwrap().view(0, 64 * MIB).unwrap();
    local.run(&["free", "/data/model"]);
    let error = write(&client, "/data/new", 4).unwrap_err();
    assert!(error.status() == Status::NoSpace && error.to_string().contains("64 MiB are mapped by clients"), "{error}");
    assert_eq!(map[64 * MIB - 1], 0);
    drop(map);
    write(&client, "/data/new", 4).unwrap();
}

/// Writers once took pages until none could finish its block, and failed with "the memory tier is full".
#[test]
fn many_writers_in_a_small_tier_all_finish() {
    let (local, data) = start("128MiB", "3", &[]);
    let client = &local.client();
    std::thread::scope(|scope| {
        for number in 0..8 {
            scope.spawn(move || write(client, &format!("/data/{number}"), 70).unwrap());
        }
    });
    assert!(
        (0..8).all(|number| std::fs::metadata(data.path().join(number.to_string())).unwrap().len() == 70 * MIB as u64)
    );
}

/// Each file has two parts, so that blocks stay in memory for their uploads while other writers wait for it.
#[test]
fn a_hundred_writers_to_a_bucket_finish_in_128_mib() {
    let prefix = Prefix::new("hundred-writers");
    let local = Process::start(&["local", "--listen=127.0.0.1:0", "--memory=128MiB", "--shards=2"]);
    prefix.mount_through(prefix.endpoint(), &local, "/data", &[]);
    let client = &local.client();
    std::thread::scope(|scope| {
        for number in 0..100 {
            scope.spawn(move || write(client, &format!("/data/{number}"), 9).unwrap());
        }
    });
    assert!((0..100).all(|number| prefix.has(&number.to_string())));
    assert_eq!(prefix.get("99").unwrap().len(), 9 * MIB);
}

#[test]
fn nobody_waits_for_slow_writers() {
    let (local, _data) = start("128MiB", "1", &[]);
    let client = local.client_with(Config { transfer_timeout: crate::support::TIMEOUT, ..Config::default() });
    let mut slow = ["/data/a", "/data/b", "/data/c"].map(|path| client.create(path, CreateOptions::default()).unwrap());
    slow.iter_mut().for_each(|writer| writer.append(&vec![1; 8 * MIB]).unwrap());
    write(&client, "/data/fast", 130).unwrap();
    assert!(slow.into_iter().all(|writer| writer.close().is_ok()));
}

#[test]
fn shards_share_the_memory() {
    let (local, _data) = start("128MiB", "12", &[]);
    write(&local.client(), "/data/x", 100).unwrap();
    assert_eq!(local.json(&["stat", "/data/x"])["cached_bytes"], 100 * MIB);
}

/// Regression: the start of a block, which a reader gets from the disk, counted again when it mapped the block.
#[test]
fn bytes_that_are_read_from_a_disk_and_then_mapped_count_once() {
    let disk = tempfile::tempdir().unwrap();
    let (local, data) =
        start("64MiB", "1", &["--tier", &format!("ssd={}:200MiB", disk.path().display()), "--eviction", "lru"]);
    put_zeros(&data.path().join("read"), 32);
    put_zeros(&data.path().join("filler"), 62);
    for [command, path] in [["load", "/data/read"], ["load", "/data/filler"], ["free", "/data/filler"]] {
        local.run(&[command, path]);
    }
    let client = local.client();
    let file = client.open("/data/read").unwrap();
    file.read_exact_at(&mut [0; 4096], 0).unwrap();
    let _map = file.map().unwrap();
    let counters = poll("the map is counted", || {
        Some(client.cluster().unwrap().workers[0].counters).filter(|counters| counters.maps > 0).ok_or(String::new())
    });
    assert_eq!((counters.read_bytes, counters.missed_bytes), (32 << 20, 0));
}

/// The open of a named pipe waits for a writer, so pipes in the place of the block files stand for a disk that hangs.
#[test]
fn a_disk_that_hangs_is_passed_by_and_named_until_it_answers() {
    use crate::identity::{assert_degraded, wait_for_warning};
    let disk = tempfile::tempdir().unwrap();
    let (local, data) =
        start("64MiB", "1", &["--tier", &format!("ssd={}:200MiB", disk.path().display()), "--eviction", "lru"]);
    let content = noise(8 * MIB, 1);
    put(data.path().join("read"), &content);
    put(data.path().join("loaded"), &content);
    put_zeros(&data.path().join("filler"), 62);
    local.run(&["load", "/data/read", "/data/loaded"]);
    local.run(&["load", "/data/filler"]);
    local.run(&["free", "/data/filler"]);
    let is_block = |path: &std::path::PathBuf| path.metadata().is_ok_and(|found| found.len() >> 20 == 8);
    let blocks = Vec::from_iter(crate::support::files_below(disk.path()).into_iter().filter(is_block));
    assert_eq!(blocks.len(), 2);
    for path in &blocks {
        std::fs::remove_file(path).unwrap();
        rustix::fs::mkfifoat(rustix::fs::CWD, path, rustix::fs::Mode::RWXU).unwrap();
        // The worker replaces the file of a block that it has fetched again.
        std::fs::hard_link(path, path.with_extension("pipe")).unwrap();
    }

    let client = local.client_with(Config { local: Local::Never, ..Config::default() });
    std::thread::scope(|scope| {
        scope.spawn(|| local.run(&["load", "/data/loaded"]));
        let mut found = vec![0; 100];
        client.open("/data/read").unwrap().read_exact_at(&mut found, 0).unwrap();
        assert_eq!(found, content[..100]);
    });
    assert!(local.run(&["cat", "/data/read"]) == content && local.run(&["cat", "/data/loaded"]) == content);
    assert_degraded(&local, "(tier ssd) of the worker", "citius_device_hung");
    // Unlike a real one, this disk still takes writes, and counts as working for a moment after each.
    poll("the disk is marked", || {
        let cluster = local.text(&["cluster"]);
        cluster.contains(" HUNG ").then_some(()).ok_or(cluster)
    });
    let open = |path| std::fs::File::options().read(true).write(true).open(path).unwrap();
    let _writers = Vec::from_iter(blocks.iter().map(|path| open(path.with_extension("pipe"))));
    wait_for_warning(&client, "does not answer", false);
}

#[test]
fn pinned_files_that_fit_into_memory_are_on_disk_after_a_reboot_and_count_once() {
    let disk = tempfile::tempdir().unwrap();
    let tier = format!("ssd={}:200MiB", disk.path().display());
    let (mut local, data) = start("128MiB", "1", &["--tier", &tier, "--keep-memory=0"]);
    let content = noise(12 * MIB, 1);
    put(data.path().join("model"), &content);
    local.run(&["pin", "/data/model"]);
    let client = local.client();
    poll("the file is in both tiers", || {
        let tiers = local.json(&["stat", "/data/model"])["tiers"].clone();
        let blocks = client.cluster().unwrap().workers[0].devices.first().map_or(0, |device| device.blocks);
        (tiers["mem"] == 12 * MIB && tiers["ssd"] == 12 * MIB && blocks == 1).then_some(()).ok_or(tiers.to_string())
    });
    assert_eq!(client.cache_rules().unwrap()[0].used_bytes >> 20, 12);
    assert_eq!(local.terminate(), Some(0));
    local.restart();
    assert!(local.run(&["cat", "/data/model"]) == content);
    assert_eq!(local.requests("/data").0, 0);
}

#[test]
fn disk_tiers_serve_after_a_crash_without_the_under_store() {
    let disks = tempfile::tempdir().unwrap();
    let tier = format!("ssd={0}/a:200MiB,{0}/b:200MiB", disks.path().display());
    let (mut local, data) = start("96MiB", "2", &["--tier", &tier, "--eviction", "lru"]);
    let read = noise(10 * MIB + 3, 1);
    let written = noise(MIB + 1, 2).repeat(130);
    put(data.path().join("read"), &read);
    put_zeros(&data.path().join("filler"), 128);
    local.run(&["load", "/data/read"]);
    let mut writer = local.client().create("/data/written", CreateOptions::default()).unwrap();
    writer.append(&written).unwrap();
    writer.close().unwrap();
    // Load a filler file to push the other files to disk. Its second block gets memory only after all older blocks have
    // been written to the disk tiers.
    local.run(&["load", "/data/filler"]);
    std::thread::sleep(std::time::Duration::from_secs(1));
    local.kill();
    local.restart();

    let remote = local.client_with(Config { local: Local::Never, ..Config::default() });
    for (path, bytes) in [("/data/read", &read), ("/data/written", &written)] {
        let mut found = vec![0; bytes.len()];
        assert_eq!(remote.open(path).unwrap().read_at(&mut found, 0).unwrap(), bytes.len());
        assert!(found == *bytes && local.run(&["cat", path]) == *bytes, "{path}");
    }
    // A read moves its block up only if memory can be had at that moment, and the block before may still be mapped.
    let counters = poll("both large blocks have moved up", || {
        local.run(&["cat", "/data/written"]);
        let counters = remote.cluster().unwrap().workers[0].counters;
        if counters.promoted_bytes >= 128 * MIB as u64 { Ok(counters) } else { Err(format!("{counters:?}")) }
    });
    assert!(counters.disk_hits >= 140 && counters.fetched_bytes == 0, "{counters:?}");

    let mut second = crate::support::citius();
    second.args(["local", "--listen", "127.0.0.1:0", "--tier", &tier, "--home"]).arg(disks.path().join("home"));
    assert!(String::from_utf8(second.output().unwrap().stderr).unwrap().contains("another worker or tier uses it"));
}

/// Starts `citius local` with a disk tier and no kept memory, and a bucket at `/data` that has these objects.
fn with_bucket(test: &str, objects: &[(&str, &[u8])]) -> (Process, Prefix, TempDir) {
    let (bucket, disk) = (Prefix::new(test), tempfile::tempdir().unwrap());
    bucket.put_all(objects.iter().map(|(name, bytes)| ((*name).to_owned(), bytes.to_vec())));
    let tier = format!("--tier=ssd={}:200MiB", disk.path().display());
    let local = Process::start(&["local", "--listen=127.0.0.1:0", "--memory=256MiB", "--keep-memory=0", &tier]);
    bucket.mount_at(&local, "/data", "30s");
    (local, bucket, disk)
}

fn wait_for_totals(local: &Process, expected: &[(&str, usize)]) {
    poll("the totals are as expected", || {
        let totals = local.json(&["cluster"])["totals"].take();
        expected.iter().all(|(name, value)| totals[name] == *value).then_some(()).ok_or(totals.to_string())
    });
}

#[test]
fn what_fits_into_memory_is_on_disk_after_a_stop_or_a_crash_also_under_a_new_name() {
    let (small, large) = (noise(1000, 1), noise(20 * MIB, 2));
    for is_crash in [false, true] {
        let objects = [("small", &small[..]), ("old", &small), ("unread", &small), ("large", &large)];
        let (mut local, _bucket, _disk) = with_bucket(&format!("fills-{is_crash}"), &objects);
        let read_part = |local: &Process| {
            let mut part = [0; 100];
            local.client().open("/data/large").unwrap().read_exact_at(&mut part, 9 << 20).unwrap();
            assert_eq!(part, large[9 << 20..][..100]);
        };
        local.run(&["mv", "/data/unread", "/data/moved"]);
        local.run(&["cat", "/data/small", "/data/old", "/data/moved"]);
        read_part(&local);
        write(&local.client(), "/data/written", 3).unwrap();
        local.run(&["mv", "/data/old", "/data/new"]);
        if is_crash {
            // The stat of a block that is written later shows that the device has recorded the rename too.
            let wait_for_disk = |path: &str| {
                let tiers = || local.json(&["stat", path])["tiers"].take();
                poll(path, || tiers()["ssd"].as_u64().filter(|bytes| *bytes > 0).ok_or(String::new()));
            };
            for path in ["/data/marker", "/data/last"] {
                write(&local.client(), path, 1).unwrap();
                wait_for_disk(path);
            }
            local.kill();
        } else {
            assert_eq!(local.terminate(), Some(0));
        }
        local.restart();
        assert!(local.run(&["cat", "/data/small", "/data/new", "/data/moved"]) == small.repeat(3));
        assert!(local.run(&["cat", "/data/written"]) == vec![7; 3 * MIB]);
        read_part(&local);
        assert_eq!(local.client().worker_counters().unwrap().fetched_bytes, 0, "after a crash: {is_crash}");
    }
}

/// Regression: a few small reads of a mapped block counted as if they had saved all of it, and loads as if they were read.
#[test]
fn only_the_bytes_that_programs_read_count_as_saved_or_as_used() {
    let content = noise(8 * MIB, 1);
    let (local, _bucket, _disk) = with_bucket("books", &[("f", &content)]);
    local.run(&["load", "/data/f"]);
    wait_for_totals(&local, &[("unused_bytes", 8 * MIB), ("saved_bytes", 0)]);
    let client = local.client();
    let file = client.open("/data/f").unwrap();
    (0..8).for_each(|mib| file.read_exact_at(&mut [0; 1000], mib << 20).unwrap());
    assert_eq!(client.stats().maps, 1);
    wait_for_totals(&local, &[("unused_bytes", 8 * MIB - 8000), ("saved_bytes", 0)]);
    local.run(&["cat", "/data/f", "/data/f"]);
    wait_for_totals(&local, &[("unused_bytes", 0), ("saved_bytes", 8 * MIB + 8000)]);
}
