//! Properties: the S3-style metadata and tags of a file version or a directory.

use crate::old_state::State;
use crate::old_state::objects::weight;
use citius_wire::{Account, Added, Expected, Failure, FileKey, MountId, NamespacePath, Properties};
use rkyv::{Archive, Deserialize, Serialize};

#[derive(Archive, Serialize, Deserialize, Clone)]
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

    pub(super) fn weight(&self, path: &str) -> usize {
        weight(path, &self.properties)
    }

    pub(super) fn renamed(&mut self, modified_ms_max: u64) {
        if self.subject != Subject::Directory {
            self.subject = Subject::RenamedFile(modified_ms_max);
        }
    }
}

impl State {
    pub(crate) fn properties(
        &self,
        path: &NamespacePath,
        version: Option<FileKey>,
        modified_ms: u64,
    ) -> &[(String, String)] {
        let has_any = self.entries.indexes().property_bytes() > 0 || self.objects.has_terms();
        let Some(Ok(found)) = has_any.then(|| self.resolve(path)) else { return &[] };
        // A reader can find the new version in the under-store before the master has logged the end of the write. In
        // that window, return the properties that the writer requested (`terms`).
        if let Some(file) = found.writer.filter(|file| file.is_unsettled() && self.replaced_by(*file) != version) {
            return self.objects.terms(file.key).map_or(&[], |terms| &terms.properties);
        }
        let applies = |entry: &&PropertyEntry| match entry.subject {
            Subject::RenamedFile(until_ms) => version.is_some() && modified_ms <= until_ms,
            subject => subject == Subject::of(version),
        };
        let entry = self.entries.get(found.mount.id, found.store_path).and_then(|entry| entry.properties.as_deref());
        entry.filter(applies).map_or(&[], |entry| &entry.properties)
    }

    pub(crate) fn content_stored(&mut self, mount: MountId, store_path: &str, version: FileKey, now_ms: u64) {
        let stored_ms = Some(self.time_of_day_ms(now_ms));
        self.entries.change(mount, store_path, |entry| {
            entry.attributes.iter_mut().for_each(|attributes| attributes.stored_at(stored_ms));
            entry.properties.iter_mut().for_each(|properties| properties.subject = Subject::Version(version));
        });
    }

    pub(crate) fn set_properties(
        &mut self,
        path: &str,
        version: Option<FileKey>,
        changes: &[(String, Option<String>)],
    ) -> Result<(), Failure> {
        let path = NamespacePath::parse(path)?;
        let found = self.resolve(&path)?;
        if found.is_changing {
            return Err(crate::old_state::write::claimed_failure(&path));
        }
        // The master has compared the version under the path's lock. It is compared again here, because an unpersisted
        // file is closed without that lock.
        if let crate::old_state::Overlay::File(file) = found.overlay {
            self.check_expected(Expected::Version(file.key), version)?;
            // If the bucket has yet to carry out a rename of this file, the change must wait, because the rename copies
            // the object with its old metadata.
            if self.source_of(file.key).is_some() {
                return Err(crate::old_state::deferred::lagging_failure(&path));
            }
        }
        let mount = found.mount.id;
        let mut properties = self.properties(&path, version, 0).to_vec();
        properties.retain(|(name, _)| changes.iter().all(|(changed, _)| changed != name));
        properties.extend(changes.iter().filter_map(|(name, value)| Some((name.clone(), value.clone()?))));
        if changes.iter().any(|(_, value)| value.is_some()) {
            self.check_room_for_properties(&properties)?;
        }
        let properties = PropertyEntry::of(Subject::of(version), properties, self.entries.payer);
        self.entries.change(mount, self.store_path(mount, &path), |entry| entry.properties = properties);
        Ok(())
    }
}
