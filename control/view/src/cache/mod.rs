//! The metadata cache: an LRU cache of bounded size, with negative entries and single-flight fetches.
//!
//! ```text
//!  shard k:  [ (mount, path) -> (metadata, time of the request) ]  in LRU order      changes: u64
//! ```
//! A key is hashed once: some bits select its shard, the others its slot in the shard's table.
//!
//! An answer that a store gave *before* a change made by this master must not be cached after the change, and a caller
//! must not join a fetch that started before such a change. So each shard counts the changes of its paths. A fetch
//! remembers the count at its start; if the count has grown since, the fetch is neither joined nor cached.
//!
//! An entry older than its sync interval stays until it is evicted: if the store reports the same version again, the
//! entry saves hashing it.
//!
//! `directories` remembers the names that listings have shown, and `pages` stores and serves listings.

mod directories;
mod pages;

use std::borrow::Borrow;
use std::collections::BTreeMap;
use std::future::Future;
use std::hash::{BuildHasher, Hash, Hasher, RandomState};
use std::pin::Pin;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, LazyLock};

use citius_wire::{Failure, MountId, is_at_or_below, split};
use foldhash::SharedSeed;
use foldhash::fast::{FixedState, SeedableRandomState};
use futures::FutureExt;
use futures::future::{Shared, WeakShared};
use hashbrown::HashMap;
use lru::LruCache;
use parking_lot::{Mutex, MutexGuard};

use crate::{Found, FoundFile, Since, StoreWait, Tolerance};
pub use directories::ListingStamp;
use directories::{Directories, Sighting};
pub use pages::ListedPage;
pub(crate) use pages::{ListedFor, found_entries};

/// The size of a cache that is not configured.
pub const CACHE_BYTES_DEFAULT: usize = 128 << 20;
/// The typical memory that the cache needs for a file with a short path. It covers the file's entry and its name in the
/// listing of its directory.
pub const BYTES_PER_NAME: usize = 512;
/// Directory listings get `1 / LISTINGS_PART` of the cache's memory, and the entries of single paths get the rest.
const LISTINGS_PART: usize = 4;
/// The memory that an entry takes in addition to its key, value and strings: two LRU list pointers, a hash table slot,
/// and allocation headers.
const ENTRY_OVERHEAD_BYTES: usize = 96;
/// Number of shards, so that threads that answer `stat` rarely wait for the same lock.
const SHARDS: usize = 16;

type FetchResult = Result<Found, Failure>;
type Fetch = Pin<Box<dyn Future<Output = FetchResult> + Send>>;

/// The cache of all mounts.
pub struct MetadataCache {
    directories: Mutex<Directories>,
    shards: Box<[Mutex<Shard>]>,
    hasher: SeedableRandomState,
    misses: AtomicU64,
    joined: AtomicU64,
}

struct Shard {
    entries: LruCache<Key, Entry, FixedState>,
    bytes: usize,
    bytes_max: usize,
    /// The number of this shard's entries below each directory, keyed by [`hash_of_directory`]. A scan for the entries
    /// below a directory can stop as soon as it has found that many.
    descendants: HashMap<u64, u32, FixedState>,
    in_flight: HashMap<Key, InFlight, FixedState>,
    /// Changes that this master made to paths of this shard.
    changes: u64,
    /// Lookups answered from the cache.
    hits: u64,
    /// Requests saved for the store of each mount, by a cached entry or a shared fetch.
    saved_requests: BTreeMap<MountId, u64>,
}

#[derive(Clone)]
struct Entry {
    found: Found,
    requested_ms: u64,
    /// Whether this version was written through this master.
    is_own: bool,
    /// Whether a later listing has lacked the path. Such an entry is not served, and only tells that listings may lag.
    is_doubted: bool,
}

impl Entry {
    fn bytes(&self, path: &str) -> usize {
        let token_bytes = self.found.file().map_or(0, |file| file.token.as_bytes().len());
        size_of::<(Key, Self)>() + ENTRY_OVERHEAD_BYTES + path.len() + token_bytes
    }
}

/// Returns a directory's key in `Shard::descendants`. A hash collision is harmless: it only makes a scan for the
/// directory's entries run longer.
fn hash_of_directory(mount: MountId, path: &str) -> u64 {
    SeedableRandomState::with_seed(0, &HASH_SEED).hash_one((mount, path))
}

/// The hashes of the directories above a path.
fn ancestors(mount: MountId, path: &str) -> impl Iterator<Item = u64> {
    let ends = path.match_indices('/').map(|(slash, _)| slash).chain([0]);
    ends.map(move |end| hash_of_directory(mount, &path[..end]))
}

/// A fetch in progress, which other callers may join.
struct InFlight {
    stamp: FetchStamp,
    fetch: WeakShared<Fetch>,
}

/// Counters of the cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CacheFigures {
    /// Lookups answered from the cache.
    pub hits: u64,
    /// Lookups that sent a request to a store.
    pub misses: u64,
    /// Lookups that joined another caller's fetch.
    pub joined: u64,
    /// Entries in the cache.
    pub entries: u64,
}

/// The state of a shard when a request was sent. The answer is cached only if nothing was changed since.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FetchStamp {
    changes: u64,
    at_ms: u64,
}

impl MetadataCache {
    /// An empty cache that takes at most about `bytes_max` of memory.
    pub(crate) fn new(bytes_max: usize) -> Self {
        let listings_bytes = bytes_max / LISTINGS_PART;
        let shard = || {
            Mutex::new(Shard {
                entries: LruCache::unbounded_with_hasher(FixedState::default()),
                bytes: 0,
                bytes_max: (bytes_max - listings_bytes) / SHARDS,
                descendants: HashMap::default(),
                in_flight: HashMap::default(),
                changes: 0,
                hits: 0,
                saved_requests: BTreeMap::new(),
            })
        };
        Self {
            directories: Mutex::new(Directories::new(listings_bytes)),
            shards: (0..SHARDS).map(|_| shard()).collect(),
            hasher: SeedableRandomState::with_seed(RandomState::new().hash_one(()), &HASH_SEED),
            misses: AtomicU64::new(0),
            joined: AtomicU64::new(0),
        }
    }

    /// The cached metadata of a path, if it is recent enough.
    pub fn fresh(&self, mount: MountId, path: &str, since: Since) -> Option<Found> {
        let (key, mut shard) = self.locate(mount, path);
        shard.hit(&key, false, |entry| since.accepts(entry.requested_ms)).cloned()
    }

    /// Reads the cached metadata of a path, if a request may get it. `read` runs under the shard's lock.
    #[inline(always)]
    pub fn read<T>(&self, mount: MountId, path: &str, asker: &Tolerance, read: impl FnOnce(&Found) -> T) -> Option<T> {
        if asker.since == Since::NEVER {
            return None;
        }
        let (key, mut shard) = self.locate(mount, path);
        shard.hit(&key, asker.saves_request, |entry| asker.accepts(&entry.found, entry.requested_ms)).map(read)
    }

    /// The cached metadata of a file that never changes, however old. Such a file can still be deleted, so this returns
    /// `None` if a later listing has lacked it.
    pub(crate) fn immutable_file(&self, mount: MountId, path: &str, asker: &Tolerance) -> Option<Found> {
        let missing_ms = self.directories.lock().missing_since(mount, path);
        let (key, mut shard) = self.locate(mount, path);
        shard
            .hit(&key, asker.saves_request, |entry| {
                entry.found.file().is_some() && missing_ms < Some(entry.requested_ms)
            })
            .cloned()
    }

    /// Returns the newer of a path's entry and a listing that lacks the path, with the time of its request.
    pub(crate) fn last_known(&self, mount: MountId, path: &str) -> Option<(Found, u64)> {
        let missing = self.directories.lock().missing_since(mount, path).map(|at_ms| (Found::Nothing, at_ms));
        self.last_with_time(mount, path).into_iter().chain(missing).max_by_key(|(_, at_ms)| *at_ms)
    }

    /// Returns the greatest age that the metadata of a path can have if it is looked up now.
    pub fn age_ms(&self, mount: MountId, path: &str, since: Since, now_ms: u64) -> u64 {
        let (key, shard) = self.locate(mount, path);
        let cached = shard.entries.peek(&key as &dyn KeyParts).map(|entry| entry.requested_ms);
        let running = shard.in_flight.get(&key as &dyn KeyParts).map(|fetch| fetch.stamp.at_ms);
        drop(shard);
        let is_fresh = |at_ms: &u64| since.accepts(*at_ms);
        let age_of = |at_ms| now_ms.saturating_sub(at_ms);
        // A listing that is under way may bring the answer.
        let uncached = || {
            let own = self.missing_since(mount, path).into_iter().chain(running).filter(is_fresh).map(age_of);
            own.fold(self.listing_age_ms(mount, split(path).0, since, now_ms), u64::max)
        };
        cached.filter(is_fresh).map_or_else(uncached, age_of)
    }

    /// Whether the cached version of a file was written through this master.
    pub fn is_own(&self, mount: MountId, path: &str) -> bool {
        let (key, shard) = self.locate(mount, path);
        shard.entries.peek(&key as &dyn KeyParts).is_some_and(|entry| entry.is_own)
    }

    /// The last metadata of a path, however old.
    pub fn last(&self, mount: MountId, path: &str) -> Option<Found> {
        self.last_with_time(mount, path).map(|(found, _)| found)
    }

    /// The same, with the time of its request.
    pub fn last_with_time(&self, mount: MountId, path: &str) -> Option<(Found, u64)> {
        let (key, shard) = self.locate(mount, path);
        shard.entries.peek(&key as &dyn KeyParts).map(|entry| (entry.found.clone(), entry.requested_ms))
    }

    /// When a file or directory was last seen at a path, unless a listing has lacked it since.
    fn existed_ms(&self, mount: MountId, path: &str) -> Option<u64> {
        let (key, shard) = self.locate(mount, path);
        let entry = shard.entries.peek(&key as &dyn KeyParts)?;
        (entry.found != Found::Nothing && !entry.is_doubted).then_some(entry.requested_ms)
    }

    /// Call this before sending a request for a path, and pass the result to [`MetadataCache::keep`].
    pub(crate) fn fetch_stamp(&self, mount: MountId, path: &str, now_ms: u64) -> FetchStamp {
        FetchStamp { changes: self.locate(mount, path).1.changes, at_ms: now_ms }
    }

    /// Caches an entry of a directory listing. The caller has checked that the path has not changed since the listing
    /// began.
    fn keep_listed(&self, mount: MountId, path: &str, found: Found, requested_ms: u64) {
        let (key, mut shard) = self.locate(mount, path);
        shard.keep(&key, found, requested_ms);
    }

    /// Stops serving the file or directory at a path that a listing lacks, unless it was seen after that listing began.
    /// Returns whether it was served so far.
    fn doubt(&self, mount: MountId, path: &str, listed_ms: u64) -> bool {
        let (key, mut shard) = self.locate(mount, path);
        let entry = shard.entries.peek_mut(&key as &dyn KeyParts);
        let entry = entry.filter(|entry| entry.found != Found::Nothing && entry.requested_ms <= listed_ms);
        entry.is_some_and(|entry| !std::mem::replace(&mut entry.is_doubted, true))
    }

    /// Caches a store's answer, unless a path of the shard was changed since the request.
    pub(crate) fn keep(&self, stamp: FetchStamp, mount: MountId, path: &str, found: Found) {
        let (key, mut shard) = self.locate(mount, path);
        let exists = found != Found::Nothing;
        let existed = shard.entries.peek(&key as &dyn KeyParts).is_some_and(|entry| entry.found != Found::Nothing);
        if shard.changes == stamp.changes {
            shard.keep(&key, found, stamp.at_ms);
        }
        drop(shard);
        match (existed, exists) {
            (false, true) => self.directories.lock().mark_found(mount, path),
            (true, false) => self.directories.lock().remove(mount, path),
            _ => {}
        }
    }

    /// Like [`Self::keep`], for a stat in a remote store. Its result is the guess for the next name in the directory.
    pub(crate) fn keep_stat(&self, stamp: FetchStamp, mount: MountId, path: &str, found: Found) {
        // `follow` also creates the parent directory's record if there is none, so that `keep` can add the name to it.
        self.directories.lock().follow(&(mount, split(path).0.to_owned())).last_stat = Some(match found {
            Found::File(_) => Sighting::File,
            Found::Directory { .. } => Sighting::Directory,
            Found::Nothing => Sighting::Nothing,
        });
        self.keep(stamp, mount, path, found);
    }

    /// Fetches the metadata of a path and keeps it. Joins a fetch in progress that has started late enough.
    pub(crate) async fn fetch<F: Future<Output = FetchResult> + Send + 'static>(
        &self,
        mount: MountId,
        path: &str,
        asker: &Tolerance,
        fetch: impl Fn() -> F,
    ) -> FetchResult {
        let _wait = StoreWait::begin();
        if asker.since != Since::NEVER && self.last(mount, path).is_none_or(|last| asker.trusts(&last)) {
            // If this caller joins a running fetch, the answer is as old as the start of that fetch.
            let own = self.fetch_stamp(mount, path, asker.now_ms);
            let (stamp, shared, has_joined) = self.join_or_start(own, (mount, path), asker, &fetch);
            let answer = shared.await;
            let (key, mut shard) = self.locate(mount, path);
            shard.remove_finished_fetch(&key);
            drop(shard);
            let found = answer?;
            self.keep_stat(stamp, mount, path, found.clone());
            // The request that this one has joined may have been sent before the file was written.
            if !has_joined || asker.trusts(&found) {
                return Ok(found);
            }
        }
        let stamp = self.fetch_stamp(mount, path, asker.now_ms);
        self.misses.fetch_add(1, Relaxed);
        fetch().await.inspect(|found| self.keep_stat(stamp, mount, path, found.clone()))
    }

    /// Joins the fetch in progress for a path if that has started late enough, or else starts one. Also returns whether it
    /// has joined.
    fn join_or_start<F: Future<Output = FetchResult> + Send + 'static>(
        &self,
        stamp: FetchStamp,
        (mount, path): (MountId, &str),
        asker: &Tolerance,
        fetch: impl FnOnce() -> F,
    ) -> (FetchStamp, Shared<Fetch>, bool) {
        let (key, mut shard) = self.locate(mount, path);
        let running = shard.in_flight.get(&key as &dyn KeyParts);
        let same = running.filter(|InFlight { stamp: running, .. }| {
            running.changes == stamp.changes && asker.since.accepts(running.at_ms)
        });
        if let Some((stamp, fetch)) = same.and_then(|running| Some((running.stamp, running.fetch.upgrade()?))) {
            self.joined.fetch_add(1, Relaxed);
            *shard.saved_requests.entry(mount).or_default() += u64::from(asker.saves_request);
            return (stamp, fetch, true);
        }
        self.misses.fetch_add(1, Relaxed);
        let fetch: Shared<Fetch> = (Box::pin(fetch()) as Fetch).shared();
        if let Some(weak) = fetch.downgrade() {
            shard.in_flight.insert(key.to_owned_key(), InFlight { stamp, fetch: weak });
        }
        (stamp, fetch, false)
    }

    /// Records a change that this master made to a path. `found` is its new metadata, or `None` if only the store knows
    /// it.
    pub fn changed(&self, mount: MountId, path: &str, found: Option<Found>, now_ms: u64) {
        let mut directories = self.directories.lock();
        directories.remove(mount, path);
        self.replace_entry(&mut directories, mount, path, found, now_ms);
    }

    /// Like `changed`, but if the path is a directory, its cached listing is kept.
    fn replace_entry(
        &self,
        directories: &mut Directories,
        mount: MountId,
        path: &str,
        found: Option<Found>,
        now_ms: u64,
    ) {
        directories.mark_changed(mount, path);
        let (key, mut shard) = self.locate(mount, path);
        shard.changes += 1;
        match found {
            Some(found) => shard.put(&key, Entry { found, requested_ms: now_ms, is_own: true, is_doubted: false }),
            None => drop(shard.remove(&key)),
        }
    }

    /// Records a change below a directory, which may have created it or changed its time.
    pub(crate) fn changed_in(&self, mount: MountId, directory: &str) {
        self.directories.lock().mark_changed(mount, directory);
        let (key, mut shard) = self.locate(mount, directory);
        shard.changes += 1;
        // Keep the entry if it is a directory without a modification time or attributes. A change below the directory
        // cannot make that entry wrong, because a directory still exists after its last child is removed.
        if shard.entries.peek(&key as &dyn KeyParts).is_some_and(|entry| entry.found != Found::directory(0)) {
            shard.remove(&key);
        }
    }

    /// Records that a path and everything below it may have changed. May scan all entries, so use it only for rare and
    /// expensive operations such as renaming or deleting a directory. Returns the files that were cached there.
    pub fn changed_under(&self, mount: MountId, path: &str) -> Vec<(String, FoundFile)> {
        let mut files = Vec::new();
        self.directories.lock().remove_tree(mount, path);
        for shard in &self.shards {
            let mut shard = shard.lock();
            shard.changes += 1;
            let count = shard.descendants.get(&hash_of_directory(mount, path)).map_or(0, |count| *count as usize);
            let is_below = |key: &&Key| key.mount == mount && *key.path != *path && is_at_or_below(&key.path, path);
            let below = shard.entries.iter().map(|(key, _)| key).filter(is_below).take(count);
            let gone: Vec<Key> = below.cloned().chain([self.key(mount, path).to_owned_key()]).collect();
            for key in gone {
                if let Some(Entry { found: Found::File(file), .. }) = shard.remove(&key) {
                    files.push((key.path.to_string(), file));
                }
            }
        }
        files
    }

    /// Removes the entries and counters of a mount that was removed.
    pub fn forget(&self, mount: MountId) {
        self.changed_under(mount, "");
        for shard in &self.shards {
            shard.lock().saved_requests.remove(&mount);
        }
    }

    /// Requests that the cache saved for the store of a mount.
    pub fn saved_requests(&self, mount: MountId) -> u64 {
        self.shards.iter().filter_map(|shard| shard.lock().saved_requests.get(&mount).copied()).sum()
    }

    /// Figures for the metrics.
    pub fn figures(&self) -> CacheFigures {
        let sum = |count: fn(&Shard) -> u64| self.shards.iter().map(|shard| count(&shard.lock())).sum();
        let (hits, entries) = (sum(|shard| shard.hits), sum(|shard| shard.entries.len() as u64));
        CacheFigures { hits, misses: self.misses.load(Relaxed), joined: self.joined.load(Relaxed), entries }
    }

    #[inline(always)]
    fn locate<'a>(&self, mount: MountId, path: &'a str) -> (BorrowedKey<'a>, MutexGuard<'_, Shard>) {
        let key = self.key(mount, path);
        let shard = self.shards[key.shard()].lock();
        (key, shard)
    }

    #[inline(always)]
    fn key<'a>(&self, mount: MountId, path: &'a str) -> BorrowedKey<'a> {
        BorrowedKey { hash: self.hasher.hash_one((mount, path)), mount, path }
    }
}

impl Shard {
    /// Caches a store's answer, unless the cached entry comes from a later request. That can happen during a slow listing, when
    /// single paths are fetched meanwhile.
    fn keep(&mut self, key: &BorrowedKey<'_>, found: Found, requested_ms: u64) {
        let known = self.entries.get(key as &dyn KeyParts);
        if known.is_none_or(|known| known.requested_ms <= requested_ms) {
            let is_own = known.is_some_and(|known| known.is_own && !known.found.differs_from(&found));
            self.put(key, Entry { found, requested_ms, is_own, is_doubted: false });
        }
    }

    /// Returns an entry that is still valid, and counts the request that this saves.
    #[inline]
    fn hit(&mut self, key: &BorrowedKey<'_>, is_saving: bool, is_valid: impl FnOnce(&Entry) -> bool) -> Option<&Found> {
        let entry = self.entries.get(key as &dyn KeyParts).filter(|entry| !entry.is_doubted && is_valid(entry))?;
        self.hits += 1;
        *self.saved_requests.entry(key.mount).or_default() += u64::from(is_saving);
        Some(&entry.found)
    }

    /// Inserts or replaces an entry. If the shard is then too large, evicts the least recently used entries, but never
    /// the new one.
    fn put(&mut self, key: &BorrowedKey<'_>, entry: Entry) {
        self.bytes += entry.bytes(key.path);
        if let Some(known) = self.entries.get_mut(key as &dyn KeyParts) {
            self.bytes -= std::mem::replace(known, entry).bytes(key.path);
        } else {
            self.entries.put(key.to_owned_key(), entry);
            ancestors(key.mount, key.path).for_each(|directory| *self.descendants.entry(directory).or_default() += 1);
        }
        while self.entries.len() > 1
            && self.bytes + self.descendants.len() * 2 * size_of::<(u64, u32)>() > self.bytes_max
            && let Some(oldest) = self.entries.peek_lru().map(|(key, _)| key.clone())
        {
            self.remove(&oldest);
        }
    }

    fn remove(&mut self, key: &dyn KeyParts) -> Option<Entry> {
        let (Key { mount, path, .. }, entry) = self.entries.pop_entry(key)?;
        self.bytes -= entry.bytes(&path);
        for directory in ancestors(mount, &path) {
            self.descendants.entry(directory).and_replace_entry_with(|_, count| (count > 1).then(|| count - 1));
        }
        Some(entry)
    }

    /// Removes a fetch when it has finished or no caller waits for it any more.
    fn remove_finished_fetch(&mut self, key: &BorrowedKey<'_>) {
        let name = key as &dyn KeyParts;
        let is_over = |running: &InFlight| running.fetch.upgrade().is_none_or(|fetch| fetch.peek().is_some());
        if self.in_flight.get(name).is_some_and(is_over) {
            self.in_flight.remove(name);
        }
    }
}

/// A cache key that owns its path. [`BorrowedKey`] borrows the path instead. Both implement [`KeyParts`], so that a
/// lookup needs no copy of the path.
#[derive(Clone, PartialEq, Eq)]
struct Key<P = Arc<str>> {
    hash: u64,
    mount: MountId,
    path: P,
}

type BorrowedKey<'a> = Key<&'a str>;

impl BorrowedKey<'_> {
    /// Selects the shard from the middle bits of the hash. The hash table within a shard uses the lowest bits and the
    /// seven highest, so those must stay evenly distributed.
    fn shard(&self) -> usize {
        (self.hash >> 48) as usize % SHARDS
    }

    fn to_owned_key(&self) -> Key {
        Key { hash: self.hash, mount: self.mount, path: Arc::from(self.path) }
    }
}

trait KeyParts {
    fn parts(&self) -> (u64, MountId, &str);
}

impl<P: AsRef<str>> KeyParts for Key<P> {
    fn parts(&self) -> (u64, MountId, &str) {
        (self.hash, self.mount, self.path.as_ref())
    }
}

impl Hash for dyn KeyParts + '_ {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.parts().0);
    }
}

impl PartialEq for dyn KeyParts + '_ {
    fn eq(&self, other: &Self) -> bool {
        self.parts() == other.parts()
    }
}

impl Eq for dyn KeyParts + '_ {}

impl Hash for Key {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write_u64(self.hash);
    }
}

impl<'a> Borrow<dyn KeyParts + 'a> for Key {
    fn borrow(&self) -> &(dyn KeyParts + 'a) {
        self
    }
}

/// The seed for hashing paths. The hash assigns paths to shards, and a change of one path discards the answers in
/// flight for its whole shard. So the seed affects behavior, and the simulator must be able to reproduce it. The
/// hasher's default seed is unsuitable, because it is derived from memory addresses.
static HASH_SEED: LazyLock<SharedSeed> = LazyLock::new(|| SharedSeed::from_u64(RandomState::new().hash_one(())));

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::SyncInterval;
    use citius_wire::Status;
    use std::future::ready;
    use std::sync::atomic::AtomicUsize;
    use tokio::sync::Notify;

    const MOUNT: MountId = MountId(1);
    const MINUTE: SyncInterval = SyncInterval::Millis(60_000);

    fn directory(modified_ms: u64) -> Found {
        Found::directory(modified_ms)
    }

    async fn ask(
        cache: &MetadataCache,
        path: &str,
        interval: SyncInterval,
        now_ms: u64,
        count: &Arc<AtomicUsize>,
    ) -> Found {
        let asker = Tolerance::of_interval(interval, now_ms);
        if let Some(found) = cache.read(MOUNT, path, &asker, Found::clone) {
            return found;
        }
        let store = || ready(Ok(directory(count.fetch_add(1, Relaxed) as u64)));
        cache.fetch(MOUNT, path, &asker, store).await.unwrap()
    }

    /// Fetches `a` from a store that answers once `gate` is notified.
    async fn fetch_slowly(cache: Arc<MetadataCache>, asker: Tolerance, gate: Arc<Notify>, found: Found) -> FetchResult {
        let store = || {
            let (gate, found) = (Arc::clone(&gate), found.clone());
            async move {
                gate.notified().await;
                Ok(found)
            }
        };
        cache.fetch(MOUNT, "a", &asker, store).await
    }

    fn at(now_ms: u64) -> Tolerance {
        Tolerance::of_interval(MINUTE, now_ms)
    }

    /// At the end of the interval the store is asked again, but not a millisecond before. Callers pass the time.
    #[tokio::test]
    async fn entries_expire_after_their_interval() {
        let cache = MetadataCache::new(1 << 20);
        let requests = Arc::new(AtomicUsize::new(0));
        assert_eq!(ask(&cache, "a", MINUTE, 1_000, &requests).await, directory(0));
        assert_eq!(ask(&cache, "a", MINUTE, 60_999, &requests).await, directory(0));
        assert_eq!(ask(&cache, "a", MINUTE, 61_000, &requests).await, directory(1));
        assert_eq!(ask(&cache, "a", SyncInterval::Zero, 61_000, &requests).await, directory(2));
        assert_eq!(ask(&cache, "a", SyncInterval::Infinite, u64::MAX, &requests).await, directory(2));
        assert_eq!(requests.load(Relaxed), 3);
    }

    #[tokio::test]
    async fn caches_missing_files_but_not_failures() {
        let cache = MetadataCache::new(1 << 20);
        cache.fetch(MOUNT, "a", &at(0), || ready(Ok(Found::Nothing))).await.unwrap();
        assert_eq!(cache.fresh(MOUNT, "a", Since::EVER), Some(Found::Nothing));
        let failure = || ready(Err(Failure::new(Status::Unavailable, "down")));
        cache.fetch(MOUNT, "b", &at(0), failure).await.unwrap_err();
        assert_eq!(cache.fresh(MOUNT, "b", Since::EVER), None);
    }

    #[tokio::test]
    async fn size_is_bounded() {
        let cache = MetadataCache::new(64 << 10);
        let path_of = |number| format!("{number:01000}");
        for i in 0..10_000_u64 {
            cache.changed(MOUNT, &path_of(i), Some(directory(i)), 0);
        }
        assert!(cache.figures().entries <= 64, "{:?}", cache.figures());
        assert_eq!(
            cache.fresh(MOUNT, &path_of(9_999), Since::EVER),
            Some(directory(9_999)),
            "the newest entry is there"
        );
    }

    /// A hundred callers share one request, and nothing of it is left afterwards.
    #[tokio::test]
    async fn concurrent_callers_share_one_fetch() {
        let cache = Arc::new(MetadataCache::new(1 << 20));
        let gate = Arc::new(Notify::new());
        let call = |_| tokio::spawn(fetch_slowly(Arc::clone(&cache), at(0), Arc::clone(&gate), directory(7)));
        let callers: Vec<_> = (0..100).map(call).collect();
        while cache.figures().joined < 99 {
            tokio::task::yield_now().await;
        }
        gate.notify_one();
        for caller in callers {
            assert_eq!(caller.await.unwrap(), Ok(directory(7)));
        }
        assert_eq!(cache.figures().misses, 1);
        assert_eq!(cache.saved_requests(MOUNT), 99, "one request served a hundred callers");
        assert!(cache.read(MOUNT, "a", &at(0), Found::clone).is_some());
        assert_eq!((cache.saved_requests(MOUNT), cache.saved_requests(MountId(MOUNT.0 + 1))), (100, 0));
        cache.changed_under(MOUNT, "");
        assert_eq!(cache.saved_requests(MOUNT), 100, "counters never fall while the mount exists");
        cache.forget(MOUNT);
        assert_eq!(cache.saved_requests(MOUNT), 0);
        assert!(cache.shards.iter().all(|shard| shard.lock().in_flight.is_empty()));
    }

    /// A request was sent before this master deleted the file, and answered after it. The answer is neither cached nor
    /// shared.
    #[tokio::test]
    async fn an_answer_older_than_a_change_is_dropped() {
        let cache = Arc::new(MetadataCache::new(1 << 20));
        let gate = Arc::new(Notify::new());
        let slow = tokio::spawn(fetch_slowly(Arc::clone(&cache), at(0), Arc::clone(&gate), directory(1)));
        while cache.figures().misses < 1 {
            tokio::task::yield_now().await;
        }
        cache.changed(MOUNT, "a", None, 5);
        let count = Arc::new(AtomicUsize::new(40));
        assert_eq!(ask(&cache, "a", MINUTE, 6, &count).await, directory(40), "a new fetch started");
        gate.notify_one();
        assert_eq!(slow.await.unwrap(), Ok(directory(1)));
        assert_eq!(cache.fresh(MOUNT, "a", Since::EVER), Some(directory(40)));
    }

    /// A table format has learnt of the file while an earlier request for its name was under way.
    #[tokio::test]
    async fn who_stands_in_for_the_store_does_not_share_the_answer_that_a_name_is_missing() {
        let (cache, gate) = (Arc::new(MetadataCache::new(1 << 20)), Arc::new(Notify::new()));
        let earlier = fetch_slowly(Arc::clone(&cache), at(0), Arc::clone(&gate), Found::Nothing);
        let asker = Tolerance { trusts_missing: false, ..at(0) };
        let later = cache.fetch(MOUNT, "a", &asker, || ready(Ok(directory(1))));
        let answers = futures::join!(earlier, later, async { gate.notify_one() });
        assert_eq!((answers.0, answers.1, cache.figures().joined), (Ok(Found::Nothing), Ok(directory(1)), 1));
    }

    #[tokio::test]
    async fn a_changed_subtree_is_removed_and_its_neighbours_stay() {
        let cache = MetadataCache::new(1 << 20);
        for path in ["d", "d/a", "d/a/b", "dx", "e"] {
            cache.changed(MOUNT, path, Some(directory(1)), 0);
        }
        cache.changed(MountId(2), "d/a", Some(directory(1)), 0);
        cache.changed_under(MOUNT, "d");
        let kept = |mount, path| cache.fresh(mount, path, Since::EVER).is_some();
        assert!(!kept(MOUNT, "d") && !kept(MOUNT, "d/a") && !kept(MOUNT, "d/a/b"));
        assert!(kept(MOUNT, "dx") && kept(MOUNT, "e") && kept(MountId(2), "d/a"));
    }
}
