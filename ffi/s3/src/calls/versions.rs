//! Finds the version that a request means, where cached metadata could give the wrong one.
//!
//! The id `null` has two meanings. The endpoint's own listings give it to every current object. But a bucket that had
//! objects before its versioning was turned on gives it to those, also after they have been replaced. If the bucket has
//! such an old version, the id means that one.

use super::Calls;
use super::reads::Object;
use crate::access::{NULL_VERSION, only_reads_old_versions};
use crate::error::{Error, Result, refusal};
use crate::names::Key;
use citius_client::Status;

impl Calls {
    /// Opens the version with this id in the under-store's bucket, or the current one if there is no id.
    pub(super) async fn open_version(&self, bucket: &str, key: &str, id: Option<&str>) -> Result<Object> {
        match id {
            Some(id) => Box::pin(self.open_by_id(bucket, key, id)).await,
            None => self.open(bucket, key).await,
        }
    }

    async fn open_by_id(&self, bucket: &str, key: &str, id: &str) -> Result<Object> {
        let no_version = || refusal!(NoSuchVersion, "the object {key:?} has no such version");
        let parsed = self.key(bucket, key).await?;
        if !self.is_old(&parsed, id).await? {
            return self.open(bucket, key).await;
        }
        if !self.is_signed {
            return Err(refusal!(AccessDenied, "only a signed request can read an old version"));
        }
        if parsed.is_directory {
            return Err(no_version());
        }
        match self.client.open_version_id(&parsed.path, id).await {
            Err(error) if error.status() == Status::NotFound => Err(no_version()),
            opened => Ok(Object::of_file(opened?, Some(id))),
        }
    }

    /// Refuses a call that works only on the current version, if it names another.
    pub(super) async fn check_current(&self, bucket: &str, key: &str, id: Option<&str>) -> Result<()> {
        match id {
            Some(id) if self.is_old(&self.key(bucket, key).await?, id).await? => Err(only_reads_old_versions()),
            _ => Ok(()),
        }
    }

    /// Whether an id must be looked up in the bucket. For `null`, finding that out costs up to two requests.
    async fn is_old(&self, key: &Key, id: &str) -> Result<bool> {
        if id != NULL_VERSION || key.is_directory {
            return Ok(id != NULL_VERSION);
        }
        match self.privileged.is_old_version(&key.path, id).await.map_err(Error::from) {
            Err(error) if error.is_absent() => Ok(false),
            is_old => is_old,
        }
    }
}

impl Object {
    /// Returns the version that the under-store has now, unless the request has named this one by its id.
    pub(super) async fn revalidated(self) -> Result<Self> {
        let Some(file) = self.file.as_ref().filter(|_| self.version_id.is_none()) else { return Ok(self) };
        match file.open_current().await.map_err(Error::from) {
            Err(error) if error.is_absent() => Err(refusal!(NoSuchKey, "{} has just been deleted", self.info.path)),
            current => Ok(Self::of_file(current?, None)),
        }
    }
}
