//! Loom model of lending a byte range of a cache block to another thread, which writes into it.

use crate::stubs::{core, std};

include!(concat!(env!("OUT_DIR"), "/loan.rs"));

use crate::io_queue::Memory;

fn lend_to_writer(loans: &Loans) -> (Memory, Loan, loom::thread::JoinHandle<()>) {
    let (memory, span) = Memory::with_span();
    let (range, loan) = loans.lend(span).ok().expect("it is the first loan");
    let written = memory.clone();
    let writer = loom::thread::spawn(move || {
        written.access();
        drop(range);
    });
    (memory, loan, writer)
}

#[test]
fn a_range_is_reclaimed_or_released_only_after_the_write() {
    crate::model(|| {
        let loans = Loans::default();
        let (memory, loan, writer) = lend_to_writer(&loans);
        if let Ok(_span) = loan.reclaim() {
            memory.access();
        }
        loans.release_returned();
        writer.join().unwrap();
        loans.release_returned();
        assert!(memory.is_freed());
        assert_eq!(loans.outstanding(), 0);
    });
}

#[test]
fn a_stopping_shard_frees_no_range_under_a_writer() {
    crate::model(|| drop(lend_to_writer(&Loans::default())));
}
