//! Writes changed file attributes back to a bucket, as one hidden attribute object per directory.
//!
//! Each write is conditional on the version that it replaces, so a delayed request cannot overwrite newer data. If
//! another cluster has written meanwhile, its entries are merged into the replicated state and the write is retried.

use citius_understore::{ATTRIBUTES_TREE, Bucket, Error as StoreError, StorePath, VersionToken};
use citius_wire::{Failure, MountId, NamespacePath, Status, shell_operand};
use tokio::sync::OwnedMutexGuard;
use tokio::time::timeout;

use super::format::{self, Entries, UnknownFields};
use super::known::Loaded;
use super::{CONCURRENT_MAX, MountedBucket, OPTIONAL_TIMEOUT, StoredAttributes};
use crate::join::join_bounded;
use crate::state::{Action, BucketChange, Changed, Intent, State, StoredEntry, Unstored, split};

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
        let is_closed =
            |at: &str| !has_users && bucket.state.known.lock().loaded(at).is_some_and(|at| at.is_unreadable);
        let above = ends.map(|end| split(&store_path[..end])).filter(|(directory, _)| !is_closed(directory));
        for (directory, name) in above.collect::<Vec<_>>() {
            bucket.store_if(directory, |unstored| unstored.last_of_private(name).is_some()).await?;
        }
        let (directory, name) = split(&store_path);
        if is_labelled || is_closed(directory) {
            return Ok(());
        }
        let is_due = |change| !bucket.state.known.lock().is_stored(directory, change);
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
            let turn = bucket.take_turn(&directories[i]).await;
            let written = bucket.write(&directories[i], turn).await?;
            bucket.log_stored(&directories[i], Some(written)).await
        };
        join_bounded(directories.len(), CONCURRENT_MAX, store).await.into_iter().collect()
    }

    /// Writes the changed attributes above, at and below a path to the bucket of its mount, for the directories that
    /// `is_due` selects, and the indexes that have been deleted. Returns the first failure.
    pub(crate) async fn store_all(
        &self,
        top: &NamespacePath,
        is_due: impl Fn(&Unstored) -> bool + Sync,
    ) -> Result<(), Failure> {
        let Some((bucket, top)) = self.locate_writable(top).await? else { return Ok(()) };
        let indexed = bucket.indexed_directories(&top);
        // A bucket that cannot be listed may be gone for good. That must not prevent the removal of its mount.
        if !indexed.is_empty() && matches!(timeout(OPTIONAL_TIMEOUT, bucket.list_afresh()).await, Ok(Ok(()))) {
            bucket.restore_vanished(&indexed).await?;
        }
        let directories: Vec<String> = self.leader.state(|state| {
            let is_below = |path: &str, top: &str| top.is_empty() || citius_wire::is_at_or_below(path, top);
            let all = state.entries().unstored_directories(bucket.mounted.id).map(|(directory, _)| directory);
            all.filter(|directory| is_below(directory, &top) || is_below(&top, directory)).cloned().collect()
        });
        let stored = join_bounded(directories.len(), CONCURRENT_MAX, |i| bucket.store_if(&directories[i], &is_due));
        stored.await.into_iter().collect()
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
        let turn = self.take_turn(directory).await;
        if is_due() { self.write(directory, turn).await.map(Some) } else { Ok(None) }
    }

    pub(super) async fn log_stored(&self, directory: &str, written: Option<Written>) -> Result<(), Failure> {
        let last_change = written.as_ref().and_then(|written| written.last_change);
        self.log(last_change.map(|last| BucketChange::Stored(directory.to_owned(), last))).await
    }

    /// Writes the attribute object of a directory.
    pub(super) async fn write(&self, directory: &str, turn: OwnedMutexGuard<()>) -> Result<Written, Failure> {
        let mount = self.mounted.id;
        self.list_if_stale().await?;
        let mut loaded = self.state.known.lock().base_of_write(directory);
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
            let root = root_to_store(directory, entries.remove(""), &base);
            entries.extend(root.clone().map(|root| (String::new(), root)));
            let store_path = self.store_path(directory)?;
            let mut unknown = UnknownFields::clone(&base.unknown);
            unknown.retain_for(&entries);
            let request = replace(self.store()?, &store_path, &entries, &unknown, base.version.as_ref());
            let written = self.leader.fence().run(request).await;
            let written = written.ok_or_else(|| Failure::new(Status::NotLeader, "this master no longer leads"))?;
            let now_ms = self.leader.now_ms();
            self.state.known.lock().set_written(directory, now_ms);
            match written {
                Ok(version) => {
                    let loaded = Loaded { version, root, unknown: unknown.into(), at_ms: now_ms + 1, ..base };
                    self.state.known.lock().set_loaded(directory, loaded.clone(), now_ms);
                    self.state.known.lock().set_stored(directory, last_change.unwrap_or(0));
                    self.tell_overlapping_mounts();
                    self.note_readable(directory, &loaded).await?;
                    return Ok(Written { entry_count: entries.len(), last_change, _turn: turn });
                }
                Err(StoreError::Conflict { .. } | StoreError::AlreadyExists { .. }) => {}
                Err(error @ StoreError::PermissionDenied { .. }) => {
                    let failure = self.failure("storing", directory, &error);
                    let hint = format!(
                        "let the mount's keys write {ATTRIBUTES_TREE}/, or give it the option attributes=masters"
                    );
                    return Err(Failure { message: format!("{}; {hint}", failure.message), ..failure });
                }
                Err(error) => return Err(self.failure("storing", directory, &error)),
            }
        }
        Err(Failure::new(Status::Busy, "other clusters keep changing the attributes of this directory: try again"))
    }
}

/// Returns the attributes of `directory` itself, to be written into the object that holds its children's attributes.
///
/// Only the root of a mount stores its own attributes there. For any other directory, the value already in the object
/// is kept. Permissions that the root inherits from a directory above it in the bucket are left out, so that later
/// changes to that directory still apply.
fn root_to_store(directory: &str, in_log: Option<StoredEntry>, base: &Loaded) -> Option<StoredEntry> {
    match (in_log, base.inherited()) {
        _ if !directory.is_empty() => base.root.clone(),
        (Some(root), Some(above)) if root.clone().with_rights_of(above) == root => {
            Some(root.with_rights_of(&base.root.clone().unwrap_or_default()))
                .filter(|own| *own != StoredEntry::default())
        }
        (root, _) => root,
    }
}

/// Writes an attribute object and returns its new version, or deletes the object if it has no entries.
async fn replace(
    store: &dyn Bucket,
    directory: &StorePath,
    entries: &Entries,
    unknown: &UnknownFields,
    version: Option<&VersionToken>,
) -> Result<Option<VersionToken>, StoreError> {
    match version {
        None if entries.is_empty() => Ok(None),
        Some(version) if entries.is_empty() => store.delete_attributes(directory, version).await.map(|()| None),
        _ => store.write_attributes(directory, format::encode(entries, unknown).into(), version).await.map(Some),
    }
}
