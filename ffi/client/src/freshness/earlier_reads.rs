//! Remembers the files whose content may have been outdated when a program read it, for `read/lost_updates.rs`.

use super::{hash_of, wall_ms};
use citius_wire::{EarlierRead, FileKey, NamespacePath, WriteType};
use core::num::NonZeroUsize;
use lru::LruCache;

/// The most files that are remembered.
const FILES_MAX: NonZeroUsize = NonZeroUsize::new(1 << 17).expect("it is not zero");

/// How long the changes of a file are refused, unless it is read again. That outlasts a program's retries, but does not
/// stop another program of a POSIX mount for good, which only writes the file.
const REFUSAL_MS: u64 = 5_000;

/// The last read of each file, by the hash of its path.
pub(crate) struct EarlierReads(LruCache<u64, Read>);

#[derive(Clone, Copy)]
pub(crate) struct Read {
    version: FileKey,
    /// This time and the next are in milliseconds since 1970.
    opened_ms: u64,
    refused_ms: Option<u64>,
}

impl Default for EarlierReads {
    fn default() -> Self {
        Self(LruCache::sparse(FILES_MAX))
    }
}

impl EarlierReads {
    pub(crate) fn record(&mut self, path: &NamespacePath, version: FileKey) {
        self.put(path, Read { version, opened_ms: wall_ms(), refused_ms: None });
    }

    /// The check that a change of `path` needs, if any, and the read to [`put`](Self::put) back if the master refuses it.
    pub(crate) fn check_of(&self, path: &NamespacePath, write_type: WriteType) -> Option<(EarlierRead, Read)> {
        let (read @ Read { version, opened_ms, .. }, now_ms) = (*self.0.peek(&hash_of(path))?, wall_ms());
        let refused_ms =
            Some(read.refused_ms.unwrap_or(now_ms)).filter(|refused_ms| now_ms < refused_ms + REFUSAL_MS)?;
        let age_ms = (write_type != WriteType::AsyncThrough).then(|| least_age_ms(now_ms.saturating_sub(opened_ms)));
        let check = EarlierRead { path: path.to_string(), version, opened_ms, age_ms };
        Some((check, Read { refused_ms: Some(refused_ms), ..read }))
    }

    pub(crate) fn put(&mut self, path: &NamespacePath, read: Read) {
        self.0.put(hash_of(path), read);
    }

    pub(crate) fn forget(&mut self, path: &NamespacePath) {
        self.0.pop(&hash_of(path));
    }
}

/// The time that has certainly passed on the master's clock, which may be slower and also rounds to milliseconds. With a
/// greater age, the master would check a read against the same cached answer that has served it.
fn least_age_ms(own_ms: u64) -> u64 {
    (own_ms - own_ms / 4).saturating_sub(2)
}
