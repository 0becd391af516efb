//! Supplies modification times for the directories that have none: prefixes of a bucket that Citius has not changed,
//! mount points, and directories that only unpersisted files imply.
//!
//! Such a directory has the time at which this leader first saw it, or last saw it change. So the directory never looks
//! older than its entries. A time that is too recent is the safer error, because clean-up jobs delete directories that
//! look old.

use citius_wire::{MountId, stable_hash};
use parking_lot::Mutex;

use crate::bounded::BoundedLru;

/// Limit for the directories whose times are kept. They take about 50 MB at the limit.
const DIRECTORIES_MAX: usize = 1 << 20;

/// The time of each directory in milliseconds since 1970, keyed by a hash of mount and path.
#[derive(Default)]
pub struct DirectoryTimes(Mutex<BoundedLru<u64, u64, DIRECTORIES_MAX>>);

impl DirectoryTimes {
    /// Records that a directory was changed at this time, or later.
    pub fn note_change(&self, mount: MountId, directory: &str, time_ms: u64) {
        let mut times = self.0.lock();
        let known_ms = times.get_or_insert_mut(key(mount, directory), || time_ms);
        *known_ms = time_ms.max(*known_ms);
    }

    /// Returns the time of the last recorded change of a directory.
    pub fn changed_ms(&self, mount: MountId, directory: &str) -> Option<u64> {
        self.0.lock().get(&key(mount, directory)).copied()
    }

    /// Returns the recorded time of a directory. If it has none, `now_ms` is recorded and returned.
    pub fn changed_or_first_seen_ms(&self, mount: MountId, directory: &str, now_ms: u64) -> u64 {
        *self.0.lock().get_or_insert(key(mount, directory), || now_ms)
    }
}

fn key(mount: MountId, directory: &str) -> u64 {
    stable_hash(directory, &mount.0.to_le_bytes())
}
