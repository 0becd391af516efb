//! Lists a bucket's attribute objects (hidden per-directory metadata objects), and loads them into the replicated
//! state.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;

use citius_understore::{ATTRIBUTES_TREE, Error as StoreError, Stat, StorePath, VersionToken};
use citius_wire::{Failure, Status, is_at_or_below};
use futures::TryStreamExt;

use super::format::{self, Entries, UnknownFields};
use super::known::{Known, Loaded};
use super::{CONCURRENT_MAX, MountedBucket, OPTIONAL_TIMEOUT};
use crate::join::join_bounded;
use crate::state::{BucketChange, Overlay, State, StoredEntry, join, split};
use crate::stores::table::Mounted;

/// The minimum time to cache the list of a bucket's attribute objects (hidden objects that store file attributes). It
/// applies even if the mount's metadata sync interval is shorter.
const LISTING_AGE_MS_MIN: u64 = 5000;
/// Limit for the entries in one command, chosen so that they fit into a log entry even with the longest extended
/// attributes.
const COMMAND_ENTRIES_MAX: usize = 100;

impl MountedBucket {
    /// Lists the hidden objects that store file attributes, if the last listing has expired. If the store does not
    /// answer, the old listing stays in use, so that an outage does not stop requests that the caches can answer.
    pub(super) async fn list_if_stale(&self) -> Result<(), Failure> {
        let now_ms = self.leader.now_ms();
        if self.state.known.lock().is_fresh(now_ms) {
            return Ok(());
        }
        let listed_ms = self.state.known.lock().listed_ms();
        let bucket = self.clone();
        let listing = async move { bucket.list_unless(|known| known.listed_ms() != listed_ms).await };
        if listed_ms.is_none() {
            return listing.await;
        }
        let listing = self.mounted.outage.ask(&self.leader.runtime, listing);
        if !matches!(tokio::time::timeout(OPTIONAL_TIMEOUT, listing).await, Ok(Some(Ok(())))) {
            self.state.known.lock().extend_listing(self.leader.now_ms() + LISTING_AGE_MS_MIN);
        }
        Ok(())
    }

    /// Lists the bucket's attribute objects anew. A concurrent listing is reused only if it began after this call.
    pub(super) async fn list_afresh(&self) -> Result<(), Failure> {
        let begun = self.state.listings_begun.load(Relaxed);
        self.list_unless(|_| self.state.last_listing.load(Relaxed) > begun).await
    }

    /// Lists the attribute objects, unless a concurrent request has meanwhile made a listing that `is_listed` accepts.
    async fn list_unless(&self, is_listed: impl Fn(&Known) -> bool) -> Result<(), Failure> {
        let _turn = self.state.listing.lock().await;
        if is_listed(&self.state.known.lock()) {
            return Ok(());
        }
        let at_ms = self.leader.now_ms();
        let number = self.state.listings_begun.fetch_add(1, Relaxed) + 1;
        self.store()?.set_inner_mounts(self.inner_mounts());
        let listed = self.store()?.list_attributes(&StorePath::root(), 1).await;
        let listed = listed.map_err(|error| self.failure("looking at", "", &error))?;
        let private_above = match (&listed.outer_refusal, self.read_private_above().await) {
            (Some(refusal), _) => {
                Err(format!("the keys may not read the attributes above {}: {refusal}", self.mounted.path))
            }
            (None, Err(failure)) if is_lasting(&failure) => Err(failure.message),
            (None, above) => Ok(above?),
        };
        let expires_ms = self.leader.now_ms().saturating_add(self.mounted.interval.as_ms().max(LISTING_AGE_MS_MIN));
        self.state.known.lock().set_listing(listed, private_above, at_ms, expires_ms);
        self.state.last_listing.store(number, Relaxed);
        Ok(())
    }

    /// The directories of this mount that the cluster has also mounted by themselves. A bucket of the same name on
    /// another server only costs a listing.
    fn inner_mounts(&self) -> Vec<StorePath> {
        let Some(own) = location(&self.mounted) else { return Vec::new() };
        let inside =
            |mounted: &Mounted| StorePath::parse(location(mounted)?.strip_prefix(&own)?.strip_suffix('/')?).ok();
        self.leader.stores.all().iter().filter_map(|mounted| inside(mounted)).collect()
    }

    /// Makes the cluster's other mounts of the same keys look at the indexes again.
    pub(super) fn tell_overlapping_mounts(&self) {
        let Some(own) = location(&self.mounted) else { return };
        let overlaps = |other: String| other.starts_with(&own) || own.starts_with(&other);
        for other in self.leader.stores.all().iter().filter(|other| other.id != self.mounted.id) {
            let state = self.all.read().get(&other.id).cloned();
            if let Some(state) = state.filter(|_| location(other).is_some_and(overlaps)) {
                state.known.lock().expire_listing();
            }
        }
    }

    /// Returns the directories at and below `top` that should have an index. Those with urgent changes are left out,
    /// because their next write finds out whether they have.
    pub(super) fn indexed_directories(&self, top: &str) -> Vec<String> {
        let mount = self.mounted.id;
        self.leader.state(|state| {
            let was_read = |at: &str| self.state.known.lock().loaded(at).is_some_and(|read| read.version.is_some());
            let is_indexed = |at: &&str| match state.entries().unstored(mount, at) {
                None => was_read(at) || !state.entries().stored_entries(mount, at).is_empty(),
                Some(unstored) => unstored.last_urgent == 0 && was_read(at),
            };
            let paths = state.entries().described_after(mount, top).take_while(|path| path.starts_with(top));
            let directories: BTreeSet<_> = paths.map(|path| split(path).0).collect();
            let root =
                state.entries().has_own_attributes(mount, "").then_some("").filter(|root| !directories.contains(root));
            let below = directories.into_iter().chain(root).filter(|at| top.is_empty() || is_at_or_below(at, top));
            below.filter(is_indexed).map(str::to_owned).collect()
        })
    }

    /// Schedules the writing of those indexes that the last listing lacks, although nobody uses their directories.
    pub(super) async fn restore_vanished(&self, directories: &[String]) -> Result<(), Failure> {
        let restore = async |i: usize| {
            let has_vanished = || self.state.known.lock().listed(&directories[i]) == Some(None);
            if !has_vanished() {
                return Ok(());
            }
            let _turn = self.take_turn(&directories[i]).await;
            if has_vanished() { self.read(&directories[i], Some(None)).await.map(drop) } else { Ok(()) }
        };
        join_bounded(directories.len(), CONCURRENT_MAX, restore).await.into_iter().collect()
    }

    /// A mount may cover only a subdirectory of a bucket. This reads the permissions of that subdirectory's nearest
    /// ancestor that restricts access. It contacts the store only if the mount's file attributes are stored in one of
    /// those ancestors.
    async fn read_private_above(&self) -> Result<Option<StoredEntry>, Failure> {
        let outer = self.store()?.read_outer_attributes().await.map_err(|error| self.failure_of_read("", &error))?;
        let mut nearest = None;
        for (name, content) in outer {
            let (mut entries, _) = self.decode("", &content)?;
            let above = ["", &name].into_iter().filter_map(|name| entries.remove(name));
            nearest = above.rev().find(StoredEntry::is_private).or(nearest);
        }
        Ok(nearest.map(|above| StoredEntry::default().with_rights_of(&above)))
    }

    pub(super) async fn load_all(&self, directories: Vec<String>) -> Result<(), Failure> {
        self.list_if_stale().await?;
        join_bounded(directories.len(), CONCURRENT_MAX, |i| self.load(&directories[i])).await.into_iter().collect()
    }

    /// Loads the attributes of directories in this bucket that are ancestors of a nested mount. An outage of this
    /// bucket is ignored, so that the nested mount stays usable. The last known attributes then apply: they were loaded
    /// when the nested mount was added, and are never evicted.
    pub(super) async fn load_if_reachable(&self, directories: Vec<String>) {
        if self.state.known.lock().listed_ms().is_some() {
            drop(self.list_if_stale().await);
        }
        // A load that needs no request must not count as an answer of the store.
        if !self.state.known.lock().has_all(directories.iter().map(String::as_str), self.leader.now_ms()) {
            let bucket = self.clone();
            drop(
                self.mounted.outage.ask(&self.leader.runtime, async move { bucket.load_all(directories).await }).await,
            );
        }
    }

    pub(super) async fn load(&self, directory: &str) -> Result<(), Failure> {
        let is_loaded = || self.state.known.lock().is_loaded(directory, self.leader.now_ms());
        if is_loaded() {
            return Ok(());
        }
        let _turn = self.take_turn(directory).await;
        if is_loaded() {
            return Ok(());
        }
        let listed = self.state.known.lock().listed(directory);
        self.read(directory, listed).await.map(drop)
    }

    /// Loads the file attributes that the bucket stores for a directory into the replicated state. `listed` is the
    /// result of [`Known::listed`]. The caller holds the directory's `turn` lock.
    pub(super) async fn read(&self, directory: &str, listed: Option<Option<Stat>>) -> Result<Loaded, Failure> {
        // `at_ms` says how fresh the result is. If the listing shows no attribute object, the store is not asked again.
        // Use 0 then, so that the result does not seem fresher than that listing.
        let at_ms = if listed == Some(None) { 0 } else { self.leader.now_ms() + 1 };
        let (version, (mut stored, unknown)) = match self.fetch(directory, listed).await {
            Err(failure) if is_lasting(&failure) => {
                self.set_fault(directory, Some(failure.message)).await?;
                let loaded = Loaded { is_unreadable: true, at_ms: self.leader.now_ms(), ..Loaded::default() };
                self.state.known.lock().set_loaded(directory, loaded.clone(), loaded.at_ms);
                return Ok(loaded);
            }
            fetched => fetched?,
        };
        let root = stored.get("").cloned();
        let mut loaded = Loaded { version, root, unknown: unknown.into(), at_ms, ..Loaded::default() };
        let mut has_vanished = loaded.version.is_none();
        if directory.is_empty() {
            let known = self.state.known.lock();
            loaded.private_above = known.private_above();
            has_vanished &= known.loaded("").is_none_or(|last| last.version.is_some() || last.inherited().is_none());
            if let Some(above) = loaded.inherited() {
                stored.insert(String::new(), loaded.root.clone().unwrap_or_default().with_rights_of(above));
            }
        } else if let Some(inner_root) = stored.remove("").filter(StoredEntry::is_private) {
            Box::pin(self.adopt_rights(directory, &inner_root)).await?;
        }
        let in_log = self.leader.state(|state| state.entries().stored_entries(self.mounted.id, directory));
        let kept = if has_vanished { self.names_to_keep(directory, &in_log).await? } else { BTreeSet::new() };
        self.log(changes_to_load(directory, in_log, stored, &kept)).await?;
        self.note_readable(directory, &loaded).await?;
        self.state.known.lock().set_loaded(directory, loaded.clone(), self.leader.now_ms());
        Ok(loaded)
    }

    async fn fetch(
        &self,
        directory: &str,
        listed: Option<Option<Stat>>,
    ) -> Result<(Option<VersionToken>, (Entries, UnknownFields)), Failure> {
        if listed == Some(None) {
            return Ok(Default::default());
        }
        let (store, at, listed) = (self.store()?, self.store_path(directory)?, listed.flatten());
        let mut object = store.read_attributes(&at, listed.as_ref()).await;
        if let Err(StoreError::PermissionDenied { .. }) = object {
            // A bucket that refuses all requests for a while says nothing about this object.
            store.find_attributes(&at).await.map_err(|error| self.failure("looking at", directory, &error))?;
            object = store.read_attributes(&at, listed.as_ref()).await;
        }
        match object {
            Ok(None) => Ok(Default::default()),
            Ok(Some(object)) => Ok((Some(object.token), self.decode(directory, &object.content)?)),
            Err(error) => Err(self.failure_of_read(directory, &error)),
        }
    }

    /// Gives an error that will not pass by itself the status `Corrupt`.
    fn failure_of_read(&self, directory: &str, error: &StoreError) -> Failure {
        let failure = self.failure("looking at", directory, error);
        let is_lasting = matches!(
            error,
            StoreError::PermissionDenied { .. } | StoreError::Unreadable { .. } | StoreError::TooLarge { .. }
        );
        if is_lasting { Failure { status: Status::Corrupt, ..failure } } else { failure }
    }

    /// Returns the entries of a vanished attribute object that are written again: those whose paths still exist. The
    /// object may also have gone with the directory's last file. Costs one listing, unless all entries are new.
    async fn names_to_keep(&self, directory: &str, in_log: &Entries) -> Result<BTreeSet<String>, Failure> {
        let (mut kept, mut doubtful): (BTreeSet<_>, BTreeSet<_>) = self.leader.state(|state| {
            let unstored = state.entries().unstored(self.mounted.id, directory);
            let is_in_log = |name: &str| {
                let path = state.mounts().path_in(self.mounted.id, &join(directory, name));
                path.is_some_and(|path| state.tree().resolve(&path).is_ok_and(|found| found.overlay != Overlay::None))
            };
            let is_new = |name: &str| unstored.is_some_and(|unstored| unstored.change_of(name).is_some());
            in_log.keys().cloned().partition(|name| name.is_empty() || is_new(name) || is_in_log(name))
        });
        let mut pages = self.mounted.store()?.list(&self.store_path(directory)?, "");
        while !doubtful.is_empty() {
            match pages.try_next().await {
                Ok(Some(page)) => kept.extend(page.entries.iter().filter_map(|entry| doubtful.take(&entry.name))),
                Err(error) if !error.is_not_found() => return Err(self.failure("looking at", directory, &error)),
                Ok(None) | Err(_) => break,
            }
        }
        Ok(kept)
    }

    /// Opens a directory whose attribute object is readable. The root stays closed while it has no mode of its own, and
    /// the rights from above the mounted prefix cannot be read.
    pub(super) async fn note_readable(&self, directory: &str, loaded: &Loaded) -> Result<(), Failure> {
        let has_mode = |state: &State| {
            state.mounts().get(self.mounted.id).is_some_and(|mount| !state.modes().is_without_mode(mount))
        };
        let fault = loaded.private_above.clone().and_then(Result::err).filter(|_| !self.leader.state(has_mode));
        self.set_fault(directory, fault).await
    }

    pub(super) fn fault_of(&self, directory: &str) -> Option<String> {
        self.leader.state(|state| {
            let mut unreadable = state.entries().unreadable_indexes(self.mounted.id);
            unreadable.find(|(at, _)| *at == directory).map(|(_, reason)| reason.clone())
        })
    }

    async fn set_fault(&self, directory: &str, fault: Option<String>) -> Result<(), Failure> {
        if self.fault_of(directory).is_some() == fault.is_some() {
            return Ok(());
        }
        if let Some(reason) = &fault {
            tracing::warn!(reason, "only superusers can use a directory until `citius mount attributes --repair`");
        }
        self.log([BucketChange::Unreadable(directory.to_owned(), fault)]).await
    }

    /// Gives a directory the permissions in `inner_root`, unless it already has a mode. `inner_root` comes from another
    /// cluster, which mounts this directory and has stored permissions for the root of that mount.
    pub(super) async fn adopt_rights(&self, directory: &str, inner_root: &StoredEntry) -> Result<(), Failure> {
        let (parent, name) = split(directory);
        self.load(parent).await?;
        let own = self
            .leader
            .state(|state| state.entries().stored_entries(self.mounted.id, parent).remove(name))
            .unwrap_or_default();
        if own.attributes.mode.is_some() {
            return Ok(());
        }
        let adopted = BucketChange::Load(vec![(directory.to_owned(), Some(own.with_rights_of(inner_root)))]);
        self.log([adopted, BucketChange::Keep(directory.to_owned())]).await
    }

    pub(super) fn decode(&self, directory: &str, content: &[u8]) -> Result<(Entries, UnknownFields), Failure> {
        format::decode(content).map_err(|reason| {
            let path = format!("{}/{directory}", self.mounted.path.as_str().trim_end_matches('/'));
            Failure::new(Status::Corrupt, format!("the index of {path} below {ATTRIBUTES_TREE}/ is damaged: {reason}"))
        })
    }
}

/// The bucket and prefix of a mount, with a trailing slash.
fn location(mounted: &Mounted) -> Option<String> {
    let store = mounted.open().filter(|store| store.bucket().is_some())?;
    Some(store.uri().split_once("://")?.1.trim_end_matches('/').to_owned() + "/")
}

fn is_lasting(failure: &Failure) -> bool {
    failure.status == Status::Corrupt
}

/// Returns the commands that make a directory's attributes in the replicated state match those in the bucket. The
/// entries in `kept` are written back instead, because their attribute object has vanished, as after
/// `aws s3 sync --delete`.
pub(super) fn changes_to_load(
    directory: &str,
    mut in_log: Entries,
    stored: Entries,
    kept: &BTreeSet<String>,
) -> Vec<BucketChange> {
    let mut differences: Vec<(String, Option<StoredEntry>)> = Vec::new();
    for (name, entry) in stored {
        if in_log.remove(&name).as_ref() != Some(&entry) {
            differences.push((join(directory, &name), Some(entry)));
        }
    }
    let (kept, removed): (Vec<_>, Vec<_>) = in_log.into_keys().partition(|name| kept.contains(name));
    differences.extend(removed.into_iter().map(|name| (join(directory, &name), None)));
    let loads = differences.chunks(COMMAND_ENTRIES_MAX).map(|entries| BucketChange::Load(entries.to_vec()));
    loads.chain(kept.into_iter().map(|name| BucketChange::Keep(join(directory, &name)))).collect()
}
