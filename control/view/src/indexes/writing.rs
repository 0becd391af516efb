//! Replaces or deletes the index of a directory. Each request is conditional on the version that it replaces, so a
//! delayed one cannot overwrite newer data. The caller [has the directory's turn](Indexes::take_turn).

use citius_understore::{ATTRIBUTES_TREE, Error as StoreError, Fence};
use citius_wire::{Failure, Status, StoredEntry};

use super::format::{self, UnknownFields};
use super::{IndexEntries, Indexes, Loaded};

impl Indexes {
    /// Replaces the index that `base` describes, or deletes it if there are no entries. `entries` is left as it was sent.
    /// Returns `None` if another cluster has changed the index meanwhile.
    ///
    /// # Errors
    /// If the store fails, or the fence has closed.
    pub async fn replace(
        &self,
        directory: &str,
        entries: &mut IndexEntries,
        base: Loaded,
        fence: Fence,
    ) -> Result<Option<Loaded>, Failure> {
        let root = root_to_store(directory, entries.remove(""), &base);
        entries.extend(root.clone().map(|root| (String::new(), root)));
        let (store, at) = (self.store()?, self.store_path(directory)?);
        let mut unknown = UnknownFields::clone(&base.unknown);
        unknown.retain_for(entries);
        let request = async {
            match base.version.as_ref() {
                None if entries.is_empty() => Ok(None),
                Some(version) if entries.is_empty() => store.delete_attributes(&at, version).await.map(|()| None),
                version => {
                    store.write_attributes(&at, format::encode(entries, &unknown).into(), version).await.map(Some)
                }
            }
        };
        let written = fence.run(request).await.ok_or_else(not_leader)?;
        let now_ms = self.view.host.now_ms();
        self.known().set_written(directory, now_ms);
        match written {
            Ok(version) => {
                let loaded = Loaded { version, root, unknown: unknown.into(), at_ms: now_ms + 1, ..base };
                self.known().set_loaded(directory, loaded.clone(), now_ms);
                self.tell_overlapping_mounts();
                Ok(Some(loaded))
            }
            Err(StoreError::Conflict { .. } | StoreError::AlreadyExists { .. }) => Ok(None),
            Err(error @ StoreError::PermissionDenied { .. }) => {
                let failure = self.failure("storing", directory, &error);
                let hint =
                    format!("let the mount's keys write {ATTRIBUTES_TREE}/, or give it the option attributes=masters");
                Err(Failure { message: format!("{}; {hint}", failure.message), ..failure })
            }
            Err(error) => Err(self.failure("storing", directory, &error)),
        }
    }

    /// Deletes the index of a directory, even an unreadable one.
    ///
    /// # Errors
    /// If the store fails, or the fence has closed.
    pub async fn remove(&self, directory: &str, fence: Fence) -> Result<(), Failure> {
        if let Some(version) = self.version_of_index(directory).await? {
            let at = self.store_path(directory)?;
            let deleted = fence.run(self.store()?.delete_attributes(&at, &version)).await.ok_or_else(not_leader)?;
            deleted.map_err(|error| self.failure("removing", directory, &error))?;
        }
        let now_ms = self.view.host.now_ms();
        self.known().set_written(directory, now_ms);
        self.known().set_loaded(directory, Loaded { at_ms: now_ms + 1, ..Loaded::default() }, now_ms);
        Ok(())
    }
}

fn not_leader() -> Failure {
    Failure::new(Status::NotLeader, "this master no longer leads")
}

/// Returns the attributes of `directory` itself, to be written into the object that holds its children's attributes.
///
/// Only the root of a mount stores its own attributes there. For any other directory, the value already in the object
/// is kept. Permissions that the root inherits from a directory above it in the bucket are left out, so that later
/// changes to that directory still apply.
fn root_to_store(directory: &str, in_log: Option<StoredEntry>, base: &Loaded) -> Option<StoredEntry> {
    match (in_log, base.inherited()) {
        _ if !directory.is_empty() => base.root.clone(),
        (Some(root), Some(above)) if root.clone().with_rights_of(above) == root => {
            Some(root.with_rights_of(&base.root.clone().unwrap_or_default()))
                .filter(|own| *own != StoredEntry::default())
        }
        (root, _) => root,
    }
}
