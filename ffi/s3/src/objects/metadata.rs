//! Caches the object metadata of under-store buckets, so that a get of a cached object needs no request to the
//! under-store.

use citius_client::{AsyncFile, Error, FileKey, Status};
use citius_wire::{MountId, Properties, TagLookup};
use core::num::NonZeroUsize;
use core::pin::pin;
use futures::future::{Either, select};
use lru::LruCache;
use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};
use tokio::time::timeout;

/// The most objects whose metadata is cached. Most objects have no metadata, and take about 100 bytes.
const OBJECTS_MAX: NonZeroUsize = NonZeroUsize::new(1 << 18).expect("it is not zero");
/// The longest metadata that is cached for an object. This bounds the cache's memory.
const METADATA_BYTES_MAX: usize = 512;
/// How long a response waits for an object's metadata from the under-store, once the content is ready. If the metadata
/// takes longer, the under-store's bucket is considered down.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// The wait for object metadata that replaces `ANSWER_TIMEOUT` while an under-store bucket is considered down. A bucket
/// counts as down until a metadata request succeeds or `OUTAGE_AGE_MAX` has passed.
const OUTAGE_TIMEOUT: Duration = Duration::from_millis(200);
const OUTAGE_AGE_MAX: Duration = Duration::from_secs(30);

/// The cached metadata of one object version. Metadata can change while the version stays the same, so two more things
/// must match for a cache hit. The modification time reveals rewrites by other programs, and the properties stored by
/// the masters reveal changes made through Citius.
struct Kept {
    /// The modification time and properties with which the metadata was fetched. `None` if this endpoint has just
    /// written the object.
    seen_with: Option<(u64, Properties)>,
    metadata: Properties,
}

pub(crate) struct MetadataCache {
    kept: Mutex<LruCache<FileKey, Kept>>,
    /// When each mount's bucket began to fail metadata requests. A successful request removes the entry.
    outages: Mutex<HashMap<MountId, Instant>>,
}

impl Default for MetadataCache {
    fn default() -> Self {
        Self { kept: Mutex::new(LruCache::sparse(OBJECTS_MAX)), outages: Mutex::default() }
    }
}

impl MetadataCache {
    /// Fetches a file's metadata concurrently with the future `content`, which reads its data. If the under-store's
    /// bucket is down, cached objects stay readable, with only the metadata that the masters store.
    pub(crate) async fn get_beside<T>(
        &self,
        file: &AsyncFile,
        content: impl Future<Output = Result<T, Error>>,
    ) -> Result<(Properties, T), Error> {
        let content = pin!(content);
        let (metadata, content) = match select(pin!(self.get(file)), content).await {
            Either::Left((metadata, content)) => (Some(metadata), content.await?),
            Either::Right((content, metadata)) => {
                let content = content?;
                let is_away =
                    lock(&self.outages).get(&file.info().mount).is_some_and(|at| at.elapsed() < OUTAGE_AGE_MAX);
                (timeout(if is_away { OUTAGE_TIMEOUT } else { ANSWER_TIMEOUT }, metadata).await.ok(), content)
            }
        };
        match metadata.filter(|metadata| !metadata.as_ref().is_err_and(|error| error.status() == Status::UnderStore)) {
            Some(metadata) => Ok((metadata?, content)),
            None => {
                let mut outages = lock(&self.outages);
                outages.retain(|_, at| at.elapsed() < OUTAGE_AGE_MAX);
                outages.entry(file.info().mount).or_insert_with(Instant::now);
                Ok((file.properties().to_vec(), content))
            }
        }
    }

    async fn get(&self, file: &AsyncFile) -> Result<Properties, Error> {
        if !file.is_in_bucket() {
            return Ok(file.properties().to_vec());
        }
        let info = file.info();
        let seen_with = (info.modified_ms, file.properties().to_vec());
        if let Some(kept) = lock(&self.kept).get_mut(&info.version) {
            if kept.seen_with.is_none() {
                *kept = Kept { metadata: seen_with.1.clone(), seen_with: Some(seen_with.clone()) };
            }
            if kept.seen_with.as_ref() == Some(&seen_with) {
                return Ok(kept.metadata.clone());
            }
        }
        let metadata = file.metadata(TagLookup::IfCounted).await?;
        lock(&self.outages).remove(&info.mount);
        if metadata.iter().map(|(name, value)| name.len() + value.len()).sum::<usize>() <= METADATA_BYTES_MAX {
            lock(&self.kept).put(info.version, Kept { seen_with: Some(seen_with), metadata: metadata.clone() });
        }
        Ok(metadata)
    }

    /// Records an object that this endpoint has just written. The masters have all its metadata, so the bucket need not
    /// be asked.
    pub(crate) fn note_written(&self, version: FileKey) {
        lock(&self.kept).put(version, Kept { seen_with: None, metadata: Properties::new() });
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
