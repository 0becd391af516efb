//! Lists the indexes of a bucket.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;

use citius_understore::StorePath;
use citius_wire::{Failure, Status, StoredEntry};

use super::{Indexes, Known, OPTIONAL_TIMEOUT};
use crate::Source;

/// The minimum time to cache the list of a bucket's attribute objects (hidden objects that store file attributes). It
/// applies even if the mount's metadata sync interval is shorter.
const LISTING_AGE_MS_MIN: u64 = 5000;

impl Indexes {
    /// Lists the hidden objects that store file attributes, if the last listing has expired. If the store does not
    /// answer, the old listing stays in use, so that an outage does not stop requests that the caches can answer.
    ///
    /// # Errors
    /// If there is no earlier listing, and the store fails.
    pub async fn list_if_stale(&self) -> Result<(), Failure> {
        let now_ms = self.view.host.now_ms();
        if self.known().is_fresh(now_ms) {
            return Ok(());
        }
        let listed_ms = self.known().listed_ms();
        let indexes = self.clone();
        let listing = async move { indexes.list_unless(|known| known.listed_ms() != listed_ms).await };
        if listed_ms.is_none() {
            return listing.await;
        }
        let listing = self.source.outage.ask(&self.view.runtime, listing);
        if !matches!(tokio::time::timeout(OPTIONAL_TIMEOUT, listing).await, Ok(Some(Ok(())))) {
            self.known().extend_listing(self.view.host.now_ms() + LISTING_AGE_MS_MIN);
        }
        Ok(())
    }

    /// Lists the bucket's attribute objects anew. A concurrent listing is reused only if it began after this call.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn list_afresh(&self) -> Result<(), Failure> {
        let begun = self.shared.listings_begun.load(Relaxed);
        self.list_unless(|_| self.shared.last_listing.load(Relaxed) > begun).await
    }

    /// Lists the attribute objects, unless a concurrent request has meanwhile made a listing that `is_listed` accepts.
    async fn list_unless(&self, is_listed: impl Fn(&Known) -> bool) -> Result<(), Failure> {
        let _turn = self.shared.listing.lock().await;
        if is_listed(&self.known()) {
            return Ok(());
        }
        let at_ms = self.view.host.now_ms();
        let number = self.shared.listings_begun.fetch_add(1, Relaxed) + 1;
        self.store()?.set_inner_mounts(self.inner_mounts());
        let listed = self.store()?.list_attributes(&StorePath::root(), 1).await;
        let listed = listed.map_err(|error| self.failure("looking at", "", &error))?;
        let private_above = match (&listed.outer_refusal, self.read_private_above().await) {
            (Some(refusal), _) => {
                Err(format!("the keys may not read the attributes above {}: {refusal}", self.source.path))
            }
            (None, Err(failure)) if failure.status == Status::Corrupt => Err(failure.message),
            (None, above) => Ok(above?),
        };
        let expires_ms = self.view.host.now_ms().saturating_add(self.source.interval.as_ms().max(LISTING_AGE_MS_MIN));
        self.known().set_listing(listed, private_above, at_ms, expires_ms);
        self.shared.last_listing.store(number, Relaxed);
        Ok(())
    }

    /// The directories of this mount that the cluster has also mounted by themselves. A bucket of the same name on
    /// another server only costs a listing.
    fn inner_mounts(&self) -> Vec<StorePath> {
        let Some(own) = location(&self.source) else { return Vec::new() };
        let inside = |source: &Source| StorePath::parse(location(source)?.strip_prefix(&own)?.strip_suffix('/')?).ok();
        self.view.host.sources().iter().filter_map(|source| inside(source)).collect()
    }

    /// Makes the cluster's other mounts of the same keys look at the indexes again.
    pub(super) fn tell_overlapping_mounts(&self) {
        let Some(own) = location(&self.source) else { return };
        let overlaps = |other: String| other.starts_with(&own) || own.starts_with(&other);
        for other in self.view.host.sources().iter().filter(|other| other.id != self.source.id) {
            let state = self.view.indexes.buckets.read().get(&other.id).cloned();
            if let Some(state) = state.filter(|_| location(other).is_some_and(overlaps)) {
                state.known.lock().expire_listing();
            }
        }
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

    /// Returns the directories at and below `top` that may have an index.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn directories_in_tree(&self, top: &str) -> Result<Vec<String>, Failure> {
        self.list_if_stale().await?;
        let listed = self.known().listed_tree(top);
        let mut directories = match listed {
            Some(directories) => BTreeSet::from_iter(directories),
            None => self.list_tree(top, usize::MAX).await?,
        };
        directories.extend(self.known().directories_in(top));
        Ok(Vec::from_iter(directories))
    }

    /// Asks the bucket which directories at and below `top` have an index.
    ///
    /// # Errors
    /// If the store fails.
    pub async fn list_tree(&self, top: &str, pages_max: usize) -> Result<BTreeSet<String>, Failure> {
        let listing = self.store()?.list_attributes(&self.store_path(top)?, pages_max).await;
        let listing = listing.map_err(|error| self.failure("looking at", top, &error))?;
        Ok(listing.directories.iter().map(|(directory, _)| directory.to_string()).collect())
    }
}

/// The bucket and prefix of a mount, with a trailing slash.
fn location(source: &Source) -> Option<String> {
    let store = source.open().filter(|store| store.bucket().is_some())?;
    Some(store.uri().split_once("://")?.1.trim_end_matches('/').to_owned() + "/")
}
