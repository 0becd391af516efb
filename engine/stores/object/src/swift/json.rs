//! JSON documents of Swift: listings, results of deletions, and manifests.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::object::{Key, Object};
use citius_store_http::rfc3339_ms;

/// The MD5 of empty content.
const EMPTY_DIGEST: &str = "d41d8cd98f00b204e9800998ecf8427e";

/// One entry of a listing.
#[derive(Debug, Deserialize)]
pub(super) struct ListingLine {
    /// A common prefix. All other fields are then missing.
    #[serde(default)]
    pub(super) subdir: Option<String>,
    #[serde(default)]
    pub(super) name: String,
    #[serde(default)]
    bytes: u64,
    #[serde(default)]
    hash: String,
    /// The ETag of a large object, if `hash` is that of the manifest.
    #[serde(default)]
    slo_etag: Option<String>,
    #[serde(default)]
    last_modified: String,
}

impl ListingLine {
    pub(super) fn mtime_ms(&self) -> i64 {
        // Swift omits the time zone, which is UTC.
        match self.last_modified.ends_with('Z') {
            true => rfc3339_ms(&self.last_modified),
            false => rfc3339_ms(&format!("{}Z", self.last_modified)),
        }
    }

    /// Whether this listing entry may describe a manifest instead of the object's content, so that a HEAD request is
    /// needed.
    ///
    /// Such entries have the MD5 of empty content. Ceph lists large objects that way, with the length of the manifest,
    /// and a dynamic large object is itself empty. Files that are really empty look the same. Directory markers are
    /// excluded.
    pub(super) fn may_be_manifest(&self) -> bool {
        self.hash == EMPTY_DIGEST && self.slo_etag.is_none() && !self.name.ends_with('/')
    }

    /// Converts the entry of a segment to a line of a manifest.
    pub(super) fn into_line(self, container: &str) -> ManifestLine {
        let name = format!("/{container}/{}", self.name);
        ManifestLine { name, hash: self.hash, bytes: self.bytes, sub_slo: self.slo_etag.is_some(), range: None }
    }
}

impl From<ListingLine> for Key {
    fn from(listed: ListingLine) -> Self {
        if let Some(subdir) = listed.subdir {
            return Self { name: Ok(subdir), object: None };
        }
        let mtime_ms = listed.mtime_ms();
        let version = unquoted(listed.slo_etag.as_deref().unwrap_or(&listed.hash)).to_owned();
        Self { name: Ok(listed.name), object: Some(Object { len: listed.bytes, version, mtime_ms, properties: None }) }
    }
}

/// Removes the quotes from an ETag. In Swift, only the ETags of large objects have quotes.
pub(super) fn unquoted(etag: &str) -> &str {
    etag.trim_matches('"')
}

/// One segment in a manifest that is sent.
#[derive(Debug, Serialize)]
pub(super) struct Segment<'a> {
    /// Container and name, with a leading slash.
    pub(super) path: String,
    pub(super) etag: &'a str,
    pub(super) size_bytes: u64,
}

pub(super) fn manifest(segments: &[Segment<'_>]) -> Bytes {
    serde_json::to_vec(segments).expect("texts and numbers make JSON").into()
}

/// One segment in a manifest that was read.
#[derive(Debug, Deserialize)]
pub(super) struct ManifestLine {
    /// Container and name, with a leading slash. Empty if the manifest contains the content itself.
    #[serde(default)]
    pub(super) name: String,
    #[serde(default)]
    pub(super) hash: String,
    #[serde(default)]
    pub(super) bytes: u64,
    /// Whether the segment is itself a manifest.
    #[serde(default)]
    pub(super) sub_slo: bool,
    /// The range of the segment that is used, if not all of it.
    #[serde(default)]
    pub(super) range: Option<String>,
}

impl ManifestLine {
    /// A line for a whole object that is not a large object.
    pub(super) fn of_object(container: &str, key: &str, object: &Object) -> Self {
        let name = format!("/{container}/{key}");
        let hash = object.version.clone();
        Self { name, hash, bytes: object.len, sub_slo: false, range: None }
    }

    /// Whether container and name begin with `prefix`, which has no leading slash.
    pub(super) fn is_below(&self, prefix: &str) -> bool {
        self.name.trim_start_matches('/').starts_with(prefix)
    }

    /// Whether the line is a whole object that is not a manifest.
    pub(super) fn is_whole_segment(&self) -> bool {
        !self.name.is_empty() && !self.sub_slo && self.range.is_none()
    }
}

/// The response body after deleting a large object with its segments. Failures are reported only in this body, even if
/// the HTTP status is a success.
#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub(super) struct Deleted {
    #[serde(default, rename = "Response Status")]
    pub(super) status: String,
    #[serde(default, rename = "Number Not Found")]
    pub(super) not_found: u64,
    #[serde(default)]
    pub(super) errors: Vec<(String, String)>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_listing() {
        let text = r#"[{"subdir":"a/"},{"hash":"h1","last_modified":"2015-10-21T07:28:00.500000","bytes":7,"name":"b ü",
            "content_type":"x"},{"hash":"m","slo_etag":"\"h2\"","bytes":9,"name":"c","last_modified":"2015-10-21T07:28:00Z"}]"#;
        let keys: Vec<Key> =
            serde_json::from_str::<Vec<ListingLine>>(text).unwrap().into_iter().map(Key::from).collect();
        assert!(keys[0].object.is_none() && keys[0].name.as_deref() == Ok("a/"));
        let small = keys[1].object.as_ref().unwrap();
        assert_eq!((keys[1].name.as_deref(), small.len, small.version.as_str()), (Ok("b ü"), 7, "h1"));
        assert_eq!(small.mtime_ms, 1_445_412_480_500);
        let large = keys[2].object.as_ref().unwrap();
        assert_eq!((large.version.as_str(), large.mtime_ms), ("h2", 1_445_412_480_000));
    }

    /// Ceph's entries for an empty object and a large one, and an entry that Swift marks as large.
    #[test]
    fn detects_entries_that_may_be_manifests() {
        let line = |name: &str, hash: &str, more: &str| {
            let text = format!(r#"{{"name":"{name}","hash":"{hash}","bytes":0{more}}}"#);
            serde_json::from_str::<ListingLine>(&text).unwrap().may_be_manifest()
        };
        assert!(line("k", EMPTY_DIGEST, ""));
        assert!(!line("k", "another", "") && !line("k/", EMPTY_DIGEST, ""));
        assert!(!line("k", EMPTY_DIGEST, r#","slo_etag":"\"h\"""#));
    }

    #[test]
    fn writes_manifest_and_parses_deletion_result() {
        let text = manifest(&[Segment { path: "/c_segments/k/1".into(), etag: "e", size_bytes: 5 }]);
        assert_eq!(text, r#"[{"path":"/c_segments/k/1","etag":"e","size_bytes":5}]"#);
        let said: Deleted = serde_json::from_str(
            r#"{"Number Not Found":1,"Response Status":"400 Bad Request","Response Body":"","Errors":[["/c/k","403 Forbidden"]]}"#,
        )
        .unwrap();
        assert_eq!((said.status.as_str(), said.errors.len()), ("400 Bad Request", 1));
    }
}
