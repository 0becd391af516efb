//! Reads on the same host as the worker: through the Unix socket, through mapped blocks, and which of them is used
//! when.

use crate::server::{InjectedFault, MEMORY_BYTES, Server};
use crate::{BLOCK, config, connect, pattern};
use citius_client::{Client, Config, File, Local, ReadType, Status};
use citius_wire::{Epoch, Failure, Kind, Persistence};
use std::time::Duration;

fn near(server: &Server) -> Client {
    connect(server, Config { readahead_blocks: 0, ..config(Local::Always) })
}

fn check(file: &File, bytes: &[u8], offset: usize, length: usize) {
    let mut found = vec![0; length];
    assert_eq!(file.read_at(&mut found, offset as u64).unwrap(), length);
    assert!(found == bytes[offset..offset + length], "{length} bytes at {offset}");
}

#[test]
fn uses_the_unix_socket_of_a_local_worker() {
    let here = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let server = Server::start(1, &here);
    let bytes = pattern(100);
    server.put("/f", bytes.clone(), BLOCK);
    let by = |local| {
        let client = connect(&server, config(local));
        check(&client.open("/f").unwrap(), &bytes, 0, 100);
        (client.stats().inline_reads, client.stats().tcp_reads)
    };
    assert_eq!(by(Local::Auto), (1, 0));
    assert_eq!(by(Local::Never), (0, 1));
    // The socket cannot be connected to, so TCP is used unless the configuration forbids it.
    server.remove_sockets();
    assert_eq!(by(Local::Auto), (0, 1));
    let client = connect(&server, Config { timeout: Duration::from_secs(2), ..config(Local::Always) });
    let error = client.open("/f").unwrap().read_at(&mut [0; 10], 0).unwrap_err();
    assert_eq!(error.status(), Status::Unavailable);
    assert!(error.to_string().contains(&server.members[0].socket_path), "{error}");
}

#[test]
fn one_small_cold_read_does_not_map() {
    let server = Server::start(1, "x");
    let bytes = pattern(3 * BLOCK as usize);
    server.put("/f", bytes.clone(), BLOCK);
    let client = near(&server);
    let file = client.open("/f").unwrap();
    check(&file, &bytes, 5_000, 4_096);
    let stats = client.stats();
    assert_eq!((stats.maps, stats.inline_reads, server.requests(Kind::Map)), (0, 1, 0));
    assert!(stats.inline_bytes <= 2 * 4_096, "only the sectors that the read touches");
    // After several reads of the same block, mapping is worthwhile.
    for i in 0..4 {
        check(&file, &bytes, i * 50_000, 4_096);
    }
    assert_eq!(client.stats().maps, 1);
}

#[test]
fn large_and_sequential_reads_map_each_block_once() {
    let server = Server::start(2, "x");
    let bytes = pattern(4 * BLOCK as usize + 77);
    server.put("/f", bytes.clone(), BLOCK);
    let client = near(&server);
    let file = client.open("/f").unwrap();
    check(&file, &bytes, 0, bytes.len());
    let stats = client.stats();
    assert_eq!((stats.maps, stats.inline_reads), (4, 1), "a block of 77 bytes is not worth mapping");
    let again = client.open("/f").unwrap();
    check(&again, &bytes, 1_000, 4 * BLOCK as usize - 1_000);
    assert_eq!(client.stats().maps, 4, "another handle shares the mapped blocks");

    let client = near(&server);
    let file = client.open("/f").unwrap();
    for i in 0..200 {
        check(&file, &bytes, i * 8_192, 8_192);
    }
    assert_eq!(client.stats().maps, 1);
    assert!(client.stats().inline_reads < 35);
}

/// Bug: `citius free` opens a file again, so its handle had nothing to unmap. Blocks mapped through older handles of
/// the process stayed mapped, and their memory stayed charged to it.
#[test]
fn free_unmaps_the_blocks_of_all_handles() {
    let server = Server::start(1, "x");
    let bytes = pattern(2 * BLOCK as usize);
    server.put("/f", bytes.clone(), BLOCK);
    let client = near(&server);
    let reader = client.open("/f").unwrap();
    check(&reader, &bytes, 0, bytes.len());
    assert_eq!(client.stats().maps, 2);
    client.open("/f").unwrap().free().unwrap();
    check(&reader, &bytes, 0, bytes.len());
    assert_eq!(client.stats().maps, 4, "the reader had to map the blocks again");
}

#[test]
fn maps_blocks_ahead_of_a_sequential_reader() {
    let server = Server::start(1, "x");
    let bytes = pattern(6 * BLOCK as usize);
    server.put("/f", bytes.clone(), BLOCK);
    server.mark_all_blocks_partial("/f");
    let client = connect(&server, Config { readahead_blocks: 2, ..config(Local::Always) });
    let file = client.open("/f").unwrap();
    let piece = BLOCK as usize / 8;
    check(&file, &bytes, 0, piece);
    assert_eq!((client.stats().maps, client.stats().inline_reads), (0, 1), "it may read only the start of the file");
    check(&file, &bytes, piece, piece);
    assert_eq!(client.stats().maps, 1, "it reads on: the rest of this block");
    (2..8).for_each(|number| check(&file, &bytes, number * piece, piece));
    while client.stats().readaheads < 2 {
        std::thread::yield_now();
    }
    assert_eq!(client.stats().maps, 3, "twice as much as it has read");
    check(&file, &bytes, 0, bytes.len());
    assert_eq!((client.stats().maps, client.stats().inline_reads), (6, 1));
}

/// Bug: a read of 256 KiB from a cold file fetched whole blocks and waited for them.
#[test]
fn a_random_read_does_not_wait_for_the_rest_of_its_block() {
    let server = Server::start(1, "x");
    let bytes = pattern(4 * BLOCK as usize);
    server.put("/f", bytes.clone(), BLOCK);
    server.mark_all_blocks_partial("/f");
    let client = connect(&server, config(Local::Always));
    let file = client.open("/f").unwrap();
    let block = BLOCK as usize;
    let piece = BLOCK as usize / 8;
    for start in [3 * block + 5 * piece, block + 2 * piece, 2 * block] {
        check(&file, &bytes, start, piece);
    }
    assert_eq!((client.stats().maps, client.stats().inline_reads), (0, 3));
    // After a quarter of a block was read, the rest is fetched in the background.
    check(&file, &bytes, 3 * block + piece, piece);
    assert_eq!(client.stats().inline_reads, 4);
    while client.stats().readaheads < 1 {
        std::thread::yield_now();
    }
    check(&file, &bytes, 3 * block, block);
    assert_eq!((client.stats().maps, client.stats().inline_reads), (1, 4));
}

/// Bug: on a slow link, a read first waited for a whole block to be mapped. The requested bytes then got only what was
/// left of the time, and the read timed out.
#[test]
fn reads_of_a_late_block_get_the_time_limit_of_a_transfer() {
    let server = Server::start(1, "x");
    let bytes = pattern(BLOCK as usize);
    server.put("/f", bytes.clone(), BLOCK);
    server.mark_all_blocks_partial("/f");
    let client = connect(&server, Config { timeout: Duration::from_secs(2), ..config(Local::Always) });
    let file = client.open("/f").unwrap();
    for kind in [Kind::Map, Kind::Read] {
        server.inject(kind, [InjectedFault::Delay(Duration::from_secs(3))]);
    }
    check(&file, &bytes, 0, bytes.len());
    assert_eq!(client.stats().inline_bytes, u64::from(BLOCK));
}

#[test]
fn reads_by_the_socket_if_mapping_or_caching_is_off() {
    let server = Server::start(1, "x");
    let bytes = pattern(BLOCK as usize);
    server.put("/f", bytes.clone(), BLOCK);
    for off in [
        Config { map: false, ..config(Local::Always) },
        Config { read_type: Some(ReadType::NoCache), ..config(Local::Always) },
    ] {
        let client = connect(&server, off);
        let file = client.open("/f").unwrap();
        check(&file, &bytes, 0, bytes.len());
        assert_eq!((client.stats().maps, client.stats().inline_bytes), (0, u64::from(BLOCK)));
    }
}

/// As while the file is joined.
#[test]
fn a_busy_worker_holds_up_a_view_but_no_read() {
    let server = Server::start(1, "x");
    let bytes = pattern(BLOCK as usize);
    server.put("/f", bytes.clone(), BLOCK);
    let client = near(&server);
    let file = client.open("/f").unwrap();
    server.inject(Kind::Map, std::iter::repeat_n(InjectedFault::Fail(Failure::new(Status::Busy, "joining")), 4));
    check(&file, &bytes, 0, bytes.len());
    assert_eq!(client.stats().inline_bytes, u64::from(BLOCK));
    assert_eq!(*file.view(0, 10).unwrap(), bytes[..10]);
}

#[test]
fn reads_inline_if_the_worker_refuses_to_map() {
    let server = Server::start(1, "x");
    let bytes = pattern(BLOCK as usize);
    server.put("/f", bytes.clone(), BLOCK);
    let client = near(&server);
    let file = client.open("/f").unwrap();
    let full = || InjectedFault::Fail(Failure::new(Status::NoSpace, "pinned files hold the room"));
    server.inject(Kind::Map, [full()]);
    check(&file, &bytes, 0, bytes.len());
    check(&file, &bytes, 0, bytes.len());
    assert_eq!((client.stats().maps, server.requests(Kind::Map)), (0, 1));
    server.inject(Kind::Map, [full()]);
    assert_eq!(file.view(0, 10).unwrap_err().status(), Status::NoSpace);
    let far = connect(&server, config(Local::Never));
    let error = far.open("/f").unwrap().view(0, 10).unwrap_err();
    assert_eq!(error.status(), Status::Unsupported);
    assert!(error.to_string().contains("not on this host"), "{error}");
}

/// Bug: threads that waited for the same block tried to map it one after the other. Forty readers of a folder whose
/// server was unavailable waited forty times as long as one.
#[test]
fn threads_waiting_for_a_map_share_its_failure_and_later_ones_retry() {
    const READERS: usize = 8;
    let server = Server::start(1, "x");
    let bytes = pattern(BLOCK as usize);
    server.put("/f", bytes.clone(), BLOCK);
    let client = near(&server);
    let file = client.open("/f").unwrap();
    check(&file, &bytes, 0, 100);
    let away = Failure::new(Status::UnderStore, "no answer came");
    server.inject(Kind::Map, std::iter::repeat_n(InjectedFault::FailAfter(Duration::from_millis(500), away), READERS));
    std::thread::scope(|scope| {
        let views: Vec<_> = (0..READERS).map(|_| scope.spawn(|| file.view(0, 10).unwrap_err().status())).collect();
        for view in views {
            assert_eq!(view.join().unwrap(), Status::UnderStore);
        }
    });
    // One request for all threads, and possibly another for threads that arrived after it had failed.
    assert!(server.requests(Kind::Map) < READERS as u64, "{} requests", server.requests(Kind::Map));
    let asked = server.requests(Kind::Map);
    file.view(0, 10).unwrap_err();
    assert_eq!(server.requests(Kind::Map), asked + 1);
}

#[test]
fn never_returns_corrupt_mapped_data() {
    let server = Server::start(1, "x");
    let bytes = pattern(BLOCK as usize);
    server.put("/f", bytes.clone(), BLOCK);
    let client = near(&server);
    let file = client.open("/f").unwrap();
    server.inject(Kind::Map, [InjectedFault::Corrupt]);
    check(&file, &bytes, 0, 1 << 20);
    assert_eq!((client.stats().refetches, client.stats().maps), (1, 1));
    // The next read maps the block again, which is intact now.
    check(&file, &bytes, 0, 1 << 20);
    assert_eq!(client.stats().maps, 2);

    let client = near(&server);
    let file = client.open("/f").unwrap();
    server.inject(Kind::Map, [InjectedFault::Corrupt]);
    assert_eq!(file.view(0, 100).unwrap()[..], bytes[..100]);
    assert_eq!((client.stats().refetches, client.stats().maps), (1, 2));

    let client = near(&server);
    let file = client.open("/f").unwrap();
    server.inject(Kind::Map, [InjectedFault::Corrupt, InjectedFault::Corrupt]);
    assert_eq!(file.view(0, 100).unwrap_err().status(), Status::Corrupt);
}

#[test]
fn views_keep_their_blocks_mapped() {
    let server = Server::start(1, "x");
    let block = BLOCK as usize;
    let bytes = pattern(3 * block + 10);
    server.put("/f", bytes.clone(), BLOCK);
    let client = connect(&server, Config { mapped_blocks_max: 1, readahead_blocks: 0, ..config(Local::Always) });
    let file = client.open("/f").unwrap();
    let first = file.view(100, usize::MAX).unwrap();
    assert!(first[..] == bytes[100..block]);
    let views = [block - 5, block, 2 * block, 3 * block].map(|at| file.view(at as u64, usize::MAX).unwrap());
    assert_eq!(views.iter().map(|view| view.len()).collect::<Vec<_>>(), [5, block, block, 10]);
    assert!(views.iter().flat_map(|view| view.iter()).eq(&bytes[block - 5..]));
    assert!(client.stats().unmaps >= 3, "only one block stays in the cache");
    drop((file, client, server));
    assert!(first[..] == bytes[100..block], "the view outlives file, client and server");
    assert_eq!(first.slice(5..8)[..], bytes[105..108]);
}

#[test]
fn a_view_of_an_empty_file_is_empty() {
    let server = Server::start(1, "x");
    server.put("/empty", Vec::new(), BLOCK);
    let file = near(&server).open("/empty").unwrap();
    assert!(file.view(0, 10).unwrap().is_empty());
}

#[test]
fn reads_a_file_with_more_blocks_than_may_be_mapped() {
    let server = Server::start(1, "x");
    let bytes = pattern(8 * BLOCK as usize);
    server.put("/f", bytes.clone(), BLOCK);
    let client = connect(&server, Config { mapped_blocks_max: 2, ..config(Local::Always) });
    let file = client.open("/f").unwrap();
    for _ in 0..2 {
        for i in 0..bytes.len() / 500_000 {
            check(&file, &bytes, i * 500_000, 500_000);
        }
    }
    assert!(client.stats().unmaps > 0);
}

#[test]
fn maps_a_whole_file_as_one_slice() {
    let server = Server::start(2, "x");
    let bytes = pattern(4 * BLOCK as usize + 77);
    server.put("/f", bytes.clone(), BLOCK);
    server.put("/empty", Vec::new(), BLOCK);
    let client = near(&server);
    let map = client.open("/f").unwrap().map().unwrap();
    assert!(map[..] == bytes);
    let again = client.open("/f").unwrap().map().unwrap();
    assert_eq!((again.as_ptr(), client.stats().maps), (map.as_ptr(), 5), "a second map shares the first");
    assert!(client.open("/empty").unwrap().map().unwrap().is_empty());
    let far = connect(&server, config(Local::Never)).open("/f").unwrap().map().unwrap_err();
    assert_eq!(far.status(), Status::Unsupported);
    assert!(far.to_string().contains("no worker runs on this host"), "{far}");
    server.put("/large", pattern(MEMORY_BYTES as usize * 2 + 1), BLOCK);
    let large = client.open("/large").unwrap().map().unwrap_err();
    assert_eq!(large.status(), Status::NoSpace);
    drop((again, client, server));
    assert!(map[..] == bytes, "the map outlives client and server");
}

/// The local worker copies blocks that other hosts own. Blocks that are only in the memory of another host are copied
/// into the process.
#[test]
fn maps_a_file_whose_blocks_belong_to_several_hosts() {
    let mut server = Server::start(2, &rustix::system::uname().nodename().to_string_lossy());
    server.move_to_host(1, "elsewhere");
    server.set_ring(2, &[0, 1]);
    let bytes = pattern(8 * BLOCK as usize + 77);
    server.put("/f", bytes.clone(), BLOCK);
    server.put_as("/memory", bytes.clone(), BLOCK, Persistence::MemoryOnly, Epoch(2));
    let client = connect(&server, config(Local::Auto));
    assert!(client.open("/f").unwrap().map().unwrap()[..] == bytes);
    assert_eq!((client.stats().maps, client.stats().tcp_reads), (9, 0));
    assert!(client.open("/memory").unwrap().map().unwrap()[..] == bytes);
    let stats = client.stats();
    assert!((10..18).contains(&stats.maps) && stats.tcp_reads > 0, "{stats:?}");
}

#[test]
fn a_map_of_a_whole_file_is_never_corrupt() {
    let server = Server::start(1, "x");
    let bytes = pattern(BLOCK as usize);
    server.put("/f", bytes.clone(), BLOCK);
    for corrupt in [1, 2] {
        let client = near(&server);
        server.inject(Kind::Map, vec![InjectedFault::Corrupt; corrupt]);
        assert!(client.open("/f").unwrap().map().unwrap()[..] == bytes);
        assert_eq!(client.stats().refetches, corrupt as u64);
    }
}

/// A worker does not keep a block that was changed a moment ago, or if its memory is full.
#[test]
fn maps_blocks_that_the_worker_cannot_keep() {
    let server = Server::start(1, "x");
    let bytes = pattern(2 * BLOCK as usize);
    server.put("/f", bytes.clone(), BLOCK);
    let client = near(&server);
    server.inject(Kind::Map, [InjectedFault::Fail(Failure::new(Status::NoSpace, "not cached"))]);
    assert!(client.open("/f").unwrap().map().unwrap()[..] == bytes);
    assert_eq!((client.stats().maps, client.stats().refetches), (1, 0));
}
