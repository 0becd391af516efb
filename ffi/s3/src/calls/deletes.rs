//! Deletes objects. A directory that was only created implicitly by puts disappears with its last entry, like a prefix
//! in S3.

use super::Calls;
use super::reads::{Object, precondition_failed};
use crate::decoder::Exchange;
use crate::error::{Result, refusal};
use crate::names::{Key, etag_of, timestamp};
use crate::properties::replacing;
use citius_client::{CALLS_IN_FLIGHT_MAX, NamespacePath, Status};
use citius_wire::{Expected, IMPLIED_PROPERTY};
use futures::{StreamExt as _, stream};
use s3s::dto::{
    self, DeleteObjectInput, DeleteObjectOutput, DeleteObjectsInput, DeleteObjectsOutput, DeletedObject, ETagCondition,
    ObjectIdentifier,
};
use s3s::{S3Error, S3Request, S3Response};
use std::collections::BTreeSet;

/// The most keys in one `DeleteObjects` request, as in S3.
const KEYS_MAX: usize = 1000;

impl Calls {
    pub(super) async fn delete_object(&self, input: DeleteObjectInput) -> Result<DeleteObjectOutput> {
        let object = ObjectIdentifier {
            key: input.key,
            version_id: input.version_id,
            size: input.if_match_size,
            last_modified_time: input.if_match_last_modified_time,
            e_tag: input.if_match.and_then(ETagCondition::into_etag),
        };
        self.prune(self.delete(&input.bucket, &object).await?).await;
        Ok(DeleteObjectOutput::default())
    }

    pub(super) async fn delete_objects(
        &self,
        request: S3Request<DeleteObjectsInput>,
    ) -> Result<S3Response<DeleteObjectsOutput>> {
        let S3Request { input, extensions, .. } = request;
        if input.delete.objects.len() > KEYS_MAX {
            return Err(refusal!(MalformedXML, "one request may delete {KEYS_MAX} keys"));
        }
        self.find_bucket(&input.bucket).await?;
        Exchange::of(&extensions).allow_padding();
        let bucket = &input.bucket;
        let mut objects = input.delete.objects.into_iter().enumerate().collect::<Vec<_>>();
        let delete = |(index, object)| async move { (index, self.delete(bucket, &object).await, object) };
        // Delete directories after their entries. Then restore the request's order in the response, because some
        // clients rely on it.
        let mut directories: Vec<_> = objects.extract_if(.., |(_, object)| object.key.ends_with('/')).collect();
        directories.sort_by(|one, other| other.1.key.cmp(&one.1.key));
        let files = stream::iter(objects).map(delete).buffer_unordered(CALLS_IN_FLIGHT_MAX);
        let mut results: Vec<_> = files.chain(stream::iter(directories).then(delete)).collect().await;
        results.sort_by_key(|(index, ..)| *index);
        let mut deleted = Vec::new();
        let mut errors = Vec::new();
        let mut emptied = BTreeSet::new();
        for (_, result, ObjectIdentifier { key, version_id, .. }) in results {
            match result.map_err(S3Error::from) {
                Ok(directory) => {
                    emptied.extend(directory);
                    deleted.push(DeletedObject { key: Some(crate::xml::text(&key)), version_id, ..Default::default() });
                }
                Err(error) => {
                    let code = Some(error.code().as_str().to_owned());
                    let message = error.message().map(str::to_owned);
                    errors.push(dto::Error { key: Some(crate::xml::text(&key)), version_id, code, message });
                }
            }
        }
        self.prune(emptied).await;
        Ok(S3Response::new(DeleteObjectsOutput {
            deleted: (input.delete.quiet != Some(true)).then_some(deleted),
            errors: Some(errors),
            request_charged: None,
        }))
    }

    /// Deletes one key, and returns its parent directory if something was deleted. A missing key is not an error.
    async fn delete(&self, bucket: &str, object: &ObjectIdentifier) -> Result<Option<NamespacePath>> {
        Box::pin(self.check_current(bucket, &object.key, object.version_id.as_deref())).await?;
        let key = self.key_to_change(bucket, &object.key).await?;
        let deleted = if key.is_directory {
            self.delete_marker(&key, object).await
        } else {
            self.delete_file(&key, object).await
        };
        match deleted {
            // Deleting a missing key succeeds, as in S3. A name that Citius rejects stays an error, because the
            // under-store may have an object with that name.
            Err(error) if error.is_absent() && error.status() != Some(Status::InvalidName) => Ok(None),
            Err(error) if error.status() == Some(Status::VersionChanged) => Err(precondition_failed()),
            deleted => deleted.map(|()| key.path.parent()),
        }
    }

    async fn delete_file(&self, key: &Key, object: &ObjectIdentifier) -> Result<()> {
        let expected = if object.size.is_some() || object.last_modified_time.is_some() {
            Expected::Version(self.open_if_matching(key, object).await?.info.version)
        } else {
            let if_match = object.e_tag.clone().filter(|etag| etag.value() != "*").map(ETagCondition::ETag);
            self.expected(key, if_match.as_ref()).await?
        };
        Ok(self.client.delete_file(key.path.as_str(), expected).await?)
    }

    async fn open_if_matching(&self, key: &Key, wanted: &ObjectIdentifier) -> Result<Object> {
        let object = self.open_key(key).await?;
        let info = &object.info;
        let matches = wanted.size.is_none_or(|size| size == info.length.cast_signed())
            && wanted.last_modified_time.as_ref().is_none_or(|time| *time == timestamp(info.modified_ms / 1000 * 1000))
            && wanted.e_tag.as_ref().is_none_or(|etag| etag.value() == "*" || etag.weak_cmp(&etag_of(info)));
        if matches { Ok(object) } else { Err(precondition_failed()) }
    }

    /// Deletes a key that ends with a slash. If the directory still has entries, it stays, but is marked as implicit
    /// and no longer listed as a key.
    async fn delete_marker(&self, key: &Key, object: &ObjectIdentifier) -> Result<()> {
        let Object { info, properties, .. } = self.open_if_matching(key, object).await?;
        if !properties.is_empty() {
            self.set_properties(info.clone(), replacing(&properties, Vec::new())).await?;
        }
        // A mount point stays, like a directory that still has entries.
        if info.is_mount {
            return Ok(());
        }
        match self.client.delete_directory(key.path.as_str()).await {
            Err(error) if error.status() == Status::NotEmpty => {
                // A failure is harmless: the directory then remains after its last entry is deleted.
                drop(self.set_properties(info, vec![(IMPLIED_PROPERTY.to_owned(), Some(String::new()))]).await);
                Ok(())
            }
            deleted => Ok(deleted?),
        }
    }

    /// Deletes directories and their ancestors within the bucket, as long as they are empty and were created implicitly.
    /// The deepest go first, so that a common ancestor is tried once.
    pub(super) async fn prune(&self, directories: impl IntoIterator<Item = NamespacePath>) {
        let mut left = BTreeSet::from_iter(directories);
        while let Some(depth @ 2..) = left.iter().map(|path| path.names().count()).max() {
            let level = Vec::from_iter(left.extract_if(.., |path| path.names().count() == depth));
            let pruned = stream::iter(level).map(|path| self.prune_one(path)).buffer_unordered(CALLS_IN_FLIGHT_MAX);
            left.extend(pruned.collect::<Vec<_>>().await.into_iter().flatten());
        }
    }

    /// Returns the parent of a directory that it has deleted. Failures are ignored: a leftover empty directory appears as a
    /// key in listings, so a client can delete it.
    async fn prune_one(&self, path: NamespacePath) -> Option<NamespacePath> {
        // List the directory first, instead of just trying the delete. A delete blocks writes into the directory while it
        // runs, even if it then fails.
        let mut listing = self.client.list_from(path.as_str(), "", Some(1)).ok()?;
        // In a bucket, the directory is usually gone already, but the master still has to forget it.
        let is_empty =
            listing.next().await.is_none_or(|first| first.is_err_and(|error| error.status() == Status::NotFound));
        if is_empty && self.client.prune_directory(path.as_str()).await.is_ok() { path.parent() } else { None }
    }
}
