//! The terms of a write: its precondition, and the metadata that takes effect together with its content.

use super::PropertyEntry;
use super::attributes::lacks_rights;
use crate::old_state::State;
use crate::old_state::command::Caller;
use crate::old_state::files::{WriteOutcome, WrittenFile};
use citius_wire::{
    Attributes, Expected, Failure, FileKey, MountId, NamespacePath, StableId, Status, UploadName, UploadPhase,
    WriteTerms,
};

const ALL_RIGHTS: u32 = 0o777;
const TENTATIVE_FORMAT: u32 = 3;

impl State {
    pub(crate) fn is_tentative(&self, file: WrittenFile) -> bool {
        self.log_format >= TENTATIVE_FORMAT && file.is_leased() && self.objects.tentative.contains(&file.key)
    }

    pub(crate) fn check_expected(&self, expected: Expected, found: Option<FileKey>) -> Result<(), Failure> {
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

    pub(crate) fn check_id(&self, path: &NamespacePath, id: Option<StableId>) -> Result<(), Failure> {
        if id.is_none_or(|id| self.stable_id(path) == Some(id)) {
            return Ok(());
        }
        Err(Failure::new(Status::NotFound, format!("the open file is no longer at {path}")))
    }

    pub(crate) fn replaced_by(&self, file: WrittenFile) -> Option<FileKey> {
        self.version_at(
            file.mount,
            &self.path_of(file),
            self.write_of(file).and_then(|write| write.replaces.as_deref()),
        )
    }

    pub(crate) fn version_at(&self, mount: MountId, path: &NamespacePath, token: Option<&[u8]>) -> Option<FileKey> {
        let stored = || Some(FileKey::of_version(mount, self.store_path(mount, path), token?));
        self.file_at(path).map(|file| file.key).or_else(stored)
    }

    pub(crate) fn check_terms(
        &self,
        mount: MountId,
        path: &NamespacePath,
        terms: &WriteTerms,
        replaced: Option<FileKey>,
    ) -> Result<(), Failure> {
        if let Some((id, _)) = terms.completes {
            self.objects.check_open(&UploadName { path: path.to_string(), id })?;
        }
        self.check_id(path, terms.id)?;
        self.check_expected(terms.replaces, replaced)?;
        if !terms.properties.is_empty() {
            self.check_room_for_properties(&terms.properties)?;
        }
        self.check_new_attributes(mount, path, &terms.attributes)
    }

    pub(crate) fn accept_terms(&mut self, file: WrittenFile, terms: &WriteTerms, now_ms: u64) {
        if let Some((id, _)) = terms.completes {
            let path = self.path_of(file).into_string();
            self.objects.set_phase(&UploadName { path, id }, UploadPhase::Open, now_ms);
        }
        let attributes = self.give_rights_to_new_file(file, terms.attributes.clone());
        self.objects.set_terms(file.key, WriteTerms { attributes, ..terms.clone() });
    }

    pub(crate) fn set_terms(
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
        self.check_terms(file.mount, &self.path_of(file), terms, self.replaced_by(file))?;
        self.accept_terms(file, terms, now_ms);
        Ok(())
    }

    pub(crate) fn add_to_terms(&mut self, file: WrittenFile, attributes: Option<&Attributes>) -> Result<(), Failure> {
        let earlier = self.objects.terms(file.key).map(|terms| terms.attributes.clone()).unwrap_or_default();
        let attributes = attributes.cloned().unwrap_or_default().or(earlier);
        if attributes.is_empty() {
            return Ok(());
        }
        self.check_new_attributes(file.mount, &self.path_of(file), &attributes)?;
        let attributes = self.give_rights_to_new_file(file, attributes);
        let terms = self.objects.take_terms(file.key).unwrap_or_default();
        self.objects.set_terms(file.key, WriteTerms { attributes, ..terms });
        Ok(())
    }

    pub(crate) fn narrow_rights(&mut self, file: WrittenFile) {
        let terms = self.objects.terms(file.key).filter(|terms| terms.attributes.has_rights());
        let Some(mut rights) = terms.map(|terms| terms.attributes.clone().take_rights()) else { return };
        if rights.mode.is_some_and(|mode| !lacks_rights(mode)) {
            return;
        }
        let path = self.path_of(file);
        let store_path = self.store_path(file.mount, &path);
        let old_mode = self.in_force(file.mount, store_path).shown_mode(true).unwrap_or(ALL_RIGHTS);
        rights.mode = rights.mode.map(|mode| mode & old_mode & ALL_RIGHTS);
        self.entries.change_attributes(file.mount, store_path, |entry| entry.set_for_next_content(&rights));
    }

    pub(crate) fn overrule_waiting_rights(&mut self, path: &NamespacePath) {
        let writer = self.namespace.find(path).and_then(|inode| self.namespace.links(inode).writer);
        if let Some(key) = writer.map(|slot| self.files.get(slot).key)
            && let Some(mut terms) = self.objects.take_terms(key)
        {
            drop(terms.attributes.take_rights());
            self.objects.set_terms(key, terms);
        }
    }

    fn give_rights_to_new_file(&mut self, file: WrittenFile, mut attributes: Attributes) -> Attributes {
        if !attributes.has_rights() {
            return attributes;
        }
        let path = self.path_of(file);
        let store_path = self.store_path(file.mount, &path);
        if self.replaced_by(file).is_some() {
            return self.with_inherited_owners(file.mount, store_path, attributes);
        }
        let rights = attributes.take_rights();
        self.entries.change_attributes(file.mount, store_path, |entry| entry.set_for_next_content(&rights));
        attributes
    }

    pub(crate) fn content_changed(
        &mut self,
        file: WrittenFile,
        version: FileKey,
        modified_ms: Option<u64>,
        now_ms: u64,
    ) {
        let terms = self.objects.take_terms(file.key);
        if terms.is_none() && !self.entries.has_mount(file.mount) && !self.is_bucket(file.mount) {
            return;
        }
        let path = self.path_of(file);
        let terms = terms.unwrap_or_default();
        let store_path = self.store_path(file.mount, &path);
        if self.replaced_by(file).is_none() {
            self.stamp_directory_of(file.mount, store_path, now_ms);
        }
        self.entries.change(file.mount, store_path, |entry| {
            entry.attributes.iter_mut().for_each(|attributes| attributes.content_changed());
            entry.stamp = None;
            entry.properties = PropertyEntry::of_version(version, terms.properties, file.account);
        });
        self.set_initial_attributes(file.mount, store_path, &terms.attributes, modified_ms, now_ms);
        if let Some((id, digest)) = terms.completes {
            let upload = UploadName { path: path.into_string(), id };
            self.objects.set_phase(&upload, UploadPhase::Completed(version, digest), now_ms);
        }
    }
}
