//! Memory that outlives the worker: what is taken over after a restart, what is not, and when the keeper ends.

use crate::support::{Process, noise, poll, put};
use citius_client::{Config, Local};
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};
use std::cell::Cell;
use std::fs::{self, File};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::PathBuf;
use tempfile::TempDir;

/// The length of a file that is large enough to get a memfd of its own. It takes 10 MiB of memory.
const LARGE: usize = (19 << 19) + 5;
/// The length of a file that is small enough to share a memfd (a slab) with other files.
const SMALL: usize = 70_001;

/// `citius local` with a keeper, the process that holds the worker's memory during a restart. The mounted folder has
/// the files `0`, `1` and so on.
struct Rig {
    local: Process,
    files: Vec<Vec<u8>>,
    /// Bytes that were read over TCP since the last start.
    read_bytes: Cell<u64>,
    _folder: TempDir,
}

impl Rig {
    fn new(memory: &str, lengths: &[usize]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let bytes = noise(LARGE + lengths.len(), 1);
        let files: Vec<_> =
            lengths.iter().enumerate().map(|(number, length)| bytes[number..][..*length].to_vec()).collect();
        files.iter().enumerate().for_each(|(number, bytes)| put(folder.path().join(number.to_string()), bytes));
        let mount = format!("/data={}", folder.path().display());
        let flags = ["--memory", memory, "--shards", "1", "--keep-memory", "5m", "--mount", &mount];
        let arguments = [&["local", "--listen", "127.0.0.1:0"], &flags[..]].concat();
        Self {
            local: Process::start_in(&[("AWS_SECRET_ACCESS_KEY", "hunter2")], &arguments),
            files,
            read_bytes: Cell::new(0),
            _folder: folder,
        }
    }

    /// Like `new`, and then loads all files into the cache in order.
    fn loaded(memory: &str, lengths: &[usize]) -> Self {
        let rig = Self::new(memory, lengths);
        (0..lengths.len()).for_each(|number| drop(rig.local.run(&["load", &format!("/data/{number}")])));
        rig
    }

    fn restart(&mut self) {
        self.read_bytes.set(0);
        self.local.restart();
    }

    fn stop(&mut self) -> Keeper {
        let keeper = self.keeper();
        assert_eq!(self.local.terminate(), Some(0));
        keeper
    }

    fn keeper(&self) -> Keeper {
        let parent = format!("PPid:\t{}\n", self.local.id());
        let is_child =
            |id: &i32| fs::read_to_string(format!("/proc/{id}/status")).is_ok_and(|status| status.contains(&parent));
        let mut ids = fs::read_dir("/proc").unwrap().filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
        let id = ids.find(is_child).expect("the worker has a keeper");
        Keeper { id, pidfd: pidfd_open(Pid::from_raw(id).unwrap(), PidfdFlags::empty()).unwrap() }
    }

    /// Compares files over TCP, and returns the bytes that this run of the worker has read from the under-store.
    fn read(&self, numbers: impl IntoIterator<Item = usize>) -> usize {
        for number in numbers {
            self.read_start(number, self.files[number].len());
        }
        let counters = poll("a heartbeat reports the reads", || {
            let counters = self.local.json(&["cluster"])["workers"][0]["counters"].take();
            if counters["read_bytes"].as_u64() >= Some(self.read_bytes.get()) {
                Ok(counters)
            } else {
                Err(counters.to_string())
            }
        });
        assert_eq!(counters["refetched_sectors"], 0, "a reader was sent wrong bytes");
        counters["fetched_bytes"].as_u64().unwrap() as usize
    }

    fn read_start(&self, number: usize, length: usize) {
        let client = self.local.client_with(Config { local: Local::Never, ..Config::default() });
        let mut bytes = vec![0; length];
        client.open(&format!("/data/{number}")).unwrap().read_exact_at(&mut bytes, 0).unwrap();
        self.read_bytes.update(|before| before + length as u64);
        assert!(bytes == self.files[number][..length], "file {number}");
    }

    /// Compares a file through a mapping, which seals its memfd.
    fn map(&self, number: usize) {
        let map = self.local.client().open(&format!("/data/{number}")).unwrap().map().unwrap();
        assert!(*map == *self.files[number], "file {number}");
    }
}

/// A keeper process. It is killed when this is dropped.
struct Keeper {
    id: i32,
    pidfd: OwnedFd,
}

impl Keeper {
    fn signal(&self, signal: Signal) {
        pidfd_send_signal(&self.pidfd, signal).unwrap();
    }

    fn wait_for_end(&self) {
        poll("the keeper ends", || if self.descriptors("").is_empty() { Ok(()) } else { Err("it runs".to_owned()) });
    }

    /// The descriptors whose target contains `name`.
    fn descriptors(&self, name: &str) -> Vec<PathBuf> {
        let paths =
            fs::read_dir(format!("/proc/{}/fd", self.id)).into_iter().flatten().flatten().map(|entry| entry.path());
        paths.filter(|path| fs::read_link(path).is_ok_and(|target| target.to_string_lossy().contains(name))).collect()
    }

    fn held_bytes(&self) -> u64 {
        self.descriptors("citius-block").iter().flat_map(fs::metadata).map(|metadata| metadata.blocks() * 512).sum()
    }

    fn open_memfds(&self, name: &str) -> Vec<File> {
        let open = |path: &PathBuf| {
            fs::set_permissions(path, fs::Permissions::from_mode(0o600)).unwrap();
            File::options().read(true).write(true).open(path).unwrap()
        };
        self.descriptors(name).iter().map(open).collect()
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        let _ = pidfd_send_signal(&self.pidfd, Signal::KILL);
    }
}

#[test]
fn read_mapped_and_written_files_survive_stops_and_kills() {
    let mut rig = Rig::loaded("256MiB", &[LARGE, SMALL, LARGE, SMALL, 1, 4096, SMALL, 3 << 20]);
    (0..2).for_each(|number| rig.map(number));
    let source = tempfile::NamedTempFile::new().unwrap();
    for length in [SMALL, LARGE] {
        let bytes = noise(length, 2);
        let target = format!("/data/{}", rig.files.len());
        put(source.path(), &bytes);
        rig.local.run(&["cp", &format!("file:{}", source.path().display()), &target]);
        rig.files.push(bytes);
    }
    assert_eq!(rig.read(0..10), rig.files[..8].iter().map(Vec::len).sum::<usize>());
    for is_killed in [true, false, true] {
        let previous = rig.keeper();
        if is_killed {
            rig.local.kill()
        } else {
            assert_eq!(rig.local.terminate(), Some(0))
        }
        rig.restart();
        previous.wait_for_end();
        [0, 1, 2, 3, 9].into_iter().for_each(|number| rig.map(number));
        assert_eq!(rig.read(0..10), 0);
    }
    let log = rig.local.log();
    assert!(
        log.contains("of cached data in memory for 300 s") && log.contains("took over") && !log.contains("WARN"),
        "{log}"
    );
}

#[test]
fn parts_of_blocks_and_slabs_are_filled_further() {
    let mut rig = Rig::new("64MiB", &[LARGE, SMALL, SMALL]);
    rig.local.run(&["load", "/data/1"]);
    rig.read_start(0, 4096);
    let before = rig.read([]);
    assert!(SMALL < before && before < LARGE);
    for expected in [LARGE + 2 * SMALL - before, 0] {
        let _keeper = rig.stop();
        rig.restart();
        poll("a block that nobody reads is verified too", || {
            let stat = rig.local.json(&["stat", "/data/1"]);
            if stat["cached_bytes"] == SMALL { Ok(()) } else { Err(stat.to_string()) }
        });
        assert_eq!(rig.read([2, 1, 0]), expected);
    }
}

#[test]
fn damaged_blocks_are_fetched_again_before_a_reader_sees_them() {
    let mut rig = Rig::loaded("64MiB", &[LARGE, SMALL, SMALL]);
    let keeper = rig.stop();
    for memfd in keeper.open_memfds("citius-block") {
        // A memfd of hugepages does not support writes. Damage it by replacing its first page with zeros instead.
        if memfd.write_all_at(b"damage", 5000).is_err() {
            punch_first_page(&memfd);
            rustix::fs::fallocate(&memfd, rustix::fs::FallocateFlags::empty(), 0, 2 << 20).unwrap();
        }
    }
    rig.restart();
    assert_eq!(rig.read(0..2), LARGE + SMALL);
    assert!(rig.local.log().contains("is damaged"));
    rig.read([2]);

    let keeper = rig.stop();
    keeper.open_memfds("citius-catalog")[0].write_all_at(&noise(4096, 3), 16).unwrap();
    rig.restart();
    assert_eq!(rig.read(0..3), LARGE + 2 * SMALL);

    let keeper = rig.stop();
    keeper.open_memfds("citius-block").iter().for_each(punch_first_page);
    rig.restart();
    assert_eq!(rig.read(0..3), LARGE + 2 * SMALL);
}

fn punch_first_page(memfd: &File) {
    let mode = rustix::fs::FallocateFlags::PUNCH_HOLE | rustix::fs::FallocateFlags::KEEP_SIZE;
    rustix::fs::fallocate(memfd, mode, 0, 2 << 20).unwrap();
}

#[test]
fn evicted_memory_is_freed_and_reused_memory_has_its_new_block() {
    let mut rig = Rig::loaded("32MiB", &[LARGE, 3 << 20].repeat(5));
    for _ in 0..2 {
        let keeper = rig.keeper();
        for number in 0..10 {
            if number % 3 == 0 {
                rig.map(number)
            } else {
                rig.read_start(number, rig.files[number].len())
            }
            assert!(keeper.held_bytes() <= 32 << 20);
        }
        rig.read([9]);
        rig.local.kill();
        rig.restart();
        assert_eq!(rig.read([9]), 0);
    }
    assert!(rig.read(0..10) > 0);
    assert!(!rig.local.log().contains("WARN"));
}

#[test]
fn a_smaller_memory_keeps_the_newest_blocks() {
    let mut rig = Rig::loaded("64MiB", &[LARGE, 4 << 20, 4 << 20, LARGE]);
    let _previous = rig.stop();
    rig.local.set_flag("--memory", "16MiB");
    rig.restart();
    let keeper = rig.keeper();
    assert_eq!((keeper.held_bytes(), rig.read(2..4)), (14 << 20, 0));
    assert!(rig.read(0..2) >= LARGE + (4 << 20));
    assert!(keeper.held_bytes() <= 16 << 20);
}

#[test]
fn blocks_move_to_their_new_shards() {
    let mut rig = Rig::loaded("128MiB", &[&[LARGE; 4][..], &[SMALL; 9]].concat());
    for (shards, small_lost_max) in [("3", 6), ("3", 0), ("1", 0)] {
        let _keeper = rig.stop();
        rig.local.set_flag("--shards", shards);
        rig.restart();
        assert!(rig.read(0..13) <= small_lost_max * SMALL, "{shards} shards");
    }
}

#[test]
fn memory_of_another_cluster_is_freed() {
    let mut rig = Rig::loaded("64MiB", &[LARGE, SMALL]);
    let _previous = rig.stop();
    fs::remove_dir_all(rig.local.home.join("raft")).unwrap();
    rig.restart();
    assert_eq!(rig.keeper().held_bytes(), 0);
    assert_eq!(rig.read(0..2), LARGE + SMALL);
}

#[test]
fn a_dead_or_stopped_keeper_costs_only_the_warm_restart() {
    for signal in [Signal::KILL, Signal::STOP] {
        let mut rig = Rig::loaded("16MiB", &[LARGE, LARGE]);
        let previous = rig.stop();
        previous.signal(signal);
        rig.restart();
        previous.wait_for_end();
        assert_eq!(rig.read([1]), LARGE);

        rig.map(1);
        let keeper = rig.keeper();
        keeper.signal(signal);
        // Only one of the files fits into memory, so this needs the pages of file 1, whose memfd `map` has sealed.
        rig.map(0);
        assert_eq!(keeper.held_bytes(), 0);
        assert_eq!(rig.local.terminate(), Some(0));
        assert!(rig.local.log().contains("the keeper has failed"));
    }
}

#[test]
fn the_keeper_ends_when_it_is_not_needed() {
    let mut rig = Rig::new("16MiB", &[SMALL]);
    // No file is cached yet, so the keeper has nothing to hold and exits.
    rig.stop().wait_for_end();
    let run = |rig: &mut Rig, duration| {
        rig.local.set_flag("--keep-memory", duration);
        rig.restart();
        assert_eq!(rig.read([0]), SMALL);
    };
    run(&mut rig, "100ms");
    rig.stop().wait_for_end();

    run(&mut rig, "5m");
    let keeper = rig.stop();
    run(&mut rig, "0");
    keeper.wait_for_end();
    assert!(!rig.local.home.join("keeper.sock").exists());
    rig.local.kill();

    run(&mut rig, "5m");
    let keeper = rig.stop();
    fs::remove_dir_all(&rig.local.home).unwrap();
    keeper.wait_for_end();
}

#[test]
fn the_keeper_inherits_no_secrets_and_no_descriptors() {
    let (inheritable, _writer) = rustix::pipe::pipe().unwrap();
    let rig = Rig::loaded("16MiB", &[SMALL]);
    assert!(fs::metadata(format!("/proc/{}/fd/{}", rig.local.id(), inheritable.as_raw_fd())).is_ok());
    rig.read([0]);
    let keeper = rig.keeper();
    assert!(!fs::read_to_string(format!("/proc/{}/environ", keeper.id)).unwrap().contains("hunter2"));
    // The keeper has three sockets: its listener, and two descriptors of its connection to the worker.
    assert_eq!(["/dev/null", "socket:", "memfd:", ""].map(|name| keeper.descriptors(name).len()), [2, 3, 2, 7]);
}
