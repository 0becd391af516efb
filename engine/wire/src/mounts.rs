//! The description of a mount that the master gives its clients.

use crate::ids::MountId;
use crate::traffic::MountTraffic;
use rkyv::{Archive, Deserialize, Serialize};

/// Returns the path in a URI of the form `file:///path` or `file:/path`. Any other text is returned unchanged, so the
/// result begins with a slash only if the URI names an absolute local path.
pub fn without_file_scheme(uri: &str) -> &str {
    uri.strip_prefix("file://").or_else(|| uri.strip_prefix("file:")).unwrap_or(uri)
}

/// The folder of an under-store's URI, or its bucket or server and the prefix. The scheme is left out, because a store may
/// have several. Two mounts show the same files only where one location begins with the other.
pub fn store_location(uri: &str) -> &str {
    uri.split_once("://").map_or_else(|| without_file_scheme(uri), |(_, rest)| rest)
}

/// The description of a mount that users see. It contains no secrets.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct MountInfo {
    /// The id of the mount.
    pub mount: MountId,
    /// The mount point.
    pub path: String,
    /// The URI of the under-store, without user and password.
    pub uri: String,
    /// The mount's options, with secrets masked.
    pub options: Vec<(String, String)>,
    /// Whether writes are refused.
    pub read_only: bool,
    /// The sync interval; see [`crate::Operation::MountAdd`].
    pub sync_interval_ms: i64,
    /// Counts the requests that all workers and masters have sent to this mount's under-store, since each process
    /// started. It is boxed to keep [`crate::Outcome`] small: every result of a batch takes as much memory as the
    /// largest variant.
    pub traffic: Box<MountTraffic>,
    /// The number of paths whose attributes only the masters keep. These attributes are lost when the mount is removed.
    pub attributed_paths: u64,
    /// Whether clients may delay the upload of a file with a temporary name, such as `x.tmp`, until its rename. This
    /// requires an object store, and room in the mount's queue of background uploads.
    pub holds_back: bool,
    /// Whether a path without permissions of its own inherits them from its directory. Otherwise it gets the
    /// permissions of the root.
    pub inherits_permissions: bool,
    /// The space usage, if the mount is a scratch directory: a cache-only mount without an under-store.
    pub scratch: Option<crate::ScratchUsage>,
    /// Why the master has not opened the under-store, if the mount is degraded.
    pub degraded_reason: Option<String>,
    /// Whether this is the default mount at `/`: a folder in the home of the first master.
    #[rkyv(with = crate::Added<121>)]
    pub is_default_root: bool,
    /// How the open under-store fails its requests, if it does.
    #[rkyv(with = crate::Added<135>)]
    pub failure: Option<String>,
}

impl MountInfo {
    /// The addresses that the options give for the store, or an empty text if it is at its provider's usual address.
    /// Two servers can have buckets of the same name.
    pub fn server(&self) -> String {
        let is_address = |name: &str| {
            let name = name.to_ascii_lowercase();
            ["endpoint", "endpoint_url", "endpoint_url_s3"].iter().any(|end| name.ends_with(end))
                && !name.contains("sts")
                && !name.contains("metadata")
        };
        self.options.iter().filter(|(name, _)| is_address(name)).map(|(_, url)| url.trim_end_matches('/')).collect()
    }

    /// A path of the namespace relative to the mount point, or `None` if it lies elsewhere.
    pub fn store_path<'a>(&self, path: &'a str) -> Option<&'a str> {
        let top = self.path.trim_end_matches('/');
        crate::is_at_or_below(path, top).then(|| path[top.len()..].trim_start_matches('/'))
    }

    /// The bucket or server that its URI names.
    pub fn bucket(&self) -> Option<&str> {
        store_location(&self.uri).split('/').next().filter(|name| !["", crate::SCRATCH_URI].contains(name))
    }

    /// Whether the URIs of both mounts name the same bucket or server.
    pub fn shares_bucket_with(&self, other: &Self) -> bool {
        self.bucket().is_some() && self.bucket() == other.bucket()
    }
}
