//! Tracks which indexes exist in one bucket, and which of them the master has loaded.

use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

use citius_understore::{AttributeListing, Stat, VersionToken};
use citius_wire::{StoredEntry, is_at_or_below};

use super::format::UnknownFields;

/// The leader's knowledge of which attribute objects a bucket has, and which are loaded. Times use the Raft log's
/// clock.
#[derive(Default)]
pub struct Known {
    /// The last listing of the attribute objects, or `None` before the first.
    listing: Option<Listing>,
    directories: BTreeMap<String, Directory>,
}

/// The rights that come from above the mounted prefix, or the reason why they cannot be read.
pub(super) type Above = Result<Option<StoredEntry>, String>;

/// How soon an unreadable attribute object is tried again. A restore from an archive does not change its version.
const UNREADABLE_RETRY_INTERVAL_MS: u64 = 5000;

struct Listing {
    objects: BTreeMap<String, Stat>,
    is_complete: bool,
    /// If only a prefix of the bucket is mounted, the attributes of the nearest directory above that prefix which some
    /// user may not read.
    private_above: Above,
    /// When the listing was requested.
    at_ms: u64,
    expires_ms: u64,
}

/// A directory whose attributes are loaded from the bucket, or about to be.
#[derive(Default)]
struct Directory {
    /// The directory's lock. It is held while the attribute object is read or written, until the master has the result.
    turn: Arc<tokio::sync::Mutex<()>>,
    loaded: Option<Loaded>,
    used_ms: u64,
    /// When this leader last wrote, or tried to write, the directory's attribute object.
    written_ms: u64,
    /// The sequence number of the last change that this leader has written to the attribute object. The Raft log may
    /// not have recorded that write yet.
    stored_change: u64,
}

/// Describes a directory's attribute object as this leader last read or wrote it.
#[derive(Clone, Default)]
pub struct Loaded {
    /// The object's version, or `None` if the directory has no attribute object.
    pub version: Option<VersionToken>,
    /// The directory's own attributes, which its attribute object stores under the empty name. Only a mount whose root
    /// is this directory writes them. That may be another mount of the same bucket.
    pub root: Option<StoredEntry>,
    /// The fields of a later release, which a rewrite keeps.
    pub unknown: Arc<UnknownFields>,
    /// For the root of this mount, the permissions of the nearest access-restricted directory above the mounted prefix,
    /// as known when the object was read.
    pub private_above: Option<Above>,
    /// Whether the object is archived, damaged or out of the keys' reach. It must not be replaced then.
    pub is_unreadable: bool,
    /// Listings from before this time say nothing new about the object.
    pub at_ms: u64,
}

impl Loaded {
    /// Returns the attributes that the mount's root inherits from an access-restricted directory above it, if the root
    /// has no mode of its own. Otherwise, mounting a prefix of a bucket would expose private files.
    pub(super) fn inherited(&self) -> Option<&StoredEntry> {
        self.private_above
            .as_ref()?
            .as_ref()
            .ok()?
            .as_ref()
            .filter(|_| self.root.as_ref().is_none_or(|root| root.attributes.mode.is_none()))
    }
}

impl Known {
    pub(super) fn private_above(&self) -> Option<Above> {
        Some(self.listing.as_ref()?.private_above.clone())
    }

    /// When the last listing was requested.
    pub fn listed_ms(&self) -> Option<u64> {
        Some(self.listing.as_ref()?.at_ms)
    }

    pub(super) fn is_fresh(&self, now_ms: u64) -> bool {
        self.listing.as_ref().is_some_and(|listing| now_ms < listing.expires_ms)
    }

    pub(super) fn set_listing(&mut self, listed: AttributeListing, private_above: Above, at_ms: u64, expires_ms: u64) {
        let objects = listed.directories.into_iter().map(|(path, stat)| (path.to_string(), stat)).collect();
        self.listing = Some(Listing { objects, is_complete: listed.is_complete, private_above, at_ms, expires_ms });
    }

    /// Extends the lifetime of the last listing, so that requests can continue while the store does not answer.
    pub(super) fn extend_listing(&mut self, expires_ms: u64) {
        self.listing.iter_mut().for_each(|listing| listing.expires_ms = listing.expires_ms.max(expires_ms));
    }

    pub(super) fn expire_listing(&mut self) {
        self.listing.iter_mut().for_each(|listing| listing.expires_ms = 0);
    }

    /// Whether the master has the current attributes of a directory, judging by the last listing of attribute
    /// objects. This also marks the directory as used.
    pub fn is_loaded(&mut self, directory: &str, now_ms: u64) -> bool {
        let Some(listing) = &self.listing else { return false };
        let listed = listing.objects.get(directory).map(|stat| &stat.token);
        let is_listing_sure = listed.is_some() || listing.is_complete;
        match self.directories.get_mut(directory) {
            Some(Directory { loaded: Some(loaded), used_ms, .. }) => {
                *used_ms = now_ms;
                if loaded.is_unreadable {
                    return now_ms < loaded.at_ms + UNREADABLE_RETRY_INTERVAL_MS;
                }
                let is_current = loaded.at_ms > listing.at_ms || (is_listing_sure && listed == loaded.version.as_ref());
                is_current && (!directory.is_empty() || loaded.private_above.as_ref() == Some(&listing.private_above))
            }
            // A directory without an attribute object needs no loading, except for the root, which may inherit
            // permissions from above the mount.
            None => !directory.is_empty() && is_listing_sure && listed.is_none(),
            Some(Directory { loaded: None, .. }) => false,
        }
    }

    /// Whether the listing is fresh, and all of these directories are loaded.
    pub fn has_all<'a>(&mut self, mut directories: impl Iterator<Item = &'a str>, now_ms: u64) -> bool {
        self.is_fresh(now_ms) && directories.all(|directory| self.is_loaded(directory, now_ms))
    }

    /// The attribute object of a directory in the last listing: `Some(None)` if it has none, `None` if that is unknown.
    pub fn listed(&self, directory: &str) -> Option<Option<Stat>> {
        let is_written_since = |at_ms| self.directories.get(directory).is_some_and(|own| own.written_ms >= at_ms);
        let listing = self.listing.as_ref().filter(|listing| !is_written_since(listing.at_ms))?;
        let stat = listing.objects.get(directory).cloned();
        (stat.is_some() || listing.is_complete).then_some(stat)
    }

    /// Returns the directories at and below `top` that have attribute objects, or `None` if there is no complete
    /// listing of these objects.
    pub(super) fn listed_tree(&self, top: &str) -> Option<Vec<String>> {
        let listing = self.listing.as_ref().filter(|listing| listing.is_complete)?;
        Some(listing.objects.keys().filter(|directory| is_at_or_below(directory, top)).cloned().collect())
    }

    /// Returns the lock for reading or writing a directory's attribute object. A directory below the root that has no
    /// such object yet stays marked as loaded, so that requests need not wait while the object is first written.
    pub(super) fn turn(&mut self, directory: &str) -> Arc<tokio::sync::Mutex<()>> {
        let loaded = self.base_of_write(directory);
        let new = || Directory { loaded, ..Directory::default() };
        Arc::clone(&self.directories.entry(directory.to_owned()).or_insert_with(new).turn)
    }

    /// A directory's attribute object as it was last read or written, unless it has been evicted.
    pub fn loaded(&self, directory: &str) -> Option<Loaded> {
        self.directories.get(directory)?.loaded.clone()
    }

    /// The attribute object that a write expects to replace; `None` if it must be read first.
    pub fn base_of_write(&self, directory: &str) -> Option<Loaded> {
        let is_absent = !directory.is_empty() && self.listed(directory) == Some(None);
        self.loaded(directory).or_else(|| is_absent.then(Loaded::default)).filter(|loaded| !loaded.is_unreadable)
    }

    /// Records that a directory's attributes are loaded. The caller holds the directory's
    /// `turn` lock.
    pub fn set_loaded(&mut self, directory: &str, loaded: Loaded, now_ms: u64) {
        let directory = self.directories.entry(directory.to_owned()).or_default();
        directory.loaded = Some(loaded);
        directory.used_ms = directory.used_ms.max(now_ms);
    }

    /// Records a request that may have changed the attribute object. Earlier listings are then ignored for this
    /// directory.
    pub(super) fn set_written(&mut self, directory: &str, now_ms: u64) {
        self.directories.entry(directory.to_owned()).or_default().written_ms = now_ms;
    }

    /// Records that the attribute object has a directory's changes up to this sequence number.
    pub fn set_stored(&mut self, directory: &str, change: u64) {
        self.directories.entry(directory.to_owned()).or_default().stored_change = change;
    }

    /// See [`Self::set_stored`].
    pub fn is_stored(&self, directory: &str, change: u64) -> bool {
        self.directories.get(directory).is_some_and(|directory| change <= directory.stored_change)
    }

    /// Returns the directories at and below `top` whose attribute objects this leader has read or written. The last
    /// bucket listing may be too old to include them.
    pub(super) fn directories_in(&self, top: &str) -> Vec<String> {
        let later = self.directories.range::<str, _>((Included(top), Unbounded)).map(|(directory, _)| directory);
        let alike = later.take_while(|directory| directory.starts_with(top));
        alike.filter(|directory| is_at_or_below(directory, top)).cloned().collect()
    }

    /// Whether a request has needed a directory since this time.
    pub fn is_used_since(&self, directory: &str, since_ms: u64) -> bool {
        self.directories.get(directory).is_some_and(|directory| directory.used_ms >= since_ms)
    }

    /// Marks a directory as not loaded, unless it was used since `since_ms`. Returns whether it did so. The caller
    /// holds the directory's `turn` lock.
    pub fn unload_if_idle(&mut self, directory: &str, since_ms: u64) -> bool {
        let idle = self.directories.get_mut(directory).filter(|directory| directory.used_ms < since_ms);
        idle.map(|directory| directory.loaded = None).is_some()
    }

    /// Forgets the directories that have not been used or written since `since_ms`, except for the root and locked
    /// ones. A directory that was used or written since the last listing is kept too, because that listing may be out
    /// of date for it.
    pub fn forget_idle(&mut self, since_ms: u64) {
        let since_ms = since_ms.min(self.listed_ms().unwrap_or(0));
        self.directories.retain(|name, directory| {
            name.is_empty()
                || Arc::strong_count(&directory.turn) > 1
                || directory.used_ms.max(directory.written_ms) >= since_ms
        });
    }

    /// The number of directories that are tracked.
    pub fn directory_count(&self) -> usize {
        self.directories.len()
    }
}

#[cfg(test)]
mod tests {
    use citius_understore::StorePath;

    use super::*;

    fn listing(objects: &[(&str, &str)], is_complete: bool) -> AttributeListing {
        let object = |(directory, token): &(&str, &str)| {
            (StorePath::parse(directory).unwrap(), Stat { token: version(token), ..Stat::dir(0) })
        };
        AttributeListing { directories: objects.iter().map(object).collect(), is_complete, outer_refusal: None }
    }

    fn version(token: &str) -> VersionToken {
        VersionToken::new(token.as_bytes()).unwrap()
    }

    fn load(known: &mut Known, directory: &str, token: &str, at_ms: u64) {
        known.set_loaded(directory, Loaded { version: Some(version(token)), at_ms, ..Loaded::default() }, at_ms);
    }

    #[test]
    fn a_directory_is_loaded_again_only_if_a_listing_leaves_doubt() {
        let mut known = Known::default();
        assert!(!known.is_loaded("a", 0));
        known.set_listing(listing(&[("a", "1")], true), Ok(None), 1, 100);
        assert_eq!([known.is_loaded("a", 1), known.is_loaded("b", 1)], [false, true]);
        load(&mut known, "a", "1", 2);
        for (objects, is_complete, is_loaded) in
            [(&[("a", "1")][..], false, true), (&[("a", "2")], true, false), (&[], true, false), (&[], false, false)]
        {
            known.set_listing(listing(objects, is_complete), Ok(None), 3, 100);
            assert_eq!(known.is_loaded("a", 4), is_loaded, "{objects:?}");
        }
        assert!(!known.is_loaded("b", 4));
    }

    /// Regression test: taking the lock to write a directory's first attribute object made all requests in that
    /// directory wait for the bucket, even `async-through` writes.
    #[test]
    fn the_turn_of_a_write_does_not_change_what_is_loaded() {
        let mut known = Known::default();
        known.set_listing(listing(&[("a", "1")], true), Ok(None), 1, 100);
        let _turns = ["", "a", "b"].map(|directory| known.turn(directory));
        assert_eq!(["", "a", "b"].map(|directory| known.is_loaded(directory, 2)), [false, false, true]);
        known.set_listing(listing(&[("b", "1")], true), Ok(None), 3, 100);
        assert!(!known.is_loaded("b", 4));
    }

    /// A directory gets its first attribute object after the last listing, and is then evicted. It must be loaded
    /// again, although that listing shows no object for it.
    #[test]
    fn an_evicted_directory_is_not_taken_for_one_without_attributes() {
        let mut known = Known::default();
        known.set_listing(listing(&[], true), Ok(None), 1, 100);
        load(&mut known, "a", "1", 2);
        known.set_written("a", 2);
        assert!(!known.unload_if_idle("a", 2) && known.unload_if_idle("a", 3));
        known.forget_idle(50);
        assert!(!known.is_loaded("a", 50));
        assert_eq!(known.listed("a"), None);
    }
}
