//! Differences between the stores that use S3's XML protocol. Their common requests are in `mod.rs`.
//!
//! Sources: the API references of Amazon S3, of Google Cloud Storage's XML API (headers, `PUT` and `DELETE` object,
//! multipart uploads) and of Alibaba OSS (PutObject, CopyObject, CompleteMultipartUpload, common errors).

use bytes::Bytes;
use http::HeaderMap;
use url::Url;

use super::{client::Failure, denials::Permissions, encryption};
use crate::object::{
    Digest, DigestKind, DirectoryMarker, MetadataHeaders, Rules, TagHeaders, UploadFencing, UserNames, version_text,
};
use citius_store_http::header_of;
use citius_understore::{Condition, ConditionalWrite};

pub(crate) const STORAGE_CLASS: &str = "x-amz-storage-class";

/// A header with a fixed value.
pub(super) type Header = (&'static str, &'static str);

/// Keeps Google and Cloudflare R2 from decompressing an object that is stored with `Content-Encoding: gzip`. R2 gets it
/// only after an answer without a length, because it would compress other objects (rclone, issue 8137).
pub(super) const AS_STORED: Header = ("accept-encoding", "gzip");

/// Headers, errors and limits of one store.
#[derive(Debug)]
pub(super) struct Dialect {
    /// The version of an object: its ETag or its generation.
    pub(super) version: Version,
    /// The headers of metadata and tags.
    pub(super) metadata: MetadataHeaders,
    /// Header with the id of the Citius write that created the object.
    pub(super) file_id: &'static str,
    /// Headers besides encryption and storage class that a copy gets only if its request repeats them.
    pub(super) uncopied_headers: &'static [&'static str],
    /// Whether objects can have access control lists in Amazon's format.
    pub(super) has_grants: bool,
    /// Header with the source of a copy: `copy_root`, the bucket and the key.
    pub(super) copy_source: &'static str,
    pub(super) copy_root: &'static str,
    /// Header with the range of the source to copy.
    pub(super) copy_range: &'static str,
    /// Largest object that is copied with a single request.
    pub(super) copy_whole_bytes_max: u64,
    /// Header with the version that a copy requires.
    pub(super) copy_condition: &'static str,
    /// Header with the version that a read requires.
    pub(super) read_condition: &'static str,
    /// Header with the version that a DELETE requires, if the store supports one.
    pub(super) delete_condition: Option<&'static str>,
    /// Header that makes a PUT, copy or completed upload fail if the key exists.
    create: Header,
    /// Whether all services with this dialect check the conditions of a PUT.
    pub(super) has_guaranteed_conditions: bool,
    /// Whether the store ignores `create` in buckets with versioning.
    pub(super) has_versioned_overwrites: bool,
    /// Header with the version that a PUT must replace, if the store supports one.
    replace: Option<&'static str>,
    /// Whether these conditions also work when an upload is completed.
    has_conditional_complete: bool,
    /// Status of the error for a key that exists, and its code if the status has several meanings.
    exists_error: (u16, Option<&'static str>),
    /// Additional header of GET and HEAD requests.
    pub(super) read_header: Option<Header>,
    /// Header that is sent instead of a range when a whole object is read. It makes the store return a checksum, which
    /// it does not return for ranges.
    pub(super) whole_read_header: Option<Header>,
    /// Reads the checksum of the whole object from the headers of an answer.
    pub(super) digest: fn(&HeaderMap) -> Option<Digest>,
    /// Header with the checksum of a PUT or part, its prefix and its algorithm. `None` if the signature covers the
    /// content.
    sent_digest: Option<(&'static str, &'static str, DigestKind)>,
    /// Header that names who pays for requests. The value is an option of the mount.
    pub(super) payer: &'static str,
    /// Whether a copy must have the same ETag as its source, if neither was uploaded in parts.
    pub(super) has_digest_etags: bool,
    /// Whether `encoding-type=url` also applies to continuation tokens.
    pub(super) has_encoded_tokens: bool,
    pub(super) permissions: Permissions,
    pub(super) rules: Rules,
}

/// The version of an object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Version {
    /// Its `ETag`, with the quotes.
    Etag,
    /// Its `x-goog-generation`, a number that changes with each write of the key.
    Generation,
}

impl Version {
    /// The answer header with the version.
    pub(super) fn header(self) -> &'static str {
        match self {
            Self::Etag => "etag",
            Self::Generation => "x-goog-generation",
        }
    }
}

/// The headers in which S3 has the metadata of objects.
pub const S3_METADATA: MetadataHeaders = MetadataHeaders {
    content_prefix: "",
    user_prefix: "x-amz-meta-",
    reserved: &["x-amz-meta-citius-file"],
    names: UserNames::Headers,
    name_bytes_max: usize::MAX,
    value_bytes_max: usize::MAX,
    // The limit is 2 KiB, of which the rest is needed for Citius' file id.
    user_bytes_max: 2000,
    tags: Some(TagHeaders { request: "x-amz-tagging", count: "x-amz-tagging-count" }),
    encryption: encryption::HEADERS,
    storage_class: Some(STORAGE_CLASS),
};

/// Amazon S3 and compatible stores. Parts have at least 5 MiB.
///
/// Requests are signed with the SHA-256 of their content, which Amazon and Ceph check (SeaweedFS 4.48 does not). Parts
/// may have a CRC instead (`part_digests.rs`). No other checksum is sent: an MD5 would cost more than all other
/// work on a byte, and some stores have no header for the others (Backblaze answers 400).
///
/// Amazon returns the CRC of an object that is read whole if the request asks for it, and none for a range. ETags are
/// not compared with the content that is read: they are digests only if nothing is encrypted, and not every compatible
/// store says whether it encrypts.
///
/// Amazon documents that it checks conditions on completing an upload atomically. Other stores check them just before,
/// so `complete` is raised only for Amazon's own endpoints.
pub(super) static S3: Dialect = Dialect {
    version: Version::Etag,
    metadata: S3_METADATA,
    file_id: "x-amz-meta-citius-file",
    uncopied_headers: &["x-amz-website-redirect-location"],
    has_grants: true,
    copy_source: "x-amz-copy-source",
    copy_range: "x-amz-copy-source-range",
    copy_whole_bytes_max: 256 << 20,
    copy_root: "",
    copy_condition: "x-amz-copy-source-if-match",
    read_condition: "if-match",
    delete_condition: Some("if-match"),
    create: ("if-none-match", "*"),
    has_guaranteed_conditions: false,
    has_versioned_overwrites: false,
    replace: Some("if-match"),
    has_conditional_complete: true,
    exists_error: (412, None),
    read_header: None,
    whole_read_header: Some(("x-amz-checksum-mode", "ENABLED")),
    digest: amazon_digest,
    sent_digest: None,
    payer: "x-amz-request-payer",
    has_digest_etags: true,
    has_encoded_tokens: false,
    permissions: Permissions {
        list: "s3:ListBucket",
        read: "s3:GetObject",
        write: "s3:PutObject",
        delete: "s3:DeleteObject",
        list_uploads: "s3:ListBucketMultipartUploads",
        abort_upload: "s3:AbortMultipartUpload",
    },
    rules: Rules {
        key_bytes_max: 1024,
        changes_backslashes: false,
        drops_final_dots: false,
        small_bytes_max: 8 << 20,
        part_bytes: 8 << 20,
        part_bytes_max: 5 << 30,
        has_equal_parts: false,
        file_bytes_max: None,
        delete_keys_max: 1000,
        create: ConditionalWrite::Atomic,
        replace: ConditionalWrite::Atomic,
        complete: ConditionalWrite::Racy,
        upload_fencing: UploadFencing::Abort,
        directory_marker: DirectoryMarker::WithSlash,
        copies_parts: true,
        expires_uploads: false,
        is_consistent: true,
    },
};

/// The one permission for all requests to a directory bucket.
const SESSIONS: &str = "s3express:CreateSession";

/// Amazon's directory buckets, which have no tags, ACLs or versioning. Their ETags are no digests.
pub(super) static EXPRESS: Dialect = Dialect {
    metadata: MetadataHeaders { tags: None, ..S3_METADATA },
    uncopied_headers: &[],
    has_grants: false,
    has_guaranteed_conditions: true,
    has_digest_etags: false,
    permissions: Permissions {
        list: SESSIONS,
        read: SESSIONS,
        write: SESSIONS,
        delete: SESSIONS,
        list_uploads: SESSIONS,
        abort_upload: SESSIONS,
    },
    rules: Rules { complete: ConditionalWrite::Atomic, ..S3.rules },
    ..S3
};

pub(super) fn is_r2(endpoint: &str) -> bool {
    Url::parse(endpoint).is_ok_and(|url| url.host_str().is_some_and(|host| host.ends_with(".r2.cloudflarestorage.com")))
}

/// The rules of the store at a custom endpoint, or else those of Amazon.
pub(super) fn rules_at(custom: Option<&str>) -> Rules {
    match custom {
        None => Rules { complete: ConditionalWrite::Atomic, ..S3.rules },
        // Parts cannot grow, so they begin large enough for a file of 156 GiB.
        Some(endpoint) if is_r2(endpoint) => Rules { part_bytes: 16 << 20, has_equal_parts: true, ..S3.rules },
        Some(_) => S3.rules,
    }
}

/// Google Cloud Storage. Completing an upload takes no conditions, and parts cannot be copied. Only whole objects are
/// copied, for renames. An object that is stored with `Content-Encoding: gzip` is sent decompressed, without its length
/// and without ranges, unless the request accepts gzip.
pub(super) static GCS: Dialect = Dialect {
    version: Version::Generation,
    metadata: MetadataHeaders {
        user_prefix: "x-goog-meta-",
        reserved: &["x-goog-meta-citius-file"],
        tags: None,
        encryption: &["x-goog-encryption-kms-key-name"],
        storage_class: Some("x-goog-storage-class"),
        ..S3.metadata
    },
    file_id: "x-goog-meta-citius-file",
    uncopied_headers: &["x-goog-custom-time"],
    has_grants: false,
    copy_source: "x-goog-copy-source",
    copy_range: "x-goog-copy-source-range",
    copy_whole_bytes_max: u64::MAX,
    copy_root: "",
    copy_condition: "x-goog-copy-source-if-generation-match",
    read_condition: "x-goog-if-generation-match",
    delete_condition: Some("x-goog-if-generation-match"),
    create: ("x-goog-if-generation-match", "0"),
    has_guaranteed_conditions: true,
    has_versioned_overwrites: false,
    replace: Some("x-goog-if-generation-match"),
    has_conditional_complete: false,
    exists_error: (412, None),
    read_header: Some(AS_STORED),
    whole_read_header: None,
    digest: google_digest,
    sent_digest: Some(("x-goog-hash", "crc32c=", DigestKind::Crc32c)),
    payer: "x-goog-user-project",
    has_digest_etags: false,
    has_encoded_tokens: false,
    permissions: Permissions {
        list: "storage.objects.list",
        read: "storage.objects.get",
        write: "storage.objects.create",
        delete: "storage.objects.delete",
        list_uploads: "storage.multipartUploads.list",
        abort_upload: "storage.multipartUploads.abort",
    },
    rules: Rules { file_bytes_max: Some(5 << 40), delete_keys_max: 1, copies_parts: false, ..S3.rules },
};

/// Alibaba OSS. It can refuse to overwrite, unless the bucket has versioning, but cannot check which version is
/// replaced or deleted. ETags are digests only of objects that were uploaded with a PUT.
///
/// One request may not suffice to copy a large object that is encrypted, or whose storage class the request names. The
/// `Copier` of Alibaba's SDK copies such objects in parts above 200 MiB. Our copies repeat the source's class.
pub(super) static OSS: Dialect = Dialect {
    version: Version::Etag,
    metadata: MetadataHeaders {
        user_prefix: "x-oss-meta-",
        reserved: &["x-oss-meta-citius-file"],
        tags: Some(TagHeaders { request: "x-oss-tagging", count: "x-oss-tagging-count" }),
        encryption: &[
            "x-oss-server-side-encryption",
            "x-oss-server-side-encryption-key-id",
            "x-oss-server-side-data-encryption",
        ],
        storage_class: Some("x-oss-storage-class"),
        ..S3.metadata
    },
    file_id: "x-oss-meta-citius-file",
    uncopied_headers: &[],
    has_grants: false,
    copy_source: "x-oss-copy-source",
    copy_range: "x-oss-copy-source-range",
    copy_whole_bytes_max: 200 << 20,
    copy_root: "/",
    copy_condition: "x-oss-copy-source-if-match",
    read_condition: "if-match",
    delete_condition: None,
    create: ("x-oss-forbid-overwrite", "true"),
    has_guaranteed_conditions: false,
    has_versioned_overwrites: true,
    replace: None,
    has_conditional_complete: true,
    exists_error: (409, Some("FileAlreadyExists")),
    read_header: None,
    whole_read_header: None,
    digest: alibaba_digest,
    sent_digest: Some(("content-md5", "", DigestKind::Md5)),
    payer: "x-oss-request-payer",
    has_digest_etags: false,
    has_encoded_tokens: true,
    permissions: Permissions {
        list: "oss:ListObjects",
        read: "oss:GetObject",
        write: "oss:PutObject",
        delete: "oss:DeleteObject",
        list_uploads: "oss:ListMultipartUploads",
        abort_upload: "oss:AbortMultipartUpload",
    },
    rules: Rules { key_bytes_max: 1023, replace: ConditionalWrite::Racy, complete: ConditionalWrite::Racy, ..S3.rules },
};

impl Dialect {
    /// The header that makes the store check the condition of a PUT, if it can.
    pub(super) fn put_condition<'a>(&self, condition: &'a Condition) -> Option<(&'static str, &'a str)> {
        match condition {
            Condition::Any => None,
            Condition::MustNotExist => Some(self.create),
            Condition::Replaces(token) => Some((self.replace?, version_text(token).unwrap_or_default())),
        }
    }

    /// Like [`Self::put_condition`], for completing an upload.
    pub(super) fn complete_condition<'a>(&self, condition: &'a Condition) -> Option<(&'static str, &'a str)> {
        self.put_condition(condition).filter(|_| self.has_conditional_complete)
    }

    /// The header with the checksum of the content, which the store checks.
    pub(super) async fn sent_digest(&self, content: &[Bytes]) -> Option<(&'static str, String)> {
        let (name, prefix, kind) = self.sent_digest?;
        Some((name, format!("{prefix}{}", kind.of(content).await.to_base64())))
    }

    /// Whether a failure means that the key exists already.
    pub(super) fn is_exists_error(&self, failure: &Failure) -> bool {
        let (status, code) = self.exists_error;
        failure.status == status && code.is_none_or(|code| failure.code == code)
    }
}

/// Amazon has one header per algorithm.
pub(super) const AMAZON_CRCS: [(&str, DigestKind); 3] = [
    ("x-amz-checksum-crc64nvme", DigestKind::Crc64Nvme),
    ("x-amz-checksum-crc32c", DigestKind::Crc32c),
    ("x-amz-checksum-crc32", DigestKind::Crc32),
];

/// For a multipart object the value may be a digest of the parts' digests.
fn amazon_digest(headers: &HeaderMap) -> Option<Digest> {
    if header_of(headers, "x-amz-checksum-type").is_some_and(|of| !of.eq_ignore_ascii_case("FULL_OBJECT")) {
        return None;
    }
    AMAZON_CRCS.into_iter().find_map(|(name, kind)| Digest::from_base64(kind, header_of(headers, name)?))
}

/// Parses `x-goog-hash: crc32c=…,md5=…`, in one header or several.
fn google_digest(headers: &HeaderMap) -> Option<Digest> {
    let values = headers.get_all("x-goog-hash").into_iter().filter_map(|value| value.to_str().ok());
    let mut digests =
        values.flat_map(|value| value.split(',')).filter_map(|digest| digest.trim().strip_prefix("crc32c="));
    Digest::from_base64(DigestKind::Crc32c, digests.next()?)
}

fn alibaba_digest(headers: &HeaderMap) -> Option<Digest> {
    Digest::from_decimal(DigestKind::Crc64Xz, header_of(headers, "x-oss-hash-crc64ecma")?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use citius_understore::VersionToken;

    /// A store ignores unknown condition headers. If one were sent, the condition would wrongly count as checked.
    #[test]
    fn sends_only_supported_conditions() {
        let replaces = Condition::Replaces(VersionToken::new(b"7").unwrap());
        let sent = |dialect: &Dialect, condition| {
            dialect.put_condition(condition).map(|(name, value)| format!("{name}: {value}"))
        };
        assert_eq!(sent(&S3, &replaces).as_deref(), Some("if-match: 7"));
        assert_eq!(sent(&GCS, &replaces).as_deref(), Some("x-goog-if-generation-match: 7"));
        assert_eq!(sent(&OSS, &replaces), None);
        assert_eq!(sent(&GCS, &Condition::MustNotExist).as_deref(), Some("x-goog-if-generation-match: 0"));
        for dialect in [&S3, &GCS, &OSS] {
            assert_eq!(sent(dialect, &Condition::Any), None);
            let atomic = dialect.rules.replace == ConditionalWrite::Atomic;
            assert_eq!(dialect.replace.is_some(), atomic, "{dialect:?}");
        }
        assert_eq!(GCS.complete_condition(&Condition::MustNotExist), None);
        assert_eq!(OSS.complete_condition(&Condition::MustNotExist), Some(("x-oss-forbid-overwrite", "true")));
    }
}
