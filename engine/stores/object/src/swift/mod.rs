//! `swift://` under-stores: OpenStack Swift, and Ceph's gateway with the same protocol.
//!
//! The version of an object is its ETag: the MD5 of its content, or of the digests of its segments. Code for all object
//! stores is in `object/`; this module has the requests for Swift.
//!
//! # Large objects
//! Parts are segments in the container `CONTAINER_segments`, with the names `KEY/UPLOAD/NUMBER`. An upload's id is the
//! file id and a random number. A manifest at the key publishes them as a static large object. A manifest has at most a
//! thousand segments. For more parts, each thousand first becomes a large object of its own, beside the segments.
//!
//! - Swift checks the segments just before it stores a manifest, and nothing prevents a manifest from being stored
//!   while its segments are deleted. An upload is therefore fenced by a deadline ([`UploadFencing::Deadline`]). Its
//!   segments are deleted only after the deadline, and only if the object at the key is not made of them.
//! - Deleting an object also deletes the segments that are named after it. Replacing an object leaves its segments, so
//!   the writer deletes them afterwards. If a crash prevents that, garbage collection deletes the segments of every
//!   upload that is not the object at its key. If there is no object at the key, and the upload was published, another
//!   client may have moved it, so its segments remain.
//! - A large object is copied segment by segment.
//! - Other clients create dynamic large objects: empty objects that stand for all segments with a common prefix. They
//!   can be read, replaced and deleted. A copy becomes a static large object with segments of its own. Their segments
//!   are never deleted.
//! - Ceph lists a large object with the length of its manifest, and all stores list a dynamic one as empty. Such an
//!   entry has the digest of empty content, and needs a HEAD request. So does an entry for a file that is really empty.
//!
//! # Checksums
//! A PUT has the MD5 of its content, which Swift and Ceph check. When an object is read, its ETag is the MD5, unless it
//! is a large object.
//!
//! # Conditions
//! Swift supports `If-None-Match: *` on PUT, but of several concurrent requests it lets several win. It supports no
//! other conditions, except on reads. The target is therefore checked just before each change, and [`Rules`] promise no
//! more. Listings may be out of date.
//!
//! | file | contents |
//! |---|---|
//! | `connect.rs`, `clouds.rs`, `alias.rs` | URI and options; `clouds.yaml`; other programs' names for the options |
//! | `login_method.rs`, `login.rs` | how to log in; logins and tokens |
//! | `client.rs`, `json.rs` | requests and errors; JSON documents |
//! | `copy.rs` | copies, and manifests |

mod alias;
mod client;
mod clouds;
mod connect;
mod copy;
mod json;
mod login;
mod login_method;

use std::{
    collections::{BTreeSet, HashMap},
    hash::{BuildHasher, RandomState},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use async_trait::async_trait;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use http::Method;
use parking_lot::Mutex;
use percent_encoding::percent_decode;

pub(crate) use self::{
    alias::{ALIASES, translate},
    connect::open,
};
use self::{
    client::{Client, ContainerKind, Failure, Request},
    json::{Deleted, ListingLine, Segment, manifest, unquoted},
};
use crate::object::{
    Content, Digest, DigestKind, DirectoryMarker, Head, Key, Keys, ListQuery, ListStart, MetadataHeaders, NewObject,
    Object, Properties, Protocol, ReadRange, Rules, Upload, UploadFencing, Uploads, UploadsStart, UserNames,
};
use citius_store_http::{BufferedResponse, StreamedResponse, header_of, http_time_ms};
use citius_understore::{CONTENT_HEADERS, Call, Condition, ConditionalWrite, Error, FileId, Operation, Part, Result};

/// The error text for a write whose new segments would lie under the prefix of the dynamic large object that it
/// replaces. Readers of that object would see the new segments as part of its content.
const REPLACE_DYNAMIC_OBJECT: &str =
    "replace a dynamic large object with a large file, because its prefix includes the new segments; delete it first";
/// The header with the id of the Citius write that created the object.
const FILE_ID_HEADER: &str = "x-object-meta-citius-file";
/// Swift's headers for metadata. The limits are Swift's defaults, minus the space for Citius' file id.
pub(crate) static METADATA_HEADERS: MetadataHeaders = MetadataHeaders {
    content_prefix: "",
    user_prefix: "x-object-meta-",
    reserved: &[FILE_ID_HEADER],
    names: UserNames::Headers,
    name_bytes_max: 128,
    value_bytes_max: 256,
    user_bytes_max: 4000,
    tags: None,
    encryption: &[],
    storage_class: None,
};
/// The header on the first segment of an upload that was published.
const PUBLISHED_HEADER: &str = "x-object-meta-citius-published";
/// The headers of large objects, whose ETags are not digests of their content.
const MANIFEST_HEADERS: [&str; 2] = ["x-static-large-object", "x-object-manifest"];
/// Segments of one manifest: the default limit of Swift and Ceph.
const SEGMENTS_MAX: usize = 1000;
/// Segments in one page of a listing.
const SEGMENTS_PAGE: usize = 1000;
/// HEAD requests in flight for objects whose listing entries are incomplete.
const STATS_IN_FLIGHT_MAX: usize = 8;
/// Deletions of segments in flight.
const DELETIONS_IN_FLIGHT_MAX: usize = 8;
/// The maximum number of rounds in which an abort deletes an upload's segments. It repeats because segments that were
/// still in flight can appear later.
const ABORT_ROUNDS_MAX: usize = 10;
const ABORT_INTERVAL: Duration = Duration::from_millis(500);
/// Longest name of an object: the default limit of Swift and Ceph.
const KEY_BYTES_MAX: usize = 1024;
/// The longest suffix behind a key in the name of a segment.
const SEGMENT_NAME_BYTES: usize = "/01234567890123456789012345678901-01234567/m000000".len();

/// Limits and guarantees of Swift.
const RULES: Rules = Rules {
    key_bytes_max: KEY_BYTES_MAX,
    changes_backslashes: false,
    drops_final_dots: false,
    small_bytes_max: 8 << 20,
    part_bytes: 8 << 20,
    part_bytes_max: 5 << 30,
    has_equal_parts: false,
    file_bytes_max: None,
    delete_keys_max: 1,
    create: ConditionalWrite::Racy,
    replace: ConditionalWrite::Racy,
    complete: ConditionalWrite::Racy,
    upload_fencing: UploadFencing::Deadline,
    directory_marker: DirectoryMarker::WithSlash,
    copies_parts: true,
    expires_uploads: false,
    is_consistent: false,
};

/// A Swift container, with its container for segments.
pub(crate) struct Swift {
    client: Client,
    /// Whether the container for segments exists.
    has_segments: AtomicBool,
    /// Whether the store compares conditions on reads with another value than the ETag that it returns, as Ceph does
    /// for large objects. Then no condition is sent, and the ETag of each answer is compared.
    has_broken_read_conditions: AtomicBool,
    /// The dynamic large objects that a rename has copied and will delete, with their modification times. They are
    /// recognized by that time, because their ETags change as their segments are deleted.
    copied_dynamic_objects: Mutex<HashMap<String, i64>>,
}

/// The answer to a HEAD request for an object.
struct ObjectInfo {
    head: Head,
    /// Whether it is a static large object.
    is_large: bool,
    /// Container, slash and name prefix of the segments of a dynamic large object.
    segment_prefix: Option<String>,
    properties: Properties,
}

impl Swift {
    async fn info(&self, key: &str) -> Result<ObjectInfo> {
        let answer = self.client.send_checked(&Request::new(Operation::Stat, Method::HEAD, key)).await?;
        // The value may contain characters without percent-encoding.
        let segment_prefix = answer.headers.get("x-object-manifest");
        let segment_prefix = segment_prefix.map(|at| percent_decode(at.as_bytes()).decode_utf8_lossy().into_owned());
        let len = answer.header("content-length").and_then(|len| len.parse().ok());
        let (len, version) = match (len, &segment_prefix) {
            (Some(len), _) => (len, unquoted(answer.header("etag").unwrap_or_default())),
            // If a dynamic large object has more segments than one listing, Swift returns no length and the ETag of
            // empty content.
            (None, Some(_)) => (0, ""),
            (None, None) => return Err(Error::store(key, "the store sent no length")),
        };
        let mtime_ms = answer.header("last-modified").map_or(0, http_time_ms);
        let object = Object { len, version: version.to_owned(), mtime_ms, properties: None };
        let is_large = answer.header("x-static-large-object").is_some_and(|text| text.eq_ignore_ascii_case("true"));
        let file_id = answer.header(FILE_ID_HEADER).and_then(FileId::from_hex);
        let is_metadata = |name: &str| name.starts_with("x-object-meta-") && name != FILE_ID_HEADER;
        let is_property = |name: &str| CONTENT_HEADERS.contains(&name) || name == "x-delete-at" || is_metadata(name);
        let properties = Properties::select(&answer.headers, is_property);
        let head = Head { object, file_id, metadata: METADATA_HEADERS.read(&answer.headers) };
        Ok(ObjectInfo { head, is_large, segment_prefix, properties })
    }

    /// Like [`Self::info`], if the object still has this version.
    async fn info_of(&self, key: &str, version: &str) -> Result<ObjectInfo> {
        let info = self.info(key).await?;
        if info.head.object.version != version {
            return Err(Error::VersionChanged { path: key.to_owned() });
        }
        Ok(info)
    }

    /// Like [`Self::info`]; `None` if the object does not exist.
    async fn find_info(&self, key: &str) -> Result<Option<ObjectInfo>> {
        match self.info(key).await {
            Ok(info) => Ok(Some(info)),
            Err(Error::NotFound { .. }) => Ok(None),
            Err(other) => Err(other),
        }
    }

    /// Puts an object or a manifest, and returns the version of the object.
    async fn put_object(
        &self,
        key: &str,
        query: &[(&str, &str)],
        content: Vec<Bytes>,
        &NewObject { file_id, ref properties }: &NewObject,
        condition: &Condition,
    ) -> Result<std::result::Result<String, Failure>> {
        // If the replaced object has segments, nobody else will delete them.
        let replaced = match condition {
            Condition::MustNotExist => None,
            _ => self.find_info(key).await?.filter(|info| info.head.file_id != Some(file_id)),
        };
        let id = file_id.to_string();
        let mut headers = properties.headers_with_type("content-type");
        headers.push((FILE_ID_HEADER, id.as_str()));
        if *condition == Condition::MustNotExist {
            headers.push(("if-none-match", "*"));
        }
        // Send no checksum with a manifest. The store would compare it with the ETag of the whole large object, not
        // with the request body.
        let digest = if query.is_empty() { Some(sent_digest(&content).await) } else { None };
        headers.extend(digest.as_deref().map(|digest| ("etag", digest)));
        // A retry is safe even with a condition: the caller recognizes its own object if the store refuses the retry.
        let put = Request { query, headers: &headers, content, ..Request::new(Operation::Write, Method::PUT, key) };
        let answer = self.client.send(&put).await?;
        if let Some(failure) = Failure::of(&answer) {
            return Ok(Err(failure));
        }
        self.delete_replaced_segments(key, replaced).await;
        let etag = unquoted(answer.header("etag").unwrap_or_default());
        // For a large object, Ceph returns no ETag or that of the manifest.
        if query.is_empty() && !etag.is_empty() {
            return Ok(Ok(etag.to_owned()));
        }
        match self.info(key).await?.head {
            Head { object, file_id: Some(found), .. } if found == file_id => Ok(Ok(object.version)),
            _ => Err(Error::Conflict {
                path: key.to_owned(),
                reason: "it was replaced right after it was written".into(),
            }),
        }
    }

    /// Deletes the segments of an object that was replaced, if Citius wrote it as a large object.
    async fn delete_replaced_segments(&self, key: &str, replaced: Option<ObjectInfo>) {
        let file_id = replaced.filter(|info| info.is_large).and_then(|info| info.head.file_id);
        if let Some(file_id) = file_id
            && let Err(error) = self.delete_segments(&format!("{key}/{file_id}-")).await
        {
            tracing::warn!(key, %error, "cannot delete the segments of a replaced object; garbage collection will do it");
        }
    }

    /// Lists one page of a container.
    async fn list(
        &self,
        container_kind: ContainerKind,
        query: &[(&str, &str)],
        shown: &str,
    ) -> Result<Vec<ListingLine>> {
        let query: Vec<_> = [("format", "json")].iter().chain(query).copied().collect();
        let request = Request { container_kind, query: &query, ..Request::new(Operation::List, Method::GET, "") };
        let answer = self.client.send(&request).await?;
        match Failure::of(&answer) {
            None if answer.body.is_empty() => Ok(Vec::new()),
            None => serde_json::from_slice(&answer.body).map_err(|error| Error::store(shown, error)),
            Some(failure) if failure.status == 404 && container_kind == ContainerKind::Segments => Ok(Vec::new()),
            Some(failure) if failure.status == 404 => Err(self.client.missing_container()),
            Some(failure) => Err(self.client.to_error(shown, &failure)),
        }
    }

    async fn is_listed(&self, key: &str) -> Result<bool> {
        let listed = self.list(ContainerKind::Objects, &[("prefix", key), ("limit", "1")], key).await?;
        Ok(listed.first().is_some_and(|first| first.name == key))
    }

    /// Converts an entry of a listing, with a HEAD request if the entry is incomplete.
    async fn key_of(&self, line: ListingLine) -> Result<Key> {
        if !line.may_be_manifest() {
            return Ok(line.into());
        }
        match self.find_info(&line.name).await {
            Ok(Some(info)) => Ok(Key { name: Ok(line.name), object: Some(info.head.object) }),
            // The object may already be deleted, have a name that no request can contain, or not be readable. It is
            // still listed.
            Ok(None) | Err(Error::InvalidName { .. } | Error::NameTooLong { .. } | Error::PermissionDenied { .. }) => {
                Ok(line.into())
            }
            Err(other) => Err(other),
        }
    }

    /// Whether an object's segments belong to it alone, and so can be deleted with it. That is assumed if they are
    /// named after its key. Other segments may be ordinary files, or may be shared with another object that has the
    /// same manifest.
    async fn has_own_segments(&self, key: &str, info: &ObjectInfo) -> Result<bool> {
        if !info.is_large {
            return Ok(false);
        }
        let own = format!("{}/{key}/", self.client.container_name(ContainerKind::Segments));
        match self.manifest_of(&self.client.container, key).await {
            Ok(Some(lines)) => Ok(lines.iter().all(|line| line.is_below(&own))),
            // Ceph does not return manifests.
            Ok(None) => {
                let prefix = info.head.file_id.map_or_else(|| format!("{key}/"), |id| format!("{key}/{id}-"));
                let query = [("prefix", prefix.as_str()), ("limit", "1")];
                Ok(!self.list(ContainerKind::Segments, &query, key).await?.is_empty())
            }
            Err(Error::NotFound { .. }) => Ok(false),
            Err(other) => Err(other),
        }
    }

    /// Marks the first segment of an upload as published, just before the manifest is stored. The mark makes garbage
    /// collection keep the segments if the object later disappears from its key. Another client may have moved the
    /// object, which copies only the manifest and leaves the segments in place.
    async fn mark_published(&self, key: &str, upload_id: &str, parts: &[Part]) -> Result<()> {
        let Some(first) = parts.iter().map(|part| part.number).min() else { return Ok(()) };
        let name = format!("{key}/{upload_id}/{first:06}");
        let headers = [(PUBLISHED_HEADER, "true")];
        let mark = Request { headers: &headers, ..Request::segment(Operation::Change, Method::POST, &name) };
        match Failure::of(&self.client.send(&mark).await?) {
            // If the segment does not exist, the store will refuse the manifest.
            Some(failure) if failure.status != 404 => Err(self.client.to_error(key, &failure)),
            _ => Ok(()),
        }
    }

    /// Whether the upload was published, as its first segment shows, and no object is at its key any more.
    async fn may_have_moved(&self, key: &str, first: &str) -> Result<bool> {
        if self.find_info(key).await?.is_some() {
            return Ok(false);
        }
        let head = self.client.send(&Request::segment(Operation::Stat, Method::HEAD, first)).await?;
        Ok(head.header(PUBLISHED_HEADER).is_some())
    }

    /// Deletes all segments with this name prefix. Returns whether there were any.
    async fn delete_segments(&self, prefix: &str) -> Result<bool> {
        let limit = SEGMENTS_PAGE.to_string();
        let mut marker = String::new();
        let mut any = false;
        loop {
            let query = [("prefix", prefix), ("limit", limit.as_str()), ("marker", marker.as_str())];
            let names: Vec<String> = self
                .list(ContainerKind::Segments, &query, prefix)
                .await?
                .into_iter()
                .map(|listed| listed.name)
                .collect();
            let Some(last) = names.last() else { return Ok(any) };
            any = true;
            marker.clone_from(last);
            let deletions = names.into_iter().map(|name| async move { self.delete_segment(&name).await });
            stream::iter(deletions).buffer_unordered(DELETIONS_IN_FLIGHT_MAX).try_collect::<Vec<()>>().await?;
        }
    }

    async fn delete_segment(&self, name: &str) -> Result<()> {
        let delete = Request::segment(Operation::Change, Method::DELETE, name);
        match Failure::of(&self.client.send(&delete).await?) {
            Some(failure) if failure.status != 404 => Err(self.client.to_error(name, &failure)),
            _ => Ok(()),
        }
    }

    /// Creates the container for segments. A user whose rights come from the ACLs of containers may not do that, but
    /// can use one that the account's owner has made.
    async fn ensure_segment_container(&self) -> Result<()> {
        if !self.has_segments.load(Relaxed) {
            let container = self.client.container_name(ContainerKind::Segments);
            let answer = self.client.send(&Request::segment(Operation::Change, Method::PUT, "")).await?;
            let head = Request::segment(Operation::Stat, Method::HEAD, "");
            let is_shared = answer.status == 403 && self.client.send(&head).await?.status.is_success();
            if let Some(failure) = Failure::of(&answer).filter(|_| !is_shared) {
                let what = format!("the container {container} for the parts of large files");
                return Err(self.client.to_error(&what, &failure));
            }
            self.has_segments.store(true, Relaxed);
        }
        Ok(())
    }

    /// Puts a nested manifest for some of the parts, and returns it as a single part.
    async fn put_nested_manifest(&self, key: &str, upload_id: &str, number: usize, parts: &[Part]) -> Result<Part> {
        let name = format!("{key}/{upload_id}/m{number:06}");
        let put = Request {
            query: &[("multipart-manifest", "put")],
            content: vec![self.manifest(key, upload_id, parts, "")],
            ..Request::segment(Operation::Write, Method::PUT, &name)
        };
        self.client.send_checked(&put).await?;
        let head = self.client.send_checked(&Request::segment(Operation::Stat, Method::HEAD, &name)).await?;
        let len = parts.iter().map(|part| part.len).sum();
        Ok(Part { number: number as u32, len, tag: unquoted(head.header("etag").unwrap_or_default()).to_owned() })
    }

    fn manifest(&self, key: &str, upload_id: &str, parts: &[Part], kind: &str) -> Bytes {
        let container = self.client.container_name(ContainerKind::Segments);
        let segment = |part| segment_of(&container, key, upload_id, part, kind);
        manifest(&parts.iter().map(segment).collect::<Vec<_>>())
    }

    /// Container and name prefix of the segments of an upload.
    fn segments_of_upload(&self, key: &str, upload_id: &str) -> String {
        format!("{}/{key}/{upload_id}/", self.client.container_name(ContainerKind::Segments))
    }

    /// Whether the object at a key is made of an upload's segments, or may be.
    ///
    /// Only the manifest can prove that it is not. Metadata is no proof, because a POST by any client replaces it.
    async fn is_published(&self, key: &str, upload_id: &str) -> Result<bool> {
        let Some(info) = self.find_info(key).await? else {
            // A proxy also answers 404 if no object server responds. The listing of the container is then correct.
            return self.is_listed(key).await;
        };
        let is_of = |file_id: FileId| upload_id.starts_with(&file_id.to_string());
        if info.head.file_id.is_some_and(is_of) {
            return Ok(true);
        }
        let segments = self.segments_of_upload(key, upload_id);
        if let Some(at) = &info.segment_prefix {
            return Ok(segments.starts_with(at.as_str()) || at.starts_with(&segments));
        }
        if !info.is_large {
            return Ok(false);
        }
        match self.flat_manifest(key).await {
            Ok(Some(data_segments)) => {
                Ok(data_segments.iter().any(|segment| segment.sub_slo || segment.is_below(&segments)))
            }
            // Ceph does not return manifests. But the file id shows which write created the object, and segments are
            // named after it.
            Ok(None) => Ok(info.head.file_id.is_none()),
            // The object is being replaced, or its manifest cannot be read.
            Err(Error::NotFound { .. } | Error::NotSupported { .. } | Error::Store { .. }) => Ok(true),
            Err(other) => Err(other),
        }
    }

    /// Returns the unfinished uploads to which a page of segments belongs. Leaves out uploads that are published or may
    /// have been moved, and the upload `seen`, which the previous page has already returned.
    async fn uploads_of(&self, listed: Vec<ListingLine>, seen: &str) -> Result<Vec<Upload>> {
        let mut uploads = Vec::new();
        let mut known = BTreeSet::from([seen.to_owned()]);
        for listed in listed {
            let Some((upload, _)) = listed.name.rsplit_once('/') else { continue };
            let Some((key, id)) = upload.rsplit_once('/') else { continue };
            let Some(file_id) = id.split_once('-').and_then(|(file_id, _)| FileId::from_hex(file_id)) else { continue };
            if !known.insert(upload.to_owned()) {
                continue;
            }
            if !self.is_published(key, id).await? && !self.may_have_moved(key, &listed.name).await? {
                let key = Some(key.to_owned());
                let id = id.to_owned();
                let begun_ms = listed.mtime_ms();
                uploads.push(Upload { key, id, file_id: Some(file_id), begun_ms });
            }
        }
        Ok(uploads)
    }
}

#[async_trait]
impl Protocol for Swift {
    fn endpoint(&self) -> &str {
        &self.client.web.endpoint
    }

    fn rules(&self) -> Rules {
        RULES
    }

    async fn check(&self, prefix: &str) -> Result<()> {
        let web = &self.client.web;
        // Swift itself issues the tokens. So a login that times out means that the store is unavailable, not that keys
        // are missing.
        web.checked(web.find_keys()).await?;
        let query = [("limit", "1"), ("prefix", prefix)];
        let listing = self.list(ContainerKind::Objects, &query, &self.client.container);
        web.checked(listing).await.map(drop)
    }

    async fn head(&self, key: &str) -> Result<Head> {
        Ok(self.info(key).await?.head)
    }

    async fn get(&self, call: &Call, key: &str, version: &str, wanted: ReadRange) -> Result<Content> {
        let range = format!("bytes={}-{}", wanted.range.start, wanted.range.end - 1);
        let headers = [("range", range.as_str()), ("if-match", version)];
        let mut is_conditional = !self.has_broken_read_conditions.load(Relaxed);
        loop {
            let headers = if is_conditional { &headers[..] } else { &headers[..1] };
            let request = Request { headers, ..Request::new(Operation::Read, Method::GET, key) };
            let failure = match self.client.open(&request, call).await? {
                StreamedResponse::Streaming { headers, range, is_whole, chunks } => {
                    let version = unquoted(header_of(&headers, "etag").unwrap_or_default()).to_owned();
                    let is_digest = is_whole && MANIFEST_HEADERS.iter().all(|name| !headers.contains_key(*name));
                    let digest = Digest::from_hex(DigestKind::Md5, &version).filter(|_| is_digest);
                    return Ok(Content { range, version, digest, headers, chunks });
                }
                StreamedResponse::Failed(answer) => Failure::of(&answer),
            };
            return Err(match failure {
                // The object has exactly the requested version, so the store did not understand the condition.
                Some(failure)
                    if failure.status == 412
                        && is_conditional
                        && self.info(key).await?.head.object.version == version =>
                {
                    self.has_broken_read_conditions.store(true, Relaxed);
                    is_conditional = false;
                    continue;
                }
                // If the range is beyond the end, the object was replaced by a shorter one.
                Some(failure) if matches!(failure.status.as_u16(), 412 | 416) => {
                    Error::VersionChanged { path: key.to_owned() }
                }
                Some(failure) => self.client.to_error(key, &failure),
                None => Error::store(key, "the store sent neither content nor an error"),
            });
        }
    }

    fn metadata_headers(&self) -> Option<&'static MetadataHeaders> {
        Some(&METADATA_HEADERS)
    }

    async fn properties(&self, key: &str, version: &str) -> Result<Properties> {
        Ok(self.info_of(key, version).await?.properties)
    }

    async fn keys(&self, listing: &ListQuery<'_>) -> Result<Keys> {
        let count_max = listing.count_max.to_string();
        let mut query = vec![("limit", count_max.as_str()), ("prefix", listing.prefix)];
        if listing.is_delimited {
            query.push(("delimiter", "/"));
        }
        match listing.from {
            ListStart::First => {}
            ListStart::After(key) | ListStart::Token(key) => query.push(("marker", key)),
        }
        let listed = self.list(ContainerKind::Objects, &query, listing.prefix).await?;
        let next = listed.last().filter(|_| listed.len() >= listing.count_max).map(|last| match &last.subdir {
            // Skips all keys with this prefix.
            Some(prefix) => format!("{prefix}{}", char::MAX),
            None => last.name.clone(),
        });
        let keys = listed.into_iter().map(|line| self.key_of(line));
        let keys = stream::iter(keys).buffered(STATS_IN_FLIGHT_MAX).try_collect().await?;
        Ok(Keys { keys, next })
    }

    async fn put(&self, key: &str, content: Vec<Bytes>, new: &NewObject, condition: &Condition) -> Result<String> {
        match self.put_object(key, &[], content, new, condition).await? {
            Ok(version) => Ok(version),
            Err(failure) if failure.status == 412 => Err(Error::AlreadyExists { path: key.to_owned() }),
            Err(failure) => {
                let error = match failure.status.as_u16() {
                    404 => self.client.missing_container(),
                    _ => self.client.to_error(key, &failure),
                };
                Err(error.unpublished_if(failure.is_final))
            }
        }
    }

    async fn put_marker(&self, key: &str) -> Result<()> {
        debug_assert!(key.ends_with('/'));
        let headers = [("content-type", "application/directory")];
        let put = Request { headers: &headers, ..Request::new(Operation::Change, Method::PUT, key) };
        self.client.send_checked(&put).await.map(drop)
    }

    async fn delete(&self, key: &str, version: Option<&str>) -> Result<()> {
        let Some(info) = self.find_info(key).await? else { return Ok(()) };
        let is_other = version.is_some_and(|version| version != info.head.object.version);
        // Accept another ETag if a rename has copied this dynamic large object. Its segments may be files in the
        // renamed directory, and deleting them changes its ETag.
        if is_other && self.copied_dynamic_objects.lock().get(key) != Some(&info.head.object.mtime_ms) {
            return Err(Error::Conflict { path: key.to_owned(), reason: "it was replaced by another program".into() });
        }
        let query: &[_] = match self.has_own_segments(key, &info).await? {
            true => &[("multipart-manifest", "delete")],
            false => &[],
        };
        // The result for the segments is only in the body, which is plain text unless JSON is requested.
        let headers = [("accept", "application/json")];
        let delete = Request { query, headers: &headers, ..Request::new(Operation::Change, Method::DELETE, key) };
        let answer = self.client.send(&delete).await?;
        if Failure::of(&answer).is_none() {
            self.copied_dynamic_objects.lock().remove(key);
        }
        match Failure::of(&answer) {
            // "Not found" may mean that the proxy could not reach a server (see [`Client::send`]).
            None if info.is_large && parse_deletion(key, &answer)? => match self.find_info(key).await? {
                Some(now) if now.head.object.version == info.head.object.version => {
                    Err(self.client.missing_servers_error())
                }
                _ => Ok(()),
            },
            Some(failure) if failure.status != 404 => Err(self.client.to_error(key, &failure)),
            _ => Ok(()),
        }
    }

    async fn check_copy(&self, from: &str, to: &str) -> Result<()> {
        match check_segment_names(to) {
            Err(refused) if self.find_info(from).await?.is_some_and(|info| info.is_large) => Err(refused),
            _ => Ok(()),
        }
    }

    async fn copy(&self, from: &str, object: &Object, to: &str, condition: &Condition) -> Result<Object> {
        self.copy_object(from, object, to, condition).await
    }

    async fn copy_parts(&self, from: &str, object: &Object, to: &str, upload_id: &str) -> Result<Vec<Part>> {
        self.copy_segments(from, object, to, upload_id).await
    }

    async fn begin_upload(&self, key: &str, &NewObject { file_id, .. }: &NewObject) -> Result<String> {
        check_segment_names(key)?;
        self.ensure_segment_container().await?;
        let upload_id = format!("{file_id}-{:08x}", RandomState::new().hash_one(file_id) as u32);
        let replaced = self.find_info(key).await?.and_then(|info| info.segment_prefix);
        if replaced.is_some_and(|at| self.segments_of_upload(key, &upload_id).starts_with(&at)) {
            let store = self.client.web.endpoint.clone();
            let operation = REPLACE_DYNAMIC_OBJECT;
            return Err(Error::NotSupported { store, operation });
        }
        Ok(upload_id)
    }

    async fn put_part(
        &self,
        key: &str,
        upload_id: &str,
        number: u32,
        content: Vec<Bytes>,
        _: &NewObject,
    ) -> Result<Part> {
        let len = content.iter().map(|bytes| bytes.len() as u64).sum();
        let name = format!("{key}/{upload_id}/{number:06}");
        let digest = sent_digest(&content).await;
        let headers = [("etag", digest.as_str())];
        let put = Request { headers: &headers, content, ..Request::segment(Operation::Write, Method::PUT, &name) };
        let answer = self.client.send_checked(&put).await?;
        let tag = unquoted(answer.header("etag").unwrap_or_default()).to_owned();
        if tag.is_empty() {
            return Err(Error::store(key, "the store sent no ETag for a segment"));
        }
        Ok(Part { number, len, tag })
    }

    async fn complete_upload(
        &self,
        key: &str,
        upload_id: &str,
        parts: &[Part],
        new: &NewObject,
        condition: &Condition,
    ) -> Result<String> {
        self.mark_published(key, upload_id, parts).await?;
        let manifest = if parts.len() <= SEGMENTS_MAX {
            self.manifest(key, upload_id, parts, "")
        } else {
            let groups: Vec<(usize, Vec<Part>)> =
                parts.chunks(SEGMENTS_MAX).map(<[Part]>::to_vec).enumerate().collect();
            let puts = groups
                .into_iter()
                .map(|(at, parts)| async move { self.put_nested_manifest(key, upload_id, at + 1, &parts).await });
            let groups: Vec<Part> = stream::iter(puts).buffered(DELETIONS_IN_FLIGHT_MAX).try_collect().await?;
            self.manifest(key, upload_id, &groups, "m")
        };
        let query = [("multipart-manifest", "put")];
        match self.put_object(key, &query, vec![manifest], new, condition).await? {
            Ok(version) => Ok(version),
            Err(failure) if failure.status == 412 => Err(Error::AlreadyExists { path: key.to_owned() }),
            Err(failure) if matches!(failure.status.as_u16(), 400 | 404 | 409) => Err(Error::StagedLost {
                path: key.to_owned(),
                file_id: new.file_id.to_string(),
                reason: format!("its segments have changed: {}", failure.text()),
            }),
            Err(failure) => Err(self.client.to_error(key, &failure)),
        }
    }

    async fn abort_upload(&self, key: &str, upload_id: &str) -> Result<()> {
        if upload_id.split_once('-').and_then(|(file_id, _)| FileId::from_hex(file_id)).is_none() {
            return Err(Error::BadRecord { reason: "it does not describe an upload to Swift" });
        }
        // The segments of a published upload are the content of the object.
        if self.is_published(key, upload_id).await? {
            return Ok(());
        }
        for round in 1..=ABORT_ROUNDS_MAX {
            let any = self.delete_segments(&format!("{key}/{upload_id}/")).await?;
            if !any && round > 1 {
                break;
            }
            tokio::time::sleep(ABORT_INTERVAL).await;
        }
        Ok(())
    }

    async fn uploads(&self, prefix: &str, from: Option<&UploadsStart>) -> Result<Uploads> {
        let limit = SEGMENTS_PAGE.to_string();
        let mut query = vec![("prefix", prefix), ("limit", limit.as_str())];
        if let Some(from) = from {
            query.push(("marker", &from.key));
        }
        let listed = self.list(ContainerKind::Segments, &query, prefix).await?;
        let last = listed.last().filter(|_| listed.len() >= SEGMENTS_PAGE).map(|last| last.name.clone());
        let next = last.map(|key| {
            let id = key.rsplit_once('/').map_or("", |(upload, _)| upload).to_owned();
            UploadsStart { key, id }
        });
        // The upload that continues from the previous page was returned there.
        let seen = from.map_or("", |from| from.id.as_str());
        Ok(Uploads { uploads: self.uploads_of(listed, seen).await?, next })
    }
}

/// Refuses a key that is too long for the names of its segments.
fn check_segment_names(key: &str) -> Result<()> {
    let bytes_max = KEY_BYTES_MAX - SEGMENT_NAME_BYTES;
    if key.len() <= bytes_max {
        return Ok(());
    }
    let reason = format!(
        "a file of more than {} bytes is stored in segments named after it, so its key may have at most {bytes_max} bytes, \
         including the mounted prefix",
        RULES.small_bytes_max
    );
    Err(Error::NameTooLong { path: key.to_owned(), reason })
}

/// The checksum that Swift compares with the content of a PUT.
async fn sent_digest(content: &[Bytes]) -> String {
    DigestKind::Md5.of(content).await.to_hex()
}

fn segment_of<'a>(container: &str, key: &str, upload_id: &str, part: &'a Part, kind: &str) -> Segment<'a> {
    let path = format!("/{container}/{key}/{upload_id}/{kind}{:06}", part.number);
    Segment { path, etag: &part.tag, size_bytes: part.len }
}

/// Reads the result of deleting an object with its segments. Returns whether any of them was not found.
fn parse_deletion(key: &str, answer: &BufferedResponse) -> Result<bool> {
    let report = answer.text().filter(|text| text.trim_start().starts_with('{'));
    let report: Option<Deleted> = report.and_then(|text| serde_json::from_str(text).ok());
    // If the name of a segment has a percent sign that begins no valid escape, Ceph reads the name as empty, and does
    // not delete the segment.
    let is_misread =
        |report: &Deleted| !report.errors.is_empty() && report.errors.iter().all(|(path, _)| path.ends_with('/'));
    match report {
        Some(report) if is_misread(&report) => Ok(false),
        Some(report)
            if !(report.status.starts_with("200") || report.status.is_empty()) || !report.errors.is_empty() =>
        {
            Err(Error::store(key, format!("some segments were not deleted: {} {:?}", report.status, report.errors)))
        }
        report => Ok(report.is_some_and(|report| report.not_found > 0)),
    }
}
