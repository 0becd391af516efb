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
//!   objects with such a name have turned out to be plain;
//! - a user is about to change its rights.

use std::sync::Arc;

use citius_wire::{Claims, Failure, FileKey, Label, MountId, NamespacePath, Status};

use super::Resolver;
use super::resolve::{PathEntry, ResolvedPath};
use crate::callers::Links;
use crate::failure;
use crate::join::join_bounded;
use crate::state::{BucketChange, LabelledObject, State};
use crate::stores::table::Mounted;
use crate::view::{Found, FoundFile};

/// The most labels that are asked for at once.
pub(crate) const LABELS_AT_ONCE_MAX: usize = 32;

/// A version of a file, after its path in the mount.
type Object<'a> = (&'a str, &'a FoundFile);

/// The master's knowledge of one version's label.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum LabelCheck {
    Missing,
    Plain,
    /// The version is a link or private, and its blocks have a [key of their own](FileKey::of_blocks).
    Guarded,
}

impl Resolver {
    #[inline]
    pub(crate) fn label_check(&self, state: &State, mount: MountId, store_path: &str, file: &FoundFile) -> LabelCheck {
        match state.entries().stamp_of_version(mount, store_path, file.token.as_bytes(), file.modified_ms) {
            Some(stamp) if stamp.is_guarded => LabelCheck::Guarded,
            Some(_) => LabelCheck::Plain,
            None if !state.entries().is_bucket(mount) => LabelCheck::Plain,
            None if self.view.labels.is_plain(file)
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
            || self.view.labels.was_plain(version)
    }

    /// Whether an object's label is unknown, and there is a reason to expect one.
    #[inline]
    pub(super) fn expects_label(&self, state: &State, mount: MountId, store_path: &str, file: &FoundFile) -> bool {
        state.entries().has_attributes(mount)
            && self.label_check(state, mount, store_path, file) == LabelCheck::Missing
            && (state.entries().describes_other_version(mount, store_path, file.token.as_bytes())
                || self.view.labels.is_beside_label(mount, store_path))
    }

    /// Whether a listing may hide from a POSIX mount that an object is a link or a program. The kernel would then refuse
    /// to enter or to run it, and no worker would be asked.
    #[inline]
    fn doubts_listing(&self, state: &State, mount: MountId, store_path: &str, file: &FoundFile, links: Links) -> bool {
        links == Links::Seen
            && file.is_only_listed
            && self.label_check(state, mount, store_path, file) == LabelCheck::Missing
            && self.view.labels.doubts_listing(mount, store_path, self.leader.now_ms())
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
    ) -> Result<(), Failure> {
        self.learn_label(resolved, path).await?;
        if let Some((store_path, file)) = remote_file(resolved, path)
            && self.leader.state(|state| self.doubts_listing(state, resolved.mounted.id, store_path, file, links))
        {
            let (mounted, store_path, file) = (Arc::clone(&resolved.mounted), store_path.to_owned(), file.clone());
            let this = self.shared();
            let request = async move { this.require_labels(&mounted, &[(&store_path, &file)]).await };
            // The workers still check the label before they serve anything.
            drop(Box::pin(self.view.ask(&resolved.mounted, request)).await);
        }
        Ok(())
    }

    /// Makes the attributes of a resolved path agree with the label of its object, if there is a reason to expect one.
    pub(crate) async fn learn_label(&self, resolved: &ResolvedPath, path: &NamespacePath) -> Result<(), Failure> {
        let Some(file) = remote_file(resolved, path) else { return Ok(()) };
        Box::pin(self.learn_labels(&resolved.mounted, &[file])).await.map(drop)
    }

    /// Like [`Self::learn_label`], but asks for any label that is not known, and fails if the store does.
    pub(crate) async fn require_label(&self, resolved: &ResolvedPath, path: &NamespacePath) -> Result<(), Failure> {
        let Some(file) = remote_file(resolved, path) else { return Ok(()) };
        Box::pin(self.require_labels(&resolved.mounted, &[file])).await.map(drop)
    }

    /// Like [`Self::learn_label`], for the files of one listing. It stops where many objects in a row have no label.
    pub(super) async fn learn_listed_labels(
        &self,
        mounted: &Mounted,
        files: &[(String, FoundFile)],
    ) -> Result<(), Failure> {
        for files in files.chunks(LABELS_AT_ONCE_MAX) {
            let files: Vec<_> = files.iter().map(|(store_path, file)| (store_path.as_str(), file)).collect();
            if self.learn_labels(mounted, &files).await? == 0 && files.len() == LABELS_AT_ONCE_MAX {
                self.view.labels.forget_unindexed(mounted.id, files[0].0);
            }
        }
        Ok(())
    }

    /// Like [`Self::learn_label`], for up to [`LABELS_AT_ONCE_MAX`] objects. Returns how many labels were found.
    pub(super) async fn learn_labels(&self, mounted: &Mounted, files: &[Object<'_>]) -> Result<usize, Failure> {
        let read = join_bounded(files.len(), files.len(), |i| self.read_likely_label(mounted, files[i])).await;
        self.adopt_labels(mounted.id, files, read).await
    }

    /// Like [`Self::require_label`], for up to [`LABELS_AT_ONCE_MAX`] objects.
    pub(crate) async fn require_labels(&self, mounted: &Mounted, files: &[Object<'_>]) -> Result<usize, Failure> {
        let read = async |i: usize| {
            let (store_path, file) = files[i];
            if self.leader.state(|state| self.label_check(state, mounted.id, store_path, file)) != LabelCheck::Missing {
                return Ok(None);
            }
            self.view.read_label(mounted, store_path, file).await
        };
        let read: Result<_, Failure> = join_bounded(files.len(), files.len(), read).await.into_iter().collect();
        self.adopt_labels(mounted.id, files, read?).await
    }

    /// Returns `None` if the label is known already or not worth a request, or if the request fails. The workers still
    /// check the label before they serve anything.
    async fn read_likely_label(&self, mounted: &Mounted, (store_path, file): Object<'_>) -> Option<Option<Label>> {
        let is_likely = self.leader.state(|state| {
            self.label_check(state, mounted.id, store_path, file) == LabelCheck::Missing
                && (self.expects_label(state, mounted.id, store_path, file) || mounted.has_seen_label(store_path, file))
        });
        if is_likely { self.view.read_label(mounted, store_path, file).await.ok()? } else { None }
    }

    async fn adopt_labels(
        &self,
        mount: MountId,
        files: &[Object<'_>],
        read: Vec<Option<Option<Label>>>,
    ) -> Result<usize, Failure> {
        let mut found = 0;
        let mut objects = Vec::new();
        for (&(store_path, file), read) in files.iter().zip(read) {
            let Some(label) = read else { continue };
            found += usize::from(label.is_some());
            self.view.labels.note_sample(mount, store_path, label.as_ref());
            objects.extend(self.labelled_object(mount, store_path, file, label.unwrap_or_default()));
        }
        if !objects.is_empty() {
            let closed = objects.iter().filter(|object| self.closes_open_content(mount, object));
            let closed = Vec::from_iter(closed.map(|object| object.path.clone()));
            self.leader.learn(mount, BucketChange::Labels(objects)).await?;
            self.leader.log_rights_of(mount, closed).await?;
        }
        Ok(found)
    }

    /// Whether a label guards content that had none to guard it before, as after a `chmod` by s3fs. Workers would serve
    /// their copies without seeing the label, so a later leader must find it in the log.
    fn closes_open_content(&self, mount: MountId, object: &LabelledObject) -> bool {
        let was_open = object.stamp.as_ref().is_some_and(|old| old.has_label_of(&object.token) && !old.is_guarded);
        object.label.guards()
            && (was_open || self.view.labels.was_plain(FileKey::of_version(mount, &object.path, &object.token)))
    }

    /// Returns `None` if a label changes no entry, or its version has been replaced.
    fn labelled_object(
        &self,
        mount: MountId,
        store_path: &str,
        file: &FoundFile,
        label: Label,
    ) -> Option<LabelledObject> {
        let (stamp, has_attributes) = self.leader.state(|state| {
            (state.entries().stamp(mount, store_path).cloned(), state.entries().has_own_attributes(mount, store_path))
        });
        if label.is_empty() && !(has_attributes && stamp.is_some()) {
            self.view.labels.note_plain(file);
            return None;
        }
        // A change through Citius reaches the metadata cache before the state. So if the cache still has this version,
        // the stamp that was read above is not of a later one.
        if self.view.cache.last(mount, store_path).is_some_and(|last| last.differs_from(&Found::File(file.clone()))) {
            return None;
        }
        if !has_attributes {
            self.view.labels.note_unindexed(mount, store_path);
        }
        let (path, token) = (store_path.to_owned(), file.token.as_bytes().to_vec());
        Some(LabelledObject { path, token, modified_ms: file.modified_ms, label, stamp })
    }

    /// Refuses to open a link or a private object whose label could not be adopted, because its path is changing.
    pub(super) async fn check_label_is_known(
        &self,
        resolved: &ResolvedPath,
        path: &NamespacePath,
    ) -> Result<(), Failure> {
        let Some(file) = remote_file(resolved, path) else { return Ok(()) };
        if self.read_likely_label(&resolved.mounted, file).await.flatten().is_some_and(|label| label.guards()) {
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
        let resolved = self.resolve(path).await?;
        let (PathEntry::StoredFile(file), Some(bucket)) = (&resolved.entry, resolved.mounted.store()?.bucket()) else {
            return Ok(None);
        };
        let label = bucket.label(&resolved.mounted.store_path(path)?, &file.token).await;
        Ok(label.map_err(|error| failure::of_store("looking at", &error, path))?.and_then(|label| label.link_target))
    }
}

pub(super) fn remote_file<'a>(resolved: &'a ResolvedPath, path: &'a NamespacePath) -> Option<Object<'a>> {
    match &resolved.entry {
        PathEntry::StoredFile(file) if resolved.mounted.is_remote() => Some((resolved.store_path(path), file)),
        _ => None,
    }
}
