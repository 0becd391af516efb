//! Renames and deletions of files and directories.
//!
//! Most object stores have no rename. A file is copied on the condition that its version has not changed, the copy is
//! checked, and only the copied version is deleted. A directory rename copies all objects before it deletes any, so a
//! failure leaves the source complete, and the call can be repeated. Finished copies are remembered and not made again.
//!
//! Expected cost, apart from the caller's stats: renaming a file takes one copy and one delete. Deleting a file takes
//! one request, and deleting an empty directory also takes a listing. Renaming a directory takes one copy per object,
//! plus one listing and one bulk delete per 1,000 objects. `markers.rs`, `conditional_copy.rs` and the store protocols
//! may send further requests.

use std::{
    collections::{BTreeSet, HashMap},
    time::Duration,
};

use futures::{
    FutureExt, StreamExt,
    future::{OptionFuture, join, join3},
    stream::FuturesUnordered,
};

use super::{
    Inner,
    list::KEYS_MAX,
    markers::{is_folder_marker, parent_to_keep},
    protocol::{DirectoryMarker, Key, ListStart, Object},
    to_stat, token_of, version_text,
};
use citius_understore::{
    Condition, Depth, Error, MovedFile, Result, SUCCESS_MARKER, Seen, Stat, StorePath, VersionToken,
};

/// The maximum number of files of a renamed directory that are reported to the caller.
const MOVED_FILES_MAX: usize = 100_000;
/// The maximum number of concurrent bulk deletes. Amazon counts each deleted key against its request rate limit.
const BULK_DELETES_IN_FLIGHT_MAX: usize = 8;
/// The maximum clock skew that is assumed between the servers of a store.
const CLOCK_DIFFERENCE_MS_MAX: i64 = 60_000;
/// The maximum number of keys that a recursive delete buffers (about 200 MB). At this limit it deletes them, and then
/// resumes its listing.
const LISTED_KEYS_MAX: usize = 1_000_000;
/// How many times a listing is repeated while it still shows deleted keys.
const DELETE_IDLE_ROUNDS_MAX: usize = 10;
const DELETE_IDLE_INTERVAL: Duration = Duration::from_millis(100);

/// The progress that earlier attempts of a directory rename have made. The default stands for a new rename.
#[derive(Default)]
pub(super) struct MoveBegun {
    /// The objects that earlier attempts have copied. Maps each target key to the version of its source object.
    pub(super) copied: HashMap<String, String>,
    /// When the rename began, in milliseconds since 1970 by the clock of the store; `None` if it begins now.
    pub(super) at_ms: Option<u64>,
}

impl MoveBegun {
    /// Refines the rename's estimated start time. The rename itself wrote `object`, so it cannot have begun later than
    /// that object's mtime.
    pub(super) fn record_write(&mut self, object: &Object) {
        if let Ok(mtime_ms @ 1..) = u64::try_from(object.mtime_ms) {
            self.at_ms = self.at_ms.map(|at_ms| at_ms.min(mtime_ms));
        }
    }

    /// Whether an object was written after the rename began, and so must not be moved.
    pub(super) fn is_later(&self, object: &Object) -> bool {
        self.at_ms.is_some_and(|at_ms| is_newer(object, i64::try_from(at_ms).unwrap_or(i64::MAX)))
    }
}

/// Whether an object was certainly written after `than_ms`, by the store's clock.
pub(super) fn is_newer(object: &Object, than_ms: i64) -> bool {
    object.mtime_ms > than_ms.saturating_add(CLOCK_DIFFERENCE_MS_MAX)
}

/// Whether a delete gives the parent directory a marker first.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Parent {
    Stays,
    MayVanish,
}

/// The contents of a directory that is about to be deleted.
enum Contents {
    /// It is empty, but for these keys of hidden markers, with their versions.
    OnlyHidden(Vec<(String, String)>),
    /// The first page of its keys, and the token of the next.
    FirstPage(Vec<Key>, Option<String>),
}

/// One object that a directory rename moves, with its new key.
struct MovedKey {
    key: String,
    object: Object,
    target: String,
}

impl Inner {
    /// Copies one object, only if it still has this version, and checks the copy.
    async fn copy(&self, from_key: &str, object: &Object, to_key: &str, condition: &Condition) -> Result<Object> {
        let copy = match Box::pin(self.copy_if(from_key, object, to_key, condition)).await {
            Err(error @ (Error::Conflict { .. } | Error::WrongCopy { .. })) => {
                return self.confirm_copy(from_key, object, to_key, error).await;
            }
            copied => copied?,
        };
        if copy.len != object.len {
            return Err(Error::WrongLength { path: to_key.to_owned(), expected: object.len, got: copy.len });
        }
        self.copies.add(to_key, &object.version, &copy.version);
        Ok(copy)
    }

    /// Describes a file's versions before and after a rename, for the caller of the rename. Returns `None` if a version
    /// is invalid, or if an eventually consistent store may have reported an older object instead of the copy.
    fn moved_file(&self, suffix: &str, source: &Object, copy: &Object) -> Option<MovedFile> {
        let source_mtime_ms = source.mtime_ms;
        let source = token_of(suffix, &source.version).ok()?;
        let copy = to_stat(suffix, copy).ok()?;
        (self.protocol.rules().is_consistent || source == copy.token).then(|| MovedFile {
            suffix: suffix.to_owned(),
            source,
            source_mtime_ms,
            copy,
        })
    }

    pub(super) async fn delete_file(&self, path: &StorePath, token: &VersionToken, parent: Parent) -> Result<()> {
        let version = version_text(token).ok_or_else(|| Error::VersionChanged { path: path.to_string() })?;
        if parent == Parent::Stays {
            self.keep_parent(path, None).await?;
        }
        let key = self.object_key(path)?;
        match self.protocol.check_key(&key) {
            Ok(()) => self.protocol.delete_seen(&key, version).await?,
            // The key cannot be used in a URL, so use a bulk deletion, which has its keys in the request body.
            Err(_) => self.protocol.delete_all_seen(&[(key.clone(), version.to_owned())]).await?,
        }
        self.restore_marker(&key).await
    }

    pub(super) async fn delete_dir(&self, path: &StorePath, depth: Depth, parent: Parent) -> Result<()> {
        let dir_key = self.dir_key(path)?;
        let parent = parent_to_keep(path, None).filter(|_| parent == Parent::Stays);
        let (beside, contents) = self.ensure_marker(parent.as_ref(), Box::pin(self.survey(path, depth))).await?;
        self.markers.forget(path);
        self.delete_markers_beside(beside).await?;
        match contents {
            Contents::FirstPage(keys, more) => self.delete_tree(&dir_key, keys, more).await,
            Contents::OnlyHidden(objects) => {
                self.delete_listed(&dir_key, ListedTree { objects, markers: Vec::new() }).await?;
                self.protocol.delete(&dir_key, None).await
            }
        }
    }

    /// Checks that a directory can be deleted. Returns the markers beside it, and what is in it.
    async fn survey(&self, dir: &StorePath, depth: Depth) -> Result<(Vec<(String, String)>, Contents)> {
        if depth == Depth::Empty && self.is_only_marker(dir).await? {
            return Ok((Vec::new(), Contents::OnlyHidden(Vec::new())));
        }
        let dir_key = self.dir_key(dir)?;
        let contents = async {
            if depth == Depth::Empty {
                let hidden = self.list_empty(&dir_key).await?;
                return hidden.map(Contents::OnlyHidden).ok_or_else(|| Error::NotEmpty { path: dir.to_string() });
            }
            let (keys, more) = self.keys(&dir_key, false, KEYS_MAX, &ListStart::First).await?;
            Ok(Contents::FirstPage(keys, more))
        };
        let (stat, contents, beside) =
            join3(self.stat_by_listing(dir), contents, self.find_markers_beside(&dir_key)).await;
        if stat?.is_file() {
            return Err(Error::NotADirectory { path: dir.to_string() });
        }
        Ok((beside?, contents?))
    }

    /// Returns `None` if a directory is not empty. Otherwise returns the keys and versions of the hidden `_$folder$`
    /// markers in it.
    async fn list_empty(&self, dir_key: &str) -> Result<Option<Vec<(String, String)>>> {
        let is_entry = |key: &str| key.strip_prefix(dir_key).is_some_and(|name| !name.contains('/'));
        let mut hidden = Vec::new();
        let mut next = Some(ListStart::First);
        while let Some(from) = next {
            // Avoid a delimiter where possible: with one, SeaweedFS keeps listing deleted directories for a while. It
            // is needed if the store can have empty directories without markers, because only a delimited listing shows
            // them.
            let is_delimited = self.protocol.has_empty_folders();
            let (keys, more) = self.keys(dir_key, is_delimited, KEYS_MAX, &from).await?;
            for Key { name, object } in keys {
                match (name, object) {
                    (Ok(key), Some(object)) if key == dir_key && object.len == 0 => {}
                    (Ok(key), Some(object)) if is_folder_marker(&key, &object) && is_entry(&key) => {
                        hidden.push((key, object.version))
                    }
                    _ => return Ok(None),
                }
            }
            next = more.map(ListStart::Token);
        }
        Ok(Some(hidden))
    }

    /// See [`citius_understore::UnderStore::rename_seen`].
    pub(super) async fn rename_seen(
        &self,
        from: &StorePath,
        to: &StorePath,
        seen: &Seen,
        condition: &Condition,
    ) -> Result<Vec<MovedFile>> {
        let Some(token) = &seen.source else {
            return self.move_dir(from, to, &Condition::MustNotExist, &MoveBegun::default()).await;
        };
        let source = self.seen_object(from, token).await?;
        let (copy, is_moved) = match self.copy_or_move_file(from, &source, to, seen.target.clone()).await {
            // Another program has changed the source or the target since the caller's stat, so start over. Do not start
            // over after `Conflict`: there our copy may have succeeded, and then been overwritten by the other program.
            Err(Error::VersionChanged { .. } | Error::AlreadyExists { .. }) => {
                return self.rename_file(from, to, condition).await.map(|_| Vec::new());
            }
            copy => copy?,
        };
        if !is_moved {
            self.delete_source(from, &source, to).await?;
        }
        Ok(self.moved_file("", &source, &copy).into_iter().collect())
    }

    /// Copies a file to a target that must be missing or have the version `replaced`. The copy is always conditional,
    /// so that a delayed request cannot overwrite a newer file. Also returns whether the store has moved the file.
    async fn copy_or_move_file(
        &self,
        from: &StorePath,
        source: &Object,
        to: &StorePath,
        replaced: Option<VersionToken>,
    ) -> Result<(Object, bool)> {
        let from_key = self.object_key(from)?;
        let to_key = self.object_key(to)?;
        self.keep_parent(from, Some(to)).await?;
        let condition = replaced.map_or(Condition::MustNotExist, Condition::Replaces);
        if self.protocol.rename(&from_key, source, &to_key, &condition).await? {
            return Ok((source.clone(), true));
        }
        Ok((self.copy(&from_key, source, &to_key, &condition).await?, false))
    }

    /// Deletes one version of a key. Returns `false` if the key has a newer one, whose writer counts as having written after
    /// the caller's rename or deletion.
    pub(super) async fn delete_unless_replaced(&self, key: &str, version: &str) -> Result<bool> {
        false_on_conflict(self.protocol.delete(key, Some(version)).await.map(|()| true))
    }

    async fn delete_source(&self, from: &StorePath, source: &Object, to: &StorePath) -> Result<()> {
        let from_key = self.object_key(from)?;
        self.delete_unless_replaced(&from_key, &source.version).await?;
        self.copies.forget(&self.object_key(to)?);
        self.restore_marker(&from_key).await
    }

    pub(super) async fn rename_file(&self, from: &StorePath, to: &StorePath, condition: &Condition) -> Result<Stat> {
        let source = self.head(from).await?.object;
        let target = match (condition, self.stat(to).await) {
            (_, Ok(stat)) if !stat.is_file() => return Err(Error::IsADirectory { path: to.to_string() }),
            (Condition::MustNotExist, Ok(_)) => return Err(Error::AlreadyExists { path: to.to_string() }),
            (Condition::Replaces(token), Ok(stat)) if stat.token != *token => {
                return Err(Error::Conflict { path: to.to_string(), reason: "it is another version".into() });
            }
            (Condition::Replaces(_), Err(Error::NotFound { .. })) => {
                return Err(Error::Conflict { path: to.to_string(), reason: "it is gone".into() });
            }
            (_, Ok(stat)) => Some(stat),
            (_, Err(Error::NotFound { .. })) => None,
            (_, Err(other)) => return Err(other),
        };
        let to_key = self.object_key(to)?;
        let is_copy = |stat: &Stat| {
            version_text(&stat.token).is_some_and(|version| self.copies.has(&to_key, &source.version, version))
        };
        let moved = match target {
            Some(copied) if is_copy(&copied) => copied,
            seen => match self.copy_or_move_file(from, &source, to, seen.map(|stat| stat.token)).await? {
                (moved, true) => return to_stat(to.as_str(), &moved),
                (copy, false) => to_stat(to.as_str(), &copy)?,
            },
        };
        self.delete_source(from, &source, to).await?;
        Ok(moved)
    }

    pub(super) async fn rename_dir(&self, from: &StorePath, to: &StorePath, condition: &Condition) -> Result<Stat> {
        if *condition != Condition::Any {
            match self.stat(to).await {
                Ok(_) => return Err(Error::AlreadyExists { path: to.to_string() }),
                Err(Error::NotFound { .. }) => {}
                Err(other) => return Err(other),
            }
        }
        let of_copies = if *condition == Condition::Any { Condition::Any } else { Condition::MustNotExist };
        self.move_dir(from, to, &of_copies, &MoveBegun::default()).await.map(|_| Stat::dir(0))
    }

    /// Renames a directory: copies its objects, then deletes the copied versions. A failure before the last copy leaves
    /// the source complete. A resumed rename leaves behind the objects that were written after it began.
    ///
    /// `condition` applies to the target of each copy. With `MustNotExist`, the rename fails if another program has put
    /// different content under a target key.
    pub(super) async fn move_dir(
        &self,
        from: &StorePath,
        to: &StorePath,
        condition: &Condition,
        begun: &MoveBegun,
    ) -> Result<Vec<MovedFile>> {
        let from_key = self.dir_key(from)?;
        let to_key = self.dir_key(to)?;
        if to_key.starts_with(&from_key) {
            // The source directory is shadowed by a file of the same name, and the target path leads through that file.
            return Err(Error::NotADirectory { path: to.to_string() });
        }
        let mut next = ListStart::First;
        let mut deletions = Vec::new();
        let mut moved = Vec::new();
        // `_SUCCESS` files are copied last, because readers take them as the sign that the directory is complete.
        let mut copied_last = Vec::new();
        let mut beside = Vec::new();
        let mut is_emptied = true;
        loop {
            let (mut keys, more) = self.keys(&from_key, false, KEYS_MAX, &next).await?;
            if let ListStart::First = next {
                keys.extend(self.empty_folders(&from_key).await?);
            }
            let listed = keys.len();
            keys.retain(|found| !found.object.as_ref().is_some_and(|object| begun.is_later(object)));
            is_emptied &= keys.len() == listed;
            let found = self.plan_moves(keys, &from_key, &to_key).await?;
            if let ListStart::First = next {
                if listed == 0 && self.stat(from).await?.is_file() {
                    return Err(Error::NotFound { path: from.to_string() });
                }
                self.check_movable(&from_key, &to_key, more.clone()).await?;
                self.keep_parent(from, Some(to)).await?;
                self.markers.forget(from);
                if self.protocol.rules().directory_marker == DirectoryMarker::WithoutSlash {
                    // The listing does not include the directory's own marker, so create the target's marker
                    // explicitly. This also makes renames of empty directories work.
                    self.put_marker(&to_key, to).await?;
                }
            }
            // Only empty objects are markers, because other programs also store content under keys that end in a slash.
            let is_marker = |moved: &MovedKey| moved.key.ends_with('/') && moved.object.len == 0;
            let (markers, objects): (Vec<_>, Vec<_>) = found.into_iter().partition(is_marker);
            self.put_markers(&markers).await?;
            deletions.extend(markers.into_iter().map(|moved| (moved.key, None)));
            deletions.extend(objects.iter().map(|moved| (moved.key.clone(), Some(moved.object.version.clone()))));
            let mut left = objects;
            left.retain(|moved| begun.copied.get(&moved.target) != Some(&moved.object.version));
            copied_last.extend(left.extract_if(.., |moved| moved.key.rsplit('/').next() == Some(SUCCESS_MARKER)));
            let find_beside = OptionFuture::from(more.is_none().then(|| self.find_markers_beside(&from_key)));
            let (copies, found) = join(self.copy_all(&from_key, &left, condition), find_beside).await;
            moved.extend(copies?);
            beside.extend(found.transpose()?.into_iter().flatten());
            moved.truncate(MOVED_FILES_MAX);
            match more {
                Some(token) => next = ListStart::Token(token),
                None => break,
            }
        }
        moved.extend(self.copy_all(&from_key, &copied_last, condition).await?);
        self.delete_markers_beside(beside).await?;
        deletions.extend(self.unmarked_prefixes(&from_key, deletions.iter().map(|(key, _)| key)));
        is_emptied &= self.delete_copied(deletions).await?;
        if is_emptied {
            keep_if_in_use(self.delete_marker_without_slash(&from_key).await)?;
        }
        self.copies.forget(&to_key);
        Ok(moved)
    }

    async fn copy_all(&self, dir_key: &str, objects: &[MovedKey], condition: &Condition) -> Result<Vec<MovedFile>> {
        if let Some(first) = objects.first() {
            // Find out once, before the copies start, which preconditions the store enforces. Otherwise, if that probe
            // fails, every copy would repeat it.
            self.copy_method(&first.object, condition).await?;
        }
        let copies = objects.iter().map(|moved| async move {
            Ok(self.moved_file(
                &moved.key[dir_key.len() - 1..],
                &moved.object,
                &self.copy_into_dir(moved, condition).await?,
            ))
        });
        Ok(run_all(|| self.traffic.concurrency_limit(), copies.collect::<Vec<_>>())
            .await?
            .into_iter()
            .flatten()
            .collect())
    }

    /// Copies one object of a directory. An object at the target with the same content counts as the copy.
    async fn copy_into_dir(&self, moved: &MovedKey, condition: &Condition) -> Result<Object> {
        match self.copy(&moved.key, &moved.object, &moved.target, condition).await {
            Err(error @ Error::AlreadyExists { .. }) => {
                self.confirm_copy(&moved.key, &moved.object, &moved.target, error).await
            }
            copied => copied,
        }
    }

    /// Checks that a directory's remaining keys can be moved, before anything is copied. The caller has checked the
    /// first page of the listing, and `next` is the token of the second.
    async fn check_movable(&self, from_key: &str, to_key: &str, mut next: Option<String>) -> Result<()> {
        while let Some(token) = next {
            let (keys, more) = self.keys(from_key, false, KEYS_MAX, &ListStart::Token(token)).await?;
            self.plan_moves(keys, from_key, to_key).await?;
            next = more;
        }
        Ok(())
    }

    /// Computes the target key for each object of a renamed directory. Fails if a target key is invalid in this store.
    async fn plan_moves(&self, keys: Vec<Key>, from_key: &str, to_key: &str) -> Result<Vec<MovedKey>> {
        let targets = keys.into_iter().map(|found| self.plan_move(found, from_key, to_key));
        let moving = targets.collect::<Result<Vec<_>>>()?;
        for moved in &moving {
            self.protocol.check_copy(&moved.key, &moved.target).await?;
        }
        Ok(moving)
    }

    fn plan_move(&self, found: Key, from_key: &str, to_key: &str) -> Result<MovedKey> {
        let key = found.name.map_err(|name| Error::InvalidName {
            path: name,
            reason: "its key is not UTF-8, so it cannot be renamed here; use the store's own tools".into(),
        })?;
        let object = found
            .object
            .ok_or_else(|| Error::store(&key, "the store returned a common prefix in a listing without a delimiter"))?;
        let rest = key
            .strip_prefix(from_key)
            .ok_or_else(|| Error::store(&key, "the store listed a key outside the requested prefix"))?;
        self.protocol.check_key(&key)?;
        let target = format!("{to_key}{rest}");
        self.protocol.rules().check_storable(&target, &target)?;
        Ok(MovedKey { key, object, target })
    }

    /// Creates directory markers, parents first. A store backed by real directories creates a missing parent
    /// implicitly, without a marker. If that races with the parent's own request, the parent may stay unmarked.
    async fn put_markers(&self, markers: &[MovedKey]) -> Result<()> {
        let depth = |marker: &&str| marker.matches('/').count();
        let mut markers: Vec<&str> = markers.iter().map(|marker| marker.target.as_str()).collect();
        markers.sort_by_key(depth);
        for level in markers.chunk_by(|a, b| depth(a) == depth(b)) {
            let puts: Vec<_> = level.iter().map(|marker| self.protocol.put_marker(marker)).collect();
            run_all(|| self.traffic.concurrency_limit(), puts).await?;
        }
        Ok(())
    }

    /// Deletes the source objects of a directory rename, each only if it still has the version that was copied.
    /// Directory markers have no version in `keys`, and are deleted last, unconditionally. Returns whether all
    /// objects are gone.
    async fn delete_copied(&self, keys: Vec<(String, Option<String>)>) -> Result<bool> {
        let (markers, objects): (Vec<_>, Vec<_>) = keys.into_iter().partition(|(key, _)| key.ends_with('/'));
        let objects: Vec<_> = objects.into_iter().filter_map(|(key, version)| Some((key, version?))).collect();
        let mut single = Vec::new();
        for batch in objects.chunks(self.protocol.rules().delete_keys_max.max(1)) {
            let is_bulk = batch.len() > 1 && batch.iter().all(|(key, _)| key.chars().all(is_valid_in_xml));
            if !is_bulk || !false_on_conflict(self.protocol.try_delete_all(batch).await)? {
                single.extend_from_slice(batch);
            }
        }
        let deletes =
            single.into_iter().map(|(key, version)| async move { self.delete_unless_replaced(&key, &version).await });
        let deleted = run_all(|| self.traffic.concurrency_limit(), deletes).await?;
        self.delete_markers(markers).await?;
        Ok(!deleted.contains(&false))
    }

    /// Returns the keys of the markers that the directories of `keys` lack, from `dir_key` down, if the store would go on
    /// listing those directories after `keys` are deleted.
    fn unmarked_prefixes<'a>(
        &self,
        dir_key: &str,
        keys: impl Iterator<Item = &'a String>,
    ) -> Vec<(String, Option<String>)> {
        if !self.protocol.keeps_emptied_prefixes() {
            return Vec::new();
        }
        let keys: BTreeSet<_> = keys.map(String::as_str).collect();
        let prefixes = keys.iter().flat_map(|key| key.match_indices('/').map(|(slash, _)| &key[..=slash]));
        let prefixes: BTreeSet<_> = prefixes.filter(|prefix| prefix.len() >= dir_key.len()).collect();
        let unmarked = prefixes.difference(&keys).filter(|prefix| self.protocol.check_key(prefix).is_ok());
        unmarked.map(|prefix| ((*prefix).to_owned(), None)).collect()
    }

    /// Deletes keys that end in a slash, deepest first, because a store with real directories keeps a directory that
    /// has entries.
    async fn delete_markers(&self, mut markers: Vec<(String, Option<String>)>) -> Result<()> {
        let depth = |(marker, _): &(String, Option<String>)| marker.matches('/').count();
        markers.sort_by_key(depth);
        let levels: Vec<_> = markers.chunk_by(|a, b| depth(a) == depth(b)).rev().collect();
        for level in levels {
            let deletes = level.iter().map(|(marker, version)| self.protocol.delete(marker, version.as_deref()));
            let deletes: Vec<_> = deletes.map(|delete| delete.map(keep_if_in_use)).collect();
            run_all(|| self.traffic.concurrency_limit(), deletes).await?;
        }
        Ok(())
    }

    /// Deletes a directory recursively. Keys are listed once, and deleted in batches of about `LISTED_KEYS_MAX`. An
    /// object that is written after the listing has passed its key stays, and the call then fails with `NotEmpty`. A
    /// failed call can simply be repeated.
    async fn delete_tree(&self, dir_key: &str, first_page: Vec<Key>, more: Option<String>) -> Result<()> {
        let mut listed = ListedTree::default();
        listed.add(self.empty_folders(dir_key).await?)?;
        listed.add(first_page)?;
        let mut next = more.map(ListStart::Token);
        while let Some(from) = next {
            if listed.objects.len() + listed.markers.len() >= LISTED_KEYS_MAX {
                self.delete_listed(dir_key, std::mem::take(&mut listed)).await?;
            }
            let (keys, more) = self.keys(dir_key, false, KEYS_MAX, &from).await?;
            listed.add(keys)?;
            next = more.map(ListStart::Token);
        }
        self.delete_listed(dir_key, listed).await?;
        self.delete_emptied_tree(dir_key).await
    }

    async fn delete_listed(&self, dir_key: &str, ListedTree { objects, mut markers }: ListedTree) -> Result<()> {
        let keys = objects.iter().map(|(key, _)| key).chain(markers.iter().map(|(key, _)| key));
        markers.extend(self.unmarked_prefixes(dir_key, keys));
        let keys_max = self.protocol.rules().delete_keys_max;
        // Keys with characters that XML cannot hold are deleted one by one instead of in bulk.
        let (batched, single): (Vec<_>, Vec<_>) =
            objects.into_iter().partition(|(key, _)| keys_max > 1 && key.chars().all(is_valid_in_xml));
        let in_urls = single.iter().map(|(key, _)| key).chain(markers.iter().map(|(key, _)| key));
        in_urls.map(String::as_str).try_for_each(|key| self.protocol.check_key(key))?;
        let batches: Vec<_> =
            batched.chunks(keys_max.max(1)).map(|batch| self.protocol.delete_all_seen(batch)).collect();
        run_all(|| BULK_DELETES_IN_FLIGHT_MAX, batches).await?;
        run_all(
            || self.traffic.concurrency_limit(),
            single.into_iter().map(|(key, version)| async move { self.protocol.delete_seen(&key, &version).await }),
        )
        .await?;
        self.delete_markers(markers).await
    }

    /// Removes what remains of a directory after its objects were deleted: a store backed by real directories still
    /// lists the empty subdirectories. Fails with `NotEmpty` if keys keep appearing in the listing.
    async fn delete_emptied_tree(&self, dir_key: &str) -> Result<()> {
        let mut last_markers = Vec::new();
        let mut idle_rounds = 0;
        loop {
            let (keys, _) = self.keys(dir_key, false, KEYS_MAX, &ListStart::First).await?;
            if keys.is_empty() {
                return self.delete_marker_without_slash(dir_key).await;
            }
            let mut left = ListedTree::default();
            left.add(keys)?;
            // Deleted keys may stay in listings for a moment, but not for ever.
            if left.markers == last_markers || !left.objects.is_empty() {
                idle_rounds += 1;
                if idle_rounds > DELETE_IDLE_ROUNDS_MAX {
                    return Err(Error::NotEmpty { path: dir_key.to_owned() });
                }
                tokio::time::sleep(DELETE_IDLE_INTERVAL).await;
            }
            if left.objects.is_empty() {
                last_markers.clone_from(&left.markers);
                self.delete_listed(dir_key, left).await?;
            }
        }
    }
}

/// The keys that a recursive delete has listed, and has yet to delete.
#[derive(Default)]
struct ListedTree {
    /// Keys with their versions.
    objects: Vec<(String, String)>,
    /// Directory markers, whose keys end in a slash. They are deleted without a version check.
    markers: Vec<(String, Option<String>)>,
}

impl ListedTree {
    fn add(&mut self, keys: Vec<Key>) -> Result<()> {
        for Key { name, object } in keys {
            let key = name.map_err(|path| Error::InvalidName {
                path,
                reason: "its key is not UTF-8, so it cannot be deleted here; use the store's own tools".into(),
            })?;
            match object {
                Some(object) if !key.ends_with('/') => self.objects.push((key, object.version)),
                _ => self.markers.push((key, None)),
            }
        }
        Ok(())
    }
}

/// Runs requests, `in_flight_max` at a time. After an error no further one begins, but those in flight are awaited:
/// a dropped request could still take effect. The limit is asked again after each answer, and must be at least 1.
async fn run_all<T>(
    in_flight_max: impl Fn() -> usize,
    requests: impl IntoIterator<Item = impl Future<Output = Result<T>>>,
) -> Result<Vec<T>> {
    let mut requests = requests.into_iter();
    let mut in_flight: FuturesUnordered<_> = requests.by_ref().take(in_flight_max()).collect();
    let mut answers = Vec::new();
    let mut result = Ok(());
    while let Some(answer) = in_flight.next().await {
        result = result.and(answer.map(|answer| answers.push(answer)));
        if result.is_ok() {
            in_flight.extend(requests.by_ref().take(in_flight_max().saturating_sub(in_flight.len())));
        }
    }
    result.map(|()| answers)
}

/// Whether XML can contain a character and return it unchanged.
fn is_valid_in_xml(character: char) -> bool {
    !character.is_control() && !matches!(character, '\u{fffe}' | '\u{ffff}')
}

/// Accepts that a store with real directories keeps one that still has entries. In other stores, the directory outlasts
/// its marker in the same way.
fn keep_if_in_use(deleted: Result<()>) -> Result<()> {
    if matches!(deleted, Err(Error::NotEmpty { .. })) { Ok(()) } else { deleted }
}

fn false_on_conflict(result: Result<bool>) -> Result<bool> {
    if matches!(result, Err(Error::Conflict { .. })) { Ok(false) } else { result }
}
