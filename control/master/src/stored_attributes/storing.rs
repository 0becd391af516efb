//! Writes changed file attributes back to a bucket, as one hidden attribute object per directory.
//!
//! Each write is conditional on the version that it replaces, so a delayed request cannot overwrite newer data. If
//! another cluster has written meanwhile, its entries are merged into the replicated state and the write is retried.

use citius_wire::{Failure, MountId, NamespacePath, Status, shell_operand};
use tokio::sync::OwnedMutexGuard;
use tokio::time::timeout;

use super::{CONCURRENT_MAX, MountedBucket, StoredAttributes};
use crate::join::join_bounded;
use crate::state::{Action, BucketChange, Changed, Intent, State, Unstored, split};
use crate::view::OPTIONAL_TIMEOUT;

/// The maximum number of attempts to write a directory's attributes to the bucket, if other clusters keep changing
/// them.
const ATTEMPTS_MAX: usize = 8;

/// A completed write of an attribute object that is not yet recorded in the Raft log. It keeps the directory locked.
pub(super) struct Written {
    entry_count: usize,
    /// The sequence number of the last change that the written object includes.
    last_change: Option<u64>,
    _turn: OwnedMutexGuard<()>,
}

impl StoredAttributes {
    /// Writes the permissions that restrict a path to the indexes, before the file's content is uploaded. Otherwise, if
    /// this cluster were lost in between, the next cluster would show a private file to everybody.
    ///
    /// This costs one write if an ancestor has become private since the last one, which is also recorded in the Raft
    /// log. The file's own permissions cost a write only if its object does not have them (`is_labelled`). Concurrent
    /// files share these writes.
    pub(crate) async fn protect(&self, path: &NamespacePath, is_labelled: bool) -> Result<(), Failure> {
        let Some((bucket, store_path)) = self.locate_writable(path).await? else { return Ok(()) };
        let ends = store_path.match_indices('/').map(|(slash, _)| slash).chain([0]);
        // An unreadable index closes its directory to the users of all clusters. It stops no cluster without users.
        let has_users = self.leader.state(|state| state.users().has_added());
        let is_closed = |at: &str| !has_users && bucket.indexes.known().loaded(at).is_some_and(|at| at.is_unreadable);
        let above = ends.map(|end| split(&store_path[..end])).filter(|(directory, _)| !is_closed(directory));
        for (directory, name) in above.collect::<Vec<_>>() {
            bucket.store_if(directory, |unstored| unstored.last_of_private(name).is_some()).await?;
        }
        let (directory, name) = split(&store_path);
        if is_labelled || is_closed(directory) {
            return Ok(());
        }
        let is_due = |change| !bucket.indexes.known().is_stored(directory, change);
        bucket.write_if(directory, |unstored| unstored.last_of_private(name).is_some_and(is_due)).await.map(drop)
    }

    /// Writes restrictive permissions to the bucket for all paths that a rename is about to create. `protect` cannot do
    /// this, because the replicated state keeps the attributes under the old paths until the rename ends.
    pub(crate) async fn protect_rename(&self, intent: &Intent) -> Result<(), Failure> {
        // The permissions of a file that stays unpersisted are stored when it is uploaded.
        let is_only_in_log = intent.moves_overlay_file && intent.upload == crate::state::Upload::None;
        let (Action::Rename { to, .. }, false) = (&intent.action, is_only_in_log) else { return Ok(()) };
        let to = NamespacePath::parse(to)?;
        let Some((bucket, _)) = self.locate_writable(&to).await? else { return Ok(()) };
        self.protect(&to, true).await?;
        let directories = self.leader.state(|state| state.entries().directories_of_private_arrivals(intent));
        let store = async |i: usize| {
            let turn = bucket.indexes.take_turn(&directories[i]).await;
            let written = bucket.write(&directories[i], turn).await?;
            bucket.log_stored(&directories[i], Some(written)).await
        };
        join_bounded(directories.len(), CONCURRENT_MAX, store).await.into_iter().collect()
    }

    /// Writes the changed attributes above, at and below a path to the bucket of its mount, except for automatic
    /// times, and the indexes that have been deleted. Returns the first failure.
    pub(crate) async fn store_all(&self, top: &NamespacePath) -> Result<(), Failure> {
        let Some((bucket, top)) = self.locate_writable(top).await? else { return Ok(()) };
        let indexed = bucket.indexed_directories(&top);
        // A bucket that cannot be listed may be gone for good. That must not prevent the removal of its mount.
        if !indexed.is_empty() && matches!(timeout(OPTIONAL_TIMEOUT, bucket.indexes.list_afresh()).await, Ok(Ok(()))) {
            bucket.restore_vanished(&indexed).await?;
        }
        let directories: Vec<String> = self.leader.state(|state| {
            let is_below = |path: &str, top: &str| top.is_empty() || citius_wire::is_at_or_below(path, top);
            let all = state.entries().unstored_directories(bucket.mounted.id).map(|(directory, _)| directory);
            all.filter(|directory| is_below(directory, &top) || is_below(&top, directory)).cloned().collect()
        });
        let store = |i: usize| bucket.store_if(&directories[i], |unstored| unstored.last_urgent > 0);
        join_bounded(directories.len(), CONCURRENT_MAX, store).await.into_iter().collect()
    }

    /// Writes the changed attributes of a path and of the directories above it, and those of a directory's entries.
    pub(crate) async fn store_path(&self, path: &NamespacePath) -> Result<(), Failure> {
        let Some((bucket, store_path)) = self.locate_writable(path).await? else { return Ok(()) };
        // The attributes of an unpersisted file follow its upload.
        let own = self.leader.state(|state| state.tree().file_at(path).is_none()).then_some(store_path.len());
        let ends = store_path.match_indices('/').map(|(slash, _)| slash).chain([0]).chain(own);
        for (directory, name) in ends.map(|end| split(&store_path[..end])).collect::<Vec<_>>() {
            bucket.store_if(directory, |unstored| unstored.change_of(name) > Some(Changed::Stamp)).await?;
        }
        bucket.store_if(&store_path, |unstored| unstored.last_urgent > 0).await
    }

    /// Writes the changed attributes of one directory. Returns the number of entries that it has sent.
    pub(crate) async fn store_directory(&self, mount: MountId, directory: &str) -> Result<usize, Failure> {
        let Some(bucket) = self.bucket(mount).await? else { return Ok(0) };
        let written = bucket.write_if(directory, |_| true).await?;
        let entry_count = written.as_ref().map_or(0, |written| written.entry_count);
        bucket.log_stored(directory, written).await.map(|()| entry_count)
    }

    async fn locate_writable(&self, path: &NamespacePath) -> Result<Option<(MountedBucket, String)>, Failure> {
        Ok(self.locate(path).await?.filter(|(bucket, _)| bucket.mounted.stores_attributes()))
    }
}

impl MountedBucket {
    /// Writes a directory's changed attributes to the bucket if `is_due` returns true, and records the write in the
    /// Raft log.
    pub(super) async fn store_if(&self, directory: &str, is_due: impl Fn(&Unstored) -> bool) -> Result<(), Failure> {
        let written = self.write_if(directory, is_due).await?;
        self.log_stored(directory, written).await
    }

    /// Calls [`Self::write`] if `is_due` holds both before and after waiting for the directory's lock.
    async fn write_if(&self, directory: &str, is_due: impl Fn(&Unstored) -> bool) -> Result<Option<Written>, Failure> {
        let is_due =
            || self.leader.state(|state| state.entries().unstored(self.mounted.id, directory).is_some_and(&is_due));
        if !is_due() {
            return Ok(None);
        }
        let turn = self.indexes.take_turn(directory).await;
        if is_due() { self.write(directory, turn).await.map(Some) } else { Ok(None) }
    }

    pub(super) async fn log_stored(&self, directory: &str, written: Option<Written>) -> Result<(), Failure> {
        let last_change = written.as_ref().and_then(|written| written.last_change);
        self.log(last_change.map(|last| BucketChange::Stored(directory.to_owned(), last))).await
    }

    /// Writes the attribute object of a directory.
    pub(super) async fn write(&self, directory: &str, turn: OwnedMutexGuard<()>) -> Result<Written, Failure> {
        let mount = self.mounted.id;
        self.indexes.list_if_stale().await?;
        let mut loaded = self.indexes.known().base_of_write(directory);
        for _ in 0..ATTEMPTS_MAX {
            let base = match loaded.take() {
                Some(loaded) => loaded,
                None => self.read(directory, None).await?,
            };
            if base.is_unreadable {
                let message = format!(
                    "cannot store attributes: {}; run `citius mount attributes {} --repair`",
                    self.fault_of(directory).unwrap_or_default(),
                    shell_operand(&self.mounted.path)
                );
                return Err(Failure::new(Status::UnderStore, message));
            }
            let read = |state: &State| {
                (
                    state.entries().entries_to_store(state.intents(), mount, directory),
                    state.entries().unstored(mount, directory).map(|unstored| unstored.last),
                )
            };
            let (mut entries, last_change) = self.leader.state(read);
            if let Some(loaded) = self.indexes.replace(directory, &mut entries, base, self.leader.fence()).await? {
                self.indexes.known().set_stored(directory, last_change.unwrap_or(0));
                self.note_readable(directory, &loaded).await?;
                return Ok(Written { entry_count: entries.len(), last_change, _turn: turn });
            }
        }
        Err(Failure::new(Status::Busy, "other clusters keep changing the attributes of this directory: try again"))
    }
}
