//! `abfs://`, `wasb://` and `az://` under-stores: Azure Blob Storage, and ADLS Gen2 through its Blob endpoint.
//!
//! The version of an object is its ETag. Code for all object stores is in `object/`; this module has the requests for
//! Azure. They use the Blob service even if an account has a hierarchical namespace. Directories of such an account are
//! listed as blobs with a directory property, so renaming one copies its entries, as in the other stores.
//!
//! # Uploads
//! Parts are blocks, which belong to the key and not to an upload. Put Block sends a block with an id. Put Block List
//! creates the blob from a list of ids, in one step with its condition. An upload's id is the file id and a random
//! number, and the ids of its blocks contain it, so that two writers of one key never mix their parts. There are two
//! restrictions:
//!
//! - Any request that creates a blob at the key ends the uploads of all other writers there: Azure discards their
//!   blocks, and refuses their Put Block List. That is an [`Error::Conflict`], even for a writer that would replace any
//!   version.
//! - Blocks cannot be removed without writing to the key. A new blob in its place would be visible, rewriting the
//!   current blob would change its ETag, and either would discard the blocks of the key's next writer. So an upload is
//!   not aborted. Instead, nobody completes it after a deadline ([`UploadFencing::Deadline`]). Its blocks disappear
//!   with the next write of the key, or after a week, when Azure discards uncommitted blocks. Garbage collection has
//!   nothing to do.
//!
//! Staging under another key, with a copy at publication, would avoid this. But Azure does not guarantee that a copy is
//! finished when the request is answered, nor that readers see the old blob until then, and each byte would be paid for
//! twice.
//!
//! # Conditional requests (Azurite 3.37, and the documentation of the service)
//! | request | condition | answer |
//! |---|---|---|
//! | Get Blob | If-Match with another ETag | 412 |
//! | Put Blob, Put Block List, Copy Blob | If-None-Match: *, blob exists | 409 BlobAlreadyExists |
//! | Put Blob, Put Block List, Delete Blob | If-Match with another ETag, or no blob | 412 |
//! | Copy Blob | x-ms-source-if-match with another ETag | 412 |
//!
//! # Checksums
//! Content is sent with its CRC64, which Azure checks. For reads, Azure computes one on request, for up to 4 MiB. An
//! emulator, which is recognized by the account in the path of its endpoint, gets an MD5 instead, and is asked for one:
//! Azurite before 3.37 answers 500 to a CRC64. The MD5 property of a blob is not compared with the content that is
//! read, because any client that sets the properties can change it.
//!
//! # Copies
//! Azure can create blocks from other blobs (Put Block From URL), but the request itself must prove the permission to
//! read them, and a signature with the account key does not count. This is not implemented, because no emulator
//! supports it (Azurite 3.37). Copies within a container therefore read and write the content.
//!
//! # Names
//! The service drops dots at the end of a name and of each directory in it (azure-sdk-for-java, issue 36674), and reads
//! a backslash as a slash (versitygw, issue 845). Azurite keeps the dots. Such a name would reach another blob, so it is
//! refused.
//!
//! A directory is an empty blob at the directory's key without its slash, with the metadata `hdi_isfolder`. Azure
//! recommends keys that do not end in a slash, and its tools and Hadoop's create such blobs.
//!
//! | file | contents |
//! |---|---|
//! | `connect.rs`, `alias.rs` | URI and options; other programs' names for the options |
//! | `properties.rs` | what a copy must keep |
//! | `login.rs` | tokens of Entra ID |
//! | `sign.rs` | signatures and tokens |
//! | `client.rs`, `xml.rs` | requests and errors; XML documents |

mod alias;
mod client;
mod connect;
mod login;
mod properties;
mod sign;
mod xml;

use std::{
    hash::{BuildHasher, RandomState},
    ops::Range,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
    time::Duration,
};

use async_trait::async_trait;
use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use http::{HeaderMap, Method};
use tokio::time::Instant;

pub use self::sign::SharedKey;
pub(crate) use self::{
    alias::{ALIASES, translate},
    connect::open,
};
use self::{
    client::{Client, Failure, Request},
    properties::ENCRYPTION_SCOPE,
    xml::{FOLDER_METADATA, ListAnswer, block_list, is_directory},
};
use crate::object::{
    Content, Digest, DigestKind, DirectoryMarker, Head, Keys, ListQuery, ListStart, MD5_READ_BYTES_MAX,
    MetadataHeaders, NewObject, Object, Properties, Protocol, ReadRange, Rules, TagHeaders, TagSet, UploadFencing,
    Uploads, UploadsStart, UserNames, replaced_copy, version_text,
};
use citius_store_http::{BufferedResponse, StreamedResponse, header_of, http_time_ms};
use citius_understore::{Call, Condition, ConditionalWrite, Error, FileId, Operation, Part, Result, report_progress};

/// The first service version with `startFrom` in listings. Some regions and emulators are older; listings there start
/// at the first key.
const START_FROM_VERSION: &str = "2026-02-06";
/// The header with the id of the Citius write that created the blob. The part after `x-ms-meta-` must be a valid C#
/// identifier.
const FILE_ID_HEADER: &str = "x-ms-meta-citius_file";
const CONTENT_TYPE: &str = "x-ms-blob-content-type";
const METADATA_PREFIX: &str = "x-ms-meta-";
const FOLDER_HEADER: &str = "x-ms-meta-hdi_isfolder";
const _: () = assert!(FOLDER_HEADER.len() == METADATA_PREFIX.len() + FOLDER_METADATA.len());
/// Azure's headers for metadata. Azure does not store the `Expires` header, and ignores it in requests.
pub(crate) static METADATA_HEADERS: MetadataHeaders = MetadataHeaders {
    content_prefix: "x-ms-blob-",
    user_prefix: METADATA_PREFIX,
    reserved: &[FILE_ID_HEADER, FOLDER_HEADER],
    names: UserNames::Identifiers,
    name_bytes_max: usize::MAX,
    value_bytes_max: usize::MAX,
    user_bytes_max: 8000,
    tags: Some(TagHeaders { request: "x-ms-tags", count: "x-ms-tag-count" }),
    encryption: &[ENCRYPTION_SCOPE],
    storage_class: Some("x-ms-access-tier"),
};

/// Time limit for a copy that Azure makes in the background.
const COPY_TIMEOUT: Duration = Duration::from_secs(600);
/// First interval between checks of such a copy. It doubles each time.
const COPY_POLL_INTERVAL: Duration = Duration::from_millis(100);
const COPY_POLL_INTERVAL_MAX: Duration = Duration::from_secs(5);

/// Limits of Azure: 50,000 blocks of 4,000 MiB, of which we use 10,000.
const RULES: Rules = Rules {
    key_bytes_max: 1024,
    changes_backslashes: true,
    drops_final_dots: true,
    small_bytes_max: 8 << 20,
    part_bytes: 8 << 20,
    part_bytes_max: 4000 << 20,
    has_equal_parts: false,
    file_bytes_max: None,
    delete_keys_max: 1,
    create: ConditionalWrite::Atomic,
    replace: ConditionalWrite::Atomic,
    complete: ConditionalWrite::Atomic,
    upload_fencing: UploadFencing::Deadline,
    directory_marker: DirectoryMarker::WithoutSlash,
    copies_parts: false,
    expires_uploads: true,
    is_consistent: true,
};

/// Headers for the checksum of content.
#[derive(Debug)]
struct DigestHeaders {
    kind: DigestKind,
    /// The header with the checksum, in requests and answers.
    header: &'static str,
    /// The header that asks for the checksum of the requested range.
    request_header: &'static str,
    /// Largest range whose checksum is requested.
    bytes_max: u64,
}

/// Azure's own checksum. The service refuses to compute it for more than 4 MiB.
static CRC64: DigestHeaders = DigestHeaders {
    kind: DigestKind::Crc64Nvme,
    header: "x-ms-content-crc64",
    request_header: "x-ms-range-get-content-crc64",
    bytes_max: 4 << 20,
};

/// The checksum that emulators also support.
static MD5: DigestHeaders = DigestHeaders {
    kind: DigestKind::Md5,
    header: "content-md5",
    request_header: "x-ms-range-get-content-md5",
    bytes_max: MD5_READ_BYTES_MAX,
};

impl DigestHeaders {
    fn for_endpoint(endpoint: &str) -> &'static Self {
        let has_path = endpoint.split_once("://").is_some_and(|(_, rest)| rest.contains('/'));
        if has_path { &MD5 } else { &CRC64 }
    }

    /// The header value for some content.
    async fn of(&self, content: &[Bytes]) -> String {
        let digest = self.kind.of(content).await;
        if self.kind == DigestKind::Md5 { digest.to_base64() } else { digest.to_base64_reversed() }
    }

    /// The checksum of the requested range in an answer.
    fn parse(&self, headers: &HeaderMap) -> Option<Digest> {
        let text = header_of(headers, self.header)?;
        match self.kind {
            DigestKind::Md5 => Digest::from_base64(self.kind, text),
            _ => Digest::from_base64_reversed(self.kind, text),
        }
    }
}

/// An Azure container.
pub(crate) struct Azure {
    client: Client,
    digests: &'static DigestHeaders,
    /// Whether the service has refused [`START_FROM_VERSION`].
    has_no_start_from: AtomicBool,
}

impl Azure {
    /// Lists blobs under a prefix. With a `version`, an answer with status 400 is returned instead of an error, because
    /// the service may not support that version.
    async fn list(
        &self,
        prefix: &str,
        query: &[(&str, &str)],
        version: Option<&'static str>,
    ) -> Result<BufferedResponse> {
        let request = Request { query, ..Request::new(Operation::List, Method::GET, "") };
        let request = Request { version: version.unwrap_or(request.version), ..request };
        let answer = self.client.send(&request).await?;
        match Failure::of(&answer) {
            Some(failure) if version.is_none() || failure.status != 400 => Err(self.client.to_error(prefix, &failure)),
            _ => Ok(answer),
        }
    }

    /// Whether the nearest blob that exists above a prefix is a file.
    async fn leads_through_file(&self, prefix: &str) -> bool {
        for (slash, _) in prefix.rmatch_indices('/') {
            match self.head(&prefix[..slash]).await {
                Err(Error::NotFound { .. }) => {}
                found => return found.is_ok(),
            }
        }
        false
    }

    /// The headers of a blob, including those of directory markers.
    async fn send_head(&self, key: &str) -> Result<BufferedResponse> {
        let answer = self.client.send(&Request::new(Operation::Stat, Method::HEAD, key)).await?;
        match Failure::of(&answer) {
            None => Ok(answer),
            Some(failure) if failure.refuses_final_slash(key) => Err(Error::NotFound { path: key.to_owned() }),
            Some(failure) => Err(self.client.to_error(key, &failure)),
        }
    }

    /// Chooses the error for a failed precondition: `NotFound` if the blob does not exist, and `changed` otherwise.
    /// This needs a HEAD request, because Azurite gives the same answer in both cases.
    async fn condition_error(&self, key: &str, changed: Error) -> Error {
        match self.send_head(key).await {
            Err(Error::NotFound { path }) => Error::NotFound { path },
            _ => changed,
        }
    }

    /// Waits until no copy to this key is in progress.
    async fn wait_for_copy(&self, key: &str, deadline: Instant) -> Result<BufferedResponse> {
        let mut interval = COPY_POLL_INTERVAL;
        loop {
            let answer = self.send_head(key).await?;
            match answer.header("x-ms-copy-status") {
                Some("pending") if Instant::now() < deadline => {
                    report_progress();
                    tokio::time::sleep(interval).await;
                }
                Some("pending") => {
                    return Err(Error::TimedOut { path: key.to_owned(), seconds: COPY_TIMEOUT.as_secs() });
                }
                Some(status @ ("aborted" | "failed")) => {
                    let why = answer.header("x-ms-copy-status-description").unwrap_or_default();
                    return Err(Error::store(key, format!("Azure reports that the copy ended: {status} {why}")));
                }
                _ => return Ok(answer),
            }
            interval = (interval * 2).min(COPY_POLL_INTERVAL_MAX);
        }
    }
}

#[async_trait]
impl Protocol for Azure {
    fn endpoint(&self) -> &str {
        &self.client.web.endpoint
    }

    fn rules(&self) -> Rules {
        RULES
    }

    async fn check(&self, prefix: &str) -> Result<()> {
        let web = &self.client.web;
        web.check_keys().await?;
        let query = [("comp", "list"), ("maxresults", "1"), ("prefix", prefix), ("restype", "container")];
        match web.checked(self.list(&self.client.container, &query, None)).await {
            Err(Error::Unreachable { endpoint, reason, advice }) if reason.contains("dns error") => {
                let reason = format!("no storage account has this address: {reason}");
                Err(Error::Unreachable { endpoint, reason, advice })
            }
            // Report a plain "not found" as a missing container. If the account is missing too, Azure's error does not
            // mention a container.
            Err(Error::NotFound { .. }) => Err(self.client.missing_container()),
            listed => listed.map(drop),
        }
    }

    async fn head(&self, key: &str) -> Result<Head> {
        let answer = self.send_head(key).await?;
        if is_directory_marker(&answer.headers) {
            return Err(Error::IsADirectory { path: key.to_owned() });
        }
        let object = parse_object(key, &answer)?;
        let file_id = answer.header(FILE_ID_HEADER).and_then(FileId::from_hex);
        Ok(Head { object, file_id, metadata: METADATA_HEADERS.read(&answer.headers) })
    }

    async fn get(&self, call: &Call, key: &str, version: &str, wanted: ReadRange) -> Result<Content> {
        let Range { start, end } = wanted.range;
        let range = format!("bytes={start}-{}", end - 1);
        let headers = [("if-match", version), ("x-ms-range", range.as_str()), (self.digests.request_header, "true")];
        let asks_digest = end - start <= self.digests.bytes_max;
        let headers = if asks_digest { &headers[..] } else { &headers[..2] };
        let request = Request { headers, ..Request::new(Operation::Read, Method::GET, key) };
        match self.client.open(&request, call).await? {
            StreamedResponse::Streaming { headers, range, chunks, .. } => {
                let version = header_of(&headers, "etag").unwrap_or_default().to_owned();
                let digest = self.digests.parse(&headers).filter(|_| asks_digest);
                Ok(Content { range, version, digest, headers, chunks })
            }
            StreamedResponse::Failed(answer) => Err(match Failure::of(&answer) {
                // If the range is beyond the end, the blob was replaced by a shorter one.
                Some(failure) if failure.status == 416 => Error::VersionChanged { path: key.to_owned() },
                Some(failure) if is_condition_failure(&failure) => {
                    self.condition_error(key, Error::VersionChanged { path: key.to_owned() }).await
                }
                Some(failure) => self.client.to_error(key, &failure),
                None => Error::store(key, "the store sent neither content nor an error"),
            }),
        }
    }

    fn metadata_headers(&self) -> Option<&'static MetadataHeaders> {
        Some(&METADATA_HEADERS)
    }

    async fn tags(&self, key: &str) -> Result<Option<TagSet>> {
        match self.read_tags(key).await {
            // Accounts with a hierarchical namespace answer 400.
            Err(Error::PermissionDenied { .. } | Error::Store { .. }) => Ok(None),
            tags => tags.map(Some),
        }
    }

    async fn set_tags(&self, key: &str, tags: &TagSet) -> Result<()> {
        self.write_tags(key, tags).await
    }

    async fn properties(&self, key: &str, version: &str) -> Result<Properties> {
        self.all_properties(key, &self.head_of(key, version).await?).await
    }

    async fn keys(&self, listing: &ListQuery<'_>) -> Result<Keys> {
        let count_max = listing.count_max.to_string();
        let mut query = vec![
            ("comp", "list"),
            ("include", "metadata"),
            ("maxresults", count_max.as_str()),
            ("prefix", listing.prefix),
            ("restype", "container"),
        ];
        if listing.is_delimited {
            query.push(("delimiter", "/"));
        }
        match listing.from {
            ListStart::Token(token) => query.push(("marker", token)),
            ListStart::After(key) if !self.has_no_start_from.load(Relaxed) => {
                query.push(("startFrom", key));
                let answer = self.list(listing.prefix, &query, Some(START_FROM_VERSION)).await?;
                if answer.status.is_success() {
                    return Ok(answer.document::<ListAnswer>(listing.prefix)?.into());
                }
                self.has_no_start_from.store(true, Relaxed);
                query.pop();
            }
            // The caller skips the keys before the requested start.
            ListStart::First | ListStart::After(_) => {}
        }
        let answer = self.list(listing.prefix, &query, None).await;
        // An account with a hierarchical namespace refuses a prefix that leads through a file, as in the stat of an
        // empty file. The reference of List Blobs says so, but names no error code.
        let is_refused =
            matches!(answer, Err(Error::Store { .. } | Error::InvalidName { .. } | Error::NotFound { .. }));
        if is_refused && !matches!(listing.from, ListStart::Token(_)) && self.leads_through_file(listing.prefix).await {
            return Ok(Keys { keys: Vec::new(), next: None });
        }
        Ok(answer?.document::<ListAnswer>(listing.prefix)?.into())
    }

    async fn put(&self, key: &str, content: Vec<Bytes>, new: &NewObject, condition: &Condition) -> Result<String> {
        let id = new.file_id.to_string();
        let mut headers = new.properties.headers_with_type(CONTENT_TYPE);
        headers.extend([("x-ms-blob-type", "BlockBlob"), (FILE_ID_HEADER, id.as_str())]);
        headers.extend(condition_header(condition));
        let digest = self.digests.of(&content).await;
        headers.push((self.digests.header, &digest));
        // A retry is safe even with a condition: the caller recognizes its own blob if the store refuses the retry.
        let put = Request { headers: &headers, content, ..Request::new(Operation::Write, Method::PUT, key) };
        let answer = self.client.send(&put).await?;
        match Failure::of(&answer) {
            None => parse_etag(key, &answer),
            Some(failure) if is_publish_refused(&failure, condition) => Err(publish_error(key, &failure)),
            Some(failure) => Err(self.client.to_error(key, &failure).unpublished_if(answer.is_final_refusal())),
        }
    }

    async fn put_marker(&self, key: &str) -> Result<()> {
        let marker_key = key.trim_end_matches('/');
        let headers = [("x-ms-blob-type", "BlockBlob"), (FOLDER_HEADER, "true"), ("if-none-match", "*")];
        let put = Request { headers: &headers, ..Request::new(Operation::Change, Method::PUT, marker_key) };
        match Failure::of(&self.client.send(&put).await?) {
            None => Ok(()),
            Some(failure) if failure.status == 409 => match self.head(marker_key).await {
                Err(Error::IsADirectory { .. }) => Ok(()),
                Ok(_) => Err(Error::AlreadyExists { path: marker_key.to_owned() }),
                Err(other) => Err(other),
            },
            Some(failure) => Err(self.client.to_error(marker_key, &failure)),
        }
    }

    async fn delete(&self, key: &str, version: Option<&str>) -> Result<()> {
        let mut marker_version = None;
        if let Some(marker_key) = key.strip_suffix('/') {
            // The marker of the directory `dir/` is the blob `dir`. Delete that first, unless it is an ordinary file.
            // Then delete any blob that another program may have put at `dir/` itself.
            match self.send_head(marker_key).await {
                Ok(answer) if is_directory_marker(&answer.headers) => {
                    marker_version = Some(parse_etag(marker_key, &answer)?)
                }
                Ok(_) | Err(Error::NotFound { .. }) => {}
                Err(other) => return Err(other),
            }
            if let Some(version) = &marker_version {
                self.delete(marker_key, Some(version)).await?;
            }
        }
        let headers: &[_] = match &version {
            Some(etag) => &[("if-match", *etag)],
            None => &[],
        };
        let delete = Request { headers, ..Request::new(Operation::Change, Method::DELETE, key) };
        match Failure::of(&self.client.send(&delete).await?) {
            None => Ok(()),
            Some(failure) if failure.is_missing_blob() || failure.refuses_final_slash(key) => Ok(()),
            Some(failure) if is_condition_failure(&failure) => {
                let conflict =
                    Error::Conflict { path: key.to_owned(), reason: "it was replaced by another program".into() };
                match self.condition_error(key, conflict).await {
                    Error::NotFound { .. } => Ok(()),
                    other => Err(other),
                }
            }
            Some(failure) if failure.code == "DirectoryIsNotEmpty" => Err(Error::NotEmpty { path: key.to_owned() }),
            Some(failure) => Err(self.client.to_error(key, &failure)),
        }
    }

    async fn copy(&self, from: &str, object: &Object, to: &str, condition: &Condition) -> Result<Object> {
        let deadline = Instant::now() + COPY_TIMEOUT;
        let head = self.head_of(from, &object.version).await?;
        self.check_default_scope(&head).await?;
        let properties = self.uncopied_properties(from, &head).await?;
        let source = self.client.source_url(from);
        let mut headers =
            vec![("x-ms-copy-source", source.as_str()), ("x-ms-source-if-match", object.version.as_str())];
        headers.extend(properties.headers().chain(condition_header(condition)));
        let mut was_pending = false;
        let begun = loop {
            let request = Request { headers: &headers, ..Request::new(Operation::Change, Method::PUT, to) };
            let answer = self.client.send(&request).await?;
            let answer = if was_pending { answer.of_several() } else { answer };
            let Some(failure) = Failure::of(&answer) else { break answer };
            match (failure.status.as_u16(), failure.code.as_str()) {
                // Another copy to this key is still in progress, from a cancelled call of ours or from another writer.
                // Wait for it, and then try again.
                (409, "PendingCopyOperation") if Instant::now() < deadline => {
                    self.wait_for_copy(to, deadline).await?;
                    tokio::time::sleep(COPY_POLL_INTERVAL).await;
                    was_pending = true;
                }
                (409, "BlobAlreadyExists") => return Err(answer.target_exists(to)),
                (412, "TargetConditionNotMet") if *condition == Condition::MustNotExist => {
                    return Err(answer.target_exists(to));
                }
                (412, "TargetConditionNotMet" | "ConditionNotMet") if matches!(condition, Condition::Replaces(_)) => {
                    return Err(publish_error(to, &failure));
                }
                _ if is_condition_failure(&failure) => return Err(Error::VersionChanged { path: from.to_owned() }),
                _ => return Err(self.client.to_error(from, &failure)),
            }
        };
        let ended = self.wait_for_copy(to, deadline).await?;
        if ended.header("x-ms-copy-id") != begun.header("x-ms-copy-id") {
            return Err(replaced_copy(to));
        }
        parse_object(to, &ended)
    }

    async fn begin_upload(&self, _key: &str, &NewObject { file_id, .. }: &NewObject) -> Result<String> {
        Ok(format!("{file_id}-{:08x}", RandomState::new().hash_one(file_id) as u32))
    }

    async fn put_part(
        &self,
        key: &str,
        upload_id: &str,
        number: u32,
        content: Vec<Bytes>,
        new: &NewObject,
    ) -> Result<Part> {
        let len = content.iter().map(|bytes| bytes.len() as u64).sum();
        let id = block_id(upload_id, number);
        let query = [("blockid", id.as_str()), ("comp", "block")];
        let digest = self.digests.of(&content).await;
        let scope = new.properties.headers().filter(|(name, _)| *name == ENCRYPTION_SCOPE);
        let headers: Vec<_> = scope.chain([(self.digests.header, digest.as_str())]).collect();
        let put =
            Request { query: &query, headers: &headers, content, ..Request::new(Operation::Write, Method::PUT, key) };
        self.client.send_checked(&put).await?;
        // The block id follows from the upload id and the part number.
        Ok(Part { number, len, tag: String::new() })
    }

    fn takes_parts_twice(&self) -> bool {
        true
    }

    async fn complete_upload(
        &self,
        key: &str,
        upload_id: &str,
        parts: &[Part],
        new: &NewObject,
        condition: &Condition,
    ) -> Result<String> {
        let id = new.file_id.to_string();
        let mut headers = new.properties.headers_with_type(CONTENT_TYPE);
        headers.extend([("content-type", "application/xml"), (FILE_ID_HEADER, id.as_str())]);
        headers.extend(condition_header(condition));
        let complete = Request {
            query: &[("comp", "blocklist")],
            headers: &headers,
            content: vec![block_list(parts.iter().map(|part| block_id(upload_id, part.number)))],
            ..Request::new(Operation::Write, Method::PUT, key)
        };
        let answer = self.client.send(&complete).await?;
        let Some(failure) = Failure::of(&answer) else { return parse_etag(key, &answer) };
        if is_publish_refused(&failure, condition) {
            return Err(publish_error(key, &failure));
        }
        if failure.code != "InvalidBlockList" {
            return Err(self.client.to_error(key, &failure));
        }
        Err(match self.send_head(key).await {
            Ok(_) => {
                let reason = "another program wrote this file, so Azure dropped the parts of this write".to_owned();
                Error::Conflict { path: key.to_owned(), reason }
            }
            Err(_) => Error::StagedLost {
                path: key.to_owned(),
                file_id: id,
                reason: "Azure discards parts that are not committed within a week".into(),
            },
        })
    }

    /// Does nothing, because Azure cannot remove blocks; see the module documentation.
    async fn abort_upload(&self, _key: &str, _upload_id: &str) -> Result<()> {
        Ok(())
    }

    async fn uploads(&self, _prefix: &str, _from: Option<&UploadsStart>) -> Result<Uploads> {
        Ok(Uploads::default())
    }
}

/// The id of a block. Azure requires all block ids of a key to have the same length. Ours have 64 characters, the most
/// common length in other programs.
fn block_id(upload_id: &str, number: u32) -> String {
    BASE64_STANDARD.encode(format!("{upload_id}-{number:06}"))
}

fn parse_object(key: &str, answer: &BufferedResponse) -> Result<Object> {
    let len = answer.header("content-length").and_then(|len| len.parse().ok());
    Ok(Object {
        len: len.ok_or_else(|| Error::store(key, "the store sent no length"))?,
        version: answer.header("etag").unwrap_or_default().to_owned(),
        mtime_ms: answer.header("last-modified").map_or(0, http_time_ms),
        properties: None,
    })
}

fn parse_etag(key: &str, answer: &BufferedResponse) -> Result<String> {
    let etag = answer.header("etag").filter(|etag| !etag.is_empty());
    Ok(etag.ok_or_else(|| Error::store(key, "the store sent no ETag"))?.to_owned())
}

/// Whether these are the headers of a directory marker, or of a directory in a hierarchical namespace.
fn is_directory_marker(headers: &HeaderMap) -> bool {
    let metadata = headers.iter().filter_map(|(name, value)| {
        Some((name.as_str().strip_prefix(METADATA_PREFIX)?, value.to_str().unwrap_or_default()))
    });
    header_of(headers, "x-ms-resource-type") == Some("directory") || is_directory(metadata)
}

fn condition_header(condition: &Condition) -> Option<(&'static str, &str)> {
    match condition {
        Condition::Any => None,
        Condition::MustNotExist => Some(("if-none-match", "*")),
        Condition::Replaces(token) => Some(("if-match", version_text(token).unwrap_or_default())),
    }
}

/// Whether the condition of a request does not hold.
fn is_condition_failure(failure: &Failure) -> bool {
    // The same status is used for a lease of another program.
    failure.status == 412 && !failure.code.starts_with("Lease")
}

/// Whether the store refused a publication because its condition does not hold.
fn is_publish_refused(failure: &Failure, condition: &Condition) -> bool {
    match condition {
        Condition::Any => false,
        Condition::MustNotExist => failure.code == "BlobAlreadyExists" || is_condition_failure(failure),
        Condition::Replaces(_) => is_condition_failure(failure) || failure.is_missing_blob(),
    }
}

fn publish_error(key: &str, failure: &Failure) -> Error {
    if failure.code == "BlobAlreadyExists" {
        return Error::AlreadyExists { path: key.to_owned() };
    }
    Error::Conflict { path: key.to_owned(), reason: format!("the store says {}", failure.text()) }
}
