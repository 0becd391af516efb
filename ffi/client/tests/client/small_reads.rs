//! Reading many small files together: the contents are those of single reads, whatever happens to some requests.

use crate::server::{InjectedFault, Server};
use crate::{BLOCK, config, connect, pattern};
use citius_client::{Local, Status};
use citius_wire::{Failure, Kind};

/// Some files are empty, and one has several blocks.
fn put_files(server: &Server, count: usize) -> (Vec<String>, Vec<Vec<u8>>) {
    let put = |number: usize| {
        let length = if number == 17 { 2 * BLOCK as usize + 5 } else { number % 10 * 1000 + number };
        let path = format!("/f{number}");
        let content = pattern(length + number)[number..].to_vec();
        server.put(&path, content.clone(), BLOCK);
        (path, content)
    };
    (0..count).map(put).unzip()
}

#[test]
fn files_share_round_trips() {
    for local in [Local::Never, Local::Always] {
        let server = Server::start(2, "x");
        let (paths, expected) = put_files(&server, 600);
        let client = connect(&server, config(local));
        for _ in 0..2 {
            let contents: Vec<Vec<u8>> = client.read_files(&paths).into_iter().map(Result::unwrap).collect();
            assert!(contents == expected);
        }
        // Three calls open the files of a round, and one more fetches the ring.
        assert!(server.requests(Kind::Batch) <= 8, "{}", server.requests(Kind::Batch));
    }
}

#[test]
fn failures_of_single_files_do_not_affect_others() {
    let busy = || InjectedFault::Fail(Failure::new(Status::Busy, "not now"));
    for (kind, fault) in [
        (Kind::Attach, busy()),
        (Kind::Read, busy()),
        (Kind::Detach, busy()),
        (Kind::Attach, InjectedFault::CloseBefore),
        (Kind::Read, InjectedFault::CloseBefore),
        (Kind::Read, InjectedFault::CloseAfter),
        (Kind::Detach, InjectedFault::CloseAfter),
    ] {
        let server = Server::start(2, "x");
        let (mut paths, expected) = put_files(&server, 40);
        paths.insert(5, "/missing".to_owned());
        paths.insert(9, "no path".to_owned());
        server.inject(kind, [fault]);
        let mut results = connect(&server, config(Local::Never)).read_files(&paths);
        assert_eq!(results.remove(9).unwrap_err().status(), Status::InvalidArgument);
        assert_eq!(results.remove(5).unwrap_err().status(), Status::NotFound);
        assert!(results.into_iter().map(Result::unwrap).eq(expected), "{kind:?}");
    }
}

#[test]
fn a_whole_file_costs_one_request_to_its_worker() {
    let server = Server::start(1, "x");
    server.put("/f", pattern(100_000), BLOCK);
    let file = connect(&server, config(Local::Never)).open("/f").unwrap();
    let mut buffer = vec![0; 100_000];
    file.read_exact_at(&mut buffer, 0).unwrap();
    assert!(buffer == pattern(100_000));
    assert_eq!([Kind::Attach, Kind::Read].map(|kind| server.requests(kind)), [0, 1]);
}
