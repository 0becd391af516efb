//! The steps with which an administrator finds, replaces and removes indexes.

use std::collections::BTreeSet;

use citius_wire::{Attributes, Failure, INDEXES_LISTED_MAX, NamespacePath, Status, is_at_or_below};

use super::{MountedBucket, StoredAttributes};
use crate::state::{BucketChange, StoredEntry, join};
use crate::view::{IndexEntries, Loaded};

/// The mode that the root of a mount gets in place of the unreadable rights of an outer prefix.
const CLOSED_MODE: u32 = 0o700;

impl StoredAttributes {
    /// Returns the directories at and below a path that have an index, or whose index cannot be read.
    pub(crate) async fn list_indexes(&self, path: &NamespacePath) -> Result<Vec<String>, Failure> {
        let (bucket, top) = self.locate_bucket(path).await?;
        // Best effort: an index that cannot be written is reported by `citius cluster`.
        drop(self.store_all(path).await);
        bucket.indexes.list_afresh().await?;
        bucket.load("").await?;
        let pages_max = INDEXES_LISTED_MAX / citius_understore::PAGE_ENTRIES_MAX;
        let mut directories = bucket.indexes.list_tree(&top, pages_max).await?;
        self.leader.state(|state| {
            let unreadable = state.entries().unreadable_indexes(bucket.mounted.id).map(|(directory, _)| directory);
            directories.extend(unreadable.filter(|at| top.is_empty() || is_at_or_below(at, &top)).cloned());
        });
        let paths = directories.iter().map(|directory| bucket.mounted.namespace_path(directory));
        Ok(paths.flatten().map(NamespacePath::into_string).take(INDEXES_LISTED_MAX).collect())
    }

    /// Returns the size and the entries of a directory's index, as the bucket has it now.
    pub(crate) async fn read_index(&self, path: &NamespacePath) -> Result<(u64, IndexEntries), Failure> {
        let (bucket, directory) = self.locate_bucket(path).await?;
        let _turn = bucket.indexes.take_turn(&directory).await;
        bucket.read(&directory, None).await?;
        if let Some(reason) = bucket.fault_of(&directory) {
            return Err(Failure::new(Status::Corrupt, reason));
        }
        bucket.indexes.inspect(&directory).await
    }

    /// Writes a directory's index with all that the masters know, including what labels have said. An unreadable index
    /// is replaced.
    pub(crate) async fn rewrite_index(&self, path: &NamespacePath) -> Result<(), Failure> {
        let (bucket, directory) = self.locate_bucket(path).await?;
        let mount = bucket.mounted.id;
        let turn = bucket.indexes.take_turn(&directory).await;
        let loaded = bucket.read(&directory, None).await?;
        let has_fault = bucket.fault_of(&directory).is_some();
        let labelled = self.leader.state(|state| state.entries().labelled_names(mount, &directory));
        if !has_fault && labelled.is_empty() {
            return Ok(());
        }
        bucket.log(labelled.iter().map(|name| BucketChange::Keep(join(&directory, name)))).await?;
        if has_fault && directory.is_empty() {
            bucket.close_root_without_mode().await?;
        }
        let version =
            if loaded.is_unreadable { bucket.indexes.version_of_index(&directory).await? } else { loaded.version };
        let base = Loaded { version, is_unreadable: false, ..loaded };
        bucket.indexes.known().set_loaded(&directory, base, self.leader.now_ms());
        let written = bucket.write(&directory, turn).await?;
        bucket.log_stored(&directory, Some(written)).await?;
        bucket.set_fault(&directory, None).await
    }

    /// Closes a directory without a mode of its own, if another program has made its marker private.
    pub(crate) async fn adopt_mode_of_marker(&self, path: &NamespacePath) -> Result<(), Failure> {
        let (bucket, directory) = self.locate_bucket(path).await?;
        if directory.is_empty() {
            return Ok(());
        }
        let mode = bucket.indexes.mode_of_marker(&directory).await?;
        let Some(mode) = mode.filter(|mode| mode & 0o005 != 0o005) else { return Ok(()) };
        let closed =
            StoredEntry { attributes: Attributes::of_mode(Some(mode & CLOSED_MODE)), ..StoredEntry::default() };
        bucket.adopt_rights(&directory, &closed).await
    }

    /// Deletes the index of a directory, and drops its entries from the replicated state, which would otherwise write
    /// it again.
    pub(crate) async fn remove_index(&self, path: &NamespacePath) -> Result<(), Failure> {
        let (bucket, directory) = self.locate_bucket(path).await?;
        let _turn = bucket.indexes.take_turn(&directory).await;
        bucket.indexes.remove(&directory, self.leader.fence()).await?;
        bucket.log([BucketChange::Stored(directory.clone(), u64::MAX)]).await?;
        let known = bucket.known_entries(&directory);
        bucket.replace_entries(&directory, known, IndexEntries::new(), &BTreeSet::new()).await?;
        bucket.set_fault(&directory, None).await
    }

    async fn locate_bucket(&self, path: &NamespacePath) -> Result<(MountedBucket, String), Failure> {
        self.locate(path)
            .await?
            .ok_or_else(|| Failure::invalid(format!("{path} is in no bucket, and only buckets have indexes")))
    }
}

impl MountedBucket {
    /// The rights of the root are lost with its index, and all other paths inherit from them. In a cluster with users,
    /// the root is therefore closed until an administrator opens it.
    async fn close_root_without_mode(&self) -> Result<(), Failure> {
        let mut root = self.known_entries("").remove("").unwrap_or_default();
        if !self.leader.state(|state| state.users().has_added()) || root.attributes.mode.is_some() {
            return Ok(());
        }
        root.attributes.mode = Some(CLOSED_MODE);
        self.keep("", root).await
    }
}
