//! Locks for byte ranges of a block: each byte has at most one writer.

use super::error::MemError;
use core::ops::Range;
use std::cell::RefCell;
use std::rc::Rc;

/// Locked ranges in one block. A range normally covers at least a grain, so only a very large number of tiny writes
/// reaches this limit.
const RANGE_LOCKS_MAX: usize = 4096;

/// The locked ranges of one block.
#[derive(Default)]
pub(super) struct RangeLocks {
    ranges: RefCell<Vec<Range<usize>>>,
}

impl RangeLocks {
    pub(super) fn is_empty(&self) -> bool {
        self.ranges.borrow().is_empty()
    }

    fn lock(&self, range: Range<usize>) -> Result<(), MemError> {
        let mut ranges = self.ranges.borrow_mut();
        let taken = ranges.iter().any(|other| other.start < range.end && range.start < other.end);
        if taken || ranges.len() >= RANGE_LOCKS_MAX {
            return Err(MemError::Busy);
        }
        ranges.push(range);
        Ok(())
    }

    fn unlock(&self, range: &Range<usize>) {
        let mut ranges = self.ranges.borrow_mut();
        let at = ranges.iter().position(|other| other == range).expect("only locked ranges are unlocked");
        ranges.swap_remove(at);
    }
}

/// A locked range. The owner of a `SpanMut` holds it, and it keeps the memory alive.
pub(super) struct RangeLock<M> {
    memory: Rc<M>,
    locks_of: fn(&M) -> &RangeLocks,
    range: Range<usize>,
}

impl<M> RangeLock<M> {
    pub(super) fn new(
        memory: &Rc<M>,
        locks_of: fn(&M) -> &RangeLocks,
        range: Range<usize>,
    ) -> Result<Rc<Self>, MemError> {
        locks_of(memory).lock(range.clone())?;
        Ok(Rc::new(Self { memory: Rc::clone(memory), locks_of, range }))
    }
}

impl<M> Drop for RangeLock<M> {
    fn drop(&mut self) {
        (self.locks_of)(&self.memory).unlock(&self.range);
    }
}
