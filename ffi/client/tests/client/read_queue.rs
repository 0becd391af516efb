//! Asynchronous reads return the same bytes as blocking ones.

use crate::server::Server;
use crate::{BLOCK, config, connect, pattern};
use citius_client::{Local, QueuedRead, ReadQueue};

#[test]
fn one_thread_reads_a_file_through_a_queue_that_is_smaller() {
    const PIECE: usize = 100_000;
    let server = Server::start(2, "x");
    let content = pattern(2 * BLOCK as usize + 5);
    server.put("/f", content.clone(), BLOCK);
    let file = connect(&server, config(Local::Never)).open("/f").unwrap();
    let mut pieces = vec![Vec::new(); content.len().div_ceil(PIECE)];
    let mut reads = (0..pieces.len() as u64).map(|number| QueuedRead {
        file: file.clone(),
        offset: number * PIECE as u64,
        buffer: vec![0; PIECE],
        user_data: number,
    });
    let queue = ReadQueue::new(8, 3).unwrap();
    assert_eq!((queue.submit(&mut reads), queue.submit(&mut reads)), (8, 0));
    while let Some((read, result)) = queue.wait(1, None).pop() {
        pieces[read.user_data as usize] = read.buffer[..result.unwrap()].to_vec();
        queue.submit(&mut reads);
    }
    assert!(pieces.concat() == content);
}
