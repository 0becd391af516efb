//! Blocks that local clients map for reading or for writing.

#![allow(unsafe_code)]

use crate::cluster::{BLOCK_BYTES, Cluster, HOUR_MS, KEY, MEMORY_BYTES, noise};
use crate::peer::Peer;
use citius_engine::index::verify_sectors;
use citius_wire::units::{BLOCK_BYTES_DEFAULT, PAGE_BYTES};
use citius_wire::{
    Claims, ClientId, Free, Handle, Load, Map, MapMode, MapWrite, Resident, Seal, Status, Work, WriteType,
};
use rustix::mm::{MapFlags, ProtFlags, mmap, munmap};
use std::os::fd::{AsFd, OwnedFd};

/// A client's mapping of whole pages.
struct Mapping {
    start: *mut u8,
    length: usize,
}

impl Mapping {
    fn new(descriptor: impl AsFd, length: usize, protection: ProtFlags) -> rustix::io::Result<Self> {
        let length = length.next_multiple_of(PAGE_BYTES);
        // SAFETY: a new mapping at an address of the kernel's choice touches no other memory.
        let start = unsafe { mmap(std::ptr::null_mut(), length, protection, MapFlags::SHARED, descriptor, 0)? };
        Ok(Self { start: start.cast(), length })
    }

    fn bytes(&self) -> &[u8] {
        // SAFETY: mapped until drop. An exported block does not change, and only this test writes any other.
        unsafe { std::slice::from_raw_parts(self.start, self.length) }
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        // SAFETY: mapped for writing until drop, and only by this test: the worker does not touch the block before the
        // seal.
        unsafe { std::slice::from_raw_parts_mut(self.start, self.length) }
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: the mapping made above, which nothing borrows any more.
        unsafe { munmap(self.start.cast(), self.length) }.unwrap();
    }
}

fn map(peer: &mut Peer, handle: Handle, index: u32, expected: &[u8]) -> (Mapping, OwnedFd) {
    let reply = peer.ask(&Map { handle, index, mode: MapMode::Complete }).unwrap();
    let descriptor = peer.descriptor();
    let mapping = Mapping::new(&descriptor, reply.length as usize, ProtFlags::READ).unwrap();
    let (bytes, tail) = mapping.bytes().split_at(reply.length as usize);
    assert!(bytes == expected);
    assert_eq!(verify_sectors(bytes, &reply.crcs), Ok(()));
    assert!(tail.iter().all(|&byte| byte == 0), "the bytes past the block are zero");
    (mapping, descriptor)
}

#[test]
fn blocks_and_small_objects_are_mapped_and_cannot_be_changed() {
    let cluster = Cluster::start();
    let large = noise(BLOCK_BYTES as usize + 5000, 1);
    let small = noise(5000, 2);
    let large_claims = cluster.put("large", &large);
    let small_claims = cluster.put("small", &small);
    let mut peer = cluster.unix();
    let large_handle = peer.attach(&large_claims);
    let small_handle = peer.attach(&small_claims);
    // The object is in the slab first, beside bytes of others.
    assert!(peer.read(small_handle, 0, 5000).unwrap() == small);
    let whole = BLOCK_BYTES as usize;
    for (handle, index, expected) in
        [(large_handle, 0, &large[..whole]), (large_handle, 1, &large[whole..]), (small_handle, 0, &small[..])]
    {
        let (mapping, descriptor) = map(&mut peer, handle, index, expected);
        assert!(
            Mapping::new(&descriptor, 1, ProtFlags::READ | ProtFlags::WRITE).is_err(),
            "it cannot be mapped for writing"
        );
        assert!(rustix::fs::ftruncate(&descriptor, 0).is_err(), "nor truncated");
        // A second map and ordinary reads return the same bytes.
        map(&mut peer, handle, index, expected);
        let start = u64::from(index) * u64::from(BLOCK_BYTES);
        assert!(peer.read(handle, start, 4096).unwrap() == expected[..4096]);
        drop(mapping);
    }
    assert_eq!(
        peer.ask(&Map { handle: large_handle, index: 2, mode: MapMode::Complete }).unwrap_err().status,
        Status::InvalidArgument
    );
    let mut remote = cluster.tcp();
    let handle = remote.attach(&large_claims);
    assert_eq!(remote.ask(&Map { handle, index: 0, mode: MapMode::Complete }).unwrap_err().status, Status::Unsupported);
    assert_eq!(cluster.counters().maps, 6);
}

/// Regression: the reads that a map had overtaken were counted again, as hits.
#[test]
fn a_map_and_the_socket_reads_around_it_count_each_byte_once() {
    let cluster = Cluster::start();
    let content = noise(BLOCK_BYTES as usize, 1);
    let claims = cluster.put("file", &content);
    let mut reader = cluster.unix();
    let handle = reader.attach(&claims);
    reader.read(handle, 0, 4096).unwrap();
    map(&mut reader, handle, 0, &content);
    reader.read(handle, 4096, 4096).unwrap();
    assert_eq!(cluster.counters().read_bytes, u64::from(BLOCK_BYTES));

    let mut other = Peer::connect_as(cluster.unix_socket(), ClientId([2; 16]));
    let handle = other.attach(&claims);
    other.read(handle, 4096, 4096).unwrap();
    assert_eq!(cluster.counters().read_bytes, u64::from(BLOCK_BYTES) + 4096);
}

/// Small files share the memfds of slabs, and a client can read all of a memfd that it gets.
#[test]
fn a_mapped_small_file_shows_no_byte_of_its_neighbours() {
    let cluster = Cluster::start();
    let mut peer = cluster.unix();
    let files = Vec::from_iter((1..=12).zip([100, 5000, 20_000, 300_000].into_iter().cycle()).map(|(byte, length)| {
        let bytes = vec![byte; length as usize];
        let handle = peer.attach(&cluster.put(&format!("f{byte}"), &bytes));
        assert!(peer.read(handle, 0, length).unwrap() == bytes);
        (handle, bytes)
    }));
    for (handle, mut expected) in files {
        let (_, descriptor) = map(&mut peer, handle, 0, &expected);
        expected.resize(rustix::fs::fstat(&descriptor).unwrap().st_size as usize, 0);
        assert!(Mapping::new(&descriptor, expected.len(), ProtFlags::READ).unwrap().bytes() == expected);
    }
}

#[test]
fn mapped_block_survives_eviction() {
    let cluster = Cluster::start();
    let count = 2 * MEMORY_BYTES / u64::from(BLOCK_BYTES);
    let bytes = noise(BLOCK_BYTES as usize, 3);
    let mut peer = cluster.unix();
    let mut held = Vec::new();
    for i in 0..count {
        let handle = peer.attach(&cluster.put(&format!("f{i}"), &bytes));
        let mapped = map(&mut peer, handle, 0, &bytes);
        // Half of the tier, because hugepages that clients map are not available for others.
        if held.len() as u64 * u64::from(BLOCK_BYTES) < MEMORY_BYTES / 2 {
            held.push(mapped);
        }
    }
    let counters = cluster.counters();
    assert!(counters.evictions >= count / 2, "{counters:?}");
    assert!(held.iter().all(|(mapping, _)| mapping.bytes()[..bytes.len()] == bytes[..]));
    // The tier still accepts other blocks.
    let handle = peer.attach(&cluster.put("more", &bytes));
    assert!(peer.read(handle, 0, 4096).unwrap() == bytes[..4096]);
}

/// Regression: a reader of a whole block gave up after 64 finished fetches, and a block of 64 MiB takes 128.
#[test]
fn loads_a_block_of_many_pieces() {
    let cluster = Cluster::start();
    let bytes = noise(48 << 20, 4);
    let mut claims = cluster.put("f", &bytes);
    claims.block_bytes = 64 << 20;
    let mut peer = cluster.unix();
    let handle = peer.attach(&claims);
    peer.ask(&Load { capability: claims.sign(&KEY).into(), index: 0, reason: citius_wire::LoadReason::Requested })
        .unwrap();
    let resident = peer.ask(&Resident { handle }).unwrap().blocks;
    assert_eq!((resident.len(), resident[0].memory_bytes, resident[0].complete), (1, 48 << 20, true));
    assert_eq!(cluster.counters().fetched_bytes, 48 << 20);
    map(&mut peer, handle, 0, &bytes);
}

/// A client that reads only a little of a block asks whether it is complete. This must not load the block.
#[test]
fn resident_map_returns_only_complete_blocks() {
    let cluster = Cluster::start();
    let content = noise(BLOCK_BYTES as usize, 8);
    let claims = cluster.put("far", &content);
    let mut peer = cluster.unix();
    let handle = peer.attach(&claims);
    let ask = Map { handle, index: 0, mode: MapMode::Resident };
    for _ in 0..2 {
        let refused = peer.ask(&ask).unwrap_err();
        assert_eq!(refused.status, Status::NotFound, "{refused}");
        assert!(peer.read(handle, 0, 4096).unwrap() == content[..4096]);
    }
    map(&mut peer, handle, 0, &content);
    assert_eq!(peer.ask(&ask).unwrap().length, BLOCK_BYTES);
    drop(peer.descriptor());
}

/// A client maps whole files, also if other workers own some of their blocks.
#[test]
fn copies_blocks_of_other_workers_only_if_asked() {
    let cluster = Cluster::start_with_heartbeat(20);
    let block_bytes = 2 << 20;
    let count = 8;
    let content = noise(block_bytes * count, 9);
    let claims = Claims { block_bytes: block_bytes as u32, ..cluster.put("shared", &content) };
    let ring = cluster.add_member();
    let foreign = (0..count as u32).find(|index| ring.owner(claims.place, *index).unwrap().member == 1).unwrap();
    let mut peer = cluster.unix();
    let handle = peer.attach(&claims);
    crate::cluster::wait_until("the worker knows the new ring", || {
        // A block in memory is served by any worker.
        peer.ask(&Free { handle }).unwrap();
        let refused = peer.ask(&Map { handle, index: foreign, mode: MapMode::Complete });
        if refused.is_ok() {
            drop(peer.descriptor());
        }
        refused.is_err_and(|failure| failure.status == Status::WrongEpoch)
    });
    let fetched = cluster.counters().fetched_bytes;
    for _ in 0..2 {
        let mapped = peer.ask(&Map { handle, index: foreign, mode: MapMode::Copy }).unwrap();
        let mapping = Mapping::new(peer.descriptor(), mapped.length as usize, ProtFlags::READ).unwrap();
        assert!(mapping.bytes() == &content[foreign as usize * block_bytes..][..block_bytes]);
    }
    assert_eq!(cluster.counters().fetched_bytes, fetched + block_bytes as u64, "it keeps the copy");
}

/// Regression: blocks that were loaded at once each held the pages of a part, and all failed for lack of the rest.
#[test]
fn loads_blocks_one_by_one_if_they_do_not_fit_together() {
    let cluster = Cluster::start();
    let length = MEMORY_BYTES as usize / 5 * 2;
    let whole = |claims| Claims { block_bytes: BLOCK_BYTES_DEFAULT, ..claims };
    let all_claims: Vec<_> = (0..12).map(|i| whole(cluster.put(&format!("f{i}"), &noise(length, i)))).collect();
    std::thread::scope(|scope| {
        let loads: Vec<_> = all_claims
            .iter()
            .map(|claims| {
                let mut peer = cluster.unix();
                let warm =
                    Load { capability: claims.sign(&KEY).into(), index: 0, reason: citius_wire::LoadReason::Requested };
                scope.spawn(move || peer.ask(&warm))
            })
            .collect();
        for load in loads {
            load.join().unwrap().unwrap();
        }
    });
    assert!(cluster.counters().evictions > 0, "the blocks must not fit into memory together");
}

#[test]
fn seals_a_mapped_block_only_after_the_writer_unmaps_it() {
    let cluster = Cluster::start_with_heartbeat(HOUR_MS);
    let mut peer = cluster.unix();
    let claims = cluster.writing(1, WriteType::MustCache);
    let handle = peer.attach(&claims);
    let bytes = noise(3_000_001, 5);
    peer.ask(&MapWrite { handle, index: 0 }).unwrap();
    let descriptor = peer.descriptor();
    // A retry, as after a lost reply, returns the same block.
    peer.ask(&MapWrite { handle, index: 0 }).unwrap();
    let again = peer.descriptor();
    let mut mapping = Mapping::new(&descriptor, BLOCK_BYTES as usize, ProtFlags::READ | ProtFlags::WRITE).unwrap();
    mapping.bytes_mut()[..bytes.len()].copy_from_slice(&bytes);
    assert!(Mapping::new(&again, 4096, ProtFlags::READ).unwrap().bytes()[..4096] == bytes[..4096]);
    let pinned = cluster.counters().memory_pinned_bytes;
    assert_eq!(pinned, u64::from(BLOCK_BYTES), "a block being written holds all of its memory");

    let seal = Seal { handle, index: 0, length: bytes.len() as u32 };
    assert_eq!(peer.ask(&seal).unwrap_err().status, Status::Unavailable, "it is still mapped");
    drop(mapping);
    drop((descriptor, again));
    assert_eq!(
        peer.ask(&Seal { handle, index: 0, length: 4096 }).unwrap_err().status,
        Status::InvalidArgument,
        "the block has more bytes"
    );
    peer.ask(&seal).unwrap();
    peer.ask(&seal).unwrap();
    assert!(peer.read(handle, 0, 1 << 20).unwrap() == bytes[..1 << 20]);
    assert_eq!(peer.ask(&MapWrite { handle, index: 0 }).unwrap_err().status, Status::InvalidArgument);
    assert_eq!(cluster.counters().memory_pinned_bytes, 2930 << 10, "a sealed block holds only the KiB it needs");
}

#[test]
fn dropping_a_file_frees_the_memory_of_its_hung_writer() {
    let cluster = Cluster::start_with_heartbeat(20);
    let claims = cluster.writing(2, WriteType::MustCache);
    let mut peer = cluster.unix();
    let handle = peer.attach(&claims);
    peer.ask(&MapWrite { handle, index: 0 }).unwrap();
    peer.write(handle, u64::from(BLOCK_BYTES), &noise(9 << 10, 6)).unwrap();
    assert!(cluster.counters().memory_pinned_bytes > u64::from(BLOCK_BYTES));
    cluster.run_task(Work::Drop { file: claims.file });
    crate::cluster::wait_until("its memory is free", || {
        let counters = cluster.counters();
        (counters.memory_pinned_bytes, counters.memory_used_bytes) == (0, 0)
    });
}
