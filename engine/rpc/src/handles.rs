//! Tracks the files that are *attached* to one connection: the worker has checked the permission to access them, and
//! has returned a numeric handle for each.
//!
//! A worker reuses the number of a detached handle for the next file. So a handle is never detached while a channel
//! (one caller's share of the connection) still uses it: that channel would read the wrong file, and the checksums
//! would not reveal the mistake.

use citius_wire::{FileKey, Handle};
use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Weak};

/// With this many file handles on one connection, the client starts to close (detach) the unused ones.
const HANDLES_MAX: usize = 1024;

/// A file, and whether its handle is for writing.
pub(crate) type HandleKey = (FileKey, bool);

#[derive(Default)]
pub(crate) struct Handles {
    by_file: HashMap<HandleKey, Weak<Handle>>,
    /// All handles that are open on the worker, oldest first. This includes those that are no longer in `by_file`,
    /// because the worker must still be told to close them.
    attached: VecDeque<(HandleKey, Arc<Handle>)>,
}

impl Handles {
    pub(crate) fn get(&self, key: HandleKey) -> Option<Arc<Handle>> {
        self.by_file.get(&key)?.upgrade()
    }

    pub(crate) fn insert(&mut self, key: HandleKey, handle: Handle) -> Arc<Handle> {
        let handle = Arc::new(handle);
        self.by_file.insert(key, Arc::downgrade(&handle));
        self.attached.push_back((key, Arc::clone(&handle)));
        handle
    }

    /// If there are too many handles, removes and returns the oldest unused one. The caller must tell the worker to
    /// close (detach) it.
    pub(crate) fn evict(&mut self) -> Option<Handle> {
        if self.attached.len() < HANDLES_MAX {
            return None;
        }
        let unused = self.attached.iter().position(|(_, handle)| Arc::strong_count(handle) == 1)?;
        let (key, handle) = self.attached.remove(unused)?;
        let handle = Arc::into_inner(handle);
        if self.get(key).is_none() {
            self.by_file.remove(&key);
        }
        handle
    }

    /// Forgets the cached handles of a file, so that the next request for it gets a new handle from the worker.
    pub(crate) fn forget(&mut self, file: FileKey) {
        self.by_file.remove(&(file, false));
        self.by_file.remove(&(file, true));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(number: usize) -> HandleKey {
        (FileKey((number as u128).to_le_bytes()), false)
    }

    #[test]
    fn evicts_the_oldest_handle_that_no_channel_holds() {
        let mut handles = Handles::default();
        let held = handles.insert(key(0), Handle(0));
        for number in 1..HANDLES_MAX {
            assert_eq!(handles.evict(), None);
            handles.insert(key(number), Handle(number as u32));
        }
        assert_eq!(handles.evict(), Some(Handle(1)));
        assert_eq!((handles.get(key(0)), handles.get(key(1))), (Some(held), None));
    }

    #[test]
    fn a_replaced_handle_is_evicted_without_its_successor() {
        let mut handles = Handles::default();
        for number in 0..HANDLES_MAX as u32 {
            handles.forget(key(0).0);
            handles.insert(key(0), Handle(number));
        }
        assert_eq!(handles.evict(), Some(Handle(0)));
        assert_eq!(handles.get(key(0)).as_deref(), Some(&Handle(HANDLES_MAX as u32 - 1)));
    }
}
