//! Reads, maps, and what happens at the end of files and servers.

use crate::server::{Server, last_error, open, pattern, pread, put, text};
use citius::*;
use core::ptr::{null, null_mut};

/// A handle that a test uses from many threads, as C programs do.
#[derive(Clone, Copy)]
struct Shared<T>(*mut T);

// SAFETY: Every handle of the library can be used from any thread.
unsafe impl<T> Send for Shared<T> {}
// SAFETY: As above.
unsafe impl<T> Sync for Shared<T> {}

impl<T> Shared<T> {
    fn get(&self) -> *mut T {
        self.0
    }
}

fn map(file: *const CitiusFile) -> (*mut CitiusMapping, &'static [u8]) {
    let mut mapping = null_mut();
    assert_eq!(c!(citius_map(file, &raw mut mapping)), 0, "{}", last_error());
    let data = c!(citius_mapping_data(mapping));
    let size = c!(citius_mapping_size(mapping));
    (mapping, c!(core::slice::from_raw_parts(data, size)))
}

#[test]
fn reads_end_with_the_file() {
    let server = Server::start();
    let bytes = pattern(300_001);
    put(&server.stored("x"), &bytes);
    let client = server.connect();
    let file = open(client, "/data/x");
    assert_eq!(c!(citius_size(file)), 300_001);
    assert_eq!(pread(file, 4096, 0).unwrap(), bytes[..4096]);
    assert_eq!(pread(file, 400_000, 100).unwrap(), bytes[100..]);
    assert_eq!(pread(file, 10, 300_000).unwrap(), bytes[300_000..]);
    for past in [300_001, 1 << 40, u64::MAX - 5, u64::MAX] {
        assert_eq!(pread(file, 10, past).unwrap(), [0; 0], "{past}");
    }
    assert_eq!(c!(citius_pread(file, null_mut(), 0, 0)), 0);

    let mut first = [0_u8; 100];
    let mut second = [0_u8; 7];
    let mut third = [9_u8; 9];
    let ranges = [
        CitiusRange { buffer: second.as_mut_ptr().cast(), length: 7, offset: 299_998 },
        CitiusRange { buffer: first.as_mut_ptr().cast(), length: 100, offset: 50_000 },
        CitiusRange { buffer: third.as_mut_ptr().cast(), length: 9, offset: 300_001 },
    ];
    assert_eq!(c!(citius_preadv(file, ranges.as_ptr(), 3)), 103);
    assert_eq!((&first[..], &second[..3]), (&bytes[50_000..50_100], &bytes[299_998..]));
    assert_eq!(third, [9; 9]);
    let overlapping = [ranges[1], CitiusRange { length: 1, ..ranges[1] }];
    assert_eq!(c!(citius_preadv(file, overlapping.as_ptr(), 2)), -i64::from(libc::EINVAL));
    assert!(last_error().contains("overlap"), "{}", last_error());
    c!(citius_close(file));
    c!(citius_disconnect(client));
}

#[test]
fn map_outlives_file_client_and_server() {
    let mut server = Server::start();
    let bytes = pattern(3 << 20);
    put(&server.stored("x"), &bytes);
    put(&server.stored("empty"), "");
    let client = server.connect();
    let file = open(client, "/data/x");
    let empty = open(client, "/data/empty");
    let (mapping, mapped) = map(file);
    let (nothing, no_bytes) = map(empty);
    assert_eq!(c!(citius_delete(client, text("/data/x").as_ptr(), 0)), 0, "{}", last_error());
    c!(citius_close(file));
    c!(citius_close(empty));
    c!(citius_disconnect(client));
    server.kill();
    assert!(mapped == bytes);
    assert!(no_bytes.is_empty());
    c!(citius_unmap(mapping));
    c!(citius_unmap(nothing));
}

/// The library must not rely on SIGPIPE being ignored: only Rust programs do that.
#[test]
fn dead_server_is_an_error_in_time_and_no_signal() {
    let mut server = Server::start();
    put(&server.stored("x"), pattern(1 << 20));
    let client = server.connect_within(3000);
    let file = open(client, "/data/x");
    let mut writer = null_mut();
    assert_eq!(c!(citius_create(client, text("/data/y").as_ptr(), null(), &raw mut writer)), 0, "{}", last_error());
    c!(libc::signal(libc::SIGPIPE, libc::SIG_DFL));
    server.kill();
    for errno in [
        pread(file, 4096, 0).unwrap_err(),
        -i64::from(c!(citius_mkdir(client, text("/data/d").as_ptr(), 0))),
        -i64::from(c!(citius_writer_close(writer))),
    ] {
        assert!([libc::ENOTCONN, libc::ETIMEDOUT].map(i64::from).contains(&errno), "{errno}: {}", last_error());
        assert!(!last_error().is_empty());
    }
    c!(citius_close(file));
    c!(citius_disconnect(client));
}

#[test]
fn many_threads_share_all_handles() {
    let server = Server::start();
    let bytes = pattern(1 << 20);
    put(&server.stored("x"), &bytes);
    let client = Shared(server.connect());
    let file = Shared(open(client.get(), "/data/x"));
    let mut writer = null_mut();
    let path = text("/data/records");
    assert_eq!(c!(citius_create(client.get(), path.as_ptr(), null(), &raw mut writer)), 0, "{}", last_error());
    let writer = Shared(writer);
    std::thread::scope(|scope| {
        for thread in 0..8_u8 {
            let bytes = &bytes;
            let client = &client;
            let file = &file;
            let writer = &writer;
            scope.spawn(move || {
                for round in 0..50 {
                    let offset = (usize::from(thread) * 50 + round) * 2000;
                    assert_eq!(pread(file.get(), 5000, offset as u64).unwrap(), bytes[offset..offset + 5000]);
                    let record = [thread; 100];
                    assert_eq!(c!(citius_write(writer.get(), record.as_ptr().cast(), 100)), 100, "{}", last_error());
                }
                let (mapping, mapped) = map(file.get());
                assert!(mapped == bytes);
                c!(citius_unmap(mapping));
                // Each thread sees its own errors.
                let missing = format!("/data/missing-{thread}");
                let mut none = null_mut();
                assert_eq!(c!(citius_open(client.get(), text(&missing).as_ptr(), &raw mut none)), -libc::ENOENT);
                assert!(last_error().contains(&missing), "{}", last_error());
            });
        }
    });
    assert_eq!(c!(citius_writer_close(writer.get())), 0, "{}", last_error());
    let records = std::fs::read(server.stored("records")).unwrap();
    assert_eq!(records.len(), 8 * 50 * 100);
    assert!(records.chunks(100).all(|record| record.iter().all(|byte| *byte == record[0])), "records are whole");
    c!(citius_close(file.get()));
    c!(citius_disconnect(client.get()));
}
