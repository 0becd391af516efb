//! XML documents of S3 requests and answers.
//!
//! Keys are requested in percent-encoding, so that a key which XML cannot contain does not make the whole listing
//! unreadable.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Deserialize;

use super::{
    client::decode_key,
    dialect::{Dialect, Version},
};
use crate::object::{Key, Keys, Object, Properties, TagSet, Upload, Uploads, UploadsStart};
use citius_store_http::{Document, rfc3339_ms};
use citius_understore::Part;

/// One page of keys.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct ListAnswer {
    #[serde(default)]
    contents: Vec<Contents>,
    #[serde(default)]
    common_prefixes: Vec<CommonPrefix>,
    key_count: Option<String>,
    next_continuation_token: Option<String>,
    /// If it is missing, a continuation token means that more pages follow.
    is_truncated: Option<bool>,
    /// Missing if the server ignored the request to encode keys. Google spells it with a hyphen.
    #[serde(alias = "Encoding-Type")]
    encoding_type: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Contents {
    key: String,
    size: u64,
    #[serde(default)]
    last_modified: String,
    #[serde(default, rename = "ETag")]
    etag: String,
    #[serde(default)]
    generation: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CommonPrefix {
    prefix: String,
}

impl ListAnswer {
    pub(super) fn lacks_key_count(&self) -> bool {
        self.key_count.is_none()
    }

    pub(super) fn has_unquoted_etags(&self) -> bool {
        self.contents.iter().any(|found| !found.etag.is_empty() && !found.etag.contains('"'))
    }

    /// Whether the store says that more keys follow, but not how to get them.
    pub(super) fn lacks_token(&self) -> bool {
        self.is_truncated == Some(true) && self.next_continuation_token.as_deref().is_none_or(str::is_empty)
    }

    /// The keys, with versions as the dialect defines them.
    pub(super) fn into_keys(self, dialect: &Dialect) -> Keys {
        let encoded = self.encoding_type.as_deref() == Some("url");
        let decode = |key: String| if encoded { decode_key(&key) } else { Ok(key) };
        let objects = self.contents.into_iter().map(|found| {
            let version = match dialect.version {
                Version::Etag => quoted(&found.etag),
                Version::Generation => found.generation,
            };
            let object =
                Object { len: found.size, version, mtime_ms: rfc3339_ms(&found.last_modified), properties: None };
            Key { name: decode(found.key), object: Some(object) }
        });
        let prefixes = self.common_prefixes.into_iter().map(|found| Key { name: decode(found.prefix), object: None });
        let next = self.next_continuation_token.filter(|token| self.is_truncated != Some(false) && !token.is_empty());
        let next = next.map(|token| match decode_key(&token) {
            Ok(token) if encoded && dialect.has_encoded_tokens => token,
            _ => token,
        });
        Keys { keys: objects.chain(prefixes).collect(), next }
    }
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct InitiateAnswer {
    pub(super) upload_id: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct CompleteAnswer {
    #[serde(default, rename = "ETag")]
    pub(super) etag: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct CopyPartAnswer {
    #[serde(rename = "ETag")]
    pub(super) etag: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct CopyAnswer {
    #[serde(rename = "ETag")]
    pub(super) etag: String,
    pub(super) last_modified: String,
}

/// The ownership controls of a bucket.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct OwnershipAnswer {
    rule: OwnershipRule,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct OwnershipRule {
    object_ownership: String,
}

impl OwnershipAnswer {
    pub(super) fn has_acls(self) -> bool {
        self.rule.object_ownership != "BucketOwnerEnforced"
    }
}

/// The keys that could not be deleted.
#[derive(Debug, Deserialize)]
pub(super) struct DeleteAnswer {
    #[serde(default, rename = "Error")]
    pub(super) errors: Vec<DeleteError>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub(super) struct DeleteError {
    pub(super) key: String,
    pub(super) code: String,
    pub(super) message: String,
}

/// One page of uploads in progress.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct UploadsAnswer {
    #[serde(default, rename = "Upload")]
    uploads: Vec<UploadInProgress>,
    #[serde(default)]
    is_truncated: bool,
    next_key_marker: Option<String>,
    next_upload_id_marker: Option<String>,
    #[serde(alias = "Encoding-Type")]
    encoding_type: Option<String>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct UploadInProgress {
    key: String,
    upload_id: String,
    #[serde(default)]
    initiated: String,
}

impl UploadsAnswer {
    /// Whether the server says that the keys are percent-encoded.
    pub(super) fn is_encoded(&self) -> bool {
        self.encoding_type.as_deref() == Some("url")
    }
}

impl From<UploadsAnswer> for Uploads {
    fn from(page: UploadsAnswer) -> Self {
        let encoded = page.is_encoded();
        let uploads = page.uploads.into_iter().map(|found| Upload {
            key: if encoded { decode_key(&found.key).ok() } else { Some(found.key) },
            id: found.upload_id,
            file_id: None,
            begun_ms: rfc3339_ms(&found.initiated),
        });
        let decode = |text: String| if encoded { decode_key(&text).unwrap_or(text) } else { text };
        let next = page.next_key_marker.filter(|_| page.is_truncated);
        let id = page.next_upload_id_marker.unwrap_or_default();
        Self { uploads: uploads.collect(), next: next.map(|key| UploadsStart { key: decode(key), id }) }
    }
}

/// Whether a bucket has versioning.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct VersioningAnswer {
    /// Empty if versioning was never enabled.
    #[serde(default)]
    pub(super) status: String,
}

/// The tags of an object.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct TaggingAnswer {
    #[serde(default)]
    pub(super) tag_set: TagSet,
}

/// The access control list of an object.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct AclAnswer {
    #[serde(default)]
    access_control_list: Grants,
}

#[derive(Debug, Default, Deserialize)]
struct Grants {
    #[serde(default, rename = "Grant")]
    grants: Vec<Grant>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Grant {
    grantee: Grantee,
    permission: String,
}

/// An account or a group.
#[derive(Debug, Deserialize)]
struct Grantee {
    #[serde(default, rename = "ID")]
    id: String,
    #[serde(rename = "URI")]
    uri: Option<String>,
}

impl AclAnswer {
    /// Converts the ACL to the `x-amz-grant-*` headers that set it on a copy. Returns no headers if only the owner has
    /// access, because buckets with ACLs disabled refuse such headers.
    pub(super) fn into_properties(self) -> Properties {
        let mut properties = Properties::default();
        let grants = self.access_control_list.grants;
        if matches!(&grants[..], [only] if only.grantee.uri.is_none() && only.permission == "FULL_CONTROL") {
            return properties;
        }
        let mut grantees: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for Grant { grantee: Grantee { id, uri }, permission } in grants {
            let grantee = uri.map_or_else(|| format!("id=\"{id}\""), |uri| format!("uri=\"{uri}\""));
            grantees.entry(permission.to_ascii_lowercase().replace('_', "-")).or_default().push(grantee);
        }
        for (permission, grantees) in grantees {
            properties.push(format!("x-amz-grant-{permission}"), grantees.join(", "));
        }
        properties
    }
}

impl Document for TaggingAnswer {
    const ROOT: &'static str = "Tagging";
}

impl Document for AclAnswer {
    const ROOT: &'static str = "AccessControlPolicy";
}

impl Document for ListAnswer {
    const ROOT: &'static str = "ListBucketResult";
}

impl Document for InitiateAnswer {
    const ROOT: &'static str = "InitiateMultipartUploadResult";
    const HAS_REQUIRED_FIELDS: bool = true;
}

impl Document for CompleteAnswer {
    const ROOT: &'static str = "CompleteMultipartUploadResult";
}

impl Document for CopyPartAnswer {
    const ROOT: &'static str = "CopyPartResult";
    const HAS_REQUIRED_FIELDS: bool = true;
}

impl Document for CopyAnswer {
    const ROOT: &'static str = "CopyObjectResult";
}

impl Document for OwnershipAnswer {
    const ROOT: &'static str = "OwnershipControls";
}

impl Document for DeleteAnswer {
    const ROOT: &'static str = "DeleteResult";
}

impl Document for UploadsAnswer {
    const ROOT: &'static str = "ListMultipartUploadsResult";
}

impl Document for VersioningAnswer {
    const ROOT: &'static str = "VersioningConfiguration";
}

/// An ETag with its quotes, which some stores leave out in some answers.
pub(super) fn quoted(etag: &str) -> String {
    if etag.is_empty() || etag.contains('"') { etag.to_owned() } else { format!("\"{etag}\"") }
}

/// The body of a DeleteObjects request for keys and their ETags, which are conditions if `has_etags`. The answer lists
/// only failures.
pub(super) fn delete_body(objects: &[(String, String)], has_etags: bool) -> Bytes {
    let mut xml = String::from("<Delete xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\"><Quiet>true</Quiet>");
    for (key, etag) in objects {
        xml.extend(["<Object><Key>", &quick_xml::escape::escape(key.as_str()), "</Key>"]);
        if has_etags && !etag.is_empty() {
            xml.extend(["<ETag>", &quick_xml::escape::escape(etag.as_str()), "</ETag>"]);
        }
        xml.push_str("</Object>");
    }
    xml.push_str("</Delete>");
    xml.into()
}

/// The body of a CompleteMultipartUpload request.
pub(super) fn complete_body(parts: &[Part]) -> Bytes {
    use std::fmt::Write;

    let mut xml = String::from("<CompleteMultipartUpload xmlns=\"http://s3.amazonaws.com/doc/2006-03-01/\">");
    for part in parts {
        let etag = quick_xml::escape::escape(part.tag.as_str());
        write!(xml, "<Part><ETag>{etag}</ETag><PartNumber>{}</PartNumber></Part>", part.number)
            .expect("writing to a String cannot fail");
    }
    xml.push_str("</CompleteMultipartUpload>");
    xml.into()
}
