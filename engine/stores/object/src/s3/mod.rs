//! Under-stores that use S3's XML protocol: `s3://` (Amazon S3 and compatible stores), `gs://` (Google Cloud Storage)
//! and `oss://` (Alibaba OSS).
//!
//! Code for all object stores is in `object/`. This module has the requests that these three share. Their differences
//! are in a table, `dialect.rs`, and in the code that connects to each.
//!
//! # Conditional requests, measured against SeaweedFS 4.48
//! | request | condition | SeaweedFS 4.48 |
//! |---|---|---|
//! | GET | If-Match with another ETag | 412 |
//! | PUT | If-None-Match: *, object exists | 412 |
//! | PUT | If-Match with another ETag, or no object | 412 |
//! | CompleteMultipartUpload | If-None-Match: * / If-Match | 412; the upload remains, and we abort it |
//! | CopyObject | If-None-Match: * | 412 |
//! | DELETE | If-Match with another ETag | 412 |
//!
//! Of several concurrent conditional PUTs, one wins. Of several concurrent CompleteMultipartUploads, SeaweedFS lets
//! several win, because it checks the condition just before it writes. Amazon S3 documents both as atomic (404 for
//! If-Match without an object, 409 if two conditional writes race). [`Capabilities`] therefore promise atomic large
//! writes only at Amazon's own endpoints. Other stores may ignore conditions, or refuse their headers. `put.rs` detects
//! that for PUTs, and `probe.rs` for each kind of request. Until then, and before an upload is completed, the object is
//! checked with a HEAD request.
//!
//! Ceph 16 needs ETags without quotes in the conditions of a PUT, and answers 412 to quoted ones. If the bucket has
//! versioning, it answers 412 to all of them, and overwrites objects that `If-None-Match: *` should protect. It does
//! not return the ETag of a completed upload, and percent-encodes the keys of uploads in progress without saying so.
//! Old gateways can crash on some copies by parts, so no gateway of Ceph is asked for them.
//!
//! SeaweedFS lists in name order where Amazon S3 lists in key order. It collapses `a//b` to `a/b`, treats `a\b` as
//! `a/b`, and replaces control characters in continuation tokens. It shows a directory after its last object is deleted
//! until it has cleaned up, and deletes a marker only when no key is under it.
//!
//! | file | contents |
//! |---|---|
//! | `put.rs` | conditional PUTs, and detection of stores that ignore conditions |
//! | `part_digests.rs` | whether a CRC takes the place of a part's SHA-256 |
//! | `copy.rs` | copies; large objects are copied in parts |
//! | `properties.rs` | what a copy must keep |
//! | `encryption.rs` | the server-side encryption that a mount asks for |
//! | `version_ids.rs` | reads of old versions by their ids |
//! | `delete.rs` | deletions, with versions as conditions |
//! | `probe.rs` | which conditions a store checks |
//! | `versioning.rs` | whether a bucket has versioning |
//! | `denials.rs` | the permission or option that a refused request needs |
//! | `region.rs` | finds the region of a bucket |
//! | `bucket_kind.rs`, `express.rs` | access points and directory buckets; sessions, listings and renames of the latter |
//! | `buckets.rs` | lists the buckets of a key |
//! | `rclone.rs` | adapts to `rclone serve s3` |
//! | `sqs.rs` | the queue with a bucket's change events |
//! | `aws.rs`, `gcs.rs`, `oss.rs` | URI and options of each store |
//! | `alias.rs` | other programs' names for the options of `s3://` |
//! | `signers.rs`, `v4.rs` | sources of access keys; signatures |
//! | `profile.rs`, `aws_settings.rs`, `aws_keys.rs`, `alibaba_login.rs` | Amazon's files and variables; the keys of profiles and roles |
//! | `google_login.rs` | Google's tokens |
//! | `sdk_settings.rs` | the keys and endpoint that other programs find in the environment |
//! | `client.rs`, `xml.rs` | requests and errors; XML documents |

mod alias;
mod alibaba_login;
mod aws;
mod aws_keys;
mod aws_settings;
mod bucket_kind;
mod buckets;
mod client;
mod copy;
mod delete;
mod denials;
mod dialect;
mod encryption;
mod express;
mod gcs;
mod google_login;
#[cfg(test)]
mod hedge_tests;
mod oss;
mod part_digests;
#[cfg(test)]
mod passed_parts_tests;
mod probe;
mod profile;
mod properties;
mod put;
mod rclone;
mod region;
mod sdk_settings;
mod signers;
mod sqs;
#[cfg(test)]
mod tests;
#[cfg(test)]
mod transfer_tests;
pub(crate) mod v4;
mod version_ids;
mod versioning;
mod xml;

use std::num::NonZeroUsize;
use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering::Relaxed},
};

use async_trait::async_trait;
use bytes::Bytes;
use http::{HeaderMap, Method};
use lru::LruCache;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

pub use self::buckets::{ListedBucket, list_buckets};
pub use self::dialect::S3_METADATA;
pub use self::sdk_settings::{KeyIssuer, SdkKeys, SdkSettings};
pub(crate) use self::{
    alias::{ALIASES as AWS_ALIASES, translate as translate_aws},
    aws::open as open_aws,
    dialect::STORAGE_CLASS as S3_STORAGE_CLASS,
    encryption::ALGORITHM as S3_ENCRYPTION,
    gcs::{ALIASES as GCS_ALIASES, open as open_gcs, translate as translate_gcs},
    oss::{ALIASES as OSS_ALIASES, open as open_oss, translate as translate_oss},
};
use self::{
    client::{Client, Failure, Request},
    delete::VersionCheck,
    denials::Action,
    dialect::{AS_STORED, Version},
    express::SessionSigner,
    part_digests::{PartCrc, PartDigests},
    probe::Probes,
    properties::AclSetting,
    put::{ConditionForm, ConditionSupport, Put, is_header_rejected},
    rclone::RcloneSigns,
    sqs::Queue,
    versioning::Versioning,
    xml::{CompleteAnswer, InitiateAnswer, ListAnswer, UploadsAnswer, complete_body, quoted},
};
use crate::object::{
    Content, Head, Keys, ListQuery, ListStart, MetadataHeaders, NewObject, Object, Properties, Protocol, ReadRange,
    Rules, TagSet, Uploads, UploadsStart,
};
use citius_store_http::{BufferedResponse, DOT_SEGMENTS, StreamedResponse, header_of, http_time_ms, length_of};
use citius_understore::{
    Call, Condition, ConditionCheck, ConditionalRequest, ConditionalWrite, Error, EventQueue, FileId, Operation, Part,
    Piece, Result, retry_while_contended,
};

/// Retries of a conditional write that conflicts with others.
const CONFLICT_RETRIES_MAX: u32 = 4;

/// The most writes whose encryption is remembered. Each writer takes its own as soon as it has the answer.
const ENCRYPTIONS_MAX: NonZeroUsize = NonZeroUsize::new(1024).expect("it is not 0");

/// An S3 bucket, with what is known about its store.
pub(crate) struct S3 {
    client: Client,
    /// The rules of the dialect, or stronger ones if the service guarantees more.
    rules: Rules,
    /// Whether the service documents that it checks all conditions. If not, the target is checked with a HEAD request
    /// before each conditional change.
    has_guaranteed_conditions: bool,
    /// Whether the store is Ceph, once that is known.
    is_ceph: OnceCell<bool>,
    /// How this store handles `If-None-Match: *` on PUT.
    create_support: Mutex<ConditionSupport>,
    /// How this store handles `If-Match` on PUT.
    replace_support: Mutex<ConditionSupport>,
    /// Whether a DELETE cannot have a condition. The version is then checked just before.
    has_no_conditional_delete: AtomicBool,
    /// Whether a bulk deletion cannot name ETags.
    has_no_conditional_bulk_delete: AtomicBool,
    /// Whether the server refuses the header that asks for checksums, as Backblaze does.
    has_no_checksum_mode: AtomicBool,
    /// Whether the server cannot copy parts (UploadPartCopy), as Storj cannot.
    has_no_part_copy: AtomicBool,
    part_digests: PartDigests,
    probes: Probes,
    rclone: RcloneSigns,
    is_seaweedfs: AtomicBool,
    acl_setting: AclSetting,
    versioning: Versioning,
    /// The encryption that the store has reported for recent writes.
    encryptions: Mutex<LruCache<FileId, Properties>>,
    queue: Option<Queue>,
    /// The signer of a directory bucket.
    sessions: Option<Arc<SessionSigner>>,
}

impl S3 {
    /// Recognizes the servers that need workarounds.
    fn examine_listing(&self, answer: &BufferedResponse, page: &ListAnswer) {
        let server = header_of(&answer.headers, "server").unwrap_or_default();
        self.is_seaweedfs.store(server.starts_with("SeaweedFS"), Relaxed);
        self.look_for_rclone(server, page);
    }

    fn is_directory_bucket(&self) -> bool {
        std::ptr::eq(self.client.dialect, &raw const dialect::EXPRESS)
    }

    fn new(client: Client, rules: Rules) -> Self {
        // A guarantee of one service does not hold for others with the same protocol; those are probed.
        let has_guaranteed_conditions =
            client.dialect.has_guaranteed_conditions || rules.complete == ConditionalWrite::Atomic;
        let condition_support =
            ConditionSupport { form: ConditionForm::Quoted, is_confirmed: has_guaranteed_conditions };
        Self {
            client,
            rules,
            has_guaranteed_conditions,
            is_ceph: OnceCell::new(),
            create_support: Mutex::new(condition_support),
            replace_support: Mutex::new(condition_support),
            has_no_conditional_delete: AtomicBool::new(false),
            has_no_conditional_bulk_delete: AtomicBool::new(false),
            has_no_checksum_mode: AtomicBool::new(false),
            has_no_part_copy: AtomicBool::new(false),
            part_digests: PartDigests::default(),
            probes: Probes::new(has_guaranteed_conditions),
            rclone: RcloneSigns::default(),
            is_seaweedfs: AtomicBool::new(false),
            acl_setting: AclSetting::default(),
            versioning: Versioning::default(),
            encryptions: Mutex::new(LruCache::sparse(ENCRYPTIONS_MAX)),
            queue: None,
            sessions: None,
        }
    }

    /// The version in the headers of an answer; empty if there is none.
    fn version(&self, headers: &HeaderMap) -> String {
        let version = header_of(headers, self.client.dialect.version.header()).unwrap_or_default();
        if self.client.dialect.version == Version::Etag { quoted(version) } else { version.to_owned() }
    }

    /// Remembers the encryption in the answer to a write, for [`Protocol::take_encryption`].
    fn note_encryption(&self, new: &NewObject, answer: &BufferedResponse) {
        let names = &self.client.dialect.metadata;
        if names.encryption.first().is_some_and(|method| answer.header(method).is_some()) {
            self.encryptions.lock().put(new.file_id, names.storage_settings(&answer.headers));
        }
    }

    /// Sends a conditional write, and retries it while it conflicts with other writes.
    async fn send_conditional(&self, request: &Request<'_>) -> Result<BufferedResponse> {
        let is_conflict = |answer: &BufferedResponse| {
            answer.status == 409
                && Failure::of(answer).is_some_and(|failure| !self.client.dialect.is_exists_error(&failure))
        };
        let (answer, is_retry) =
            retry_while_contended(CONFLICT_RETRIES_MAX, || self.client.send(request), is_conflict).await?;
        Ok(if is_retry { answer.of_several() } else { answer })
    }

    async fn send_head(&self, key: &str) -> Result<BufferedResponse> {
        let also = self.client.dialect.read_header;
        let head = Request { headers: also.as_slice(), ..Request::new(Operation::Stat, Method::HEAD, key) };
        let mut answer = self.client.send_checked(&head).await;
        if answer
            .as_ref()
            .is_ok_and(|answer| answer.header("content-length").is_none() && dialect::is_r2(self.endpoint()))
        {
            answer = self.client.send_checked(&Request { headers: &[AS_STORED], ..head }).await;
        }
        match answer {
            Err(error) => Err(self.missing_or(key, error).await),
            answer => answer.inspect(|answer| self.versioning.examine(answer)),
        }
    }

    fn parse_head(&self, key: &str, answer: &BufferedResponse) -> Result<Head> {
        let len = length_of(&answer.headers);
        let object = Object {
            len: len.ok_or_else(|| Error::store(key, "the store sent no length"))?,
            version: self.version(&answer.headers),
            mtime_ms: answer.header("last-modified").map_or(0, http_time_ms),
            properties: Some(self.storage_properties(&answer.headers)),
        };
        let file_id = answer.header(self.client.dialect.file_id).and_then(FileId::from_hex);
        Ok(Head { object, file_id, metadata: self.client.dialect.metadata.read(&answer.headers) })
    }

    /// Reads the version of an object that was just written, for servers that do not return it.
    async fn read_back_version(&self, key: &str, file_id: FileId) -> Result<String> {
        match self.head(key).await? {
            Head { object, file_id: Some(found), .. } if found == file_id => Ok(object.version),
            _ => Err(Error::Conflict {
                path: key.to_owned(),
                reason: "it was replaced right after it was written".into(),
            }),
        }
    }

    async fn send_listing(&self, listing: &ListQuery<'_>) -> Result<Keys> {
        let count_max = listing.count_max.to_string();
        let mut query =
            vec![("encoding-type", "url"), ("list-type", "2"), ("max-keys", &count_max), ("prefix", listing.prefix)];
        if listing.is_delimited {
            query.push(("delimiter", "/"));
        }
        match listing.from {
            ListStart::First => {}
            ListStart::After(key) => query.push(("start-after", key)),
            ListStart::Token(token) => query.push(("continuation-token", token)),
        }
        let answer = self.query_bucket(Action::List, listing.prefix, &query).await?;
        let page: ListAnswer = answer.document(listing.prefix)?;
        self.examine_listing(&answer, &page);
        if page.lacks_token() && listing.count_max > 1 {
            let operation = "continue a listing, because it sends no token (ListObjectsV2)";
            return Err(Error::NotSupported { store: self.endpoint().to_owned(), operation });
        }
        if self.is_rclone() && listing.prefix.starts_with('/') {
            // For a prefix that begins with a slash, rclone wrongly lists its ordinary keys again, with the slash in
            // front.
            return Ok(Keys { keys: Vec::new(), next: None });
        }
        Ok(page.into_keys(self.client.dialect))
    }

    /// A page of uploads. `encoded` asks for percent-encoded keys.
    async fn uploads_page(&self, prefix: &str, from: Option<&UploadsStart>, encoded: bool) -> Result<UploadsAnswer> {
        let mut query = vec![("max-uploads", "1000"), ("prefix", prefix), ("uploads", "")];
        if encoded {
            query.insert(0, ("encoding-type", "url"));
        }
        if let Some(from) = from {
            query.push(("key-marker", &from.key));
            if !self.is_directory_bucket() {
                query.push(("upload-id-marker", &from.id));
            }
        }
        self.query_bucket(Action::ListUploads, prefix, &query).await?.document(prefix)
    }

    /// Whether the store refused a publication because its condition does not hold. If the object to replace was
    /// deleted, the store answers 404.
    fn is_condition_failure(&self, failure: &Failure, condition: &Condition) -> bool {
        match failure.status.as_u16() {
            409 | 412 => true,
            404 => matches!(condition, Condition::Replaces(_)) && failure.code != "NoSuchBucket",
            _ => false,
        }
    }

    /// Completes an upload. The caller has checked the target.
    async fn send_complete_upload(
        &self,
        key: &str,
        upload_id: &str,
        parts: &[Part],
        condition: &Condition,
    ) -> Result<BufferedResponse> {
        let mut condition_header =
            self.client.dialect.complete_condition(condition).filter(|_| self.sends_condition(condition));
        loop {
            let mut headers = vec![("content-type", "application/xml")];
            headers.extend(condition_header);
            let complete = Request {
                query: &[("uploadId", upload_id)],
                headers: &headers,
                content: vec![complete_body(parts)],
                ..Request::new(Operation::Write, Method::POST, key)
            };
            let answer = self.send_conditional(&complete).await?;
            if self.has_guaranteed_conditions || !is_header_rejected(condition_header, &answer) {
                return Ok(answer);
            }
            // The store has no such condition, so the caller's check of the target takes its place.
            condition_header = None;
        }
    }

    fn complete_error(&self, key: &str, condition: &Condition, failure: &Failure) -> Error {
        match self.is_condition_failure(failure, condition) {
            true => self.condition_error(key, condition, failure),
            false => self.client.error_of(Action::Write, key, failure),
        }
    }

    fn condition_error(&self, key: &str, condition: &Condition, failure: &Failure) -> Error {
        match condition {
            Condition::MustNotExist if self.client.dialect.is_exists_error(failure) => {
                Error::AlreadyExists { path: key.to_owned() }
            }
            _ => Error::Conflict { path: key.to_owned(), reason: format!("the store says {}", failure.text()) },
        }
    }

    /// Detects whether versioning makes the store ignore "must not exist". Missing permission to read that is no error.
    async fn detect_overwrites(&self) -> Result<()> {
        if let Some(is_versioned) = self.read_versioning().await? {
            let form = if is_versioned { ConditionForm::Omitted } else { ConditionForm::Quoted };
            *self.create_support.lock() = ConditionSupport { form, is_confirmed: true };
        }
        Ok(())
    }

    /// Sends a GET request for the bucket, to list keys under a prefix.
    async fn query_bucket(&self, action: Action, prefix: &str, query: &[(&str, &str)]) -> Result<BufferedResponse> {
        let answer = self.client.send(&Request { query, ..Request::new(Operation::List, Method::GET, "") }).await?;
        match Failure::of(&answer) {
            None => Ok(answer),
            Some(failure) => Err(self.client.error_of(action, prefix, &failure)),
        }
    }
}

#[async_trait]
impl Protocol for S3 {
    fn endpoint(&self) -> &str {
        &self.client.web.endpoint
    }

    fn rules(&self) -> Rules {
        let mut rules = self.rules;
        let create_support = *self.create_support.lock();
        // Some stores ignore "must not exist" in a versioned bucket. Assume that this bucket is versioned until that
        // has been ruled out.
        let may_overwrite = self.client.dialect.has_versioned_overwrites && !create_support.is_confirmed;
        if may_overwrite || create_support.form == ConditionForm::Omitted {
            rules.create = ConditionalWrite::Racy;
        }
        if self.replace_support.lock().form == ConditionForm::Omitted {
            rules.replace = ConditionalWrite::Racy;
        }
        if self.has_no_part_copy.load(Relaxed) || self.is_rclone() {
            rules.copies_parts = false;
        }
        rules.changes_backslashes = self.is_seaweedfs.load(Relaxed);
        rules
    }

    async fn check(&self, prefix: &str) -> Result<()> {
        let web = &self.client.web;
        web.check_keys().await?;
        let query = [("list-type", "2"), ("max-keys", "1"), ("prefix", prefix)];
        let request = Request { query: &query, ..Request::new(Operation::List, Method::GET, "") };
        let answer = web.checked(self.client.send(&request)).await?;
        match Failure::of(&answer) {
            None => {
                // A server that gets a request without a bucket name answers with a list of buckets.
                self.examine_listing(&answer, &answer.document(&self.client.bucket)?);
                self.learn_versioning().await;
                if self.client.dialect.has_versioned_overwrites { self.detect_overwrites().await } else { Ok(()) }
            }
            Some(failure) if failure.status == 404 => Err(self.client.missing_bucket()),
            Some(failure) => Err(self.client.error_of(Action::List, &self.client.bucket, &failure)),
        }
    }

    fn needs_probes(&self) -> bool {
        !self.has_guaranteed_conditions && std::ptr::eq(self.client.dialect, &raw const dialect::S3)
    }

    async fn probe(&self, request: ConditionalRequest, prefix: &str) -> Result<ConditionCheck> {
        self.probe_once(request, prefix).await
    }

    /// A `.` or `..` segment is protected in the URL by percent-encoding the slashes around it. That is impossible if
    /// the whole key is `.` or `..`.
    fn check_key(&self, key: &str) -> Result<()> {
        match key {
            "." | ".." => Err(Error::InvalidName { path: key.to_owned(), reason: DOT_SEGMENTS.to_owned() }),
            _ => Ok(()),
        }
    }

    async fn head(&self, key: &str) -> Result<Head> {
        let answer = self.send_head(key).await?;
        self.parse_head(key, &answer)
    }

    async fn head_version(&self, key: &str, id: &str) -> Result<Head> {
        self.find_version(key, id).await
    }

    async fn get(&self, call: &Call, key: &str, version: &str, wanted: ReadRange) -> Result<Content> {
        let (version, id) = version_ids::split(version);
        let query = id.map(|id| (version_ids::PARAMETER, id));
        let range = format!("bytes={}-{}", wanted.range.start, wanted.range.end - 1);
        let dialect = self.client.dialect;
        let mut read_header = dialect.read_header;
        loop {
            let asks_whole = wanted.is_whole && !self.has_no_checksum_mode.load(Relaxed);
            let whole = dialect.whole_read_header.filter(|_| asks_whole);
            let mut headers = vec![(dialect.read_condition, version), whole.unwrap_or(("range", range.as_str()))];
            headers.extend(read_header);
            let request = Request {
                query: query.as_slice(),
                headers: &headers,
                ..Request::new(Operation::Read, Method::GET, key)
            };
            let opened = self.client.open(&request, call).await;
            if matches!(opened, Err(Error::Store { .. })) && read_header.is_none() && dialect::is_r2(self.endpoint()) {
                read_header = Some(AS_STORED);
                continue;
            }
            let failure = match opened? {
                StreamedResponse::Streaming { headers, range, is_whole, chunks } => {
                    let digest = if is_whole { (dialect.digest)(&headers) } else { None };
                    let version = version_ids::join(self.version(&headers), id);
                    return Ok(Content { range, version, digest, headers, chunks });
                }
                StreamedResponse::Failed(answer) => Failure::of(&answer),
            };
            return Err(match failure {
                Some(failure) if whole.is_some_and(|(name, _)| failure.rejects_header(name)) => {
                    self.has_no_checksum_mode.store(true, Relaxed);
                    continue;
                }
                // If the range is beyond the end, the object was replaced by a shorter one.
                Some(failure) if matches!(failure.status.as_u16(), 412 | 416) => {
                    Error::VersionChanged { path: key.to_owned() }
                }
                Some(failure) if id.is_some() => self.client.error_of(Action::Read, key, &failure),
                Some(failure) => self.missing_or(key, self.client.error_of(Action::Read, key, &failure)).await,
                None => Error::store(key, "the store sent neither content nor an error"),
            });
        }
    }

    fn metadata_headers(&self) -> Option<&'static MetadataHeaders> {
        Some(&self.client.dialect.metadata)
    }

    async fn tags(&self, key: &str) -> Result<Option<TagSet>> {
        self.read_tags(key).await
    }

    async fn set_tags(&self, key: &str, tags: &TagSet) -> Result<()> {
        self.write_tags(key, tags).await
    }

    async fn properties(&self, key: &str, version: &str) -> Result<Properties> {
        Ok(self.all_properties(key, version).await?.0)
    }

    fn lists_in_order(&self) -> bool {
        !self.is_rclone() && !self.is_directory_bucket()
    }

    fn lists_only_directories(&self) -> bool {
        self.is_directory_bucket()
    }

    fn can_split_listings(&self) -> bool {
        self.lists_in_order() && !self.is_seaweedfs.load(Relaxed)
    }

    fn has_empty_folders(&self) -> bool {
        self.is_rclone()
    }

    fn keeps_emptied_prefixes(&self) -> bool {
        self.is_seaweedfs.load(Relaxed)
    }

    fn lists_deleted_prefixes(&self) -> bool {
        // A directory bucket lists the prefixes of uploads in progress.
        self.may_list_deleted_prefixes() || self.is_directory_bucket()
    }

    async fn keys(&self, listing: &ListQuery<'_>) -> Result<Keys> {
        if self.is_directory_bucket() {
            self.keys_of_directory(listing).await
        } else {
            self.send_listing(listing).await
        }
    }

    async fn put(&self, key: &str, content: Vec<Bytes>, new: &NewObject, condition: &Condition) -> Result<String> {
        self.put_conditional(&Put { key, content: &content, new, condition }).await
    }

    async fn put_from(
        &self,
        key: &str,
        from: &str,
        source: &Object,
        new: &NewObject,
        condition: &Condition,
    ) -> Result<Option<String>> {
        self.copy_as_write(key, from, source, new, condition).await
    }

    fn encryption_setting(&self) -> Option<&'static str> {
        self.client.encryption.algorithm().and(Some(encryption::ALGORITHM))
    }

    fn take_encryption(&self, write: FileId) -> Option<Properties> {
        self.encryptions.lock().pop(&write)
    }

    async fn put_marker(&self, key: &str) -> Result<()> {
        debug_assert!(key.ends_with('/'));
        self.mark_directory(key).await
    }

    fn checks_markers(&self) -> bool {
        self.has_guaranteed_conditions || self.rclone.checks_markers.load(Relaxed)
    }

    async fn put_new_marker(&self, key: &str) -> Result<bool> {
        match self.checks_markers() {
            true => self.send_new_marker(key).await,
            false => self.mark_directory(key).await.map(|()| true),
        }
    }

    async fn delete(&self, key: &str, version: Option<&str>) -> Result<()> {
        self.delete_object(key, version, VersionCheck::Always).await
    }

    async fn delete_seen(&self, key: &str, version: &str) -> Result<()> {
        self.delete_object(key, Some(version), VersionCheck::OnlyByStore).await
    }

    async fn delete_all_seen(&self, objects: &[(String, String)]) -> Result<()> {
        self.delete_objects(objects).await
    }

    async fn try_delete_all(&self, objects: &[(String, String)]) -> Result<bool> {
        self.try_delete_versions(objects).await
    }

    async fn copy(&self, from: &str, object: &Object, to: &str, condition: &Condition) -> Result<Object> {
        let answer = self.copy_object(from, object, to, condition).await?;
        self.verify_copy(object, to, &answer).await
    }

    async fn rename(&self, from: &str, object: &Object, to: &str, condition: &Condition) -> Result<bool> {
        self.rename_object(from, object, to, condition).await
    }

    fn appends(&self) -> bool {
        self.sessions.as_ref().is_some_and(|signer| signer.may_append())
    }

    async fn prepare_append(
        &self,
        key: &str,
        object: &Object,
        content: &[Bytes],
        properties: &Properties,
    ) -> Result<Option<Properties>> {
        self.headers_of_append(key, object, content, properties).await
    }

    async fn append(&self, key: &str, object: &Object, content: Vec<Bytes>, headers: &Properties) -> Result<String> {
        self.append_object(key, object, content, headers).await
    }

    async fn copy_parts(&self, from: &str, object: &Object, to: &str, upload_id: &str) -> Result<Vec<Part>> {
        match self.can_copy_parts(from).await? {
            true => self.copy_as_parts(from, object, to, upload_id).await,
            false => Err(self.cannot_copy_parts()),
        }
    }

    fn copies_ranges(&self) -> bool {
        self.rules().copies_parts && !self.rules.has_equal_parts && self.is_ceph.get() != Some(&true)
    }

    async fn copy_part(
        &self,
        from: &str,
        object: &Object,
        to: &str,
        upload_id: &str,
        number: u32,
        range: std::ops::Range<u64>,
    ) -> Result<Part> {
        match self.can_copy_parts(from).await? {
            true => self.send_part_copy(from, object, to, upload_id, number, range).await,
            false => Err(self.cannot_copy_parts()),
        }
    }

    async fn begin_upload(&self, key: &str, new: &NewObject) -> Result<String> {
        let id = new.file_id.to_string();
        let headers: Vec<_> = new.properties.headers().chain([(self.client.dialect.file_id, id.as_str())]).collect();
        let begin = Request {
            query: &[("uploads", "")],
            headers: &headers,
            ..Request::new(Operation::Write, Method::POST, key)
        };
        Ok(self.client.send_checked(&begin).await?.document::<InitiateAnswer>(key)?.upload_id)
    }

    async fn put_part(
        &self,
        key: &str,
        upload_id: &str,
        number: u32,
        content: Vec<Bytes>,
        new: &NewObject,
    ) -> Result<Part> {
        self.put_pieces(key, upload_id, number, &Vec::from_iter(content.into_iter().map(Piece::from)), new).await
    }

    async fn put_pieces(
        &self,
        key: &str,
        upload_id: &str,
        number: u32,
        pieces: &[Piece],
        _: &NewObject,
    ) -> Result<Part> {
        let content = Vec::from_iter(pieces.iter().map(|piece| piece.unverified().clone()));
        let len = content.iter().map(|bytes| bytes.len() as u64).sum();
        let text = number.to_string();
        let query = [("partNumber", text.as_str()), ("uploadId", upload_id)];
        let digest = self.client.dialect.sent_digest(&content).await;
        let mut is_first_try = true;
        let answer = loop {
            let crc = self.protect_part(pieces, std::mem::take(&mut is_first_try)).await?;
            let digest = digest.iter().map(|(name, value)| (*name, value.as_str()));
            let headers: Vec<_> = digest.chain(crc.iter().flat_map(PartCrc::headers)).collect();
            let put = Request::new(Operation::Write, Method::PUT, key);
            let put = Request { query: &query, headers: &headers, content: content.clone(), ..put };
            // The store's refusal does not tell whether the bytes were damaged here or on the way.
            let answer = self.client.send_checked(&put).await;
            let answer = answer.map_err(|error| Piece::verify_all(pieces).err().unwrap_or(error))?;
            if self.part_digests.confirm(crc.as_ref(), &answer) {
                break answer;
            }
        };
        let tag = answer.header("etag").ok_or_else(|| Error::store(key, "the store sent no ETag for a part"))?;
        Ok(Part { number, len, tag: tag.to_owned() })
    }

    fn takes_parts_twice(&self) -> bool {
        !self.is_rclone()
    }

    async fn complete_upload(
        &self,
        key: &str,
        upload_id: &str,
        parts: &[Part],
        new: &NewObject,
        condition: &Condition,
    ) -> Result<String> {
        let answer = self.send_complete_upload(key, upload_id, parts, condition).await?;
        let Some(failure) = Failure::of(&answer) else {
            self.note_encryption(new, &answer);
            let version = match self.client.dialect.version {
                Version::Etag => quoted(&answer.document::<CompleteAnswer>(key)?.etag),
                Version::Generation => self.version(&answer.headers),
            };
            let is_sent = !version.trim_matches('"').is_empty();
            return if is_sent { Ok(version) } else { self.read_back_version(key, new.file_id).await };
        };
        Err(match failure.status.as_u16() {
            404 if failure.code == "NoSuchUpload" => Error::StagedLost {
                path: key.to_owned(),
                file_id: new.file_id.to_string(),
                reason: "the upload was aborted or completed already".into(),
            },
            _ => self.complete_error(key, condition, &failure),
        })
    }

    async fn abort_upload(&self, key: &str, upload_id: &str) -> Result<()> {
        let query = [("uploadId", upload_id)];
        let abort = Request { query: &query, ..Request::new(Operation::Change, Method::DELETE, key) };
        match Failure::of(&self.client.send(&abort).await?) {
            Some(failure) if failure.status != 404 => Err(self.client.error_of(Action::AbortUpload, key, &failure)),
            _ => Ok(()),
        }
    }

    async fn uploads(&self, prefix: &str, from: Option<&UploadsStart>) -> Result<Uploads> {
        let page = match self.uploads_page(prefix, from, true).await {
            // The answer of rclone for a bucket that has never had an upload.
            Err(Error::NotFound { .. }) => return Ok(Uploads::default()),
            page => page?,
        };
        // Ceph percent-encodes the keys of this list without saying so. Then ask again for keys without encoding.
        if page.is_encoded() { Ok(page.into()) } else { Ok(self.uploads_page(prefix, from, false).await?.into()) }
    }

    fn event_queue(&self) -> Option<&dyn EventQueue> {
        Some(self.queue.as_ref()?)
    }
}
