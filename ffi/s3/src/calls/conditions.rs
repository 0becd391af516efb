//! Turns the ETag in the condition of a write or a delete into a version, which the master then checks atomically.
//!
//! The version of a stored object follows from its mount, its path and its bucket's ETag. So a condition can name a
//! version that Citius has not seen yet, and the master asks the bucket before it refuses the change.

use super::Calls;
use crate::error::Result;
use crate::names::{Key, version_of};
use citius_client::{FileKey, NamespacePath};
use citius_wire::{Expected, Status};
use s3s::dto::ETagCondition;

impl Calls {
    /// Converts `If-Match` to the condition of a change of `key`.
    pub(super) async fn expected(
        &self,
        Key { path, route, .. }: &Key,
        if_match: Option<&ETagCondition>,
    ) -> Result<Expected> {
        let etag = match if_match {
            None => return Ok(Expected::Anything),
            Some(ETagCondition::Any) => return Ok(Expected::File),
            Some(ETagCondition::ETag(etag)) => etag,
        };
        if let Some(version) = version_of(etag)
            && self.is_own_version(path, version).await?
        {
            return Ok(Expected::Version(version));
        }
        let store_path = path.relative_to(&route.mount.path).unwrap_or_default();
        let token = format!("\"{}\"", etag.value());
        Ok(Expected::Version(FileKey::of_version(route.mount.id, store_path, token.as_bytes())))
    }

    /// Whether an ETag of Citius' own form names this version. A bucket gives the same form to an upload of one part.
    async fn is_own_version(&self, path: &NamespacePath, version: FileKey) -> Result<bool> {
        match self.client.stat(path.as_str()).await {
            // A file has an ETag of Citius until it is persisted, and that stays valid afterwards.
            Ok(info) if info.etag.is_some() => Ok(matches!(self.client.outcome_of_write(version).await, Ok(Some(_)))),
            Err(error) if !matches!(error.status(), Status::NotFound | Status::NotADirectory) => Err(error.into()),
            _ => Ok(true),
        }
    }
}
