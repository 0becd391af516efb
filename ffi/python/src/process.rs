//! Values that only the process may use that created them.
//!
//! A forked process inherits the sockets and locks of its parent, but not its threads. It must neither use nor drop a
//! client: a lock may be held by a thread that does not exist there, and its requests would mix with those of the
//! parent.

use citius_client::process_id;

/// A value that belongs to one process. Forked processes leak it instead of dropping it.
pub(crate) struct ProcessOwned<T> {
    process: u32,
    /// `None` only while it is dropped.
    value: Option<T>,
}

impl<T> ProcessOwned<T> {
    /// A value that belongs to this process.
    pub(crate) fn new(value: T) -> Self {
        Self { process: process_id(), value: Some(value) }
    }

    /// The value; `None` in a forked process.
    pub(crate) fn get(&self) -> Option<&T> {
        self.value.as_ref().filter(|_| self.process == process_id())
    }

    /// The value, even in a forked process, which must not wait for any of its locks.
    pub(crate) fn inherited(&self) -> Option<&T> {
        self.value.as_ref()
    }
}

impl<T> Drop for ProcessOwned<T> {
    fn drop(&mut self) {
        if self.process != process_id() {
            core::mem::forget(self.value.take());
        }
    }
}
