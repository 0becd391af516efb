//! Open files of local under-stores, which the shard reads through the I/O queue.
//!
//! A file is open only while it is read: an open file keeps its disk space after it was deleted or replaced.

use citius_understore::{LocalVersion, Stability, StorePath, UnderStore};
use citius_wire::{Failure, FileKey};
use std::cell::RefCell;
use std::collections::HashMap;
use std::os::fd::OwnedFd;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A file is closed after it was not read for this long. Opening it again costs some 50 us.
pub(super) const IDLE_MAX: Duration = Duration::from_millis(50);

/// An open file of exactly one version.
pub(crate) struct OpenFile {
    pub(crate) store: Arc<dyn UnderStore>,
    pub(crate) path: StorePath,
    pub(crate) version: LocalVersion,
    pub(crate) descriptor: Rc<OwnedFd>,
}

impl OpenFile {
    /// Checks that the file still has this version, and whether its bytes may be cached. Call it after a read, before
    /// the bytes are used.
    ///
    /// # Errors
    /// `VersionChanged`.
    pub(crate) fn check(&self) -> Result<Stability, Failure> {
        self.version.check(&self.path, &self.descriptor).map_err(|error| error.to_failure("reading", &self.path))
    }
}

/// The open files of a shard, and when each was last used. When it is full, it closes the least recently used file.
pub(crate) struct OpenFiles {
    max: usize,
    files: RefCell<HashMap<FileKey, (Rc<OpenFile>, Instant)>>,
}

impl OpenFiles {
    /// A cache for `max` open files.
    pub(crate) fn new(max: usize) -> Self {
        Self { max: max.max(1), files: RefCell::default() }
    }

    pub(crate) fn get(&self, key: FileKey) -> Option<Rc<OpenFile>> {
        let mut files = self.files.borrow_mut();
        let (file, used) = files.get_mut(&key)?;
        *used = Instant::now();
        Some(Rc::clone(file))
    }

    /// Adds a file. Returns whether it is the only one; then the caller must start to call [`OpenFiles::take_idle`].
    pub(crate) fn insert(&self, key: FileKey, file: Rc<OpenFile>) -> bool {
        let mut files = self.files.borrow_mut();
        if files.len() >= self.max && !files.contains_key(&key) {
            // Linear, but only on a miss while the cache is full.
            let oldest = files.iter().min_by_key(|(_, (_, used))| *used).map(|(&key, _)| key);
            oldest.and_then(|oldest| files.remove(&oldest));
        }
        let is_first = files.is_empty();
        files.insert(key, (file, Instant::now()));
        is_first
    }

    /// Closes a file that was deleted or has another version now.
    pub(crate) fn close(&self, key: FileKey) {
        self.files.borrow_mut().remove(&key);
    }

    /// Removes files that were not used for [`IDLE_MAX`], for the caller to close. Also returns whether others are
    /// left.
    pub(crate) fn take_idle(&self) -> (Vec<Rc<OpenFile>>, bool) {
        let mut files = self.files.borrow_mut();
        let idle = files.extract_if(|_, (_, used)| used.elapsed() >= IDLE_MAX).map(|(_, (file, _))| file).collect();
        (idle, !files.is_empty())
    }
}
