//! Remembers the files whose content may have been outdated when a program read it. Before such a file is replaced,
//! removed or renamed, the master checks that. Editors and `cp -f` take the old file away before they write the new one.

use super::{hash_of, wall_ms};
use crate::client::AsyncClient;
use crate::error::Error;
use crate::namespace::parse_path;
use crate::read::file::AsyncFile;
use citius_rpc::boxed;
use citius_wire::{EarlierRead, FileKey, Operation, Persistence, Status, WriteType};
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
struct Read {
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

/// The time that has certainly passed on the master's clock, which may be slower and also rounds to milliseconds. With a
/// greater age, the master would check a read against the same cached answer that has served it.
fn least_age_ms(own_ms: u64) -> u64 {
    (own_ms - own_ms / 4).saturating_sub(2)
}

impl AsyncFile {
    /// Records that a program gets the content of this file, for [`AsyncClient::check_earlier_read`]. Only a POSIX mount
    /// has to call this, because it also opens files for other purposes.
    pub fn note_read(&self) {
        let (client, version) = (&self.0.client, self.0.current());
        // A client that stands in for the store adds no condition that its program has not sent, and a job has its own.
        if version.may_be_outdated
            && version.info.persistence == Persistence::Persisted
            && client.usual_freshness().trusts_missing
            && client.config.fresh_since.is_none()
        {
            let read = Read { version: version.key(), opened_ms: wall_ms(), refused_ms: None };
            client.earlier_reads.lock().0.put(hash_of(&version.path), read);
        }
    }

    /// As [`Self::note_read`], in a library.
    pub(crate) fn for_program(self) -> Self {
        if !self.0.client.config.is_posix_mount() {
            self.note_read();
        }
        self
    }
}

impl AsyncClient {
    /// Call this before a file is replaced, removed or renamed, so that an outdated read does not end in a lost update. The
    /// calls of this client that do so check by themselves. With `async-through`, only the master's cache is asked: the
    /// change then has the cached version as its condition.
    ///
    /// # Errors
    /// `Conflict` if another program had changed the file in its under-store before this client last read it.
    #[boxed]
    pub async fn check_earlier_read(&self, path: &str, write_type: WriteType) -> Result<(), Error> {
        let (client, path, now_ms) = (&self.0, parse_path(path)?, wall_ms());
        let read = client.earlier_reads.lock().0.peek(&hash_of(&path)).copied();
        let is_due = |read: &Read| read.refused_ms.is_none_or(|refused_ms| now_ms < refused_ms + REFUSAL_MS);
        let Some(read @ Read { version, opened_ms, .. }) = read.filter(is_due) else { return Ok(()) };
        let age_ms = (write_type != WriteType::AsyncThrough).then(|| least_age_ms(now_ms.saturating_sub(opened_ms)));
        let check = Operation::CheckRead(Box::new(EarlierRead { path: path.to_string(), version, opened_ms, age_ms }));
        let Err(error) = client.execute(check, client.deadline()).await else {
            client.earlier_reads.lock().0.pop(&hash_of(&path));
            return Ok(());
        };
        if error.status() == Status::Conflict {
            client
                .earlier_reads
                .lock()
                .0
                .put(hash_of(&path), Read { refused_ms: read.refused_ms.or(Some(now_ms)), ..read });
            client.metadata.lock().forget(&path);
        }
        Err(error.with_path(&path))
    }
}
