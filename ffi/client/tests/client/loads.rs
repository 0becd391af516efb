//! Loading many files at once: each file is reported exactly once, whatever happens to it or to others.

use crate::server::{InjectedFault, Server};
use crate::{BLOCK, config, connect, wait_until};
use citius_client::{Client, Config, Error, Local, Status};
use citius_wire::units::block_count;
use citius_wire::{Failure, Kind};
use std::collections::BTreeMap;
use std::time::Duration;

/// The length of a file: some files have no block, most have one, and some have several.
fn length(number: usize) -> usize {
    match number % 10 {
        0 => 0,
        9 => 3 * BLOCK as usize + number,
        _ => 1000 + number,
    }
}

fn put_files(server: &Server, count: usize) -> Vec<String> {
    let path = |number| {
        let path = format!("/f{number}");
        server.put(&path, vec![1; length(number)], BLOCK);
        path
    };
    (0..count).map(path).collect()
}

/// Loads files and returns the reported results. Fails if a file is reported twice.
fn load(client: &Client, blocks_in_flight_max: usize, paths: &[String]) -> BTreeMap<String, Result<u64, Error>> {
    let mut results = BTreeMap::new();
    let mut left = paths.iter();
    client.load_all(
        blocks_in_flight_max,
        |_| left.next(),
        |path, result| assert!(results.insert(path.clone(), result).is_none(), "{path} is told of twice"),
    );
    assert_eq!(results.len(), paths.len());
    results
}

fn assert_all_loaded(results: &BTreeMap<String, Result<u64, Error>>) {
    for (path, result) in results {
        let number = path[2..].parse().unwrap();
        assert_eq!(*result.as_ref().unwrap(), length(number) as u64, "{path}");
    }
}

#[test]
fn requests_each_block_once_and_shares_calls_to_the_master() {
    for (local, blocks_in_flight_max) in
        [(Local::Never, 1), (Local::Never, 7), (Local::Always, 64), (Local::Never, 4096)]
    {
        let server = Server::start(3, "x");
        let paths = put_files(&server, 1000);
        let client = connect(&server, config(local));
        assert_all_loaded(&load(&client, blocks_in_flight_max, &paths));
        let mut warmed = std::mem::take(&mut *server.state.warmed.lock().unwrap());
        warmed.sort();
        let blocks = |number| block_count(length(number) as u64, BLOCK) as u32;
        let mut expected: Vec<_> =
            (0..1000).flat_map(|number| (0..blocks(number)).map(move |index| (format!("/f{number}"), index))).collect();
        expected.sort();
        assert!(warmed == expected, "{} blocks instead of {}", warmed.len(), expected.len());
        // Each call to the master opens at least half of the files that may be opened in advance. One more fetches the
        // ring.
        assert!(server.requests(Kind::Batch) <= 1000 / 60 + 2, "{}", server.requests(Kind::Batch));
        assert_eq!(server.requests(Kind::Attach), 0);
    }
}

#[test]
fn a_failing_file_does_not_affect_others() {
    let server = Server::start(2, "x");
    let mut paths = put_files(&server, 30);
    paths.insert(7, "/missing".to_owned());
    paths.insert(20, "no path".to_owned());
    let refused = Failure::new(Status::PermissionDenied, "the store says no");
    server.inject(Kind::Load, [InjectedFault::Fail(refused)]);
    let mut results = load(&connect(&server, config(Local::Never)), 4, &paths);
    assert_eq!(results.remove("/missing").unwrap().unwrap_err().status(), Status::NotFound);
    assert_eq!(results.remove("no path").unwrap().unwrap_err().status(), Status::InvalidArgument);
    let failed: Vec<_> = results.iter().filter(|(_, result)| result.is_err()).map(|(path, _)| path.clone()).collect();
    assert_eq!(failed.len(), 1, "{failed:?}");
    let error = results.remove(&failed[0]).unwrap().unwrap_err();
    assert_eq!((error.status(), error.path()), (Status::PermissionDenied, Some(failed[0].as_str())));
    assert_all_loaded(&results);
}

/// Retryable failures are retried, and no other file fails because of them.
#[test]
fn retryable_failures_are_not_reported() {
    let busy = || InjectedFault::Fail(Failure::new(Status::Busy, "not now"));
    let expired = || InjectedFault::Fail(Failure::new(Status::CapabilityExpired, "too late"));
    for (kind, faults) in [
        (Kind::Load, vec![busy(), expired(), busy()]),
        (Kind::Load, vec![InjectedFault::CloseBefore]),
        (Kind::Load, vec![InjectedFault::CloseAfter, busy(), InjectedFault::CloseBefore, InjectedFault::CloseAfter]),
        (Kind::Load, (0..200).map(|_| busy()).collect()),
        (Kind::Batch, vec![InjectedFault::CloseBefore]),
    ] {
        let server = Server::start(2, "x");
        let paths = put_files(&server, 300);
        server.inject(kind, faults);
        assert_all_loaded(&load(&connect(&server, config(Local::Never)), 32, &paths));
    }
}

#[test]
fn protocol_violations_are_reported() {
    let server = Server::start(1, "x");
    let paths = put_files(&server, 200);
    server.inject(Kind::Load, [InjectedFault::WrongId]);
    let results = load(&connect(&server, config(Local::Never)), 8, &paths);
    let failed: Vec<_> = results.values().filter_map(|result| result.as_ref().err()).collect();
    assert!(!failed.is_empty() && failed.len() <= 8, "only files with a request on that connection: {failed:?}");
    assert!(failed.iter().all(|error| error.status() == Status::Protocol), "{failed:?}");
}

#[test]
fn times_out_on_a_silent_worker() {
    let server = Server::start(1, "x");
    let paths = put_files(&server, 3);
    server.inject(Kind::Load, [InjectedFault::Delay(Duration::from_secs(20))]);
    let short = Duration::from_secs(2);
    let client = connect(&server, Config { timeout: short, transfer_timeout: short, ..config(Local::Never) });
    let results = load(&client, 8, &paths);
    assert!(results["/f0"].is_ok());
    assert!(
        results.values().filter_map(|result| result.as_ref().err()).all(|error| error.status() == Status::TimedOut)
    );
    assert!(results.values().any(Result::is_err));
}

/// Bug: `citius load` waited forever, without a message, if no worker was running.
#[test]
fn fails_with_a_reason_if_no_worker_runs() {
    let server = Server::start(1, "x");
    let paths = put_files(&server, 500);
    server.set_ring(2, &[]);
    let client = connect(&server, Config { timeout: Duration::from_secs(2), ..config(Local::Never) });
    for (path, result) in load(&client, 64, &paths) {
        if length(path[2..].parse().unwrap()) > 0 {
            let error = result.unwrap_err();
            assert_eq!(error.status(), Status::Unavailable);
            assert!(error.to_string().contains("no worker is running"), "{error}");
        }
    }
}

/// A frozen worker keeps its connections open. Once it has left the ring, its blocks are requested from other workers.
#[test]
fn does_not_wait_for_a_worker_that_left_the_ring() {
    let server = Server::start(2, "x");
    let paths = put_files(&server, 100);
    server.inject(Kind::Load, [InjectedFault::Delay(Duration::from_secs(3600))]);
    let client = connect(&server, Config { transfer_timeout: Duration::from_secs(30), ..config(Local::Never) });
    let results = std::thread::scope(|scope| {
        let results = scope.spawn(|| load(&client, 16, &paths));
        wait_until("a file is loaded", || !server.state.warmed.lock().unwrap().is_empty());
        // It is not known which of the two workers is frozen, so the next ring is empty. The one after has both again.
        server.set_ring(2, &[]);
        std::thread::sleep(Duration::from_secs(7));
        server.set_ring(3, &[0, 1]);
        results.join().unwrap()
    });
    assert_all_loaded(&results);
}

#[test]
fn follows_ring_changes_and_falls_back_to_tcp() {
    let server = Server::start(3, "x");
    server.set_ring(2, &[0, 1]);
    let paths = put_files(&server, 300);
    let client = connect(&server, config(Local::Never));
    assert_all_loaded(&load(&client, 16, &paths[..100]));
    server.set_ring(3, &[1, 2]);
    assert_all_loaded(&load(&client, 16, &paths[100..]));
    // The Unix sockets of this host are gone, so TCP is used.
    let here = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let server = Server::start(1, &here);
    let paths = put_files(&server, 50);
    server.remove_sockets();
    let client = connect(&server, config(Local::Auto));
    assert_all_loaded(&load(&client, 16, &paths));
    assert_eq!(client.stats().retries, 0);
}

#[test]
fn accepts_files_that_arrive_late() {
    let server = Server::start(1, "x");
    let paths = put_files(&server, 100);
    let client = connect(&server, config(Local::Never));
    let mut left = paths.iter();
    let mut asked = 0;
    let mut results = 0;
    let next = |may_wait| {
        asked += 1;
        if may_wait || asked % 3 == 0 { left.next() } else { None }
    };
    client.load_all(8, next, |_, result| {
        result.unwrap();
        results += 1;
    });
    assert_eq!(results, 100);
}
