//! Keeps the cache in step with the changes that the master makes in a store.

use citius_wire::{MountId, NamespacePath};

use crate::{Found, ListingStamp, Source, View};

impl View {
    /// Records a change of a path, which may also have changed its ancestors. `found` is `None` if only the store knows
    /// the result.
    pub fn changed(&self, mount: MountId, store_path: &str, found: Option<Found>) {
        self.cache.changed(mount, store_path, found, self.host.now_ms());
        self.changed_above(mount, store_path);
    }

    /// Call this before making a directory, and pass the result to [`Self::record_new_directory`].
    pub fn begin_new_directory(&self, source: &Source, store_path: &str) -> Option<ListingStamp> {
        source
            .is_listed_object_store()
            .then(|| self.cache.begin_new_directory(source.id, store_path, source.interval))?
    }

    /// Records that a directory was made. With a stamp, it is known to be empty.
    pub fn record_new_directory(&self, mount: MountId, store_path: &str, stamp: Option<&ListingStamp>) {
        let Some(stamp) = stamp else { return self.changed(mount, store_path, Some(Found::directory(0))) };
        self.cache.keep_new_directory(stamp, self.host.now_ms());
        self.changed_above(mount, store_path);
    }

    /// Drops the cached metadata of a file whose write the store has refused, so that the next attempt asks the store.
    /// Also forgets which other names in its directory are missing, because another program may be writing there, and that
    /// the directories above it are.
    pub fn record_refusal(&self, source: &Source, path: &NamespacePath) {
        self.changed(source.id, source.relative(path), None);
        self.cache.forget_gaps_around(source.id, source.relative(path));
    }

    /// A new object implicitly creates the directories above it.
    fn changed_above(&self, mount: MountId, store_path: &str) {
        for (slash, _) in store_path.rmatch_indices('/') {
            self.cache.changed_in(mount, &store_path[..slash]);
        }
    }
}
