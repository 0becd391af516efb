//! Learns the labels of objects: the kind, rights and time in their metadata. `entries/labels` in `citius_state` has the
//! rules by which a label changes the attributes of its path.
//!
//! A listing has no metadata, so a file may be opened before its label is known. Its capability then says so, and
//! workers refuse to serve a link or a private object with it. The client opens the file again, and the master asks
//! for the label.
//!
//! Budget: a label comes with the HEAD or GET that is sent anyway. An object gets a HEAD of its own only if
//! - a worker has refused it, or its path has attributes for another version;
//! - another object in its directory has a label that no index has;
//! - it is empty and is opened, because no GET would show that it is a link of GeeseFS;
//! - a POSIX mount looks it up or opens it, it is known only from listings that no program has asked for, and too few
//!   objects with [such a name](name_pattern) have turned out to be plain;
//! - a user is about to change its rights.

use std::sync::Arc;

use citius_understore::{Error as StoreError, StorePath};
use citius_wire::{Claims, Failure, FileKey, Label, MountId, NamespacePath, Status};
use parking_lot::RwLock;

use super::Resolver;
use super::resolve::{PathEntry, ResolvedPath};
use crate::bounded::BoundedLru;
use crate::callers::Links;
use crate::failure;
use crate::join::join_bounded;
use crate::state::{BucketChange, Change, LabelledObject, State, split};
use crate::stores::table::Mounted;
use crate::view::{Found, FoundFile};

/// The most labels that are asked for at once, and logged together.
pub(crate) const LABELS_AT_ONCE_MAX: usize = 32;
const PLAIN_VERSIONS_MAX: usize = 1 << 16;
const DIRECTORIES_MAX: usize = 1 << 12;
const PATTERNS_MAX: usize = 1 << 12;
/// A listing is believed after this many plain objects in a row with the same pattern of name.
const PLAIN_SAMPLES_MIN: u32 = 4;
/// The same, once such an object has had a label, even one that says nothing.
const PLAIN_SAMPLES_BESIDE_LABELS_MIN: u32 = 256;

/// The leader's knowledge of labels beyond the replicated state.
#[derive(Default)]
pub(super) struct Labels {
    /// The versions whose label says nothing, each with the second in which it was stored.
    plain: RwLock<BoundedLru<FileKey, u64, PLAIN_VERSIONS_MAX>>,
    /// The directories in which an object had a label that no index has.
    unindexed: RwLock<BoundedLru<(MountId, String), (), DIRECTORIES_MAX>>,
    /// The directories that a POSIX mount has listed for a program, each with the end of that listing's sync interval.
    shown: RwLock<BoundedLru<(MountId, String), u64, DIRECTORIES_MAX>>,
    samples: RwLock<BoundedLru<(MountId, String), Samples, PATTERNS_MAX>>,
}

/// The labels that were read of the objects with one pattern of name.
#[derive(Default)]
struct Samples {
    plain: u32,
    has_labels: bool,
}

impl Samples {
    fn add(&mut self, label: Option<&Label>) {
        self.plain = self.plain.saturating_add(1);
        if label.is_some_and(|label| !self.has_labels || !label.is_empty()) {
            *self = Self { plain: 0, has_labels: true };
        }
    }

    fn are_plain(&self) -> bool {
        self.plain >= if self.has_labels { PLAIN_SAMPLES_BESIDE_LABELS_MIN } else { PLAIN_SAMPLES_MIN }
    }
}

/// The extension of a file, or else its name without numbers. The files of a data set or a package have few patterns,
/// and a link to a directory or a program seldom has one of those.
fn name_pattern(store_path: &str) -> String {
    const HASH_BYTES_MIN: usize = 16;
    let name = split(store_path).1;
    match name.rfind('.').map(|dot| &name[dot..]) {
        Some(extension) if extension[1..].starts_with(char::is_alphabetic) => extension.to_owned(),
        _ => name.replace(|digit: char| digit.is_digit(if name.len() < HASH_BYTES_MIN { 10 } else { 16 }), ""),
    }
}

/// The master's knowledge of one version's label.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LabelCheck {
    Missing,
    Plain,
    /// The version is a link or private, and its blocks have a [key of their own](FileKey::of_blocks).
    Guarded,
}

/// When a label is worth a request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ask {
    /// If there is a reason to expect one.
    IfLikely,
    IfUnknown,
}

impl Resolver {
    #[inline]
    pub(crate) fn label_check(&self, state: &State, mount: MountId, store_path: &str, file: &FoundFile) -> LabelCheck {
        let is_plain = || self.labels.plain.read().peek(&file.version) == Some(&(file.modified_ms / 1000));
        match state.entries().stamp_of_version(mount, store_path, file.token.as_bytes(), file.modified_ms) {
            Some(stamp) if stamp.is_guarded => LabelCheck::Guarded,
            Some(_) => LabelCheck::Plain,
            None if !state.entries().is_bucket(mount) => LabelCheck::Plain,
            None if is_plain()
                && !state.entries().describes_other_version(mount, store_path, file.token.as_bytes()) =>
            {
                LabelCheck::Plain
            }
            None => LabelCheck::Missing,
        }
    }

    /// Whether the rights of a path still take the label of the version in a capability into account.
    pub(crate) fn has_label_of(&self, state: &State, claims: &Claims, token: &[u8], version: FileKey) -> bool {
        state.entries().stamp_of_token(claims.mount, &claims.path, token).is_some()
            || self.labels.plain.read().contains(&version)
    }

    /// Whether an object's label is unknown, and there is a reason to expect one.
    #[inline]
    pub(super) fn expects_label(&self, state: &State, mount: MountId, store_path: &str, file: &FoundFile) -> bool {
        let is_beside_label = || self.labels.unindexed.read().contains(&(mount, split(store_path).0.to_owned()));
        state.entries().has_attributes(mount)
            && self.label_check(state, mount, store_path, file) == LabelCheck::Missing
            && (state.entries().describes_other_version(mount, store_path, file.token.as_bytes()) || is_beside_label())
    }

    /// Whether a listing may hide from a POSIX mount that an object is a link or a program. The kernel would then refuse
    /// to enter or to run it, and no worker would be asked.
    #[inline]
    fn doubts_listing(&self, state: &State, mount: MountId, store_path: &str, file: &FoundFile, links: Links) -> bool {
        let is_shown =
            || self.labels.shown.read().peek(&(mount, split(store_path).0.to_owned())) > Some(&self.leader.now_ms());
        links == Links::Seen
            && file.is_only_listed
            && self.label_check(state, mount, store_path, file) == LabelCheck::Missing
            && !self.labels.samples.read().peek(&(mount, name_pattern(store_path))).is_some_and(Samples::are_plain)
            && !is_shown()
    }

    /// Notes that a program lists a directory through a POSIX mount. The kernel keeps the kinds and modes of that listing,
    /// so the lookups that follow need not wait for labels either. Otherwise an `async-through` rename over a listed file
    /// would depend on the store.
    pub(super) fn note_shown(&self, mounted: &Mounted, directory: &str) {
        let until_ms = self.leader.now_ms().saturating_add(mounted.interval.as_ms());
        self.labels.shown.write().put((mounted.id, directory.to_owned()), until_ms);
    }

    /// Whether a stat or an open has to wait for [`Self::learn_label_for`].
    #[inline]
    pub(super) fn needs_label(
        &self,
        state: &State,
        mount: MountId,
        store_path: &str,
        file: &FoundFile,
        links: Links,
    ) -> bool {
        self.expects_label(state, mount, store_path, file) || self.doubts_listing(state, mount, store_path, file, links)
    }

    /// Like [`Self::learn_label`], for a stat or an open. It also asks if it [doubts a listing](Self::doubts_listing),
    /// unless the store is away.
    pub(super) async fn learn_label_for(
        &self,
        links: Links,
        resolved: &ResolvedPath,
        path: &NamespacePath,
        ask: Ask,
    ) -> Result<(), Failure> {
        self.learn_label(resolved, path, ask).await?;
        let (mounted, store_path) = (&resolved.mounted, resolved.store_path(path));
        if let PathEntry::StoredFile(file) = &resolved.entry
            && self.leader.state(|state| self.doubts_listing(state, mounted.id, store_path, file, links))
        {
            let (own, store_path, file) = (Arc::clone(mounted), store_path.to_owned(), file.clone());
            let this = self.shared();
            let request = async move { this.learn_labels(&own, &[(&store_path, &file)], Ask::IfUnknown).await };
            // The workers still check the label before they serve anything.
            drop(Box::pin(self.view.ask(mounted, request)).await);
        }
        Ok(())
    }

    /// Makes the attributes of a resolved path agree with the label of its object.
    pub(crate) async fn learn_label(
        &self,
        resolved: &ResolvedPath,
        path: &NamespacePath,
        ask: Ask,
    ) -> Result<(), Failure> {
        match &resolved.entry {
            PathEntry::StoredFile(file) if resolved.mounted.is_remote() => {
                Box::pin(self.learn_labels(&resolved.mounted, &[(resolved.store_path(path), file)], ask))
                    .await
                    .map(drop)
            }
            _ => Ok(()),
        }
    }

    /// Like [`Self::learn_label`], for the files of one listing. It stops where many objects in a row have no label.
    pub(super) async fn learn_listed_labels(
        &self,
        mounted: &Mounted,
        files: &[(String, FoundFile)],
    ) -> Result<(), Failure> {
        for files in files.chunks(LABELS_AT_ONCE_MAX) {
            let files: Vec<_> = files.iter().map(|(store_path, file)| (store_path.as_str(), file)).collect();
            if self.learn_labels(mounted, &files, Ask::IfLikely).await? == 0 && files.len() == LABELS_AT_ONCE_MAX {
                self.labels.unindexed.write().pop(&(mounted.id, split(files[0].0).0.to_owned()));
            }
        }
        Ok(())
    }

    /// Learns the labels of up to [`LABELS_AT_ONCE_MAX`] objects, with at most one log entry. Returns how many were
    /// found.
    pub(crate) async fn learn_labels(
        &self,
        mounted: &Mounted,
        files: &[(&str, &FoundFile)],
        ask: Ask,
    ) -> Result<usize, Failure> {
        let read =
            join_bounded(files.len(), files.len(), |i| self.read_label(mounted, files[i].0, files[i].1, ask)).await;
        let mut found = 0;
        let mut objects = Vec::new();
        for (&(store_path, file), read) in files.iter().zip(read) {
            let Some(label) = read? else { continue };
            found += usize::from(label.is_some());
            let pattern = (mounted.id, name_pattern(store_path));
            self.labels.samples.write().get_or_insert_mut(pattern, Samples::default).add(label.as_ref());
            objects.extend(self.object_to_log(mounted.id, store_path, file, label.unwrap_or_default()));
        }
        if !objects.is_empty() {
            self.leader.propose(None, Change::Bucket(mounted.id, Box::new(BucketChange::Labels(objects)))).await?;
        }
        Ok(found)
    }

    /// Returns `None` if the label is known already or not worth a request, or if the version is gone.
    async fn read_label(
        &self,
        mounted: &Mounted,
        store_path: &str,
        file: &FoundFile,
        ask: Ask,
    ) -> Result<Option<Option<Label>>, Failure> {
        let Some(bucket) = mounted.open().and_then(|store| store.bucket()) else { return Ok(None) };
        let at = StorePath::parse(store_path).map_err(|error| failure::of_mount(&error))?;
        let is_wanted = self.leader.state(|state| {
            self.label_check(state, mounted.id, store_path, file) == LabelCheck::Missing
                && (ask == Ask::IfUnknown
                    || self.expects_label(state, mounted.id, store_path, file)
                    || bucket.has_seen_label(&at, &file.token))
        });
        if !is_wanted {
            return Ok(None);
        }
        match bucket.label(&at, &file.token).await {
            Ok(label) => Ok(Some(label)),
            Err(StoreError::VersionChanged { .. } | StoreError::NotFound { .. } | StoreError::IsADirectory { .. }) => {
                self.view.changed(mounted.id, store_path, None);
                Ok(None)
            }
            // The workers still check the label before they serve anything.
            Err(_) if ask == Ask::IfLikely => Ok(None),
            Err(error) => Err(failure::of_store("looking at", &error, &mounted.namespace_path(store_path)?)),
        }
    }

    /// Returns `None` if a label changes nothing in the replicated state, or its version has been replaced.
    fn object_to_log(
        &self,
        mount: MountId,
        store_path: &str,
        file: &FoundFile,
        label: Label,
    ) -> Option<LabelledObject> {
        let token = file.token.as_bytes();
        let (stamp, has_attributes) = self.leader.state(|state| {
            (state.entries().stamp(mount, store_path).cloned(), state.entries().has_own_attributes(mount, store_path))
        });
        if label.is_empty() && !(has_attributes && stamp.is_some()) {
            self.labels.plain.write().put(file.version, file.modified_ms / 1000);
            return None;
        }
        // A change through Citius reaches the metadata cache before the state. So if the cache still has this version,
        // the stamp that was read above is not of a later one.
        if self.view.cache.last(mount, store_path).is_some_and(|last| last.differs_from(&Found::File(file.clone()))) {
            return None;
        }
        if !has_attributes {
            self.labels.unindexed.write().put((mount, split(store_path).0.to_owned()), ());
        }
        Some(LabelledObject {
            path: store_path.to_owned(),
            token: token.to_vec(),
            modified_ms: file.modified_ms,
            label,
            stamp,
        })
    }

    /// Refuses to open a link or a private object whose label could not be logged, because its path is changing.
    pub(super) async fn check_label_is_known(
        &self,
        resolved: &ResolvedPath,
        path: &NamespacePath,
    ) -> Result<(), Failure> {
        let PathEntry::StoredFile(file) = &resolved.entry else { return Ok(()) };
        let label = self.read_label(&resolved.mounted, resolved.store_path(path), file, Ask::IfLikely).await?;
        if label.flatten().is_some_and(|label| label.guards()) {
            return Err(Failure::new(Status::Unavailable, format!("{path} has just been replaced: try again")));
        }
        Ok(())
    }

    /// Returns the target that a link of GeeseFS has in its label, or `None` for any other path.
    pub(super) async fn link_target_in_label(&self, path: &NamespacePath) -> Result<Option<String>, Failure> {
        let is_link = |state: &State| {
            state.tree().resolve(path).is_ok_and(|found| state.entries().is_link(found.mount.id, found.store_path))
        };
        if !self.leader.state(is_link) {
            return Ok(None);
        }
        let resolved = self.resolve(path, self.leader.now_ms()).await?;
        let (PathEntry::StoredFile(file), Some(bucket)) = (&resolved.entry, resolved.mounted.store()?.bucket()) else {
            return Ok(None);
        };
        let label = bucket.label(&resolved.mounted.store_path(path)?, &file.token).await;
        Ok(label.map_err(|error| failure::of_store("looking at", &error, path))?.and_then(|label| label.link_target))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pattern_is_an_extension_or_a_name_without_numbers() {
        let names = ["a.b/7.jpg", "d/part-007", "d/3f786850e387550fdab8", "d/lib64", "d/python3.11", "d/cafe", "x."];
        assert_eq!(names.map(name_pattern), [".jpg", "part-", "", "lib", "python.", "cafe", "x."]);
    }

    #[test]
    fn objects_beside_labels_need_more_samples() {
        let count = |samples: &mut Samples, label: Option<&Label>| {
            (1..1000).find(|_| {
                samples.add(label);
                samples.are_plain()
            })
        };
        let label = |mode: &str| Label::read(&[("x-amz-meta-mode".to_owned(), mode.to_owned())]);
        let mut samples = Samples::default();
        assert_eq!(count(&mut samples, None), Some(4));
        assert_eq!(count(&mut samples, label("0100644").as_ref()), Some(257));
        assert_eq!(count(&mut samples, label("0100755").as_ref()), None);
    }
}
