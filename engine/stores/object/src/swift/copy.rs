//! Copies, and the manifests that are needed to copy large objects.
//!
//! Objects that cannot be copied unchanged return a permanent error, because callers retry temporary ones for ever.

use std::{
    collections::BTreeMap,
    hash::{BuildHasher, RandomState},
};

use futures::{StreamExt, TryStreamExt, stream};
use http::Method;

use super::{
    DELETIONS_IN_FLIGHT_MAX, ObjectInfo, SEGMENTS_PAGE, Swift,
    client::{ContainerKind, Request},
    json::{ManifestLine, unquoted},
};
use crate::object::{Digest, DigestKind, NewObject, Object, Protocol, retry_while_unavailable};
use citius_store_http::encode_path;
use citius_understore::{Condition, Error, FileId, Operation, PARTS_MAX, Part, Result};

/// The error text for a large object whose segments cannot be found, because the store does not return its manifest.
const RENAME_WITHOUT_MANIFEST: &str =
    "rename this large object, because the store does not list its segments; copy it through Citius and delete it";

/// The error text for a large object with segments outside the mounted container and its segment container.
const COPY_FOREIGN_SEGMENTS: &str =
    "copy segments from another container; copy the object through Citius and delete it";

impl Swift {
    /// Copies an object if it still has the given version.
    pub(super) async fn copy_object(
        &self,
        from: &str,
        object: &Object,
        to: &str,
        condition: &Condition,
    ) -> Result<Object> {
        let source = self.info_of(from, &object.version).await?;
        // Check the target with a separate request, because Swift would apply a precondition on a copy to the source.
        let replaced = self.find_info(to).await?;
        if *condition == Condition::MustNotExist && replaced.is_some() {
            return Err(Error::AlreadyExists { path: to.to_owned() });
        }
        if source.is_large || source.segment_prefix.is_some() {
            let data_segments = self.copyable_segments(from, &source).await?;
            if source.segment_prefix.is_some() {
                self.copied_dynamic_objects.lock().insert(from.to_owned(), source.head.object.mtime_ms);
            }
            // A dynamic large object without segments is empty.
            if !data_segments.is_empty() {
                return self.copy_large(from, &source, data_segments, to, condition).await;
            }
        }
        let source_path = format!("/{}/{from}", self.client.container);
        if let Err(error) = self.copy_plain(ContainerKind::Objects, &source_path, object.len, to).await {
            // The answer may have been lost. If the target was not a copy before and is one now, this request made it.
            let was_copy = replaced.as_ref().is_some_and(|replaced| is_copy(&source, replaced) != Some(false));
            return match self.find_info(to).await {
                Ok(Some(copy)) if !was_copy => match is_copy(&source, &copy) {
                    Some(true) => Ok(copy.head.object),
                    // The lengths match, but only comparing the content could show whether this is the copy.
                    None => Err(miscopied(to)),
                    Some(false) => Err(error),
                },
                _ => Err(error),
            };
        }
        let copy = self.info(to).await?;
        self.delete_replaced_segments(to, replaced).await;
        let is_copy = is_copy(&source, &copy);
        if is_copy == Some(true) {
            return Ok(copy.head.object);
        }
        // The source may have been replaced before it was copied.
        match self.info(from).await?.head.object.version == object.version {
            true if is_copy.is_none() => Ok(copy.head.object),
            true => Err(miscopied(to)),
            false => Err(Error::VersionChanged { path: from.to_owned() }),
        }
    }

    /// Copies an object, if it still has the given version, as the segments of an upload.
    pub(super) async fn copy_segments(
        &self,
        from: &str,
        object: &Object,
        to: &str,
        upload_id: &str,
    ) -> Result<Vec<Part>> {
        let source = self.info_of(from, &object.version).await?;
        let data_segments = match source.is_large || source.segment_prefix.is_some() {
            true => self.copyable_segments(from, &source).await?,
            false => vec![ManifestLine::of_object(&self.client.container, from, object)],
        };
        // The listing with the segments of a dynamic large object may be out of date.
        if data_segments.iter().map(|line| line.bytes).sum::<u64>() != object.len {
            return Err(miscopied(from));
        }
        let copied = self.copy_each_segment(data_segments, to, upload_id).await;
        // The source may have been replaced before it was copied.
        match self.info(from).await?.head.object.version == object.version {
            true => copied,
            false => Err(Error::VersionChanged { path: from.to_owned() }),
        }
    }

    /// Copies objects, none of them large objects, as the segments of an upload.
    async fn copy_each_segment(
        &self,
        data_segments: Vec<ManifestLine>,
        to: &str,
        upload_id: &str,
    ) -> Result<Vec<Part>> {
        let copies = data_segments.into_iter().zip(1..).map(|(line, number)| async move {
            let name = format!("{to}/{upload_id}/{number:06}");
            let copy = || self.copy_plain(ContainerKind::Segments, &line.name, line.bytes, &name);
            let digest = retry_while_unavailable(copy).await?;
            let expected = unquoted(&line.hash);
            // The ETag of an object that was uploaded in parts through Ceph's S3 gateway is not a digest.
            let is_digest = Digest::from_hex(DigestKind::Md5, expected).is_some();
            match digest.is_empty() || digest == expected {
                true => Ok(Part { number, len: line.bytes, tag: expected.to_owned() }),
                false if is_digest => Err(miscopied(&line.name)),
                false => Ok(Part { number, len: line.bytes, tag: digest }),
            }
        });
        stream::iter(copies).buffered(DELETIONS_IN_FLIGHT_MAX).try_collect().await
    }

    /// Copies an object that is not a large object. Returns the digest of the copy, if the store sends it. `bytes` is
    /// the length of the object.
    async fn copy_plain(&self, container_kind: ContainerKind, from: &str, bytes: u64, to: &str) -> Result<String> {
        let from = encode_path(from);
        // Segments have no metadata. That of the source could mark them as published, or set an expiry time.
        let headers = [("x-copy-from", from.as_str()), ("x-fresh-metadata", "true")];
        let headers = if container_kind == ContainerKind::Segments { &headers[..] } else { &headers[..1] };
        let copy =
            Request { container_kind, headers, copies: bytes, ..Request::new(Operation::Change, Method::PUT, to) };
        Ok(unquoted(self.client.send_checked(&copy).await?.header("etag").unwrap_or_default()).to_owned())
    }

    /// The segments of a large object, if each of them can be copied.
    async fn copyable_segments(&self, from: &str, source: &ObjectInfo) -> Result<Vec<ManifestLine>> {
        let data_segments = match (&source.segment_prefix, source.head.file_id) {
            (Some(at), _) => self.segments_below(at).await?,
            (None, file_id) => match (self.flat_manifest(from).await?, file_id) {
                (Some(data_segments), _) => data_segments,
                (None, Some(file_id)) => self.segments_of(from, file_id, source.head.object.len).await?,
                (None, None) => return Err(self.copy_not_supported(RENAME_WITHOUT_MANIFEST)),
            },
        };
        if data_segments.len() > PARTS_MAX || !data_segments.iter().all(ManifestLine::is_whole_segment) {
            let operation =
                "rename an object with too many, nested or partial segments; copy it through Citius and delete it";
            return Err(self.copy_not_supported(operation));
        }
        Ok(data_segments)
    }

    /// Copies a large object segment by segment. With a single request, Swift would create one plain object. Ceph would
    /// create a second manifest with the same segments, and deleting one of the two objects would break the other.
    async fn copy_large(
        &self,
        from: &str,
        source: &ObjectInfo,
        data_segments: Vec<ManifestLine>,
        to: &str,
        condition: &Condition,
    ) -> Result<Object> {
        let unknown =
            || FileId(RandomState::new().hash_one(from).to_be_bytes().repeat(2).try_into().unwrap_or_default());
        let new =
            NewObject { file_id: source.head.file_id.unwrap_or_else(unknown), properties: source.properties.clone() };
        let upload_id = self.begin_upload(to, &new).await?;
        let upload_id = upload_id.as_str();
        let parts = match self.copy_each_segment(data_segments, to, upload_id).await {
            Ok(parts) => parts,
            Err(error) => {
                // Delete the copied segments now, because garbage collection might never do so. It keeps segments whose
                // names match the object at the key, and a repeated copy may put such an object there.
                if let Err(error) = self.delete_segments(&format!("{to}/{upload_id}/")).await {
                    tracing::warn!(to, %error, "the segments of a copy that failed stay");
                }
                return Err(error);
            }
        };
        let completed = self.complete_upload(to, upload_id, &parts, &new, condition).await;
        // Swift accepts a manifest only if each segment has the length and digest in it. The ETag of a large object is
        // computed from its segments, and does not depend on nested manifests.
        let len = source.head.object.len;
        let version = &source.head.object.version;
        let is_copy = |copy: &ObjectInfo| copy.is_large && copy.head.object.len == len;
        match (completed, self.find_info(to).await?) {
            (Ok(_), Some(copy)) if is_copy(&copy) => Ok(copy.head.object),
            (Ok(_), _) => Err(miscopied(to)),
            // The answer may have been lost.
            (Err(_), Some(copy))
                if is_copy(&copy) && (copy.head.object.version == *version || self.is_made_of(to, upload_id).await) =>
            {
                Ok(copy.head.object)
            }
            (Err(error), _) => Err(error),
        }
    }

    fn copy_not_supported(&self, operation: &'static str) -> Error {
        Error::NotSupported { store: self.client.web.endpoint.clone(), operation }
    }

    /// Whether a large object is known to be made of an upload's segments.
    async fn is_made_of(&self, key: &str, upload_id: &str) -> bool {
        let segments = self.segments_of_upload(key, upload_id);
        let data_segments = self.flat_manifest(key).await.ok().flatten();
        data_segments.is_some_and(|data_segments| data_segments.iter().any(|segment| segment.is_below(&segments)))
    }

    /// Returns the segments of a large object, with nested manifests expanded by one level. An entry that uses only a
    /// range of its segment is not expanded. Returns `None` if the store does not return manifests.
    pub(super) async fn flat_manifest(&self, key: &str) -> Result<Option<Vec<ManifestLine>>> {
        let Some(lines) = self.manifest_of(&self.client.container, key).await? else { return Ok(None) };
        let mut data_segments = Vec::new();
        for line in lines {
            if !line.sub_slo || line.range.is_some() {
                data_segments.push(line);
                continue;
            }
            let (container, name) = line.name.trim_start_matches('/').split_once('/').unwrap_or_default();
            let Some(lines) = self.manifest_of(container, name).await? else { return Ok(None) };
            data_segments.extend(lines);
        }
        Ok(Some(data_segments))
    }

    /// The lines of a manifest; `None` if the store does not return them, as in Ceph.
    pub(super) async fn manifest_of(&self, container: &str, name: &str) -> Result<Option<Vec<ManifestLine>>> {
        let container_kind =
            if container == self.client.container { ContainerKind::Objects } else { ContainerKind::Segments };
        if container != self.client.container_name(container_kind) {
            return Err(self.copy_not_supported(COPY_FOREIGN_SEGMENTS));
        }
        let query = [("multipart-manifest", "get")];
        let get = Request { container_kind, query: &query, ..Request::new(Operation::Stat, Method::GET, name) };
        let answer = self.client.send_checked(&get).await?;
        if answer.body.is_empty() {
            return Ok(None);
        }
        serde_json::from_slice(&answer.body).map(Some).map_err(|error| Error::store(name, error))
    }

    /// The segments of a dynamic large object. `at` is their container, a slash and their common prefix.
    async fn segments_below(&self, at: &str) -> Result<Vec<ManifestLine>> {
        let (container, prefix) = at.split_once('/').unwrap_or((at, ""));
        let container_kind =
            if container == self.client.container { ContainerKind::Objects } else { ContainerKind::Segments };
        if container != self.client.container_name(container_kind) {
            return Err(self.copy_not_supported(COPY_FOREIGN_SEGMENTS));
        }
        let limit = SEGMENTS_PAGE.to_string();
        let mut marker = String::new();
        let mut segments = Vec::new();
        while segments.len() <= PARTS_MAX {
            let query = [("prefix", prefix), ("limit", limit.as_str()), ("marker", marker.as_str())];
            let page = self.list(container_kind, &query, at).await?;
            let Some(last) = page.last() else { break };
            marker.clone_from(&last.name);
            // A manifest cannot contain empty segments.
            segments.extend(page.into_iter().map(|listed| listed.into_line(container)).filter(|line| line.bytes > 0));
        }
        Ok(segments)
    }

    /// Finds the segments of a large object that Citius wrote, by listing the names that contain its key and file id.
    /// The listing may include segments of an interrupted upload, so this picks the upload whose total length is `len`.
    /// The digest of the copy later confirms the choice.
    async fn segments_of(&self, key: &str, file_id: FileId, len: u64) -> Result<Vec<ManifestLine>> {
        let prefix = format!("{key}/{file_id}-");
        let limit = SEGMENTS_PAGE.to_string();
        let mut uploads: BTreeMap<String, Vec<ManifestLine>> = BTreeMap::new();
        let mut marker = String::new();
        loop {
            let query = [("prefix", prefix.as_str()), ("limit", limit.as_str()), ("marker", marker.as_str())];
            let page = self.list(ContainerKind::Segments, &query, key).await?;
            let Some(last) = page.last() else { break };
            marker.clone_from(&last.name);
            for listed in page {
                if let Some((upload, number)) = listed.name.rsplit_once('/')
                    && !number.starts_with('m')
                {
                    let upload = upload.to_owned();
                    let container = self.client.container_name(ContainerKind::Segments);
                    uploads.entry(upload).or_default().push(listed.into_line(&container));
                }
            }
        }
        let has_length = |lines: &Vec<ManifestLine>| lines.iter().map(|line| line.bytes).sum::<u64>() == len;
        uploads.into_values().find(has_length).ok_or_else(|| self.copy_not_supported(RENAME_WITHOUT_MANIFEST))
    }
}

/// Whether an object is a copy of `source`; `None` if only the lengths can be compared. The ETag of a large object is
/// not a digest of its content, and neither are some of Ceph's.
fn is_copy(source: &ObjectInfo, copy: &ObjectInfo) -> Option<bool> {
    let digest = |info: &ObjectInfo| {
        let is_plain = !info.is_large && info.segment_prefix.is_none();
        Digest::from_hex(DigestKind::Md5, &info.head.object.version).filter(|_| is_plain)
    };
    if source.head.object.len != copy.head.object.len {
        return Some(false);
    }
    Some(digest(source)? == digest(copy)?)
}

fn miscopied(path: &str) -> Error {
    Error::WrongCopy { path: path.to_owned(), reason: "the copy has another length or digest" }
}
