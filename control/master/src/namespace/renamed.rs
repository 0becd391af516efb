//! Lets renamed files keep their cached blocks and their open readers. In a local-folder under-store, it also keeps
//! readers and writers working when a file's version changes only because of a new name or new attributes.
//!
//! The cache key of a file's blocks and their placement on workers are derived from its path. Instead of moving the
//! blocks, the master gives readers of the new path capabilities with the old key and placement. This mapping is kept
//! only in memory. If it is lost, the file is simply fetched again.
//!
//! Blocks are reused only if the store has confirmed that the new file is a copy. Some stores identify a version only
//! by its time and length. There, a later file at the old path could get the same cache key, and its blocks would be
//! confused with those of the renamed file. Pinned files do not reuse blocks either, because workers find pinned blocks
//! by path.

use citius_understore::MovedFile;
use citius_wire::{
    Failure, FileKey, MountId, NamespacePath, OpenVersion, Opened, Place, RenamedFile, Status, Work, is_at_or_below,
};
use parking_lot::{Mutex, RwLock};

use super::Reader;
use super::resolve::not_found;
use crate::callers::Links;
use crate::state::{Intent, State, WriteOutcome, WrittenFile};
use crate::stores::table::Mounted;
use crate::view::{BoundedLru, Found, FoundFile};

/// The maximum number of renamed files that keep their cached blocks. The table takes about 25 MB at the limit.
const BLOCKS_MAX: usize = 256 << 10;
/// Limit for the renames that are remembered so that open readers can follow them.
const SUCCESSORS_MAX: usize = 128 << 10;
/// Limit for the consecutive renames of one file that a single lookup follows.
const STEPS_MAX: usize = 256;
/// The maximum number of rename destinations that are remembered for one file version. It has several if identical
/// files were written to one path, and each was renamed in turn.
const BRANCHES_MAX: usize = 8;

/// A version and its path.
type Location = (FileKey, NamespacePath);

#[derive(Default)]
pub(super) struct RenamedFiles {
    /// The file versions whose blocks are cached under a different key or placement than the one derived from their
    /// current path.
    blocks: RwLock<BoundedLru<FileKey, Blocks, BLOCKS_MAX>>,
    /// The new locations of each renamed file version, oldest first. An empty list means that open readers must not
    /// follow the rename.
    successors: Mutex<BoundedLru<FileKey, Vec<Location>, SUCCESSORS_MAX>>,
    /// For local-folder under-stores: maps a file version to the latest version that was opened at the same path and
    /// has the same content.
    same_content: Mutex<BoundedLru<FileKey, FileKey, SUCCESSORS_MAX>>,
}

/// The moment at which a rename began. The cached metadata of the objects that it copies counts as fetched at this
/// moment.
#[derive(Clone, Copy)]
pub(crate) struct RenameStart {
    pub(crate) at_ms: u64,
    /// The number of change notifications that the mount had received from its bucket when the rename began.
    pub(crate) events: u64,
}

/// The cache key of a file's blocks, and the placement value that determines which workers hold them.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Blocks {
    pub(super) key: FileKey,
    pub(super) place: Place,
}

impl Blocks {
    fn by_path(mount: MountId, store_path: &str, version: FileKey) -> Self {
        Self { key: version, place: Place::of_path(mount, store_path) }
    }
}

impl RenamedFiles {
    fn add_successor(&self, mounted: &Mounted, old: FileKey, (new, store_path): (FileKey, &str)) {
        let (mut successors, Ok(path)) = (self.successors.lock(), mounted.namespace_path(store_path)) else { return };
        // A file that is renamed back to an earlier path may get its old version id again, so remove any redirect for
        // that id.
        successors.pop(&new);
        let Some(branches) = successors.get_mut(&old) else { return drop(successors.put(old, vec![(new, path)])) };
        // Another file with the same version id was renamed from this path before. In an object store, equal ids prove
        // equal content, so a reader may follow either rename. In other stores it could end up in the wrong file, so
        // conflicting destinations are forgotten.
        if mounted.open().is_some_and(|store| store.key_prefix().is_some()) {
            branches.retain(|(key, _)| *key != new);
            branches.push((new, path));
            branches.drain(..branches.len().saturating_sub(BRANCHES_MAX));
        } else {
            branches.retain(|(key, _)| *key == new);
        }
    }

    /// Returns the locations to which a file version may have been renamed, newest first, or `None` if no rename is
    /// known.
    fn last_successors(&self, version: FileKey) -> Option<Vec<Location>> {
        let successors = self.successors.lock();
        let mut open = Vec::from_iter(successors.peek(&version)?);
        let mut last = Vec::new();
        for _ in 0..STEPS_MAX {
            let Some(location) = open.pop() else { break };
            match successors.peek(&location.0) {
                Some(branches) => open.extend(branches),
                None => last.push(location.clone()),
            }
        }
        Some(last)
    }
}

impl Reader {
    /// Returns the cache key and placement under which workers keep the blocks of a persisted file version.
    pub(super) fn blocks_of(&self, mount: MountId, store_path: &str, version: FileKey) -> Blocks {
        let blocks = &self.renamed.blocks;
        let by_path = Blocks::by_path(mount, store_path, version);
        let Some(kept) = blocks.read().peek(&version).copied() else { return by_path };
        if !self.is_pinned(mount, store_path) {
            return kept;
        }
        // Drop the blocks cached under the old path's key. The file is pinned, so it is loaded again under its new path
        // and nothing would use them.
        if blocks.write().pop(&version).is_some() && kept.key != version {
            let is_guarded = self.leader.state(|state| state.entries().may_be_guarded(mount, store_path));
            self.leader
                .registry
                .assign(&self.leader.current_ring(), &Work::Drop { file: kept.key.of_blocks(is_guarded) });
        }
        by_path
    }

    fn is_pinned(&self, mount: MountId, store_path: &str) -> bool {
        self.leader.state(|state| state.entries().is_pinned(mount, store_path))
    }

    fn announce_rename(&self, file: FileKey, later_key: Option<FileKey>, mount: MountId, store_path: &str) {
        if !self.is_pinned(mount, store_path) {
            let at_ms = self.leader.now_ms();
            self.leader.registry.announce(RenamedFile { file, mount, path: store_path.to_owned(), at_ms, later_key });
        }
    }

    /// Records the files that an object store has renamed by copying, so that they keep their cached blocks and open
    /// readers. This also caches their new metadata, so call it after the metadata cache has dropped their paths.
    pub(crate) fn note_copied_files(
        &self,
        mounted: &Mounted,
        intent: &Intent,
        files: &[MovedFile],
        began: RenameStart,
    ) {
        let mount = mounted.id;
        let renamed = &self.renamed;
        for MovedFile { suffix, source, copy, .. } in files {
            let [from, to] = [&intent.store_path, &intent.store_path_to].map(|top| format!("{top}{suffix}"));
            let old = FileKey::of_version(mount, &from, source.as_bytes());
            let new = FileKey::of_version(mount, &to, copy.token.as_bytes());
            let blocks = self.blocks_of(mount, &from, old);
            renamed.blocks.write().demote(&old);
            renamed.blocks.write().put(new, blocks);
            renamed.add_successor(mounted, old, (new, &to));
            // Cache the metadata of the copied object, unless it is empty (it may be a directory marker), or the bucket
            // has sent a change notification since the rename began.
            let events = mounted.events.lock();
            if copy.len > 0 && events.count == began.events {
                self.resolver.view.cache.changed(mount, &to, Some(Found::of_stat(mount, &to, copy, None)), began.at_ms);
            }
            drop(events);
            let is_guarded =
                self.leader.state(|state| [&from, &to].iter().any(|at| state.entries().may_be_guarded(mount, at)));
            self.announce_rename(blocks.key, Some(new), mount, &to);
            if is_guarded {
                self.announce_rename(blocks.key.of_blocks(true), Some(new.of_blocks(true)), mount, &to);
            }
        }
    }

    /// Records the new paths of the renamed files whose metadata was cached. An open reader can continue at the new
    /// path if the under-store still reports the same version token (such as an ETag) for the file.
    pub(crate) fn note_renamed_files(&self, mounted: &Mounted, intent: &Intent, known: &[(String, FoundFile)]) {
        for (from, file) in known.iter().filter(|(path, _)| is_at_or_below(path, &intent.store_path)) {
            let to = format!("{}{}", intent.store_path_to, &from[intent.store_path.len()..]);
            let new = FileKey::of_version(mounted.id, &to, file.token.as_bytes());
            self.renamed.add_successor(mounted, file.version, (new, &to));
        }
    }

    /// Called when a file is opened. Finds its earlier versions with the same content, and maps each to the current
    /// version. A client that still has such a version open can then continue with the current one.
    pub(super) fn note_earlier_versions(&self, mounted: &Mounted, store_path: &str, file: &FoundFile) {
        let versions = mounted.open().map(|store| store.versions_like(&file.token)).unwrap_or_default();
        if versions.is_empty() {
            return;
        }
        let mut same_content = self.renamed.same_content.lock();
        for earlier in versions.iter().take_while(|token| **token != file.token) {
            same_content.put(FileKey::of_version(mounted.id, store_path, earlier.as_bytes()), file.version);
        }
        // Versions are derived from file times, so within one clock tick a file can get an earlier version again. The
        // current version may therefore still be mapped to another one. Remove that mapping.
        same_content.pop(&file.version);
    }

    /// Records the version that a written file got in its under-store. The version becomes the cache key of its blocks,
    /// but their placement on workers still follows the path at which the file was created.
    pub(crate) fn note_published_file(&self, file: WrittenFile, store_path: &str, version: FileKey) {
        let renamed = &self.renamed;
        let blocks = Blocks { key: version, place: file.place };
        if file.write_type.is_persisted_at_close() || blocks == Blocks::by_path(file.mount, store_path, version) {
            renamed.blocks.write().pop(&version);
        } else if let Some(mounted) = self.leader.stores.get(file.mount) {
            renamed.blocks.write().put(version, blocks);
            renamed.add_successor(&mounted, file.key, (version, store_path));
            // Announce the new path twice: with the cache key that the file had while it was written, and with that of
            // the persisted version. A worker may have the blocks under either key.
            let is_guarded = self.leader.state(|state| {
                let Some(source) = state.files().by_key(file.key) else { return false };
                let (source, entries) = (state.tree().path_of(source), state.entries());
                entries.is_bucket(file.mount)
                    && state
                        .tree()
                        .resolve(&source)
                        .is_ok_and(|found| entries.may_be_guarded(file.mount, found.store_path))
            });
            [file.key, version.of_blocks(is_guarded)]
                .into_iter()
                .for_each(|key| self.announce_rename(key, None, file.mount, store_path));
        }
    }

    /// Reopens a file version that a client is reading, after the file was renamed or got a new version id with the
    /// same content. See [`citius_wire::Operation::OpenMoved`].
    pub(crate) async fn open_moved(&self, open: &OpenVersion, links: Links) -> Result<Opened, Failure> {
        let renamed = &self.renamed;
        let opened_at = NamespacePath::parse(&open.path)?;
        let in_log = |state: &State| {
            let file = state.files().by_key(open.version)?;
            Some(vec![(file.key, state.tree().path_of(file))])
        };
        let locate = || {
            self.leader
                .state(in_log)
                .or_else(|| renamed.last_successors(open.version))
                .or_else(|| renamed.last_successors(self.latest_key(open.version)?))
                .unwrap_or_else(|| vec![(open.version, opened_at.clone())])
        };
        for _ in 0..STEPS_MAX {
            let locations = locate();
            let now_ms = self.leader.now_ms();
            for (version, path) in &locations {
                let resolved = self.resolver.resolve_for(None, path, now_ms).await?;
                // Waits for any rename that has begun since the path was resolved.
                self.resolver.wait_for_locks(path, self.resolver.locks.wait_until_readable(path.as_str())).await?;
                let Ok(checked) = self.checked_info(&resolved, path, links) else { continue };
                let Ok(opened) = self.grant_read(&resolved, path, checked, now_ms) else { continue };
                let has_moved = *path != opened_at
                    || *version != open.version
                    || opened.place != open.place
                    || renamed.blocks.read().contains(version);
                let is_renewed =
                    || self.latest_key(*version) == Some(opened.info.version) && resolved.mounted.folder().is_some();
                if (has_moved && opened.info.version == *version || is_renewed()) && locations == locate() {
                    return Ok(opened);
                }
            }
            if locations == locate() {
                return Err(not_found(&opened_at));
            }
        }
        Err(Failure::new(Status::Busy, format!("{opened_at} is renamed again and again")))
    }

    /// Returns the current id (file key) of a file's content. The id can change when the file is recomputed or
    /// persisted, or its attributes are set.
    pub(crate) fn latest_key(&self, file: FileKey) -> Option<FileKey> {
        let next = |key: &FileKey| match self.leader.state(|state| state.write_outcomes().get(*key))? {
            WriteOutcome::Persisted(next, _) | WriteOutcome::Recomputed(next) => Some(next),
            WriteOutcome::Aborted(_) => None,
        };
        let written = std::iter::successors(next(&file), next).last();
        self.renamed.same_content.lock().peek(&written.unwrap_or(file)).copied().or(written)
    }
}
