//! Asynchronous reads.

use crate::server::{Server, last_error, open, pattern, put};
use citius::*;
use core::ptr::null_mut;

const READ_BYTES: usize = 3000;

fn create(entries: u32, threads: u32) -> *mut CitiusQueue {
    let mut queue = null_mut();
    assert_eq!(c!(citius_queue_create(entries, threads, &raw mut queue)), 0, "{}", last_error());
    queue
}

#[test]
fn queue_reads_more_than_it_holds() {
    let server = Server::start();
    let bytes = pattern(2_000_000);
    put(&server.stored("x"), &bytes);
    let client = server.connect();
    let file = open(client, "/data/x");
    let mut buffers = vec![[0_u8; READ_BYTES]; 600];
    let reads = buffers.iter_mut().enumerate().map(|(i, buffer)| CitiusRead {
        file,
        buffer: buffer.as_mut_ptr().cast(),
        length: READ_BYTES,
        offset: (i * READ_BYTES) as u64,
        user_data: i as u64,
    });
    let reads: Vec<_> = reads.collect();
    let queue = create(64, 4);
    let eventfd = c!(citius_queue_eventfd(queue));
    let mut submitted = 0;
    let mut is_done = vec![false; reads.len()];
    while is_done.contains(&false) {
        let rest = &reads[submitted..];
        match c!(citius_queue_submit(queue, rest.as_ptr(), rest.len())) {
            accepted @ 0..=64 => submitted += accepted as usize,
            full => assert_eq!(full, -i64::from(libc::EAGAIN), "{}", last_error()),
        }
        let mut wait = libc::pollfd { fd: eventfd, events: libc::POLLIN, revents: 0 };
        assert_eq!(c!(libc::poll(&raw mut wait, 1, 60_000)), 1);
        let mut completions = [CitiusCompletion::default(); 7];
        let count = c!(citius_queue_wait(queue, completions.as_mut_ptr(), 7, 0));
        assert!((1..=7).contains(&count));
        for completion in &completions[..count as usize] {
            assert_eq!(completion.result, READ_BYTES as i64, "{}", last_error());
            assert!(!core::mem::replace(&mut is_done[completion.user_data as usize], true));
        }
    }
    assert!(buffers.iter().flatten().eq(&bytes[..600 * READ_BYTES]));
    let mut none = CitiusCompletion::default();
    assert_eq!(c!(citius_queue_wait(queue, &raw mut none, 1, -1)), 0, "nothing is left to wait for");
    c!(citius_queue_close(queue));
    c!(citius_close(file));
    c!(citius_disconnect(client));
}

#[test]
fn accepted_reads_outlive_their_file_and_report_errors() {
    let mut server = Server::start();
    put(&server.stored("x"), pattern(1000));
    let client = server.connect_within(3000);
    let mut buffer = [0_u8; 2000];
    let wait = |queue| {
        let mut completion = CitiusCompletion::default();
        assert_eq!(c!(citius_queue_wait(queue, &raw mut completion, 1, -1)), 1, "{}", last_error());
        completion
    };
    let queue = create(2, 0);
    let file = open(client, "/data/x");
    let read = CitiusRead { file, buffer: buffer.as_mut_ptr().cast(), length: 2000, offset: 0, user_data: 5 };
    assert_eq!(c!(citius_queue_submit(queue, &raw const read, 1)), 1, "{}", last_error());
    c!(citius_close(file));
    assert_eq!(wait(queue), CitiusCompletion { user_data: 5, result: 1000 });

    let file = open(client, "/data/x");
    server.kill();
    let reads = [CitiusRead { file, ..read }, CitiusRead { file, buffer: null_mut(), ..read }];
    assert_eq!(c!(citius_queue_submit(queue, reads.as_ptr(), 2)), -i64::from(libc::EINVAL));
    assert_eq!(c!(citius_queue_submit(queue, reads.as_ptr(), 1)), 1, "{}", last_error());
    let failed = wait(queue);
    assert!(failed.result < 0, "{failed:?}");
    assert!(last_error().contains("/data/x"), "{}", last_error());
    assert_eq!(c!(citius_queue_submit(queue, reads.as_ptr(), 1)), 1, "{}", last_error());
    c!(citius_queue_close(queue));
    c!(citius_close(file));
    c!(citius_disconnect(client));
}
