//! Arguments that cannot be right are errors, not crashes.

use crate::server::{Server, last_error, open, put, text};
use citius::*;
use core::ptr::{null, null_mut};

#[test]
fn null_is_refused_everywhere() {
    let server = Server::start();
    put(&server.stored("x"), "123");
    let client = server.connect();
    let file = open(client, "/data/x");
    let path = text("/data/x");
    let path = path.as_ptr();
    let mut buffer = [0_u8; 8];
    let mut listing = null_mut();
    let mut writer = null_mut();
    let mut queue = null_mut();
    let mut completion = CitiusCompletion::default();
    c!(citius_list(client, path, &raw mut listing));
    c!(citius_create(client, text("/data/y").as_ptr(), null(), &raw mut writer));
    c!(citius_queue_create(1, 1, &raw mut queue));
    let range = CitiusRange { buffer: null_mut(), length: 1, offset: 0 };
    let read = CitiusRead { file: null(), buffer: buffer.as_mut_ptr().cast(), length: 1, offset: 0, user_data: 0 };
    let results: Vec<i64> = c!(vec![
        citius_connect(null(), null_mut()).into(),
        citius_open(null(), path, (&raw mut buffer).cast()).into(),
        citius_open(client, null(), (&raw mut buffer).cast()).into(),
        citius_open(client, path, null_mut()).into(),
        citius_size(null()),
        citius_pread(null(), buffer.as_mut_ptr().cast(), 8, 0),
        citius_pread(file, null_mut(), 8, 0),
        citius_pread(file, buffer.as_mut_ptr().cast(), usize::MAX, 0),
        citius_preadv(null(), null(), 0),
        citius_preadv(file, null(), 1),
        citius_preadv(file, &raw const range, 1),
        citius_map(null(), (&raw mut buffer).cast()).into(),
        citius_map(file, null_mut()).into(),
        citius_create(null(), path, null(), &raw mut writer).into(),
        citius_create(client, null(), null(), &raw mut writer).into(),
        citius_create(client, path, null(), null_mut()).into(),
        citius_write(null_mut(), path.cast(), 1),
        citius_write(writer, null(), 1),
        citius_writer_close(null_mut()).into(),
        citius_stat(null(), path, null_mut()).into(),
        citius_stat(client, null(), null_mut()).into(),
        citius_stat(client, path, null_mut()).into(),
        citius_list(null(), path, &raw mut listing).into(),
        citius_list(client, null(), &raw mut listing).into(),
        citius_list(client, path, null_mut()).into(),
        citius_list_next(null_mut(), (&raw mut buffer).cast(), null_mut()).into(),
        citius_list_next(listing, null_mut(), null_mut()).into(),
        citius_mkdir(null(), path, 0).into(),
        citius_mkdir(client, null(), 0).into(),
        citius_rename(null(), path, path, 0).into(),
        citius_rename(client, null(), path, 0).into(),
        citius_rename(client, path, null(), 0).into(),
        citius_delete(null(), path, 0).into(),
        citius_delete(client, null(), 0).into(),
        citius_mount(null(), path, path, null()).into(),
        citius_mount(client, null(), path, null()).into(),
        citius_mount(client, path, null(), null()).into(),
        citius_unmount(null(), path).into(),
        citius_unmount(client, null()).into(),
        citius_load(null(), path).into(),
        citius_load(client, null()).into(),
        citius_free(null(), path),
        citius_free(client, null()),
        citius_queue_create(1, 1, null_mut()).into(),
        citius_queue_create(0, 1, &raw mut queue).into(),
        citius_queue_create(1, CITIUS_QUEUE_THREADS_MAX + 1, &raw mut queue).into(),
        citius_queue_submit(null_mut(), null(), 0),
        citius_queue_submit(queue, null(), 1),
        citius_queue_submit(queue, &raw const read, 1),
        citius_queue_wait(null_mut(), &raw mut completion, 1, 0),
        citius_queue_wait(queue, null_mut(), 1, 0),
        citius_queue_wait(queue, &raw mut completion, 0, 0),
        citius_queue_eventfd(null()).into(),
    ]);
    for (index, result) in results.iter().enumerate() {
        assert_eq!(*result, -i64::from(libc::EINVAL), "call {index}");
    }
    assert_eq!(last_error(), "`queue` is NULL");
    assert!(c!(citius_mapping_data(null())).is_null());
    assert_eq!(c!(citius_mapping_size(null())), 0);
    c!({
        citius_disconnect(null_mut());
        citius_close(null_mut());
        citius_unmap(null_mut());
        citius_writer_abort(null_mut());
        citius_list_close(null_mut());
        citius_queue_close(null_mut());

        citius_list_close(listing);
        citius_writer_abort(writer);
        citius_queue_close(queue);
        citius_close(file);
        citius_disconnect(client);
    });
}

#[test]
fn malformed_text_and_structs_are_refused() {
    let server = Server::start();
    let client = server.connect();
    assert_eq!(c!(citius_mkdir(client, c"/data/\xff".as_ptr(), 0)), -libc::EINVAL);
    assert!(last_error().contains("not UTF-8"), "{}", last_error());
    let mut info: CitiusInfo = c!(core::mem::zeroed());
    assert_eq!(c!(citius_stat(client, c"/data".as_ptr(), &raw mut info)), -libc::EINVAL);
    assert!(last_error().contains("sizeof"), "{}", last_error());
    info.struct_size = size_of::<CitiusInfo>();
    assert_eq!(c!(citius_stat(client, c"/data".as_ptr(), &raw mut info)), 0, "{}", last_error());
    assert_eq!((info.kind, info.is_mount, info.struct_size), (CITIUS_DIRECTORY, 1, size_of::<CitiusInfo>()));
    c!(citius_disconnect(client));
}
