//! Disk tiers: moves down and up, restarts, and devices that fail.

use crate::cluster::{Cluster, HOUR_MS, KEY, WORKER, noise, wait_until};
use crate::peer::Peer;
use citius_engine::cache::policy::Eviction;
use citius_engine::tier::disk::{DeviceConfig, Fault, Faults, TierConfig};
use citius_wire::{
    Access, Claims, ClientId, Epoch, Free, Load, Origin, Read, ReadAhead, ReadMode, Resident, ResidentBlock, Seal,
    ShardAddress, WriteType,
};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use tempfile::TempDir;

const MIB: usize = 1 << 20;
/// Takes one page, and ends within a sector.
const FILE_BYTES: usize = 2 * MIB - 1000;

/// A worker with disk tiers, and files to read.
struct Rig {
    cluster: Cluster,
    files: Vec<(Claims, Vec<u8>)>,
    disks: TempDir,
}

/// Tiers of one device each, with capacities in MiB.
fn tiers(root: &Path, capacities: &[usize], faults: Option<&Arc<Faults>>) -> Vec<TierConfig> {
    let tier = |(mib, name): (&usize, &str)| TierConfig {
        name: name.into(),
        eviction: Eviction::LRU,
        devices: vec![DeviceConfig {
            path: root.join(name),
            capacity_bytes: (mib * MIB) as u64,
            faults: faults.cloned(),
        }],
    };
    capacities.iter().zip(["ssd", "hdd"]).map(tier).collect()
}

impl Rig {
    fn new(memory_mib: usize, capacities: &[usize], lengths: &[usize]) -> Self {
        Self::with_heartbeat(HOUR_MS, memory_mib, capacities, lengths)
    }

    fn with_heartbeat(heartbeat_ms: u32, memory_mib: usize, capacities: &[usize], lengths: &[usize]) -> Self {
        let disks = tempfile::tempdir().unwrap();
        let cluster = Cluster::start_with(heartbeat_ms, |config| {
            (config.memory_bytes, config.tiers) = ((memory_mib * MIB) as u64, tiers(disks.path(), capacities, None));
        });
        let put = |(number, length): (usize, &usize)| {
            let bytes = noise(*length, number as u64 + 1);
            (cluster.put(&number.to_string(), &bytes), bytes)
        };
        Self { files: lengths.iter().enumerate().map(put).collect(), cluster, disks }
    }

    fn load(&self, files: std::ops::Range<usize>) {
        let mut peer = self.cluster.tcp();
        for (claims, _) in &self.files[files] {
            peer.ask(&Load {
                capability: claims.sign(&KEY).into(),
                index: 0,
                reason: citius_wire::LoadReason::Requested,
            })
            .unwrap();
        }
    }

    /// Reads and compares, and returns the bytes that came from the under-store.
    fn read_range(&self, file: usize, mode: ReadMode, range: std::ops::Range<usize>) -> u64 {
        let mut peer = self.cluster.tcp();
        let (claims, bytes) = &self.files[file];
        let before = self.cluster.worker_counters();
        let handle = peer.attach(claims);
        assert!(
            peer.read_as(mode, handle, range.start as u64, range.len() as u32).unwrap() == bytes[range],
            "file {file}"
        );
        self.cluster.worker_counters().fetched_bytes - before.fetched_bytes
    }

    fn read(&self, file: usize, mode: ReadMode) -> u64 {
        self.read_range(file, mode, 0..self.files[file].1.len())
    }

    fn resident(&self, file: usize) -> Option<ResidentBlock> {
        let mut peer = self.cluster.tcp();
        let handle = peer.attach(&self.files[file].0);
        peer.ask(&Resident { handle }).unwrap().blocks.pop()
    }

    fn wait_until_only_in(&self, file: usize, tier: &str) {
        wait_until("the block has moved", || {
            self.resident(file).is_some_and(|block| block.memory_bytes == 0 && block.disk_tier == tier)
        });
    }

    /// Has this worker take files of `source`, as from a worker that drains. Returns how many it has got.
    fn take_over(&mut self, source: &Self, files: std::ops::Range<usize>) -> usize {
        let from = ShardAddress { worker: WORKER, address: source.cluster.data_address().to_string(), shard: 0 };
        self.files[files.clone()].clone_from_slice(&source.files[files.clone()]);
        let mut peer = self.cluster.tcp();
        let take = |(claims, bytes): &&(Claims, Vec<u8>)| {
            let handle = peer.attach(&Claims { origin: Origin::Handover(Box::new(from.clone())), ..claims.clone() });
            peer.ask(&ReadAhead { handle, offset: 0, length: bytes.len() as u32 }).is_ok()
        };
        self.files[files].iter().filter(take).count()
    }

    fn folder(&self) -> PathBuf {
        self.disks.path().join("ssd/citius-cache")
    }

    /// The files of blocks in the first tier, oldest first.
    fn block_files(&self) -> Vec<PathBuf> {
        let paths = std::fs::read_dir(self.folder()).unwrap().map(|entry| entry.unwrap().path());
        let mut paths: Vec<_> = paths.filter(|path| path.file_name().unwrap().len() == 16).collect();
        paths.sort();
        paths
    }
}

#[test]
fn blocks_move_down_under_pressure_and_up_when_read() {
    let rig = Rig::new(8, &[7, 64], &[FILE_BYTES; 12]);
    rig.load(0..12);
    (0..3).for_each(|file| rig.wait_until_only_in(file, "hdd"));
    let memory_bytes = |file| rig.resident(file).unwrap().memory_bytes as usize;
    assert_eq!((0..3).map(|_| rig.read(0, ReadMode::NoCache)).sum::<u64>(), 0);
    assert_eq!((rig.read(1, ReadMode::Cache), memory_bytes(0), memory_bytes(1)), (0, 0, 0));
    assert_eq!(rig.read(1, ReadMode::Cache), 0);
    wait_until("the second read has moved the block up", || memory_bytes(1) == FILE_BYTES);
    assert_eq!((rig.read(2, ReadMode::Promote), memory_bytes(2)), (0, FILE_BYTES));
    rig.load(3..6);
    rig.wait_until_only_in(2, "ssd");
    assert_eq!(rig.cluster.counters().fetched_bytes as usize, 12 * FILE_BYTES, "each byte was fetched once");
}

#[test]
fn parts_of_a_block_add_up_on_disk() {
    let rig = Rig::new(8, &[64], &[&[13 * MIB + 5][..], &[FILE_BYTES; 8]].concat());
    let parts = [MIB..MIB + 10, 13 * MIB - 7..13 * MIB + 5];
    for (part, others) in parts.iter().zip([1..5, 5..9]) {
        // A read that gets no memory within a second, because the disk is slow, bypasses the cache.
        wait_until("the part is cached", || {
            assert!(rig.read_range(0, ReadMode::Cache, part.clone()) > 0);
            rig.resident(0).is_some_and(|block| block.memory_bytes > 0)
        });
        rig.load(others);
        rig.wait_until_only_in(0, "ssd");
    }
    assert_eq!(rig.resident(0).unwrap().disk_bytes, 2 * (32 << 10) + 5);
    assert_eq!(parts.map(|part| rig.read_range(0, ReadMode::NoCache, part)), [0, 0]);
    assert_eq!(rig.read_range(0, ReadMode::Cache, MIB - 1..MIB + 1), 32 << 10, "only the missing grain is fetched");
}

#[test]
fn a_restart_keeps_blocks_and_forgets_freed_ones() {
    let mut rig = Rig::new(4, &[64], &[FILE_BYTES; 6]);
    rig.load(0..6);
    rig.wait_until_only_in(4, "ssd");
    let mut peer = rig.cluster.tcp();
    let handle = peer.attach(&rig.files[0].0);
    assert_eq!(peer.ask(&Free { handle }).unwrap().bytes as usize, FILE_BYTES);
    let orphan = rig.folder().join("00000000000000aa");
    let foreign = rig.folder().join("notes");
    rig.cluster.restart(|_| [&orphan, &foreign].into_iter().for_each(|path| std::fs::write(path, "x").unwrap()));
    assert_eq!([0, 1, 4].map(|file| rig.read(file, ReadMode::NoCache) as usize), [FILE_BYTES, 0, 0]);
    rig.cluster.restart(|config| config.tiers[0].devices[0].capacity_bytes = 5 << 20);
    wait_until("the device has shrunk", || rig.block_files().len() == 2);
    assert_eq!((orphan.exists(), foreign.exists(), rig.read(4, ReadMode::Cache)), (false, true, 0));
}

#[test]
fn damaged_files_are_misses() {
    let rig = Rig::new(4, &[64], &[FILE_BYTES; 7]);
    rig.load(0..7);
    rig.wait_until_only_in(5, "ssd");
    let paths = rig.block_files();
    for (path, at) in paths.iter().zip([5000, FILE_BYTES - 1, 2 * MIB + 3]) {
        let mut bytes = std::fs::read(path).unwrap();
        bytes[at] ^= 1;
        std::fs::write(path, bytes).unwrap();
    }
    std::fs::write(&paths[3], "short").unwrap();
    std::fs::remove_file(&paths[4]).unwrap();
    // A reply straight from the disk has the original checksums, so the reader finds out.
    let mut peer = rig.cluster.tcp();
    let handle = peer.attach(&rig.files[0].0);
    peer.send(&Read { handle, offset: 4096, length: 4096, mode: ReadMode::Cache });
    let answer = peer.receive().unwrap();
    assert!(citius_engine::index::verify_sectors(&answer.payload, &answer.read::<Read>().unwrap().crcs).is_err());
    let modes = [ReadMode::Refetch, ReadMode::Promote, ReadMode::Cache, ReadMode::Cache, ReadMode::Cache];
    assert!(modes.into_iter().enumerate().all(|(file, mode)| rig.read(file, mode) > 0));
    assert_eq!((rig.read(5, ReadMode::Cache), rig.cluster.devices()[0].state.failure()), (0, None));
}

#[test]
fn an_index_that_is_torn_at_any_byte_loses_only_its_tail() {
    let mut rig = Rig::new(4, &[64], &[5000, 70_000, FILE_BYTES, FILE_BYTES]);
    rig.load(0..4);
    rig.wait_until_only_in(2, "ssd");
    rig.cluster.restart(|_| {});
    let index = rig.folder().join("index");
    let log = std::fs::read(&index).unwrap();
    let spare = |path: &Path| path.with_extension("spare");
    let paths = rig.block_files();
    paths.iter().for_each(|path| std::fs::hard_link(path, spare(path)).unwrap());
    let mut hits = Vec::new();
    for length in 0..=log.len() {
        rig.cluster.restart(|_| {
            paths.iter().filter(|path| !path.exists()).for_each(|path| std::fs::hard_link(spare(path), path).unwrap());
            std::fs::write(&index, &log[..length]).unwrap();
        });
        hits.push((0..3).filter(|file| rig.read_range(*file, ReadMode::NoCache, 0..5000) == 0).count());
    }
    hits.dedup();
    assert_eq!(hits, [0, 1, 2, 3]);
}

/// Runs a workload with every kind of operation for each `n` up to their number. All reads must succeed.
fn fail_every_nth_operation(fault: Fault) {
    let mut rig = Rig::new(4, &[], &[FILE_BYTES; 4]);
    for n in 1.. {
        let faults = Arc::new(Faults::every(n, fault));
        let root = tempfile::tempdir_in(rig.disks.path()).unwrap();
        rig.cluster.restart(|config| config.tiers = tiers(root.path(), &[3, 5], Some(&faults)));
        rig.load(0..4);
        rig.read(0, ReadMode::Cache);
        let has_happened = faults.operations() >= n;
        let has_failed = |rig: &Rig| rig.cluster.devices().iter().any(|device| device.state.failure().is_some());
        if n == 1 {
            assert!(has_happened && has_failed(&rig) == (fault == Fault::Error(libc::EIO)));
        }
        rig.cluster.restart(|_| {});
        for (file, mode) in [ReadMode::NoCache, ReadMode::Promote, ReadMode::Cache].into_iter().enumerate() {
            rig.read(file, mode);
        }
        assert!(fault == Fault::Error(libc::EIO) || !has_failed(&rig), "only EIO takes a device out");
        if faults.operations() < n {
            return assert!(n > 40 && rig.cluster.counters().disk_hits > 0, "the workload has only {n} operations");
        }
    }
}

#[test]
fn every_nth_operation_fails_with_eio() {
    fail_every_nth_operation(Fault::Error(libc::EIO));
}

#[test]
fn every_nth_operation_fails_with_enospc() {
    fail_every_nth_operation(Fault::Error(libc::ENOSPC));
}

#[test]
fn every_nth_operation_is_short() {
    fail_every_nth_operation(Fault::Short);
}

#[test]
fn a_device_that_fails_is_reported_and_the_next_tier_takes_over() {
    let rig = Rig::new(4, &[64, 64], &[FILE_BYTES; 8]);
    rig.load(0..3);
    rig.wait_until_only_in(1, "ssd");
    wait_until("the folder is removed", || std::fs::remove_dir_all(rig.folder()).is_ok());
    rig.load(3..8);
    rig.wait_until_only_in(5, "hdd");
    let devices = rig.cluster.devices();
    assert_eq!(
        (devices[0].state.failure().is_some(), devices[0].used_bytes, devices[1].state.failure()),
        (true, 0, None)
    );
    assert_eq!([0, 5].map(|file| rig.read(file, ReadMode::Cache) as usize), [FILE_BYTES, 0]);
}

/// On a device they would get the key of the persisted file, in which the same index stands for other bytes.
#[test]
fn pending_blocks_of_an_unusual_size_stay_off_the_devices() {
    let rig = Rig::new(4, &[64], &[]);
    let mut peer = rig.cluster.tcp();
    let bytes = noise(2 * MIB, 1);
    let length = 2 * MIB as u32;
    let writing = Claims { block_bytes: length, ..rig.cluster.writing(1, WriteType::AsyncThrough) };
    let handle = peer.attach(&writing);
    for index in 0..6 {
        peer.write(handle, (index * length).into(), &bytes).unwrap();
        peer.ask(&Seal { handle, index, length }).unwrap();
    }
    let origin = Origin::Backlog { epoch: Epoch(1) };
    let handle = peer.attach(&Claims { origin, length: (6 * length).into(), access: Access::Read, ..writing });
    assert!((0..6).all(|index| peer.read(handle, (index * length).into(), length).unwrap() == bytes));
    assert_eq!(rig.cluster.devices()[0].written_bytes, 0);
}

/// Regression: a block from a worker that had not yet heard of its delete was taken for newer than the delete.
#[test]
fn a_block_from_another_worker_gets_the_erasures_that_its_source_has_missed() {
    let source = Rig::with_heartbeat(10, 32, &[64], &[FILE_BYTES; 5]);
    let mut rig = Rig::with_heartbeat(10, 16, &[64], &[FILE_BYTES; 16]);
    // The files 2 and 3 have been written anew since their deletes, of which both workers hear.
    source.cluster.erase(&["2", "3"]);
    source.load(0..5);
    rig.cluster.erase(&["2"]);
    assert_eq!(rig.take_over(&source, 3..4), 1);
    rig.cluster.erase(&["3", "0"]);
    assert_eq!(rig.take_over(&source, 0..3), 3);
    rig.cluster.erase(&["1"]);
    // The worker forgets whether the next file is among so many.
    rig.cluster.erase(&["other"; 16_384]);
    assert_eq!(rig.take_over(&source, 4..5), 1);

    rig.load(5..16);
    [2, 3, 5].into_iter().for_each(|file| rig.wait_until_only_in(file, "ssd"));
    assert_eq!([0, 1, 4].map(|file| rig.resident(file)), [None, None, None]);
}

#[test]
fn an_erased_block_goes_to_no_other_worker_in_any_mode() {
    let source = Rig::with_heartbeat(10, 32, &[64], &[FILE_BYTES]);
    let mut rig = Rig::with_heartbeat(10, 16, &[64], &[FILE_BYTES]);
    source.load(0..1);
    assert_eq!(rig.take_over(&source, 0..1), 1);
    rig.cluster.erase(&["0"]);
    let mut peer = Peer::connect_as(rig.cluster.tcp_socket(), ClientId::of_peer(WORKER));
    let handle = peer.attach(&rig.files[0].0);
    for mode in [ReadMode::Resident, ReadMode::IfCopied, ReadMode::RelayToCache] {
        assert!(peer.read_as(mode, handle, 0, 4096).is_err(), "{mode:?}");
    }
    assert_eq!(rig.read(0, ReadMode::Cache), 0, "an open file goes on reading");
}

#[test]
fn loaded_bytes_count_as_unread_in_every_tier_until_they_are_read() {
    let rig = Rig::new(4, &[64], &[FILE_BYTES; 4]);
    rig.load(0..4);
    (0..2).for_each(|file| rig.wait_until_only_in(file, "ssd"));
    let unread = || rig.cluster.worker_counters().unused_bytes as usize;
    assert_eq!(unread(), 4 * FILE_BYTES);
    for (file, mode) in [ReadMode::NoCache, ReadMode::Promote, ReadMode::Cache, ReadMode::Cache].into_iter().enumerate()
    {
        assert_eq!((rig.read(file, mode), unread()), (0, (3 - file) * FILE_BYTES));
    }
    let counters = rig.cluster.worker_counters();
    assert_eq!((counters.unused_requests, counters.missed_bytes), (0, 0));
}
