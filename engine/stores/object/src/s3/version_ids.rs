//! Reads of the old versions in a bucket with versioning.
//!
//! The version of such an object is its ETag, followed by its id: `"ETAG"?versionId=ID`. A read of it thus takes the
//! same way as any other, and never shares cached bytes with another version.

use http::Method;

use super::{
    S3,
    client::{Failure, Request},
    dialect,
};
use crate::object::{Head, Protocol, no_version_ids};
use citius_understore::{Error, Operation, Result};

pub(super) const PARAMETER: &str = "versionId";
const SEPARATOR: &str = "?versionId=";

pub(super) fn join(etag: String, id: Option<&str>) -> String {
    match id {
        Some(id) => format!("{etag}{SEPARATOR}{id}"),
        None => etag,
    }
}

/// Returns the ETag of a version, and its id if it has one.
pub(super) fn split(version: &str) -> (&str, Option<&str>) {
    version.split_once(SEPARATOR).map_or((version, None), |(etag, id)| (etag, Some(id)))
}

impl S3 {
    /// See [`Protocol::head_version`].
    pub(super) async fn find_version(&self, key: &str, id: &str) -> Result<Head> {
        if !std::ptr::eq(self.client.dialect, &raw const dialect::S3) {
            return Err(no_version_ids(self.endpoint()));
        }
        let request = Request { query: &[(PARAMETER, id)], ..Request::new(Operation::Stat, Method::HEAD, key) };
        let answer = self.client.send(&request).await?;
        match Failure::of(&answer) {
            // moto 5.2 names no id for the version `null`. Without versioning, that version is the current object.
            None if answer.header("x-amz-version-id").unwrap_or("null") == id => {
                let mut head = self.parse_head(key, &answer)?;
                head.object.version = join(head.object.version, Some(id));
                Ok(head)
            }
            // 400 means a malformed id, and 405 a delete marker.
            Some(failure) if !matches!(failure.status.as_u16(), 400 | 405) => Err(self.client.to_error(key, &failure)),
            // A server without versioning ignores the parameter, and describes the current object.
            _ => Err(Error::NotFound { path: key.to_owned() }),
        }
    }
}
