//! Makes operations on a device fail, for tests.

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};

/// How an operation fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// With this `errno`.
    Error(i32),
    /// A read or write transfers half of its bytes. Other operations succeed.
    Short,
}

/// Fails every `n`-th operation.
#[derive(Debug)]
pub struct Faults {
    fault: Fault,
    n: u64,
    operations: AtomicU64,
}

impl Faults {
    /// Operations are counted from 1.
    pub fn every(n: u64, fault: Fault) -> Self {
        Self { fault, n, operations: AtomicU64::new(0) }
    }

    /// Number of operations so far.
    pub fn operations(&self) -> u64 {
        self.operations.load(Ordering::Relaxed)
    }

    /// Counts an operation on `bytes` bytes, and returns how many of them it may transfer.
    pub(super) fn next(&self, bytes: usize) -> io::Result<usize> {
        match self.fault {
            _ if !(self.operations.fetch_add(1, Ordering::Relaxed) + 1).is_multiple_of(self.n) => Ok(bytes),
            Fault::Error(errno) => Err(io::Error::from_raw_os_error(errno)),
            Fault::Short => Ok(bytes / 2),
        }
    }
}
