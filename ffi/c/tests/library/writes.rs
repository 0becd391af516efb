//! Writes, and what the result of closing a writer means.

use crate::server::{Server, last_error, open, pattern, pread, put, text};
use citius::*;
use core::ptr::{null, null_mut};

/// Options with the size set and everything else 0.
fn options() -> CitiusCreateOptions {
    let struct_size = size_of::<CitiusCreateOptions>();
    CitiusCreateOptions { struct_size, overwrite: 0, parents: 0, write_type: 0, block_bytes: 0 }
}

fn create(client: *const CitiusClient, path: &str, options: &CitiusCreateOptions) -> Result<*mut CitiusWriter, i32> {
    let mut writer = null_mut();
    match c!(citius_create(client, text(path).as_ptr(), options, &raw mut writer)) {
        0 => Ok(writer),
        result => Err(-result),
    }
}

fn write(writer: *mut CitiusWriter, bytes: &[u8]) {
    let written = c!(citius_write(writer, bytes.as_ptr().cast(), bytes.len()));
    assert_eq!(written, bytes.len() as i64, "{}", last_error());
}

#[test]
fn closed_file_is_in_the_under_store_and_others_are_not() {
    let server = Server::start();
    let client = server.connect();
    let bytes = pattern(5_000_003);
    let writer = create(client, "/data/new/x", &CitiusCreateOptions { parents: 1, ..options() }).unwrap();
    bytes.chunks(1_000_000).for_each(|part| write(writer, part));
    assert!(!server.stored("new/x").exists(), "it is not closed yet");
    assert_eq!(c!(citius_writer_close(writer)), 0, "{}", last_error());
    assert!(std::fs::read(server.stored("new/x")).unwrap() == bytes);

    let writer = create(client, "/data/aborted", &options()).unwrap();
    write(writer, b"lost");
    c!(citius_writer_abort(writer));
    assert!(!server.stored("aborted").exists());
    assert_eq!(create(client, "/data/new/x", &options()), Err(libc::EEXIST));
    assert_eq!(create(client, "/data/none/x", &options()), Err(libc::ENOENT));

    let writer = create(client, "/data/new/x", &CitiusCreateOptions { overwrite: 1, ..options() }).unwrap();
    write(writer, b"short");
    assert_eq!(c!(citius_writer_close(writer)), 0, "{}", last_error());
    let file = open(client, "/data/new/x");
    assert_eq!(pread(file, 100, 0).unwrap(), b"short");
    c!(citius_close(file));
    c!(citius_disconnect(client));
}

#[test]
fn async_through_file_reaches_the_under_store() {
    let server = Server::start();
    let options = CitiusCreateOptions { write_type: CITIUS_WRITE_ASYNC_THROUGH, ..options() };
    let client = server.connect();
    let writer = create(client, "/data/f", &options).unwrap();
    write(writer, b"12345");
    assert_eq!(c!(citius_writer_close(writer)), 0, "{}", last_error());
    let stored = (0..6000).find_map(|_| {
        std::thread::sleep(std::time::Duration::from_millis(10));
        std::fs::read(server.stored("f")).ok()
    });
    assert_eq!(stored.unwrap(), b"12345");
    c!(citius_disconnect(client));
}

#[test]
fn write_type_says_where_the_file_is() {
    let server = Server::start();
    let client = server.connect();
    let types = [CITIUS_WRITE_CACHE_THROUGH, CITIUS_WRITE_THROUGH, CITIUS_WRITE_MUST_CACHE];
    for (write_type, persistence) in types.into_iter().zip([CITIUS_PERSISTED, CITIUS_PERSISTED, CITIUS_MEMORY_ONLY]) {
        let name = format!("type-{write_type}");
        let path = format!("/data/{name}");
        let writer = create(client, &path, &CitiusCreateOptions { write_type, ..options() }).unwrap();
        write(writer, b"12345");
        assert_eq!(c!(citius_writer_close(writer)), 0, "{}", last_error());
        assert_eq!(server.stored(&name).exists(), persistence == CITIUS_PERSISTED);
        let mut info = CitiusInfo {
            struct_size: size_of::<CitiusInfo>(),
            length: 0,
            modified_ms: 0,
            kind: 0,
            persistence: 0,
            block_bytes: 0,
            is_mount: 0,
        };
        assert_eq!(c!(citius_stat(client, text(&path).as_ptr(), &raw mut info)), 0, "{}", last_error());
        assert_eq!((info.length, info.persistence), (5, persistence));
    }
    assert_eq!(create(client, "/data/y", &CitiusCreateOptions { write_type: 9, ..options() }), Err(libc::EINVAL));
    assert_eq!(create(client, "/data/y", &CitiusCreateOptions { block_bytes: 1000, ..options() }), Err(libc::EINVAL));
    let mut writer = null_mut();
    assert_eq!(c!(citius_create(client, text("/data/y").as_ptr(), null(), &raw mut writer)), 0);
    assert_eq!(c!(citius_writer_close(writer)), 0, "{}", last_error());
    assert_eq!(std::fs::read(server.stored("y")).unwrap(), b"");
    c!(citius_disconnect(client));
}

#[test]
fn second_writer_and_old_readers_are_told() {
    let server = Server::start();
    let client = server.connect();
    let overwrite = CitiusCreateOptions { overwrite: 1, ..options() };
    put(&server.stored("x"), pattern(200_000));
    let file = open(client, "/data/x");
    assert_eq!(pread(file, 10, 0).unwrap(), pattern(10));

    let writer = create(client, "/data/x", &overwrite).unwrap();
    assert_eq!(create(client, "/data/x", &overwrite), Err(libc::EBUSY), "{}", last_error());
    write(writer, b"another version");
    assert_eq!(c!(citius_writer_close(writer)), 0, "{}", last_error());
    assert_eq!(pread(file, 10, 150_000), Err(i64::from(libc::ESTALE)), "{}", last_error());
    c!(citius_close(file));

    let writer = create(client, "/data/x", &overwrite).unwrap();
    write(writer, b"1");
    assert_eq!(c!(citius_delete(client, text("/data/x").as_ptr(), 0)), 0, "{}", last_error());
    assert_eq!(c!(citius_writer_close(writer)), -libc::ECANCELED, "{}", last_error());
    c!(citius_disconnect(client));
}

#[test]
fn edits_are_published_by_a_sync_and_not_by_an_abort() {
    let server = Server::start();
    let client = server.connect();
    let mut writer = null_mut();
    let stored = || std::fs::read(server.stored("x")).unwrap();
    std::fs::write(server.stored("x"), "12345").unwrap();
    assert_eq!(c!(citius_edit(client, text("/data/x").as_ptr(), null(), &raw mut writer)), 0, "{}", last_error());
    assert_eq!(c!(citius_writer_truncate(writer, 3)), 0);
    write(writer, b"end");
    assert_eq!(c!(citius_pwrite(writer, c"_".as_ptr().cast(), 1, 1)), 1);
    assert_eq!(stored(), b"12345");
    assert_eq!(c!(citius_writer_sync(writer)), 0, "{}", last_error());
    write(writer, b"lost");
    c!(citius_writer_abort(writer));
    assert_eq!(stored(), b"1_3end");
    c!(citius_disconnect(client));
}
