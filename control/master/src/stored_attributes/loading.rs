//! Loads a bucket's indexes into the leader's memory, and notices those that have vanished or cannot be read.

use std::collections::BTreeSet;

use citius_understore::Stat;
use citius_wire::{Failure, Status, is_at_or_below};

use super::{CONCURRENT_MAX, MountedBucket};
use crate::join::join_bounded;
use crate::state::{BucketChange, Overlay, State, StoredEntry, join, split};
use crate::view::{IndexEntries, Loaded};

impl MountedBucket {
    /// Returns the directories at and below `top` that should have an index. Those with urgent changes are left out,
    /// because their next write finds out whether they have.
    pub(super) fn indexed_directories(&self, top: &str) -> Vec<String> {
        let mount = self.mounted.id;
        self.leader.state(|state| {
            let was_read = |at: &str| self.indexes.known().loaded(at).is_some_and(|read| read.version.is_some());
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
            let has_vanished = || self.indexes.known().listed(&directories[i]) == Some(None);
            if !has_vanished() {
                return Ok(());
            }
            let _turn = self.indexes.take_turn(&directories[i]).await;
            if has_vanished() { self.read(&directories[i], Some(None)).await.map(drop) } else { Ok(()) }
        };
        join_bounded(directories.len(), CONCURRENT_MAX, restore).await.into_iter().collect()
    }

    pub(super) async fn load_all(&self, directories: Vec<String>) -> Result<(), Failure> {
        self.indexes.list_if_stale().await?;
        join_bounded(directories.len(), CONCURRENT_MAX, |i| self.load(&directories[i])).await.into_iter().collect()
    }

    /// Loads the attributes of directories in this bucket that are ancestors of a nested mount. An outage of this
    /// bucket is ignored, so that the nested mount stays usable. The last known attributes then apply: they were loaded
    /// when the nested mount was added, and are never evicted.
    pub(super) async fn load_if_reachable(&self, directories: Vec<String>) {
        if self.indexes.known().listed_ms().is_some() {
            drop(self.indexes.list_if_stale().await);
        }
        // A load that needs no request must not count as an answer of the store.
        if !self.indexes.known().has_all(directories.iter().map(String::as_str), self.leader.now_ms()) {
            let bucket = self.clone();
            drop(
                self.mounted.outage.ask(&self.leader.runtime, async move { bucket.load_all(directories).await }).await,
            );
        }
    }

    pub(super) async fn load(&self, directory: &str) -> Result<(), Failure> {
        let is_loaded = || self.indexes.known().is_loaded(directory, self.leader.now_ms());
        if is_loaded() {
            return Ok(());
        }
        let _turn = self.indexes.take_turn(directory).await;
        if is_loaded() {
            return Ok(());
        }
        let listed = self.indexes.known().listed(directory);
        self.read(directory, listed).await.map(drop)
    }

    /// Loads the file attributes that the bucket stores for a directory into the leader's memory. `listed` is the
    /// result of [`citius_view::Known::listed`]. The caller holds the directory's `turn` lock.
    pub(super) async fn read(&self, directory: &str, listed: Option<Option<Stat>>) -> Result<Loaded, Failure> {
        let (loaded, mut stored, has_vanished) = match self.indexes.read(directory, listed).await {
            Err(failure) if failure.status == Status::Corrupt => {
                self.set_fault(directory, Some(failure.message)).await?;
                return Ok(self.indexes.set_unreadable(directory));
            }
            read => read?,
        };
        if !directory.is_empty()
            && let Some(inner_root) = stored.remove("").filter(StoredEntry::is_private)
        {
            Box::pin(self.adopt_rights(directory, &inner_root)).await?;
        }
        let known = self.known_entries(directory);
        let kept = if has_vanished { self.names_to_keep(directory, &known).await? } else { BTreeSet::new() };
        self.replace_entries(directory, known, stored, &kept).await?;
        self.note_readable(directory, &loaded).await?;
        self.indexes.known().set_loaded(directory, loaded.clone(), self.leader.now_ms());
        Ok(loaded)
    }

    /// Makes the `known` entries of a directory match those in the bucket. The entries in `kept` are written back instead,
    /// because their index has vanished, as after `aws s3 sync --delete`.
    pub(super) async fn replace_entries(
        &self,
        directory: &str,
        mut known: IndexEntries,
        stored: IndexEntries,
        kept: &BTreeSet<String>,
    ) -> Result<(), Failure> {
        let changed = stored.into_iter().filter(|(name, entry)| known.remove(name).as_ref() != Some(entry));
        let mut differences = Vec::from_iter(changed.map(|(name, entry)| (join(directory, &name), Some(entry))));
        let (kept, removed): (Vec<_>, Vec<_>) = known.into_keys().partition(|name| kept.contains(name));
        differences.extend(removed.into_iter().map(|name| (join(directory, &name), None)));
        if !differences.is_empty() {
            self.learn(BucketChange::Load(differences)).await?;
        }
        self.log(kept.iter().map(|name| BucketChange::Keep(join(directory, name)))).await
    }

    /// Returns the entries of a vanished attribute object that are written again: those whose paths still exist. The
    /// object may also have gone with the directory's last file. Costs one listing, unless all entries are new.
    async fn names_to_keep(&self, directory: &str, known: &IndexEntries) -> Result<BTreeSet<String>, Failure> {
        let (mut kept, doubtful): (BTreeSet<_>, BTreeSet<_>) = self.leader.state(|state| {
            let unstored = state.entries().unstored(self.mounted.id, directory);
            let is_in_log = |name: &str| {
                let path = state.mounts().path_in(self.mounted.id, &join(directory, name));
                path.is_some_and(|path| state.tree().resolve(&path).is_ok_and(|found| found.overlay != Overlay::None))
            };
            let is_new = |name: &str| unstored.is_some_and(|unstored| unstored.change_of(name).is_some());
            known.keys().cloned().partition(|name| name.is_empty() || is_new(name) || is_in_log(name))
        });
        kept.extend(self.indexes.existing_names(directory, doubtful).await?);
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

    pub(super) async fn set_fault(&self, directory: &str, fault: Option<String>) -> Result<(), Failure> {
        if self.fault_of(directory).is_some() == fault.is_some() {
            return Ok(());
        }
        if let Some(reason) = &fault {
            tracing::warn!(reason, "only superusers can use a directory until `citius mount attributes --repair`");
        }
        self.learn(BucketChange::Unreadable(directory.to_owned(), fault)).await
    }

    /// Gives a directory the permissions in `inner_root`, unless it already has a mode. `inner_root` comes from another
    /// cluster, which mounts this directory and has stored permissions for the root of that mount.
    pub(super) async fn adopt_rights(&self, directory: &str, inner_root: &StoredEntry) -> Result<(), Failure> {
        let (parent, name) = split(directory);
        self.load(parent).await?;
        let own = self.known_entries(parent).remove(name).unwrap_or_default();
        if own.attributes.mode.is_some() {
            return Ok(());
        }
        self.keep(directory, own.with_rights_of(inner_root)).await
    }
}
