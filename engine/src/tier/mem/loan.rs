//! Lends a range of a block to another thread. So bytes from a network are copied only once, and not on the shard's
//! core.
//!
//! A loan has two halves. [`LoanedRange`] goes to the other thread and is the only way to write the range. [`Loan`]
//! stays with the shard and holds the [`SpanMut`], whose owner holds the memory. Both halves share one flag.
//!
//! ```text
//! shard                                          other thread
//! lend(span) -> (LoanedRange, Loan)   -------->  copy into range.bytes_mut()
//!                                                drop(range): flag.store(true, Release)
//! loan.reclaim(): flag.load(Acquire) is true
//!   -> the SpanMut with the written bytes
//! ```
//!
//! Why this is sound:
//! - Before the store, only `LoanedRange` can reach the range: the `SpanMut` is locked in the `Loan`. `bytes_mut`
//!   borrows the `LoanedRange`, so no slice outlives the store.
//! - A load that sees the store orders every write before every use by the shard (release/acquire). The threads share
//!   nothing else.
//! - [`LoanedRange::give_back`] returns the first bytes early. The range can no longer reach them, and the message that
//!   tells the shard so orders the writes before its reads.
//! - The memory outlives `LoanedRange`, because an unreturned span is never dropped: a dropped `Loan` leaves it with
//!   [`Loans`], and if [`Loans`] are dropped while ranges are lent, they leak them.

use crate::io_queue::SpanMut;
use core::ptr::NonNull;
use core::sync::atomic::{AtomicBool, Ordering};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

/// Ranges of one shard that may be lent at once.
pub const LOANS_MAX: usize = 1024;

/// A range of a block that another thread may write. Dropping it returns it to the shard.
pub struct LoanedRange {
    start: NonNull<u8>,
    len: usize,
    returned: Arc<AtomicBool>,
}

// SAFETY: until it is dropped, only this value can reach the range (see the module). So moving it to another thread
// moves the exclusive access.
unsafe impl Send for LoanedRange {}

impl LoanedRange {
    /// The bytes, for writing.
    pub fn bytes_mut(&mut self) -> &mut [u8] {
        // SAFETY: mapped, initialised, and exclusive to this value until it is dropped, as the module explains.
        unsafe { core::slice::from_raw_parts_mut(self.start.as_ptr(), self.len) }
    }

    /// Gives up the first `count` bytes, which the shard may read once it is told.
    ///
    /// # Panics
    /// If the range is shorter.
    pub fn give_back(&mut self, count: usize) {
        self.len = self.len.checked_sub(count).expect("only lent bytes are given back");
        // SAFETY: `count` is at most the former length, so the address stays within the range or one past its end.
        self.start = unsafe { self.start.add(count) };
    }

    /// Length in bytes.
    pub fn len(&self) -> usize {
        self.len
    }

    /// Whether the length is 0.
    pub fn is_empty(&self) -> bool {
        self.len == 0
    }
}

impl Drop for LoanedRange {
    fn drop(&mut self) {
        self.returned.store(true, Ordering::Release);
    }
}

/// The loans of a shard.
#[derive(Clone, Default)]
pub struct Loans {
    table: Rc<LoanTable>,
}

#[derive(Default)]
struct LoanTable {
    outstanding: Cell<usize>,
    /// Unreturned loans that the shard no longer waits for.
    abandoned: RefCell<Vec<LoanedSpan>>,
}

struct LoanedSpan {
    span: SpanMut,
    returned: Arc<AtomicBool>,
}

impl LoanedSpan {
    fn is_returned(&self) -> bool {
        self.returned.load(Ordering::Acquire)
    }
}

impl Loans {
    /// Lends `span` to another thread. Returns the span if [`LOANS_MAX`] ranges are lent already.
    pub fn lend(&self, span: SpanMut) -> Result<(LoanedRange, Loan), SpanMut> {
        if self.table.outstanding.get() >= LOANS_MAX {
            self.release_returned();
        }
        if self.table.outstanding.get() >= LOANS_MAX {
            return Err(span);
        }
        self.table.outstanding.set(self.table.outstanding.get() + 1);
        let returned = Arc::new(AtomicBool::new(false));
        let loaned = LoanedRange { start: span.start(), len: span.len(), returned: Arc::clone(&returned) };
        Ok((loaned, Loan { held: Some(LoanedSpan { span, returned }), table: Rc::clone(&self.table) }))
    }

    /// Number of loans that were not reclaimed yet.
    pub fn outstanding(&self) -> usize {
        self.table.outstanding.get()
    }

    /// Releases abandoned loans that were returned, and returns their number. Call it regularly, and when memory is
    /// short.
    pub fn release_returned(&self) -> usize {
        let back: Vec<LoanedSpan> =
            self.table.abandoned.borrow_mut().extract_if(.., |held| held.is_returned()).collect();
        self.table.outstanding.set(self.table.outstanding.get() - back.len());
        // The spans are dropped here, while nothing is borrowed.
        back.len()
    }
}

impl Drop for LoanTable {
    fn drop(&mut self) {
        for held in self.abandoned.take() {
            if !held.is_returned() {
                std::mem::forget(held.span);
            }
        }
    }
}

/// The shard's half of a loan.
pub struct Loan {
    /// `None` after `reclaim` or drop.
    held: Option<LoanedSpan>,
    table: Rc<LoanTable>,
}

impl Loan {
    /// Returns the span with the written bytes if the other thread has returned it; otherwise the loan.
    pub fn reclaim(mut self) -> Result<SpanMut, Self> {
        if !self.held.as_ref().is_some_and(LoanedSpan::is_returned) {
            return Err(self);
        }
        let held = self.held.take().expect("just checked");
        self.table.outstanding.set(self.table.outstanding.get() - 1);
        Ok(held.span)
    }
}

impl Drop for Loan {
    fn drop(&mut self) {
        let Some(held) = self.held.take() else { return };
        if held.is_returned() {
            self.table.outstanding.set(self.table.outstanding.get() - 1);
        } else {
            self.table.abandoned.borrow_mut().push(held);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::rc::Weak;
    use std::sync::mpsc;

    fn watched(len: usize) -> (SpanMut, Weak<Vec<u8>>) {
        let mut owner = Rc::new(vec![0u8; len]);
        let start = NonNull::from(Rc::get_mut(&mut owner).unwrap().as_mut_slice()).cast();
        let weak = Rc::downgrade(&owner);
        // SAFETY: the vector lives as long as its owner, is initialised, and nothing else touches it.
        (unsafe { SpanMut::new(start, len, owner) }, weak)
    }

    #[test]
    fn another_thread_writes_and_the_shard_reads() {
        let loans = Loans::default();
        for round in 0..200u8 {
            let (mut loaned, mut loan) = loans.lend(SpanMut::from(vec![0; 4096])).ok().unwrap();
            let writer = std::thread::spawn(move || loaned.bytes_mut().fill(round));
            let span = loop {
                match loan.reclaim() {
                    Ok(span) => break span,
                    Err(still_out) => loan = still_out,
                }
                std::thread::yield_now();
            };
            assert!(span.bytes().iter().all(|byte| *byte == round));
            writer.join().unwrap();
        }
        assert_eq!(loans.outstanding(), 0);
    }

    #[test]
    fn memory_outlives_an_abandoned_loan() {
        let loans = Loans::default();
        let (span, weak) = watched(64);
        let (loaned, loan) = loans.lend(span).ok().unwrap();
        drop(loan);
        assert_eq!((loans.release_returned(), loans.outstanding()), (0, 1));
        assert!(weak.upgrade().is_some(), "the other thread still has it");
        let (done, finished) = mpsc::channel();
        std::thread::spawn(move || {
            let mut loaned = loaned;
            loaned.bytes_mut()[0] = 1;
            drop(loaned);
            done.send(()).unwrap();
        });
        finished.recv().unwrap();
        assert_eq!((loans.release_returned(), loans.outstanding()), (1, 0));
        assert!(weak.upgrade().is_none());
    }

    #[test]
    fn memory_outlives_the_shard() {
        let (span, weak) = watched(64);
        let loans = Loans::default();
        let (mut loaned, loan) = loans.lend(span).ok().unwrap();
        drop(loans);
        drop(loan);
        assert!(weak.strong_count() > 0, "it is leaked, not freed under a writer");
        loaned.bytes_mut().fill(7);
    }

    #[test]
    fn loans_are_limited() {
        let loans = Loans::default();
        let mut out: Vec<_> = (0..LOANS_MAX).map(|_| loans.lend(SpanMut::from(vec![0])).ok().unwrap()).collect();
        assert!(loans.lend(SpanMut::from(vec![0])).is_err());
        drop(out.pop());
        assert!(loans.lend(SpanMut::from(vec![0])).is_ok(), "a returned range makes room");
    }
}
