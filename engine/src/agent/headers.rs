//! Caches the headers of the objects whose content this worker has fetched or written, so that the S3 endpoint can
//! serve a cached object without a request to its bucket.
//!
//! The key is the object's own version, and not the key of its blocks: a renamed file keeps its blocks, and shares them
//! with a later object of the same content at its old path.
//!
//! Headers can change while the version stays the same. The modification time reveals a rewrite, and the properties
//! that the masters keep reveal a change of tags through Citius.

use super::SharedWorkerState;
use super::master::unexpected_outcome;
use citius_wire::{
    Claims, Describe, Failure, FileKey, ObjectOperation, ObjectOutcome, Operation, Origin, Outcome, Properties,
    TagLookup,
};
use lru::LruCache;
use parking_lot::Mutex;
use std::time::Duration;

/// The cache may take the worker's memory divided by this number.
const MEMORY_PARTS: u64 = 64;
/// The memory that an entry, and each header in it, takes besides the text.
const ENTRY_BYTES: usize = 128;
const HEADER_BYTES: usize = 96;
/// Time limit for the master to get headers from a bucket.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) struct HeaderCache {
    bytes_max: usize,
    entries: Mutex<Entries>,
}

struct Entries {
    by_version: LruCache<FileKey, Entry>,
    bytes: usize,
}

struct Entry {
    headers: Properties,
    /// The headers show all writes of the object until this time.
    modified_ms: u64,
    /// [`Describe::properties_hash`] of the first request that got these headers.
    properties_hash: Option<u64>,
}

impl Entry {
    fn bytes(&self) -> usize {
        ENTRY_BYTES + self.headers.iter().map(|(name, value)| HEADER_BYTES + name.len() + value.len()).sum::<usize>()
    }
}

impl HeaderCache {
    pub(crate) fn new(memory_bytes: u64) -> Self {
        let entries = Mutex::new(Entries { by_version: LruCache::unbounded(), bytes: 0 });
        Self { bytes_max: (memory_bytes / MEMORY_PARTS) as usize, entries }
    }

    /// Caches the headers that an object had when its last write was at `modified_ms`.
    pub(crate) fn insert(&self, version: FileKey, headers: Properties, modified_ms: u64) {
        self.put(version, Entry { headers, modified_ms, properties_hash: None });
    }

    fn put(&self, version: FileKey, mut entry: Entry) {
        let mut entries = self.entries.lock();
        if let Some(old) = entries.by_version.pop(&version) {
            entries.bytes -= old.bytes();
            entry.modified_ms = entry.modified_ms.max(old.modified_ms);
        }
        entries.bytes += entry.bytes();
        entries.by_version.put(version, entry);
        while entries.bytes > self.bytes_max
            && let Some((_, evicted)) = entries.by_version.pop_lru()
        {
            entries.bytes -= evicted.bytes();
        }
    }

    /// Returns the cached headers, unless `request` shows that they may have changed.
    pub(crate) fn get(&self, version: FileKey, request: &Describe) -> Option<Properties> {
        let mut entries = self.entries.lock();
        let entry = entries.by_version.get_mut(&version)?;
        // Headers have times in whole seconds.
        let is_current = entry.modified_ms / 1000 >= request.modified_ms / 1000
            && *entry.properties_hash.get_or_insert(request.properties_hash) == request.properties_hash;
        is_current.then(|| entry.headers.clone())
    }
}

/// The version of the stored file that a capability names.
pub(crate) fn stored_version(claims: &Claims) -> Option<FileKey> {
    let Origin::UnderStore { token, .. } = &claims.origin else { return None };
    Some(FileKey::of_version(claims.mount, &claims.path, token))
}

impl SharedWorkerState {
    /// Gets the headers of an object from the master, and caches them. The master checks that the path has this
    /// version. It asks the bucket, unless it has just done so for a stat.
    pub(crate) async fn look_up_headers(&self, version: FileKey, request: Describe) -> Result<Properties, Failure> {
        let Describe { path, modified_ms, properties_hash, .. } = request;
        let query = Operation::Object(Box::new(ObjectOperation::StoredMetadata(path, version, TagLookup::UnlessAway)));
        let outcome = self.master.operate(query, LOOKUP_TIMEOUT).await?;
        if let Outcome::Object(found) = &outcome
            && let ObjectOutcome::Properties(headers) = &**found
        {
            let entry = Entry { headers: headers.clone(), modified_ms, properties_hash: Some(properties_hash) };
            self.headers.put(version, entry);
            return Ok(headers.clone());
        }
        Err(unexpected_outcome(&outcome, version))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use citius_wire::Attach;

    fn request(modified_ms: u64, properties_hash: u64) -> Describe {
        Describe { file: Attach { capability: Vec::new().into() }, path: String::new(), modified_ms, properties_hash }
    }

    #[test]
    fn headers_are_not_used_after_a_rewrite_or_a_change_of_tags() {
        let (cache, version) = (HeaderCache::new(1 << 20), FileKey([1; 16]));
        cache.insert(version, Vec::new(), 5000);
        let hits = [(5999, 1), (6000, 1), (5000, 2)].map(|(at, hash)| cache.get(version, &request(at, hash)).is_some());
        assert_eq!(hits, [true, false, false]);
    }

    #[test]
    fn the_least_recently_used_headers_make_room() {
        let cache = HeaderCache::new(2 * ENTRY_BYTES as u64 * MEMORY_PARTS);
        for number in [1, 2, 1, 3] {
            cache.insert(FileKey([number; 16]), Vec::new(), 0);
        }
        assert_eq!(
            [1, 2, 3].map(|number| cache.get(FileKey([number; 16]), &request(0, 0)).is_some()),
            [true, false, true]
        );
    }
}
