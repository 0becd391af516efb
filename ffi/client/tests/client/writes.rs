//! Writers: all ways to write, all ways to fail, and what an acknowledged file guarantees.

use crate::server::{InjectedFault, Server};
use crate::{BLOCK, config, connect, pattern};
use citius_client::{Client, Config, CreateOptions, Local, Operation, Persistence, Status, WriteType};
use citius_wire::{Epoch, Failure, Kind};
use proptest::prelude::*;
use std::io::Write as _;
use std::sync::atomic::Ordering;

fn options(write_type: WriteType) -> CreateOptions {
    CreateOptions { write_type, block_bytes: BLOCK, ..CreateOptions::default() }
}

fn write(client: &Client, path: &str, bytes: &[u8], write_type: WriteType) -> citius_client::Written {
    let mut writer = client.create(path, options(write_type)).unwrap();
    writer.write_all(bytes).unwrap();
    writer.close().unwrap()
}

fn aborted(server: &Server) -> bool {
    server.state.mutations.lock().unwrap().iter().any(|operation| matches!(operation, Operation::Abort { .. }))
}

/// Regression test: the open failed with `Aborted` if the workers changed between the create and the fetch of its ring.
#[test]
fn a_create_whose_ring_is_gone_is_repeated() {
    let server = Server::start(2, "x");
    let client = connect(&server, config(Local::Never));
    server.set_ring(2, &[0]);
    let gone = InjectedFault::Fail(Failure::new(Status::NotFound, "no such epoch"));
    server.inject(Kind::Batch, [InjectedFault::Delay(std::time::Duration::ZERO), gone]);
    write(&client, "/file", b"content", WriteType::CacheThrough);
    let mutations = server.state.mutations.lock().unwrap();
    assert_eq!(mutations.iter().filter(|operation| matches!(operation, Operation::Create { .. })).count(), 2);
}

#[test]
fn writes_each_write_type_over_tcp_and_mapped_memory() {
    for local in [Local::Never, Local::Always] {
        let server = Server::start(3, "x");
        let client = connect(&server, config(local));
        // The fake workers share one copy of each block, so `async-through` is tested with real ones.
        for write_type in [WriteType::CacheThrough, WriteType::Through, WriteType::MustCache] {
            for length in [0, 1, 1 << 20, (1 << 20) + 1, BLOCK as usize, 3 * BLOCK as usize + 5] {
                let bytes = pattern(length);
                let path = format!("/{}-{length}", write_type.name());
                let written = write(&client, &path, &bytes, write_type);
                assert_eq!((written.length, written.path.as_str()), (length as u64, path.as_str()));
                assert!(*server.bytes_of(&path).unwrap() == bytes, "{path}");
                let file = client.open(&path).unwrap();
                assert_eq!(file.info().version, written.version);
                let in_memory = write_type == WriteType::MustCache;
                assert_eq!(file.info().persistence == Persistence::MemoryOnly, in_memory);
                let mut found = vec![0; length];
                file.read_at(&mut found, 0).unwrap();
                assert!(found == bytes);
            }
        }
        let stats = client.stats();
        assert!(stats.frame_write_bytes > 0);
        assert_eq!(stats.mapped_write_bytes > 0, local == Local::Always);
        assert!(!aborted(&server));
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(16))]
    /// A file is the concatenation of its writes, wherever they are split.
    #[test]
    fn any_split_into_writes_gives_the_same_file(cuts in prop::collection::vec(0_usize..3_000_000, 0..6), local: bool) {
        let server = Server::start(2, "x");
        let client = connect(&server, config(if local { Local::Always } else { Local::Never }));
        let bytes = pattern(cuts.iter().sum());
        let mut writer = client.create("/f", options(WriteType::CacheThrough)).unwrap();
        let mut rest = &bytes[..];
        for cut in cuts {
            let (part, tail) = rest.split_at(cut);
            writer.append(part).unwrap();
            rest = tail;
        }
        prop_assert_eq!(writer.close().unwrap().length, bytes.len() as u64);
        prop_assert!(*server.bytes_of("/f").unwrap() == bytes);
    }
}

#[test]
fn dropping_a_writer_discards_the_file() {
    let server = Server::start(1, "x");
    let client = connect(&server, config(Local::Always));
    let mut writer = client.create("/f", options(WriteType::CacheThrough)).unwrap();
    writer.write_all(&pattern(5_000_000)).unwrap();
    drop(writer);
    assert!(aborted(&server));
    assert_eq!(client.stat("/f").unwrap_err().status(), Status::NotFound);
}

#[test]
fn the_first_failure_is_final() {
    for (kind, status) in [
        (Kind::Write, Status::NoSpace),
        (Kind::Seal, Status::Corrupt),
        (Kind::Stage, Status::UnderStore),
        (Kind::Publish, Status::Conflict),
    ] {
        let server = Server::start(1, "x");
        let client = connect(&server, config(Local::Never));
        server.inject(kind, [InjectedFault::Fail(Failure::new(status, "as told"))]);
        let mut writer = client.create("/f", options(WriteType::CacheThrough)).unwrap();
        let first = writer.append(&pattern(3 * BLOCK as usize));
        if let Err(error) = &first {
            assert_eq!(error.status(), status);
            assert_eq!(writer.append(b"x").unwrap_err().status(), status);
            assert_eq!(std::io::Write::flush(&mut writer).unwrap_err().kind(), error.io_kind());
        }
        let error = writer.close().unwrap_err();
        assert_eq!((error.status(), error.path()), (status, Some("/f")), "{kind:?}");
        assert!(aborted(&server), "{kind:?}");
        assert!(server.bytes_of("/f").is_none());
    }
}

#[test]
fn losing_the_connection_of_a_block_ends_the_file() {
    for local in [Local::Never, Local::Always] {
        let server = Server::start(1, "x");
        let client = connect(&server, config(local));
        server.inject(if local == Local::Never { Kind::Write } else { Kind::Seal }, [InjectedFault::CloseBefore]);
        let mut writer = client.create("/f", options(WriteType::CacheThrough)).unwrap();
        let written = writer.append(&pattern(2 * BLOCK as usize + 1));
        let closed = writer.close();
        assert!(written.is_err() && closed.unwrap_err().status() == Status::Unavailable);
        assert!(aborted(&server) && server.bytes_of("/f").is_none());
    }
}

#[test]
fn staging_and_publishing_survive_broken_connections() {
    let server = Server::start(2, "x");
    let client = connect(&server, config(Local::Never));
    let busy = || InjectedFault::Fail(Failure::new(Status::Busy, "not now"));
    server.inject(Kind::Stage, [InjectedFault::CloseAfter, busy(), InjectedFault::CloseBefore]);
    server.inject(Kind::Publish, [InjectedFault::CloseAfter, busy()]);
    let bytes = pattern(9 * BLOCK as usize + 1);
    write(&client, "/f", &bytes, WriteType::Through);
    assert!(*server.bytes_of("/f").unwrap() == bytes);
    assert!(client.stats().retries >= 4 && !aborted(&server));
}

#[test]
fn a_small_file_takes_one_request_to_its_worker_which_can_be_repeated() {
    let server = Server::start(2, "x");
    let client = connect(&server, config(Local::Never));
    let bytes = pattern(citius_wire::PUT_BYTES_MAX);
    write(&client, "/f", &bytes, WriteType::CacheThrough);
    let kinds = [Kind::Put, Kind::Attach, Kind::Write, Kind::Seal, Kind::Stage, Kind::Publish];
    assert_eq!(kinds.map(|kind| server.requests(kind)), [1, 0, 0, 0, 0, 0]);
    let busy = InjectedFault::Fail(Failure::new(Status::Busy, "not now"));
    server.inject(Kind::Put, [InjectedFault::CloseBefore, busy, InjectedFault::CloseAfter]);
    client.write_file("/g", &bytes, options(WriteType::Through)).unwrap();
    assert!(*server.bytes_of("/f").unwrap() == bytes && *server.bytes_of("/g").unwrap() == bytes);
}

/// Regression: after a crash, files that were published got `InvalidArgument` or `NotFound`.
#[test]
fn interrupted_publication_is_reported_as_uncertain() {
    let large = citius_wire::PUT_BYTES_MAX + 1;
    for (kind, length, status) in [
        (Kind::Publish, large, Status::InvalidArgument),
        (Kind::Publish, large, Status::NotFound),
        (Kind::Put, 1, Status::NotFound),
    ] {
        let server = Server::start(1, "x");
        let forgotten = InjectedFault::Fail(Failure::new(status, "what file?"));
        server.inject(kind, [InjectedFault::CloseAfter, forgotten]);
        let mut writer = connect(&server, config(Local::Never)).create("/f", options(WriteType::Through)).unwrap();
        writer.append(&pattern(length)).unwrap();
        let error = writer.close().unwrap_err();
        assert_eq!(error.status(), Status::Unavailable);
        assert!(error.message().contains("may be complete or absent"), "{error}");
    }
}

/// Options for copies that the under-store makes by itself.
const THROUGH: CreateOptions =
    CreateOptions { write_type: WriteType::Through, overwrite: false, parents: false, block_bytes: 0 };

/// The under-store copies the file without transferring its data, even if connections break.
#[test]
fn copies_within_an_under_store() {
    let server = Server::start(2, "x");
    let client = connect(&server, config(Local::Never));
    let old = pattern(9 << 20);
    let new = pattern((10 << 20) + 1);
    server.put("/from", old.clone(), BLOCK);
    let copy = |to: &str| client.copy_in_store(&client.open("/from").unwrap(), to, THROUGH, &|| true);
    server.inject(
        Kind::StageCopy,
        [InjectedFault::CloseAfter, InjectedFault::Fail(Failure::new(Status::Busy, "not now"))],
    );
    assert_eq!(copy("/to").unwrap().length, old.len() as u64);
    assert!(*server.bytes_of("/to").unwrap() == old && !aborted(&server));
    assert_eq!(copy("/to").unwrap_err().status(), Status::AlreadyExists);

    // The file is replaced after it was opened. The copy is of the version that would be read.
    let file = client.open("/from").unwrap();
    server.put("/from", new.clone(), BLOCK);
    client.copy_in_store(&file, "/new", THROUGH, &|| true).unwrap();
    assert!(*server.bytes_of("/new").unwrap() == new);
    assert_eq!((server.requests(Kind::Read), server.requests(Kind::Write)), (0, 0));
}

/// If reading and writing is the only way, this is reported before anything is created.
#[test]
fn reports_unsupported_copies() {
    let server = Server::start(1, "x");
    let client = connect(&server, config(Local::Never));
    let long = pattern(9 << 20);
    server.put("/long", long.clone(), BLOCK);
    server.put_as("/memory", long, BLOCK, Persistence::MemoryOnly, Epoch(1));
    let copy = |from: &str, to: &str, write_type| {
        let options = CreateOptions { write_type, ..THROUGH };
        client.copy_in_store(&client.open(from).unwrap(), to, options, &|| true).unwrap_err().status()
    };
    assert_eq!(copy("/memory", "/to", WriteType::Through), Status::Unsupported);
    assert_eq!(copy("/long", "/to", WriteType::MustCache), Status::Unsupported);
    assert_eq!(copy("/long", "/no/directory", WriteType::Through), Status::Unsupported);
    assert!(server.state.mutations.lock().unwrap().is_empty());
    // This under-store cannot copy, which only the worker finds out.
    server.inject(Kind::StageCopy, [InjectedFault::Fail(Failure::new(Status::Unsupported, "not this one"))]);
    assert_eq!(copy("/long", "/to", WriteType::Through), Status::Unsupported);
    assert!(aborted(&server) && server.bytes_of("/to").is_none());
}

/// An under-store may copy for hours, so the caller can cancel the copy.
#[test]
fn a_copy_can_be_cancelled() {
    let server = Server::start(1, "x");
    let client = connect(&server, config(Local::Never));
    server.put("/from", pattern(9 << 20), BLOCK);
    server.inject(Kind::StageCopy, [InjectedFault::Delay(std::time::Duration::from_secs(30))]);
    let asked = std::cell::Cell::new(0);
    let is_wanted = || asked.replace(asked.get() + 1) < 2;
    let error = client.copy_in_store(&client.open("/from").unwrap(), "/to", THROUGH, &is_wanted).unwrap_err();
    assert_eq!((error.status(), asked.get()), (Status::Aborted, 3));
    assert!(aborted(&server) && server.bytes_of("/to").is_none());
}

#[test]
fn a_lost_lease_ends_the_file() {
    let server = Server::start(1, "x");
    server.state.lease_ms.store(150, Ordering::Relaxed);
    let client = connect(&server, config(Local::Never));
    let mut kept = client.create("/kept", options(WriteType::CacheThrough)).unwrap();
    let mut gone = client.create("/gone", options(WriteType::CacheThrough)).unwrap();
    client.delete("/gone", false).unwrap();
    let error = loop {
        match gone.append(b"x") {
            Ok(()) => std::thread::yield_now(),
            Err(error) => break error,
        }
    };
    assert_eq!(error.status(), Status::Aborted);
    assert_eq!(gone.close().unwrap_err().status(), Status::Aborted);
    kept.append(b"still here").unwrap();
    kept.close().unwrap();
    assert_eq!(server.bytes_of("/kept").unwrap()[..], *b"still here");
}

#[test]
fn replaces_existing_files_only_with_overwrite() {
    let server = Server::start(1, "x");
    let client = connect(&server, config(Local::Never));
    write(&client, "/f", b"old", WriteType::CacheThrough);
    let error = client.create("/f", options(WriteType::CacheThrough)).unwrap_err();
    assert_eq!((error.status(), error.path()), (Status::AlreadyExists, Some("/f")));
    let reader = client.open("/f").unwrap();
    let mut writer =
        client.create("/f", CreateOptions { overwrite: true, ..options(WriteType::CacheThrough) }).unwrap();
    writer.append(b"newer").unwrap();
    assert_eq!(reader.len(), 3, "readers see the old version until close");
    writer.close().unwrap();
    assert_eq!(server.bytes_of("/f").unwrap()[..], *b"newer");
}

#[test]
fn writes_frames_if_the_worker_offers_no_writable_mapping() {
    let server = Server::start(1, "x");
    let client = connect(&server, config(Local::Always));
    let unsupported = || InjectedFault::Fail(Failure::new(Status::Unsupported, "not on this backing"));
    server.inject(Kind::MapWrite, [unsupported(), unsupported()]);
    let bytes = pattern(2 * BLOCK as usize);
    write(&client, "/f", &bytes, WriteType::CacheThrough);
    assert!(*server.bytes_of("/f").unwrap() == bytes);
    assert_eq!(client.stats().mapped_write_bytes, 0);
    let off = connect(&server, Config { map: false, ..config(Local::Always) });
    write(&off, "/g", &bytes, WriteType::CacheThrough);
    assert!(*server.bytes_of("/g").unwrap() == bytes);
}
