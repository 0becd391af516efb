//! Properties, and the terms of writes.
//!
//! Invariant: a reader gets the properties of the version that it reads. They wait in the terms of their write, and replace the old
//! ones in the step that replaces the content. An entry names its version, so it does not apply to a file of another program.

use super::{BYTES_MAX, Objects, Weighed};
use crate::State;
use crate::command::{Action, Caller};
use crate::files::{WriteOutcome, WrittenFile};
use crate::intents::Intent;
use crate::stable_ids::place;
use citius_wire::{
    Expected, Failure, FileKey, IMPLIED_PROPERTY, MountId, NamespacePath, Properties, Status, UploadName, UploadPhase,
    WriteTerms,
};
use rkyv::{Archive, Deserialize, Serialize};

#[derive(Archive, Serialize, Deserialize, Clone)]
pub(crate) struct PropertyEntry {
    subject: Subject,
    properties: Properties,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, PartialEq, Eq)]
enum Subject {
    Directory,
    Version(FileKey),
    /// The log does not learn the version that a file has after a rename. It was modified until this time of day.
    RenamedFile(u64),
}

impl Subject {
    fn of(version: Option<FileKey>) -> Self {
        version.map_or(Self::Directory, Self::Version)
    }
}

impl Weighed for PropertyEntry {
    fn bytes(&self) -> usize {
        self.properties.bytes()
    }
}

impl Weighed for WriteTerms {
    fn bytes(&self) -> usize {
        self.properties.bytes()
    }
}

impl Objects {
    pub(crate) fn take_terms(&mut self, file: FileKey) -> Option<WriteTerms> {
        if self.terms.entries.is_empty() { None } else { self.terms.remove(&file.to_string()) }
    }

    pub(crate) fn content_stored(&mut self, mount: MountId, store_path: &str, version: FileKey) {
        if let Some(entry) = self.properties.remove(&place(mount, store_path)) {
            self.put(place(mount, store_path), Subject::Version(version), entry.properties);
        }
    }

    pub(crate) fn names_changed(&mut self, intent: &Intent, modified_ms_max: u64) {
        if self.properties.entries.is_empty() || matches!(intent.action, Action::Mkdir { .. }) {
            return;
        }
        let (from, to) = (place(intent.mount, &intent.store_path), place(intent.mount, &intent.store_path_to));
        let removed = self.properties.remove_tree(&from);
        if let Action::Rename { .. } = intent.action {
            self.properties.remove_tree(&to);
            for (old, PropertyEntry { subject, properties }) in removed {
                let subject =
                    if subject == Subject::Directory { subject } else { Subject::RenamedFile(modified_ms_max) };
                self.put(format!("{to}{}", &old[from.len()..]), subject, properties);
            }
        }
    }

    pub(crate) fn remove_mount(&mut self, mount: MountId) {
        self.properties.remove_tree(&mount.to_string());
    }

    fn put(&mut self, place: String, subject: Subject, properties: Properties) {
        if properties.is_empty() {
            self.properties.remove(&place);
        } else {
            self.properties.insert(place, PropertyEntry { subject, properties });
        }
    }

    fn has_no_properties(&self) -> bool {
        self.properties.entries.is_empty() && self.terms.entries.is_empty()
    }
}

impl State {
    /// The properties of a version of a file, or of a directory if that is `None`. `modified_ms` is its time in the under-store, or 0.
    pub fn properties(&self, path: &NamespacePath, version: Option<FileKey>, modified_ms: u64) -> &[(String, String)] {
        let Some(Ok(found)) = (!self.objects.has_no_properties()).then(|| self.resolve(path)) else { return &[] };
        // The under-store shows a new version before the log knows of it.
        if let Some(file) = found.writer.filter(|file| file.is_unsettled() && self.replaced_by(*file) != version) {
            return self.objects.terms.entries.get(&file.key.to_string()).map_or(&[], |terms| &terms.properties);
        }
        let applies = |entry: &&PropertyEntry| match entry.subject {
            Subject::RenamedFile(until_ms) => version.is_some() && modified_ms <= until_ms,
            subject => subject == Subject::of(version),
        };
        let entry = self.objects.properties.entries.get(&place(found.mount.id, found.store_path));
        entry.filter(applies).map_or(&[], |entry| &entry.properties)
    }

    /// Whether a directory exists only for the keys below it.
    pub fn is_implied(&self, path: &NamespacePath) -> bool {
        self.properties(path, None, 0).iter().any(|(name, _)| name == IMPLIED_PROPERTY)
    }

    /// Whether further directories may be marked as implied. The marks leave half of the room to metadata and uploads.
    pub fn has_room_for_implied(&self) -> bool {
        self.objects.bytes() < BYTES_MAX / 2
    }

    /// Whether a directory is implied, and no user has set anything on it that would end with it.
    pub fn may_prune(&self, path: &NamespacePath) -> bool {
        let Ok(found) = self.resolve(path) else { return false };
        matches!(self.properties(path, None, 0), [(name, _)] if name == IMPLIED_PROPERTY)
            && self.attributes.get(found.mount.id, found.store_path).is_none()
            && self.ttl_action(path).is_none()
            && !self.rules.iter().any(|(mount, ruled, _)| (mount, ruled) == (found.mount.id, found.store_path))
    }

    /// Compares the version at a path with the condition of a change.
    ///
    /// # Errors
    /// As [`Expected`] says.
    pub fn check_expected(&self, expected: Expected, found: Option<FileKey>) -> Result<(), Failure> {
        match (expected, found) {
            (Expected::File | Expected::Version(_), None) => {
                Err(Failure::new(Status::NotFound, "the expected file does not exist"))
            }
            (Expected::Version(version), Some(found))
                if version != found && self.write_outcomes.get(version) != Some(WriteOutcome::Persisted(found)) =>
            {
                Err(Failure::new(Status::VersionChanged, "the file has another version than the expected one"))
            }
            _ => Ok(()),
        }
    }

    /// Carries out the terms of a write whose content becomes visible as `version`.
    pub(crate) fn fulfil_terms(&mut self, file: WrittenFile, version: FileKey, now_ms: u64) {
        if self.objects.has_no_properties() {
            return;
        }
        let (path, terms) = (self.path_of(file), self.objects.take_terms(file.key).unwrap_or_default());
        self.objects.put(
            place(file.mount, self.store_path(file.mount, &path)),
            Subject::Version(version),
            terms.properties,
        );
        if let Some((id, digest)) = terms.completes {
            self.objects.set_phase(
                &UploadName { path: path.into_string(), id },
                UploadPhase::Completed(version, digest),
                now_ms,
            );
        }
    }

    /// The condition holds until the publication: the write keeps other clients away, and the under-store checks the same version.
    pub(super) fn set_terms(
        &mut self,
        key: FileKey,
        terms: &WriteTerms,
        caller: Option<Caller>,
        now_ms: u64,
    ) -> Result<(), Failure> {
        let slot = self.find_write(key)?;
        self.check_writer(slot, caller)?;
        let file = self.files.get(slot);
        if !file.is_leased() {
            return Err(Failure::new(Status::InvalidArgument, "the terms of a write must be set before its close"));
        }
        let upload = terms.completes.map(|(id, _)| UploadName { path: self.path_of(file).into_string(), id });
        upload.iter().try_for_each(|name| self.objects.check_open(name))?;
        self.check_expected(terms.replaces, self.replaced_by(file))?;
        if !terms.properties.is_empty() {
            self.objects.check_room(&terms.properties)?;
        }
        upload.inspect(|name| self.objects.set_phase(name, UploadPhase::Open, now_ms));
        self.objects.terms.insert(key.to_string(), terms.clone());
        Ok(())
    }

    pub(super) fn set_properties(
        &mut self,
        path: &str,
        version: Option<FileKey>,
        changes: &[(String, Option<String>)],
    ) -> Result<(), Failure> {
        let path = NamespacePath::parse(path)?;
        let found = self.resolve(&path)?;
        if found.is_changing {
            return Err(crate::write::claimed_failure(&path));
        }
        // The master has compared the version under the lock of the path, which the close of an unpersisted file does not take.
        if let crate::Overlay::File(file) = found.overlay {
            self.check_expected(Expected::Version(file.key), version)?;
        }
        let (place, mut properties) =
            (place(found.mount.id, found.store_path), self.properties(&path, version, 0).to_vec());
        properties.retain(|(name, _)| changes.iter().all(|(changed, _)| changed != name));
        properties.extend(changes.iter().filter_map(|(name, value)| Some((name.clone(), value.clone()?))));
        if changes.iter().any(|(_, value)| value.is_some()) {
            self.objects.check_room(&properties)?;
        }
        self.objects.put(place, Subject::of(version), properties);
        Ok(())
    }

    /// The version that a write will replace.
    fn replaced_by(&self, file: WrittenFile) -> Option<FileKey> {
        self.complete_file_at(file.inode).map(|old| old.key).or_else(|| {
            let token = self.write_of(file)?.replaces.as_deref()?;
            Some(FileKey::of_version(file.mount, self.store_path(file.mount, &self.path_of(file)), token))
        })
    }
}
