//! Reads the metadata that an object has in its bucket: content type, user metadata and tags.

use citius_understore::Error as StoreError;
use citius_wire::{Cause, Failure, FileKey, NamespacePath, Properties, Status, TAGS_PROPERTY, TagLookup};

use super::Resolver;
use super::resolve::PathEntry;
use crate::failure;

impl Resolver {
    /// Answers [`StoredMetadata`](citius_wire::ObjectOperation::StoredMetadata). It costs the same requests as
    /// [`Bucket::metadata`](citius_understore::Bucket::metadata).
    pub(crate) async fn object_metadata(
        &self,
        path: NamespacePath,
        version: FileKey,
        tags: TagLookup,
    ) -> Result<Properties, Failure> {
        if tags != TagLookup::UnlessAway {
            return self.ask_for_metadata(&path, version, tags).await;
        }
        let mounted = self.leader.find_mount(&path)?;
        let away = format!("the under-store is away, so the metadata of {path} is unknown");
        let this = self.shared();
        let answer = self.view.ask(&mounted, async move { this.ask_for_metadata(&path, version, tags).await }).await;
        answer.unwrap_or_else(|| Err(Failure::new(Status::UnderStore, away).caused_by(Cause::Store)))
    }

    async fn ask_for_metadata(
        &self,
        path: &NamespacePath,
        version: FileKey,
        tags: TagLookup,
    ) -> Result<Properties, Failure> {
        let resolved = self.resolve(path).await?;
        let changed = || Failure::new(Status::VersionChanged, format!("{path} has just been replaced: open it again"));
        let (file, bucket) = match (&resolved.entry, resolved.mounted.store()?.bucket()) {
            (PathEntry::StoredFile(file), Some(bucket)) if file.version == version => (file, bucket),
            _ => return Err(changed()),
        };
        let store_path = resolved.mounted.store_path(path)?;
        let failed = |error| failure::of_store("reading the metadata of", &error, path);
        let mut metadata = match bucket.metadata(&store_path, &file.token).await {
            Err(StoreError::VersionChanged { .. } | StoreError::NotFound { .. }) => {
                // Refreshes the metadata cache, so that the next open finds the current version.
                self.stat_uncached(&resolved.mounted, path).await?;
                return Err(changed());
            }
            // The request is part of a read that can do without the object's metadata, so fail with a status that
            // clients do not retry.
            Err(error) if tags != TagLookup::Always => {
                return Err(Failure { status: Status::UnderStore, ..failed(error) });
            }
            metadata => metadata.map_err(failed)?,
        };
        if tags == TagLookup::Always && metadata.iter().all(|(name, _)| name != TAGS_PROPERTY) {
            let tags = bucket.tags(&store_path).await.map_err(failed)?.filter(|tags| !tags.is_empty());
            metadata.extend(tags.map(|tags| (TAGS_PROPERTY.to_owned(), tags)));
        }
        Ok(metadata)
    }
}
