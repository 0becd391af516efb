//! Loom model of sharing a complete cache block with another thread, which reads it.

use crate::stubs::{core, eventfd::wait_and_clear, std};

include!(concat!(env!("OUT_DIR"), "/shared_block.rs"));

use crate::io_queue::Memory;

fn share_with_reader() -> (Memory, SharedBlocks) {
    let (memory, span) = Memory::with_span();
    let blocks = SharedBlocks::new(1, crate::executor::new_eventfd().expect("a descriptor is left"));
    let block = blocks.share(span.into(), Box::default(), ()).expect("it is the first block");
    let read = memory.clone();
    loom::thread::spawn(move || {
        read.access();
        drop(block);
    });
    (memory, blocks)
}

#[test]
fn a_block_is_released_after_the_read_and_by_the_time_of_the_signal() {
    crate::model(|| {
        let (memory, blocks) = share_with_reader();
        blocks.release_returned();
        wait_and_clear();
        blocks.release_returned();
        assert!(memory.is_freed());
    });
}

#[test]
fn a_stopping_shard_frees_no_block_under_a_reader() {
    crate::model(|| drop(share_with_reader()));
}
