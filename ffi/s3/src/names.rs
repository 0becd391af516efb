//! Converts between S3 keys and Citius paths, between ETags and file versions, and from Citius times to S3 timestamps.

use crate::error::Result;
use crate::routes::Route;
use citius_client::{EntryKind, FileInfo, FileKey, NamespacePath, Status};
use citius_wire::{Failure, UPLOAD_FILE_PREFIX};
use s3s::dto::{ETag, Owner, Timestamp};
use std::fmt::Display;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// The ETag of every directory: the MD5 of empty content.
const DIRECTORY_ETAG: &str = "d41d8cd98f00b204e9800998ecf8427e";
/// The end of the year 9999. Files in a local-folder under-store can have later times, which HTTP cannot express.
const TIME_MS_MAX: u64 = 253_402_300_799_999;

/// The bucket and key of an object, as a path in the namespace.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Key {
    pub(crate) path: NamespacePath,
    /// Whether the key ends with a slash.
    pub(crate) is_directory: bool,
    pub(crate) route: Route,
}

impl Key {
    /// Converts a key to a path. Keys that would need normalizing are refused, so no two keys name the same file, and
    /// none escapes its bucket.
    pub(crate) fn parse(route: Route, key: &str) -> Result<Self> {
        let relative = key.strip_suffix('/').unwrap_or(key);
        if relative.split('/').any(|name| matches!(name, "" | "." | "..") || name.starts_with(UPLOAD_FILE_PREFIX)) {
            let text = format!(
                "keys are paths of files, so no name in them may be empty, . or .., or begin with {UPLOAD_FILE_PREFIX}"
            );
            return Err(Failure::new(Status::InvalidName, text).into());
        }
        let path = NamespacePath::parse(&route.path_of(key))?;
        Ok(Self { path, is_directory: key.ends_with('/'), route })
    }
}

pub(crate) fn bucket_path(bucket: &str) -> Result<NamespacePath> {
    Ok(NamespacePath::root().join(bucket)?)
}

/// Extracts the bucket from a host name of the form `BUCKET.DOMAIN`, if the domain is one of `domains`.
pub(crate) fn bucket_of_host<'a>(host: &'a str, domains: &[String]) -> Option<&'a str> {
    let host = host.split(':').next().filter(|host| domains.iter().all(|domain| domain != host))?;
    domains.iter().filter_map(|domain| host.strip_suffix(domain)?.strip_suffix('.')).min_by_key(|bucket| bucket.len())
}

/// Builds an ETag with the `-1` suffix of a multipart upload, which tells clients that it is not the MD5 of the
/// content.
pub(crate) fn etag(id: impl Display) -> ETag {
    ETag::Strong(format!("{id}-1"))
}

pub(crate) fn directory_etag() -> ETag {
    ETag::Strong(DIRECTORY_ETAG.to_owned())
}

/// The ETag of a version: the one in its bucket, or else one that is made of its key.
pub(crate) fn etag_of_version(version: FileKey, in_bucket: Option<String>) -> ETag {
    in_bucket.map_or_else(|| etag(version), ETag::Strong)
}

pub(crate) fn etag_of(info: &FileInfo) -> ETag {
    if info.kind == EntryKind::Directory { directory_etag() } else { etag_of_version(info.version, info.etag.clone()) }
}

pub(crate) fn version_of(etag: &ETag) -> Option<FileKey> {
    FileKey::from_hex(etag.value().strip_suffix("-1")?)
}

pub(crate) fn timestamp(time_ms: u64) -> Timestamp {
    (UNIX_EPOCH + Duration::from_millis(time_ms.min(TIME_MS_MAX))).into()
}

pub(crate) fn now_ms() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as u64
}

/// The owner that is reported for all buckets and objects.
pub(crate) fn owner() -> Owner {
    Owner { display_name: Some("citius".to_owned()), id: Some("citius".to_owned()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::routes::Mount;
    use citius_wire::MountId;

    #[test]
    fn a_key_that_would_be_normalized_is_refused() {
        let directory = bucket_path("b").unwrap();
        let mount = Mount { path: directory.clone(), id: MountId(1), is_read_only: false, bucket: None };
        let route = || Route { prefix: String::new(), directory: directory.clone(), mount: mount.clone() };
        for key in ["", "/", "/a", "a//b", "a//", "./a", "a/../b", ".citius-upload-1"] {
            assert!(Key::parse(route(), key).is_err_and(|error| error.is_absent()), "{key}");
        }
        assert!(bucket_path("..").is_err());
        assert!(Key::parse(route(), "a/.../").is_ok_and(|key| key.is_directory && key.path.as_str() == "/b/a/..."));
    }

    #[test]
    fn the_longest_domain_decides_the_bucket() {
        let domains = ["localhost", "s3.localhost"].map(String::from);
        let buckets =
            ["a.b.localhost:1", "a.s3.localhost", "s3.localhost", "other"].map(|host| bucket_of_host(host, &domains));
        assert_eq!(buckets, [Some("a.b"), Some("a"), None, None]);
    }
}
