//! Properties: the S3-style metadata and tags of a file version or a directory.
//!
//! Invariant: a reader gets the properties of the version that it reads. The properties of a write in progress become
//! visible atomically with its content. They are stored with the version that they describe, so they do not apply to a
//! file that another program writes later.

use super::Entry;
use crate::files::WrittenFile;
use crate::objects::{BYTES_MAX, weight};
use crate::{Entries, Metadata, State};
use citius_wire::{Account, Added, Expected, Failure, FileKey, IMPLIED_PROPERTY, MountId, NamespacePath, Properties};
use rkyv::{Archive, Deserialize, Serialize};

#[derive(Archive, Serialize, Deserialize, Clone, PartialEq)]
pub(crate) struct PropertyEntry {
    subject: Subject,
    properties: Properties,
    #[rkyv(with = Added<68>)]
    pub(super) account: Account,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq)]
enum Subject {
    Directory,
    Version(FileKey),
    /// The properties belong to a file that was renamed. The rename may have given the file a new version, which the
    /// replicated state does not know. So they apply to any version that was modified no later than this wall-clock
    /// time.
    RenamedFile(u64),
}

impl Subject {
    fn of(version: Option<FileKey>) -> Self {
        version.map_or(Self::Directory, Self::Version)
    }
}

impl PropertyEntry {
    fn of(subject: Subject, properties: Properties, account: Account) -> Option<Box<Self>> {
        (!properties.is_empty()).then(|| Box::new(Self { subject, properties, account }))
    }

    pub(super) fn of_version(version: FileKey, properties: Properties, account: Account) -> Option<Box<Self>> {
        Self::of(Subject::Version(version), properties, account)
    }

    /// Estimates the memory that this entry takes when it is stored under `path`.
    pub(super) fn weight(&self, path: &str) -> usize {
        weight(path, &self.properties)
    }

    pub(super) fn renamed(&mut self, modified_ms_max: u64) {
        if self.subject != Subject::Directory {
            self.subject = Subject::RenamedFile(modified_ms_max);
        }
    }
}

impl Entries {
    /// Carries a file's modification time, object metadata and tags over to `version`, the version that it got when it
    /// was persisted.
    pub(crate) fn content_stored(&mut self, mount: MountId, store_path: &str, version: FileKey, stored_ms: u64) {
        self.change(mount, store_path, |entry| {
            entry.attributes.iter_mut().for_each(|attributes| attributes.stored_at(Some(stored_ms)));
            entry.properties.iter_mut().for_each(|properties| properties.subject = Subject::Version(version));
        });
    }
}

impl<'a> Metadata<'a> {
    /// Returns the object metadata and tags of a version of a file, or of a directory if `version` is `None`.
    /// `modified_ms` is the modification time in the under-store, or 0.
    pub fn properties(
        self,
        path: &NamespacePath,
        version: Option<FileKey>,
        modified_ms: u64,
    ) -> &'a [(String, String)] {
        let has_any = self.entries.indexes().property_bytes() > 0 || self.objects.has_terms();
        let Some(Ok(found)) = has_any.then(|| self.tree.resolve(path)) else { return &[] };
        // A reader can find the new version in the under-store before the master has logged the end of the write. In
        // that window, return the properties that the writer requested (`terms`).
        if let Some(file) = found.writer.filter(|file| file.is_unsettled() && self.tree.replaced_by(*file) != version) {
            return self.objects.terms(file.key).map_or(&[], |terms| &terms.properties);
        }
        let applies = |entry: &&PropertyEntry| match entry.subject {
            Subject::RenamedFile(until_ms) => version.is_some() && modified_ms <= until_ms,
            subject => subject == Subject::of(version),
        };
        let entry = self.entries.get(found.mount.id, found.store_path).and_then(|entry| entry.properties.as_deref());
        entry.filter(applies).map_or(&[], |entry| &entry.properties)
    }

    /// Returns the object metadata and tags of a file that is still being written or is waiting to be persisted.
    pub fn properties_of_write(self, file: WrittenFile) -> &'a [(String, String)] {
        match self.objects.terms(file.key) {
            Some(terms) => &terms.properties,
            None if file.is_complete() => self.properties(&self.tree.path_of(file), Some(file.key), 0),
            None => &[],
        }
    }

    /// Whether a directory is *implied*: it was created only as the parent of S3 object keys, and not by an explicit
    /// request.
    pub fn is_implied(self, path: &NamespacePath) -> bool {
        self.properties(path, None, 0).iter().any(|(name, _)| name == IMPLIED_PROPERTY)
    }

    /// Whether there is room to mark more directories as created implicitly for S3 keys. Marking stops at half of the
    /// memory limit, to leave room for object metadata and multipart uploads.
    pub fn has_room_for_implied(self) -> bool {
        self.object_bytes() < BYTES_MAX / 2
    }
}

impl State {
    /// Whether a directory may be removed automatically once it is empty: it was created only as the parent of S3 keys,
    /// and has no user settings that would be lost.
    pub fn may_prune(&self, path: &NamespacePath) -> bool {
        self.metadata().is_implied(path) && self.may_vanish(path)
    }

    /// Whether a directory has no user settings that would be lost with it.
    pub fn may_vanish(&self, path: &NamespacePath) -> bool {
        self.metadata().properties(path, None, 0).iter().all(|(name, _)| name == IMPLIED_PROPERTY)
            && matches!(self.metadata().entry_at(path), None | Some(Entry { rule: None, ttl: None, .. }))
            && self.modes().has_only_initial_permissions(path)
    }

    pub(crate) fn set_properties(
        &mut self,
        path: &str,
        version: Option<FileKey>,
        changes: &[(String, Option<String>)],
    ) -> Result<(), Failure> {
        let path = NamespacePath::parse(path)?;
        let found = self.tree().resolve(&path)?;
        if found.is_changing {
            return Err(crate::writes::claimed_failure(&path));
        }
        // The master has compared the version under the path's lock. It is compared again here, because an unpersisted
        // file is closed without that lock.
        if let crate::Overlay::File(file) = found.overlay {
            self.write_outcomes.check_expected(Expected::Version(file.key), version)?;
        }
        let mount = found.mount.id;
        let mut properties = self.metadata().properties(&path, version, 0).to_vec();
        properties.retain(|(name, _)| changes.iter().all(|(changed, _)| changed != name));
        properties.extend(changes.iter().filter_map(|(name, value)| Some((name.clone(), value.clone()?))));
        if changes.iter().any(|(_, value)| value.is_some()) {
            self.check_room_for_properties(&properties)?;
        }
        let properties = PropertyEntry::of(Subject::of(version), properties, self.entries.payer);
        self.entries.change(mount, self.mounts.store_path(mount, &path), |entry| entry.properties = properties);
        Ok(())
    }
}
