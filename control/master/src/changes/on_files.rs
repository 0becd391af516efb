//! Applies attribute changes to the files of a local-folder, HDFS or SFTP under-store, right after the changes are
//! logged. The `entries/on_files` module of `citius_state` has the rules.
//!
//! Cost: each change takes one call to the store, and a second log entry to record that it was applied.

use citius_understore::{Error as StoreError, KeptAttributes};
use citius_wire::{
    AccessOperation, AttributeChange, Attributes, Failure, NamespacePath, Operation, SYMLINK_MODE,
    USER_ATTRIBUTE_PREFIX,
};

use super::Settings;
use crate::failure;
use crate::namespace::resolve::PathEntry;
use crate::state::{Change, Overlay, SetOccasion, SetOnFile, State};
use crate::stores::table::Mounted;

/// Whether an operation can give attributes to the path that it locks.
pub(crate) fn sets_attributes(operation: &Operation) -> bool {
    has_new_acls(operation)
        || matches!(
            operation,
            Operation::SetAttributes { .. } | Operation::SetExtendedAttribute(_) | Operation::Mkdir { .. }
        )
}

fn has_new_acls(operation: &Operation) -> bool {
    matches!(operation, Operation::Access(access) if matches!(**access, AccessOperation::ChangeAcl(..)))
}

/// Whether links are created as native links in the under-store. The permissions that Citius records are attached to
/// paths, and a native link would give a file a second path without them. So native links are used only if the store
/// keeps all attributes itself, or keeps all but owners and no users have been added to the cluster.
pub(crate) fn makes_real_links(state: &State, kept: KeptAttributes) -> bool {
    kept == KeptAttributes::All || kept == KeptAttributes::AllButOwners && !state.users().has_added()
}

/// Reduces an attribute change to the attributes that the under-store can set on its files.
pub(crate) fn keep_settable(mut change: AttributeChange, kept: KeptAttributes) -> AttributeChange {
    match kept {
        KeptAttributes::Nothing => AttributeChange::default(),
        KeptAttributes::Modes => {
            let attributes = Attributes::of_mode(change.attributes.mode.filter(|mode| *mode != SYMLINK_MODE));
            AttributeChange { attributes, ..AttributeChange::default() }
        }
        KeptAttributes::AllButOwners => {
            change.attributes = Attributes { owner: None, group: None, ..change.attributes };
            change
        }
        KeptAttributes::All => change,
    }
}

impl Settings {
    /// Sets an operation's attributes on the file in the under-store, after the operation has been logged. The caller
    /// still holds the lock on the path.
    ///
    /// # Errors
    /// A refusal by the store is normally ignored, because the masters keep the attributes. It is an error if the mount
    /// has `permissions=folder`, or if the change removes an extended attribute. A transient failure is always an error.
    /// If its status is retryable, the client repeats the request, which gets the recorded reply and comes here again.
    pub(crate) async fn set_on_file(&self, path: &NamespacePath, operation: &Operation) -> Result<(), Failure> {
        let mounted = self.leader.find_mount(path)?;
        let change = self.change_of_file(&mounted, path, operation);
        if change.is_empty() {
            return Ok(());
        }
        let modified_ms_max =
            self.time_of_properties(path).await?.map(|ms| ms.max(change.attributes.modified.map_or(0, |time| time.ms)));
        let store = mounted.store()?;
        let store_path = mounted.store_path(path)?;
        let set = self.leader.fence().run(store.set_attributes(&store_path, &change)).await;
        self.resolver.view.changed(mounted.id, store_path.as_str(), None);
        let is_required =
            mounted.folder_permissions.is_some() || change.extended.iter().any(|(_, value)| value.is_none());
        let result = match set.unwrap_or_else(|| Err(StoreError::Cancelled { path: path.to_string() })) {
            Ok(()) => Ok(()),
            // The file is not persisted yet, and gets its attributes when it is.
            Err(StoreError::NotFound { .. }) => return Ok(()),
            // This fails a mkdir too, although its directory exists. Success would end the retries, and leave the
            // directory with a wider mode than was asked for.
            Err(error) if error.is_transient() => return Err(failure::of_store("changing", &error, path)),
            // No retry overcomes a refusal, and the new directory already belongs to the requesting user.
            Err(_) if is_required && matches!(operation, Operation::Mkdir { .. }) => Ok(()),
            Err(error) if is_required => Err(failure::of_store("changing", &error, path)),
            Err(error) => {
                tracing::info!(%path, %error, "cannot set attributes in the under-store; the masters keep them");
                return Ok(());
            }
        };
        if result.is_ok() || mounted.folder_permissions.is_some() {
            let occasion = SetOccasion::Request { modified_ms_max };
            let set = SetOnFile { mount: mounted.id, store_path: store_path.to_string(), change, occasion };
            self.leader.propose(None, Change::SetOnFile(Box::new(set))).await?;
        }
        result
    }

    /// Returns the attributes to set on the under-store's file now. If the path has newer content that is not persisted
    /// yet, most attributes are left out, and are set when that content is persisted.
    fn change_of_file(&self, mounted: &Mounted, path: &NamespacePath, operation: &Operation) -> AttributeChange {
        let kept = mounted.kept_attributes();
        let mut change = self
            .leader
            .state(|state| {
                let found = state.tree().resolve(path).ok().filter(|_| !mounted.read_only)?;
                let waits =
                    matches!(found.overlay, Overlay::File(_)) || found.writer.is_some() && kept != KeptAttributes::All;
                let mut change =
                    state.entries().attributes_to_set(mounted.id, mounted.relative(path), has_new_acls(operation));
                if let Operation::SetAttributes { attributes, .. }
                | Operation::Mkdir { attributes: Some(attributes), parents: false, .. } = operation
                {
                    change.attributes = Attributes {
                        modified: attributes.modified,
                        accessed: attributes.accessed,
                        ..change.attributes
                    };
                }
                (!waits).then_some(change)
            })
            .unwrap_or_default();
        if let Operation::SetExtendedAttribute(removal) = operation
            && removal.value.is_none()
            && removal.name.starts_with(USER_ATTRIBUTE_PREFIX)
            && !mounted.read_only
        {
            change.extended.push((removal.name.clone(), None));
        }
        keep_settable(change, kept)
    }

    /// Returns the modification time of the under-store file at `path`, or `None` if the replicated state has no
    /// properties (user metadata or tags) for that file.
    async fn time_of_properties(&self, path: &NamespacePath) -> Result<Option<u64>, Failure> {
        let PathEntry::StoredFile(file) = self.resolver.resolve(path).await?.entry else {
            return Ok(None);
        };
        let has_any = self
            .leader
            .state(|state| !state.metadata().properties(path, Some(file.version), file.modified_ms).is_empty());
        Ok(has_any.then_some(file.modified_ms))
    }
}
