//! Zero-copy access to a whole file as one piece of memory.

use crate::mapped::mapping::Region;
use citius_wire::FileKey;
use core::fmt;
use core::ops::Deref;
use parking_lot::Mutex;
use std::sync::{Arc, Weak};

/// The content of a whole file in contiguous memory. Dereferences to `[u8]`.
///
/// The bytes stay valid and never change as long as the map lives, even if the file is deleted, the worker ends or the
/// client is dropped. Cloning is cheap. While a map lives, the worker cannot reuse the memory of the file.
#[derive(Clone)]
pub struct FileMap {
    /// `None` for an empty file.
    pub(crate) region: Option<Arc<Region>>,
}

impl Deref for FileMap {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.region.as_ref().map_or(&[], |region| region.bytes())
    }
}

impl AsRef<[u8]> for FileMap {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl fmt::Debug for FileMap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "FileMap({} bytes)", self.len())
    }
}

/// The files that this process has mapped as a whole, so that a second map of the same file costs nothing.
#[derive(Default)]
pub(crate) struct FileMaps(Mutex<Vec<(FileKey, Weak<Region>)>>);

impl FileMaps {
    pub(crate) fn get(&self, file: FileKey) -> Option<Arc<Region>> {
        self.0.lock().iter().find(|(key, _)| *key == file)?.1.upgrade()
    }

    pub(crate) fn insert(&self, file: FileKey, region: &Arc<Region>) {
        let mut known = self.0.lock();
        known.retain(|(key, region)| *key != file && region.strong_count() > 0);
        known.push((file, Arc::downgrade(region)));
    }
}
