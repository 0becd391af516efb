//! Finishes renames that were interrupted. A rename copies objects and then deletes their sources.
//!
//! A repeated rename may find an object at its target. If it is a copy from the first attempt, it is kept, and only the
//! missing objects are copied. If another program wrote it, a rename that may not overwrite fails. Their content shows
//! which it is: first by the versions and checksums that the store reports, and only if those are missing by reading
//! both objects. Results are remembered.

use std::collections::HashMap;

use futures::{StreamExt, TryStreamExt, future::try_join, stream};
use parking_lot::Mutex;

use super::{
    Inner,
    digest::Digest,
    list::KEYS_MAX,
    protocol::{ListStart, Object, ReadRange},
    token_of,
    tree::{MoveBegun, is_newer},
};
use citius_understore::{Condition, Error, Idempotency, Operation, Result, Stat, StorePath};

/// Bytes of both objects that are compared at a time. Smaller objects are compared directly, without a request for
/// their digests.
const PIECE_BYTES: u64 = 4 << 20;
/// Objects of a directory that are compared at once.
const COMPARISONS_IN_FLIGHT_MAX: usize = 16;
/// The maximum number of remembered copies, which take about 30 MB. Forgetting a copy is harmless: it is then compared
/// with its source, or made again.
const COPIES_MAX: usize = 100_000;

/// The copies that renames have made, and whose sources are not deleted yet. Maps the key of each copy to the versions
/// of its source and of the copy.
#[derive(Default)]
pub(super) struct KnownCopies(Mutex<HashMap<String, [String; 2]>>);

impl KnownCopies {
    pub(super) fn add(&self, key: &str, source_version: &str, version: &str) {
        let mut copies = self.0.lock();
        if copies.len() >= COPIES_MAX {
            // A table that gets this full consists mostly of entries from abandoned renames, so drop them all.
            copies.clear();
        }
        copies.insert(key.to_owned(), [source_version, version].map(str::to_owned));
    }

    /// Whether this version of the object at `key` is known to be a copy of this version of its source.
    pub(super) fn has(&self, key: &str, source_version: &str, version: &str) -> bool {
        self.0.lock().get(key).is_some_and(|versions| *versions == [source_version, version])
    }

    /// Forgets a copy, or all copies in a directory if `key` ends in a slash.
    pub(super) fn forget(&self, key: &str) {
        let mut copies = self.0.lock();
        if key.ends_with('/') {
            copies.retain(|copy, _| !copy.starts_with(key));
            copies.shrink_to_fit();
        } else {
            copies.remove(key);
        }
    }
}

/// An object with its key.
#[derive(Clone, Copy)]
struct VersionedKey<'a> {
    key: &'a str,
    object: &'a Object,
}

impl Inner {
    /// Renames a file onto a file that may already be its copy.
    pub(super) async fn finish_rename_file(&self, from: &StorePath, to: &StorePath) -> Result<Stat> {
        let (source, copy) = try_join(self.head(from), self.head(to)).await?;
        let from_key = self.object_key(from)?;
        let to_key = self.object_key(to)?;
        let source = VersionedKey { key: &from_key, object: &source.object };
        let copy = VersionedKey { key: &to_key, object: &copy.object };
        let condition = match self.is_copy(source, copy).await? {
            // `is_copy` has remembered the copy, so `rename_file` does not copy again.
            true => Condition::Replaces(token_of(&to_key, &copy.object.version)?),
            false => Condition::MustNotExist,
        };
        self.rename_file(from, to, &condition).await
    }

    /// Renames a directory onto one that may already hold copies of its entries.
    pub(super) async fn finish_rename_dir(&self, from: &StorePath, to: &StorePath, began_ms: u64) -> Result<Stat> {
        let begun = self.find_copies(&self.dir_key(from)?, &self.dir_key(to)?, began_ms).await?;
        self.move_dir(from, to, &Condition::MustNotExist, &begun).await.map(|_| Stat::dir(0))
    }

    /// Finds the objects in the target directory that earlier attempts of the rename have copied. Their modification
    /// times also correct `began_ms`, because the rename cannot have begun after them. `began_ms` can be too late if no
    /// master was running to count the elapsed time.
    ///
    /// # Errors
    /// `AlreadyExists` if another object is at the key of a copy.
    async fn find_copies(&self, from_key: &str, to_key: &str, began_ms: u64) -> Result<MoveBegun> {
        let mut begun = MoveBegun { copied: HashMap::new(), at_ms: Some(began_ms) };
        let mut next = Some(ListStart::First);
        while let Some(from) = next {
            let (keys, more) = self.keys(to_key, false, KEYS_MAX, &from).await?;
            // Renames never copy keys that are not UTF-8. Directory markers are all equal.
            let found = keys.into_iter().filter_map(|found| found.name.ok().zip(found.object));
            let is_marker = |(key, object): &(String, Object)| key.ends_with('/') && object.len == 0;
            let (markers, objects): (Vec<_>, Vec<_>) = found.partition(is_marker);
            markers.iter().for_each(|(_, marker)| begun.record_write(marker));
            let comparisons = objects.into_iter().map(async |(key, object)| {
                let source_key = format!("{from_key}{}", key.strip_prefix(to_key).unwrap_or(&key));
                let source = self.source_of(&source_key, VersionedKey { key: &key, object: &object }, &begun).await?;
                Ok::<_, Error>(source.map(|source| (key, object, source)))
            });
            let compared: Vec<_> =
                stream::iter(comparisons).buffer_unordered(COMPARISONS_IN_FLIGHT_MAX).try_collect().await?;
            for (key, copy, source) in compared.into_iter().flatten() {
                // Some stores give a copy the modification time of its source. Such a time says nothing about when the
                // rename ran.
                if copy.mtime_ms > source.mtime_ms {
                    begun.record_write(&copy);
                }
                begun.copied.insert(key, source.version);
            }
            next = more.map(ListStart::Token);
        }
        Ok(begun)
    }

    /// Returns the source object of which `copy` is a copy. Returns `None` if there is nothing to move, because the
    /// source does not exist or was written later. Fails with `AlreadyExists` if the source differs from `copy`.
    async fn source_of(&self, source_key: &str, copy: VersionedKey<'_>, begun: &MoveBegun) -> Result<Option<Object>> {
        if self.protocol.rules().check_storable(source_key, source_key).is_err() {
            return Ok(None);
        }
        let source = match self.protocol.head(source_key).await {
            Ok(source) if begun.is_later(&source.object) || is_newer(&source.object, copy.object.mtime_ms) => {
                return Ok(None);
            }
            Ok(source) => {
                let source = VersionedKey { key: source_key, object: &source.object };
                self.is_copy(source, copy).await?.then(|| source.object.clone())
            }
            Err(Error::NotFound { .. }) if !self.has_keys(&format!("{source_key}/")).await? => return Ok(None),
            Err(Error::NotFound { .. } | Error::IsADirectory { .. }) => None,
            Err(other) => return Err(other),
        };
        source.map(Some).ok_or_else(|| Error::AlreadyExists { path: copy.key.to_owned() })
    }

    /// Checks whether a copy has succeeded despite `error`. Returns the object at `to` if it has the source's content,
    /// and `error` otherwise.
    pub(super) async fn confirm_copy(&self, from: &str, object: &Object, to: &str, error: Error) -> Result<Object> {
        let found = match self.protocol.head(to).await {
            Ok(found) => found.object,
            Err(Error::NotFound { .. } | Error::IsADirectory { .. }) => return Err(error),
            Err(other) => return Err(other),
        };
        match self.is_copy(VersionedKey { key: from, object }, VersionedKey { key: to, object: &found }).await? {
            true => Ok(found),
            false => Err(error),
        }
    }

    /// Whether both objects have the same content, so that one counts as a copy of the other.
    async fn is_copy(&self, source: VersionedKey<'_>, copy: VersionedKey<'_>) -> Result<bool> {
        let len = source.object.len;
        let versions = [&source.object.version, &copy.object.version];
        if len != copy.object.len {
            return Ok(false);
        }
        token_of(source.key, versions[0])?;
        let is_copy = versions[0] == versions[1]
            || self.copies.has(copy.key, versions[0], versions[1])
            || match try_join(self.stored_digest(source), self.stored_digest(copy)).await? {
                (Some(one), Some(other)) if one.is_comparable(other) => one == other,
                _ => self.has_same_content(source, copy).await?,
            };
        if is_copy {
            self.copies.add(copy.key, versions[0], versions[1]);
        }
        Ok(is_copy)
    }

    /// The checksum that the store reports for a whole object. The content is not read.
    async fn stored_digest(&self, VersionedKey { key, object }: VersionedKey<'_>) -> Result<Option<Digest>> {
        if object.len <= PIECE_BYTES {
            return Ok(None);
        }
        let call = self.traffic.call(Operation::Read, Idempotency::Idempotent);
        let wanted = ReadRange { range: 0..object.len, is_whole: true };
        let content = self.protocol.get(&call, key, &object.version, wanted).await?;
        Ok(content.digest.filter(|_| content.version == object.version))
    }

    async fn has_same_content(&self, a: VersionedKey<'_>, b: VersionedKey<'_>) -> Result<bool> {
        let len = a.object.len;
        for start in (0..len).step_by(PIECE_BYTES as usize) {
            let range = start..len.min(start + PIECE_BYTES);
            let (one, other) =
                try_join(self.read_piece(a.key, a.object, &range), self.read_piece(b.key, b.object, &range)).await?;
            if one != other {
                return Ok(false);
            }
        }
        Ok(true)
    }
}
