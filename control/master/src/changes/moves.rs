//! Defers the rename of files and directories in a bucket: the rename is logged and acknowledged at once, and the
//! objects are copied later. The `moves` module of `citius_state` has the rules.
//!
//! Expected cost: renaming a tree needs a listing of the hidden objects that store its attributes. It also needs a
//! listing of each directory whose cached listing is missing or has expired. Later, each object costs a copy and a
//! deferred delete.

use std::sync::Arc;
use std::time::Duration;

use citius_wire::{Failure, FileKey, NamespacePath, Status};

use super::Intents;
use crate::callers::ESCAPE;
use crate::metadata_cache::{Found, FoundFile, Trust};
use crate::namespace::assumptions::Reliance;
use crate::namespace::batch_cache::BatchCache;
use crate::namespace::resolve::{PathEntry, is_valid_name, relative_to_mount};
use crate::namespace::revalidation::is_listed_object_store;
use crate::namespace::store_listing::StoreListing;
use crate::namespace::waits::Turn;
use crate::state::{Action, Change, DeferredChange, Move, MovedObject, Overlay, Source};
use crate::stored_attributes::SeenFile;
use crate::stores::table::Mounted;

/// Limit for the number of paths in a deferred rename, which is acknowledged first and applied to the bucket later. A
/// larger tree is renamed while the client waits, because a synchronous rename takes far fewer requests to the bucket.
const PATHS_MAX: usize = 2048;
/// Limit for the total length of the paths of a deferred rename, which must fit into one command.
const PATH_BYTES_MAX: usize = 512 << 10;
/// Limit for the data of a deferred rename in a bucket without server-side copy, where a worker must download and
/// upload each file.
const SENT_BYTES_MAX: u64 = 256 << 20;

/// How long a directory rename waits for a fresh listing of the hidden objects that store file attributes in the
/// bucket. After this timeout it uses the cached attributes, as a file rename does.
const AFRESH_TIMEOUT: Duration = Duration::from_millis(250);

/// The objects and directories at and below a path.
#[derive(Default)]
struct Tree {
    files: Vec<(NamespacePath, FoundFile)>,
    directories: Vec<NamespacePath>,
}

impl Tree {
    fn paths(&self) -> impl Iterator<Item = &NamespacePath> {
        self.files.iter().map(|(path, _)| path).chain(&self.directories)
    }
}

impl Intents {
    /// Converts a validated rename into a deferred one, which is acknowledged before the bucket is changed. Returns
    /// `None` if the rename must be done in the bucket right away.
    pub(crate) async fn prepare_move(
        &self,
        rename: Change,
        batch_cache: &BatchCache,
    ) -> Result<Option<Change>, Failure> {
        let Change::IntentBegin { mount, action, versions } = rename else { return Ok(None) };
        let Action::Rename { from, to, .. } = &action else { return Ok(None) };
        let from = NamespacePath::parse(from)?;
        let mounted = self.leader.stores.find(mount)?;
        let mut change = Move { mount, action: action.clone(), versions, files: Vec::new(), directories: Vec::new() };
        if !is_listed_object_store(&mounted) || !self.leader.state(|state| state.can_move(&change)) {
            return Ok(None);
        }
        if change.versions.source.is_none() {
            // List the attributes stored in the bucket again. Otherwise the rename would lose any that another cluster
            // has stored since the last listing.
            drop(tokio::time::timeout(AFRESH_TIMEOUT, Box::pin(self.resolver.stored.list_afresh(&from))).await);
            Box::pin(self.resolver.stored.load_tree(&from)).await?;
        }
        let Some(tree) = self.stored_tree(&mounted, &from, change.versions.source.as_deref()).await? else {
            return Ok(None);
        };
        if !self.can_copy(&mounted, &tree, (&from, to))? {
            return Ok(None);
        }
        change.directories = tree.directories.into_iter().map(NamespacePath::into_string).collect();
        for (path, file) in tree.files {
            // Load the attributes that the bucket stores for this file, so that they move with it. Another cluster may
            // have just created the file with restrictive permissions.
            let FoundFile { version, length, modified_ms, .. } = file;
            Box::pin(self.resolver.stored.load_file(SeenFile {
                mount,
                path: path.as_str(),
                version,
                length,
                modified_ms,
            }))
            .await?;
            let source = Source { path: path.into_string(), token: file.token.as_bytes().to_vec() };
            let key = batch_cache.new_file_key()?;
            change.files.push(MovedObject { key, source, length, stored_ms: modified_ms });
        }
        let can_move = self.leader.state(|state| state.can_move(&change));
        Ok(can_move.then(|| Change::Deferred(Box::new(DeferredChange::Move(change)))))
    }

    /// Undoes the deferred rename of a file if copying its object to the new key has failed permanently.
    pub(crate) async fn check_failed_copy(&self, file: FileKey, failure: &Failure) -> Result<(), Failure> {
        let find_source = || self.leader.state(|state| state.source_of(file).cloned());
        let Some(source) = find_source() else { return Ok(()) };
        let from = NamespacePath::parse(&source.path)?;
        // The old path is locked too, because undoing the rename forbids a new file there to overwrite the object.
        let guard = self.resolver.lock_file(file, Some(&from), Turn::InLine).await?;
        if guard.is_none() || find_source().is_none() {
            return Ok(());
        }
        let found = self.resolver.stat_uncached(&self.leader.find_mount(&from)?, &from).await?;
        // The copy is retried if the source is unchanged, unless the store cannot copy it at all, as with an archived
        // object.
        let is_unchanged = found.file().is_some_and(|found| found.token.as_bytes() == source.token);
        if is_unchanged && failure.status != Status::Unsupported {
            return Ok(());
        }
        tracing::warn!(path = source.path, %failure, "a rename is undone, because its source cannot be copied");
        self.leader.propose(None, Change::Deferred(Box::new(DeferredChange::ForgetMoved(file)))).await.map(drop)
    }

    /// Collects the stored files and directories at and below `top`. If `top` is a file, `token` is its version.
    /// Returns `None` if the tree is too large or has keys that are not valid paths.
    async fn stored_tree(
        &self,
        mounted: &Arc<Mounted>,
        top: &NamespacePath,
        token: Option<&[u8]>,
    ) -> Result<Option<Tree>, Failure> {
        let mut tree = Tree::default();
        if token.is_some() {
            let PathEntry::StoredFile(file) =
                self.resolver.resolve_existing_or_written(top, Reliance::Cached).await?.entry
            else {
                return Ok(None);
            };
            let is_same = Some(file.token.as_bytes()) == token;
            tree.files.push((top.clone(), file));
            return Ok(is_same.then_some(tree));
        }
        let mut unlisted = vec![top.clone()];
        while let Some(directory) = unlisted.pop() {
            let Some(entries) = self.stored_entries(mounted, &directory).await? else { return Ok(None) };
            for (path, found) in entries {
                let is_directory = matches!(found, Found::Directory { .. });
                let is_shown = self.leader.state(|state| match state.resolve(&path).map(|found| found.overlay) {
                    Ok(Overlay::None) => true,
                    Ok(Overlay::Implied) => is_directory && !state.is_deferred_directory(&path),
                    _ => false,
                });
                match found {
                    Found::File(file) if is_shown => tree.files.push((path, file)),
                    Found::Directory { .. } if is_shown => unlisted.push(path),
                    _ => {}
                }
            }
            tree.directories.push(directory);
            if tree.files.len() + tree.directories.len() + unlisted.len() > PATHS_MAX {
                return Ok(None);
            }
        }
        Ok(Some(tree))
    }

    async fn stored_entries(
        &self,
        mounted: &Arc<Mounted>,
        directory: &NamespacePath,
    ) -> Result<Option<Vec<(NamespacePath, Found)>>, Failure> {
        let mut listing = StoreListing::new(mounted, directory, "", mounted.interval, Trust::Assumes);
        let mut entries = Vec::new();
        while listing.unnameable == 0 && entries.len() <= PATHS_MAX {
            let page = match listing.next(&self.resolver).await {
                Err(failure) if failure.status == Status::NotFound => break,
                page => page?,
            };
            if page.entries.is_empty() {
                return Ok((listing.unnameable == 0).then_some(entries));
            }
            for (name, found) in page.entries {
                entries.push((directory.join(&name)?, found));
            }
        }
        Ok(None)
    }

    /// Whether the backlog of files to persist has room for this tree, and the bucket accepts all of the tree's new
    /// paths.
    fn can_copy(&self, mounted: &Mounted, tree: &Tree, (from, to): (&NamespacePath, &str)) -> Result<bool, Failure> {
        let store = mounted.store()?;
        let is_valid = |path: &NamespacePath| {
            let moved = NamespacePath::parse(&format!("{to}{}", &path.as_str()[from.as_str().len()..]));
            let moved = moved.ok().filter(|moved| moved.is_under(&mounted.path));
            // Reject escaped names, which stand for keys that are not valid paths. Such a name is valid only in the
            // directory whose listing returned it.
            moved.is_some_and(|moved| {
                !moved.as_str().contains(ESCAPE) && is_valid_name(&**store, relative_to_mount(mounted, &moved))
            }) && !path.as_str().contains(ESCAPE)
        };
        let bytes: u64 = tree.files.iter().map(|(_, file)| file.length).sum();
        let (_, pending_bytes) = self.leader.state(|state| state.backlog().size_of(mounted.id));
        Ok(tree.paths().all(is_valid)
            && tree.paths().map(|path| path.as_str().len()).sum::<usize>() <= PATH_BYTES_MAX
            && (store.capabilities().native_copy || bytes <= SENT_BYTES_MAX)
            && pending_bytes.saturating_add(bytes) <= self.leader.config.backlog_bytes_max / 2)
    }
}
