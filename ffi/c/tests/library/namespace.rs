//! Paths, directories and mounts.

use crate::server::{Server, last_error, put, text};
use citius::*;
use core::ffi::CStr;
use core::ptr::{null, null_mut};

/// Lists a directory: names, and whether each is a directory.
fn list(client: *const CitiusClient, path: &str) -> Result<Vec<(String, bool)>, i32> {
    let mut listing = null_mut();
    let mut name = null();
    let mut entries = Vec::new();
    assert_eq!(c!(citius_list(client, text(path).as_ptr(), &raw mut listing)), 0, "{}", last_error());
    let result = loop {
        let mut info: CitiusInfo = c!(core::mem::zeroed());
        info.struct_size = size_of::<CitiusInfo>();
        match c!(citius_list_next(listing, &raw mut name, &raw mut info)) {
            1 => {
                let name = c!(CStr::from_ptr(name)).to_str().unwrap().to_owned();
                entries.push((name, info.kind == CITIUS_DIRECTORY));
            }
            0 => break Ok(entries),
            error => break Err(-error),
        }
    };
    c!(citius_list_close(listing));
    result
}

#[test]
fn directories_are_made_listed_renamed_and_deleted() {
    let server = Server::start();
    let client = server.connect();
    let mkdir = |path: &str, parents| c!(citius_mkdir(client, text(path).as_ptr(), parents));
    let rename =
        |from: &str, to: &str, overwrite| c!(citius_rename(client, text(from).as_ptr(), text(to).as_ptr(), overwrite));
    let delete = |path: &str, recursive| c!(citius_delete(client, text(path).as_ptr(), recursive));

    assert_eq!(mkdir("/data/a/b", 0), -libc::ENOENT);
    assert_eq!(mkdir("/data/a/b", 1), 0, "{}", last_error());
    assert_eq!(mkdir("/data/a", 0), -libc::EEXIST);
    put(&server.stored("a/é"), "1");
    put(&server.stored("a/z"), "22");
    let entries = [("b".to_owned(), true), ("z".to_owned(), false), ("é".to_owned(), false)];
    assert_eq!(list(client, "/data/a").unwrap(), entries);
    assert_eq!(list(client, "/data/none"), Err(libc::ENOENT));
    assert_eq!(list(client, "/data/a/z"), Err(libc::ENOTDIR));

    assert_eq!(rename("/data/a/z", "/data/a/é", 0), -libc::EEXIST);
    assert_eq!(rename("/data/a/z", "/data/a/é", 1), 0, "{}", last_error());
    assert_eq!(std::fs::read(server.stored("a/é")).unwrap(), b"22");
    assert_eq!(rename("/data/a/é", "/elsewhere", 0), -libc::EXDEV);
    assert_eq!(delete("/data/a", 0), -libc::ENOTEMPTY);
    assert_eq!(delete("/data/a", 1), 0, "{}", last_error());
    assert_eq!(delete("/data/a", 1), -libc::ENOENT);
    let mut file = null_mut();
    assert_eq!(c!(citius_open(client, text("/data").as_ptr(), &raw mut file)), -libc::EISDIR);
    assert_eq!(mkdir("data/relative", 0), -libc::EINVAL);
    assert_eq!(mkdir("citius://other:7700/data/url", 1), -libc::EINVAL);
    c!(citius_disconnect(client));
}

#[test]
fn folder_is_mounted_loaded_and_freed() {
    let server = Server::start();
    let client = server.connect();
    let folder = server.scratch().join("more");
    std::fs::create_dir(&folder).unwrap();
    put(&folder.join("x"), vec![7; 100_000]);
    let at = text("/more");
    let path = text("/more/x");
    let uri = text(folder.to_str().unwrap());
    let options = CitiusMountOptions {
        struct_size: size_of::<CitiusMountOptions>(),
        options: null(),
        option_count: 0,
        read_only: 1,
        reserved: 0,
    };
    assert_eq!(c!(citius_mount(client, at.as_ptr(), uri.as_ptr(), &raw const options)), 0, "{}", last_error());
    assert_eq!(c!(citius_delete(client, path.as_ptr(), 0)), -libc::EROFS);
    assert_eq!(c!(citius_free(client, path.as_ptr())), 0, "nothing is cached yet: {}", last_error());
    assert_eq!(c!(citius_load(client, path.as_ptr())), 0, "{}", last_error());
    assert!(c!(citius_free(client, path.as_ptr())) >= 100_000, "{}", last_error());
    assert_eq!(c!(citius_load(client, at.as_ptr())), -libc::EISDIR);
    assert_eq!(c!(citius_unmount(client, at.as_ptr())), 0, "{}", last_error());
    assert_eq!(c!(citius_unmount(client, at.as_ptr())), -libc::ENOENT);

    let option = CitiusMountOption { name: c"no_such_option".as_ptr(), value: c"1".as_ptr() };
    let options = CitiusMountOptions { options: &raw const option, option_count: 1, ..options };
    assert_eq!(c!(citius_mount(client, at.as_ptr(), uri.as_ptr(), &raw const options)), -libc::EINVAL);
    assert!(last_error().contains("no_such_option"), "{}", last_error());
    c!(citius_disconnect(client));
}
