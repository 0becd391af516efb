//! Writes of blocks in frames.

use crate::cluster::{BLOCK_BYTES, Cluster, MEMORY_BYTES, noise, unique_noise};
use crate::peer::{Peer, put_of};
use crate::reads::flip_first_bit_of_block;
use citius_wire::{
    Access, Claims, Failure, Handle, Origin, PUT_BYTES_MAX, Put, ReadMode, Resident, Seal, Status, TRANSFER_BYTES_MAX,
    Work, Write, WriteType,
};

const MIB: usize = 1 << 20;

#[test]
fn block_is_written_in_order_and_readable_after_seal() {
    let cluster = Cluster::start();
    let mut peer = cluster.tcp();
    let handle = peer.attach(&cluster.writing(1, WriteType::MustCache));
    let bytes = noise(5 * MIB + 77, 1);
    // A short first write, so that the block outgrows its first memory. The lengths are no multiples of anything.
    let mut at = 0;
    for length in [1, 4095, 100_000, MIB, 3 * MIB] {
        assert_eq!(
            peer.write(handle, at as u64 + 1, b"gap").unwrap_err().status,
            if at == 0 { Status::Aborted } else { Status::InvalidArgument }
        );
        peer.write(handle, at as u64, &bytes[at..at + length]).unwrap();
        at += length;
    }
    assert_eq!(peer.read(handle, 0, 1).unwrap_err().status, Status::InvalidArgument, "it is not sealed");
    let seal = |length: usize| Seal { handle, index: 0, length: length as u32 };
    assert_eq!(peer.ask(&seal(at + 1)).unwrap_err().status, Status::InvalidArgument);
    peer.write(handle, at as u64, &bytes[at..]).unwrap();
    peer.ask(&seal(bytes.len())).unwrap();
    peer.ask(&seal(bytes.len())).unwrap();
    assert_eq!(peer.ask(&seal(1)).unwrap_err().status, Status::InvalidArgument);
    assert_eq!(peer.ask(&Seal { handle, index: 1, length: 1 }).unwrap_err().status, Status::Aborted);
    assert_eq!(
        peer.write(handle, 0, b"again").unwrap_err().status,
        Status::InvalidArgument,
        "a sealed block cannot be written"
    );
    for (offset, length) in [(0, 4 * MIB), (4 * MIB, MIB + 77), (5 * MIB, 77)] {
        assert!(peer.read(handle, offset as u64, length as u32).unwrap() == bytes[offset..offset + length]);
    }
    let blocks = peer.ask(&Resident { handle }).unwrap().blocks;
    assert_eq!((blocks.len(), blocks[0].dirty, blocks[0].complete), (1, true, true));
}

#[test]
fn refused_write_discards_its_payload() {
    let cluster = Cluster::start();
    let mut peer = cluster.tcp();
    let claims = cluster.writing(2, WriteType::MustCache);
    let handle = peer.attach(&claims);
    let long = noise(TRANSFER_BYTES_MAX as usize + 1, 2);
    assert_eq!(peer.write(handle, 0, &long).unwrap_err().status, Status::InvalidArgument, "longer than a transfer");
    assert_eq!(peer.write(handle, 0, b"").unwrap_err().status, Status::InvalidArgument);
    let end = u64::from(BLOCK_BYTES) - 1;
    assert_eq!(peer.write(handle, end, b"xx").unwrap_err().status, Status::InvalidArgument, "across two blocks");
    assert_eq!(peer.write(handle, u64::MAX - 1, b"x").unwrap_err().status, Status::InvalidArgument);
    let mut reader = claims.clone();
    reader.access = Access::Read;
    let reading = peer.attach(&reader);
    assert_eq!(peer.write(reading, 0, &long[..MIB]).unwrap_err().status, Status::PermissionDenied);
    peer.write(handle, 0, &long[..MIB]).unwrap();
}

/// Regression: two concurrent requests for one block, as after a retry on a new connection, mixed the bytes of one with
/// the checksums of the other.
#[test]
fn concurrent_retry_of_a_write_is_refused() {
    let cluster = Cluster::start();
    let claims = cluster.writing(3, WriteType::MustCache);
    let mut first = cluster.tcp();
    let mut second = cluster.tcp();
    let handles = (first.attach(&claims), second.attach(&claims));
    let bytes = noise(MIB, 3);
    // The first client stops in the middle of its payload.
    let mut frame = Vec::new();
    let write = Write { handle: handles.0, offset: 0 };
    citius_wire::Encoder::default().request(&mut frame, 50, &write, bytes.len());
    first.send_bytes(&frame);
    first.send_bytes(&bytes[..MIB / 2]);
    crate::cluster::wait_until("the first client has its block", || cluster.counters().memory_pinned_bytes > 0);
    let failure = second.write(handles.1, 0, &bytes[..100]).unwrap_err();
    assert_eq!(failure.status, Status::Busy, "{failure}");
    // The first client disconnects, and the second can continue.
    drop(first);
    crate::cluster::wait_until("the block can be written again", || second.write(handles.1, 0, &bytes).is_ok());
    second.ask(&Seal { handle: handles.1, index: 0, length: MIB as u32 }).unwrap();
    assert!(second.read(handles.1, 0, MIB as u32).unwrap() == bytes);
}

/// A put is received straight into the cache, before it is known to be whole and right.
#[test]
fn a_put_that_is_cut_off_or_damaged_leaves_nothing_and_can_be_repeated() {
    let cluster = Cluster::start();
    let content = noise(PUT_BYTES_MAX, 1);
    let claims = cluster.writing(2, WriteType::MustCache);
    let put = put_of(&claims, &content);
    let send_half = || {
        let (mut peer, mut frames, mut encoder) = (cluster.tcp(), Vec::new(), citius_wire::Encoder::default());
        encoder.request(&mut frames, 49, &citius_wire::CountersRequest {}, 0);
        encoder.request(&mut frames, 50, &put, content.len());
        peer.send_bytes(&[&frames, &content[..content.len() / 2]].concat());
        assert_eq!(peer.receive().unwrap().id(), 49);
        peer
    };
    let cut = send_half();
    crate::cluster::wait_until("the put has its memory", || cluster.counters().memory_pinned_bytes > 0);
    drop(cut);
    crate::cluster::wait_until("its memory is free", || cluster.counters().memory_pinned_bytes == 0);

    // This allocates a page, in which the next puts find room at once.
    cluster.tcp().ask_with(&put_of(&cluster.writing(1, WriteType::MustCache), b"x"), b"x").unwrap();
    let mut damaged = send_half();
    assert_eq!(cluster.tcp().ask_with(&put, &content).unwrap_err().status, Status::Busy);
    damaged.send_bytes(&vec![0; content.len() / 2]);
    assert_eq!(damaged.receive().unwrap().read::<Put>().unwrap_err().status, Status::Protocol);
    assert_eq!(cluster.counters().blocks, 1);

    let mut peer = cluster.tcp();
    for _ in 0..2 {
        peer.ask_with(&put, &content).unwrap();
    }
    let handle = peer.attach(&claims);
    assert!(peer.read(handle, 0, content.len() as u32).unwrap() == content);
}

#[test]
fn a_put_that_waits_delays_no_other_request_of_its_connection() {
    let cluster = Cluster::start();
    let mut peer = cluster.tcp();
    // The worker asks its master about a mount that it does not know.
    let claims = Claims { mount: citius_wire::MountId(99), ..cluster.writing(2, WriteType::MustCache) };
    let content = noise(PUT_BYTES_MAX, 1);
    let pause = cluster.pause_master();
    let put = peer.send_with(&put_of(&claims, &content), &content);
    let handle = peer.attach(&claims);
    drop(pause);
    let answer = peer.receive().unwrap();
    assert_eq!((answer.id(), answer.read::<Put>().map(drop)), (put, Ok(())));
    assert!(peer.read(handle, 0, content.len() as u32).unwrap() == content);
}

#[test]
fn dropping_a_file_aborts_its_write_and_frees_memory() {
    let cluster = Cluster::start_with_heartbeat(20);
    let claims = cluster.writing(4, WriteType::MustCache);
    let mut peer = cluster.tcp();
    let handle = peer.attach(&claims);
    peer.write(handle, 0, &noise(MIB, 4)).unwrap();
    peer.ask(&Seal { handle, index: 0, length: MIB as u32 }).unwrap();
    // The second block is open for certain, whether the half frame or the task arrives first.
    let second = u64::from(BLOCK_BYTES);
    peer.write(handle, second, &noise(MIB, 5)).unwrap();
    let mut frame = Vec::new();
    citius_wire::Encoder::default().request(&mut frame, 60, &Write { handle, offset: second + MIB as u64 }, MIB);
    peer.send_bytes(&frame);
    peer.send_bytes(&noise(MIB, 5)[..MIB / 2]);
    cluster.run_task(Work::Drop { file: claims.file });
    crate::cluster::wait_until("the sealed block is dropped", || cluster.counters().blocks == 0);
    peer.send_bytes(&noise(MIB, 5)[MIB / 2..]);
    let answer = peer.receive().unwrap();
    assert_eq!((answer.id(), answer.read::<Write>().unwrap_err().status), (60, Status::Aborted));
    crate::cluster::wait_until("its memory is free", || {
        let counters = cluster.counters();
        (counters.memory_pinned_bytes, counters.memory_used_bytes) == (0, 0)
    });
}

#[test]
fn reads_bypass_cache_when_dirty_blocks_fill_it() {
    let cluster = Cluster::start();
    let mut peer = cluster.tcp();
    let (handle, failure) = fill(&mut peer, &cluster.writing(5, WriteType::MustCache));
    assert_eq!(failure.status, Status::NoSpace, "{failure}");
    assert!(failure.message.contains("64 MiB hold unpersisted files"), "{failure}");
    assert_eq!(cluster.counters().memory_pinned_bytes, MEMORY_BYTES);

    let other = noise(MIB, 7);
    let reading = peer.attach(&cluster.put("other", &other));
    for _ in 0..2 {
        assert!(peer.read(reading, 0, MIB as u32).unwrap() == other, "the read bypasses the cache");
    }
    assert_eq!(peer.read(handle, 0, 4096).unwrap(), noise(4096, 6));
}

/// Writes a file and seals its blocks until a write fails. Returns the file's handle and the failure.
fn fill(peer: &mut Peer, claims: &Claims) -> (Handle, Failure) {
    let handle = peer.attach(claims);
    let piece = noise(TRANSFER_BYTES_MAX as usize, 6);
    let mut at = 0;
    loop {
        match peer.write(handle, at, &piece) {
            Ok(_) => at += piece.len() as u64,
            Err(failure) => return (handle, failure),
        }
        assert!(at <= MEMORY_BYTES, "the worker accepted more than its memory");
        if at.is_multiple_of(u64::from(BLOCK_BYTES)) {
            let index = (at / u64::from(BLOCK_BYTES)) as u32 - 1;
            peer.ask(&Seal { handle, index, length: BLOCK_BYTES }).unwrap();
        }
    }
}

/// Regression: a user deleted must-cache files to make room, as the error message of a full tier advises. Until the
/// next heartbeat, writes still failed because the tier was full.
#[test]
fn next_write_can_use_memory_of_a_deleted_file() {
    let cluster = Cluster::start();
    let mut peer = cluster.tcp();
    let old = cluster.writing(7, WriteType::MustCache);
    fill(&mut peer, &old);
    let new = cluster.writing(8, WriteType::MustCache);
    let handle = peer.attach(&new);
    assert_eq!(peer.write(handle, 0, &noise(MIB, 9)).unwrap_err().status, Status::NoSpace);
    // The worker's next heartbeat is an hour away.
    cluster.add_task(Work::Drop { file: old.file });
    peer.write(handle, 0, &noise(MIB, 9)).unwrap();
    peer.ask(&Seal { handle, index: 0, length: MIB as u32 }).unwrap();
    assert!(peer.read(handle, 0, MIB as u32).unwrap() == noise(MIB, 9));
}

#[test]
fn reports_lost_and_corrupt_blocks_without_another_copy() {
    let cluster = Cluster::start();
    let mut peer = cluster.tcp();
    let mut claims = cluster.writing(6, WriteType::MustCache);
    let handle = peer.attach(&claims);
    let bytes = unique_noise(9 * MIB);
    for start in (0..9 * MIB).step_by(3 * MIB) {
        peer.write(handle, start as u64, &bytes[start..start + 3 * MIB]).unwrap();
    }
    peer.ask(&Seal { handle, index: 0, length: 9 << 20 }).unwrap();
    claims.origin = Origin::Memory { epoch: citius_wire::Epoch(1) };
    claims.access = Access::Read;
    claims.length = u64::from(BLOCK_BYTES) + 4096;
    let reading = peer.attach(&claims);
    assert_eq!(peer.read(reading, u64::from(BLOCK_BYTES), 4096).unwrap_err().status, Status::DataLost);
    flip_first_bit_of_block(&bytes[..16]);
    let failure = peer.read_as(ReadMode::Refetch, handle, 0, 4096).unwrap_err();
    assert_eq!(failure.status, Status::Corrupt, "{failure}");
    assert!(peer.read(handle, 4096, 4096).unwrap() == bytes[4096..8192], "the other sectors are unchanged");
}

/// Two killed writers once kept all others waiting until their leases had ended.
#[test]
fn an_unsealed_block_ends_with_its_connection() {
    let cluster = Cluster::start();
    let mut peer = cluster.tcp();
    let handle = peer.attach(&cluster.writing(1, WriteType::CacheThrough));
    peer.write(handle, 0, &vec![1; 4 << 20]).unwrap();
    assert_eq!(cluster.counters().memory_pinned_bytes, 4 << 20);
    drop(peer);
    crate::cluster::wait_until("the memory is free", || cluster.counters().memory_pinned_bytes == 0);
}

/// Each page had one block that could not be evicted, so 4 MiB of them took all 64 MiB.
#[test]
fn scattered_small_blocks_are_moved_together() {
    const SMALL: u32 = 128 << 10;
    let cluster = Cluster::start();
    let mut peer = cluster.tcp();
    let kept = cluster.writing(1, WriteType::MustCache);
    let staged = cluster.writing(2, WriteType::CacheThrough);
    let kept = peer.attach(&kept);
    let staged = peer.attach(&staged);
    let offset = |index| u64::from(index) * u64::from(BLOCK_BYTES);
    for index in 0..512_u32 {
        let (handle, bytes) = if index % 16 == 0 {
            (kept, noise(SMALL as usize, index.into()))
        } else {
            (staged, vec![0; SMALL as usize])
        };
        peer.write(handle, offset(index), &bytes).unwrap();
        peer.ask(&Seal { handle, index, length: SMALL }).unwrap();
        peer.ask(&citius_wire::Staged { handle: staged, index }).unwrap();
    }
    let large = peer.attach(&cluster.writing(3, WriteType::MustCache));
    for piece in 0..12 {
        peer.write(large, piece * (4 << 20), &vec![1; 4 << 20]).unwrap();
    }
    for index in (0..512).step_by(16) {
        assert!(peer.read(kept, offset(index), SMALL).unwrap() == noise(SMALL as usize, index.into()));
    }
}
