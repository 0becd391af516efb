//! Metadata of a file or directory.

use citius_client::{EntryKind, NamespacePath, Persistence, Time};
use pyo3::{pyclass, pymethods};

/// Metadata of a file or directory.
#[pyclass(frozen, get_all, module = "citius")]
pub(crate) struct FileInfo {
    /// Full path.
    path: String,
    is_directory: bool,
    /// Length in bytes; 0 for a directory.
    size: u64,
    /// Time of the last change, in seconds since 1970.
    modified: f64,
    /// The version of the content in hexadecimal; `None` for a directory, and in listings of some under-stores.
    version: Option<String>,
    /// Whether the content is complete in the under-store.
    is_persisted: bool,
    /// Name of the owner. Like the following fields, `None` unless it was set.
    owner: Option<String>,
    group: Option<String>,
    /// Permission bits.
    mode: Option<u32>,
    /// Access time, in seconds since 1970.
    accessed: Option<f64>,
}

impl FileInfo {
    /// Metadata of an entry of a listing.
    pub(crate) fn listed(directory: &str, entry: &citius_client::FileInfo) -> Self {
        // The directory was listed, so its path is valid.
        let directory = NamespacePath::parse(directory).map_or_else(|_| directory.to_owned(), |path| path.to_string());
        Self::new(format!("{}/{}", directory.trim_end_matches('/'), entry.path), entry)
    }

    /// Metadata of the file or directory at `path`.
    pub(crate) fn new(path: String, info: &citius_client::FileInfo) -> Self {
        let attributes = info.attributes.as_deref().cloned().unwrap_or_default();
        Self {
            path,
            is_directory: info.kind == EntryKind::Directory,
            size: info.length,
            modified: seconds(info.modified()),
            version: Some(info.version.to_string()).filter(|version| version.bytes().any(|digit| digit != b'0')),
            is_persisted: info.persistence == Persistence::Persisted,
            owner: attributes.owner,
            group: attributes.group,
            mode: attributes.mode,
            accessed: attributes.accessed.map(seconds),
        }
    }
}

#[pymethods]
impl FileInfo {
    fn __repr__(&self) -> String {
        let kind = if self.is_directory { "directory".to_owned() } else { format!("{} bytes", self.size) };
        format!("<citius.FileInfo {}, {kind}>", self.path)
    }
}

fn seconds(time: Time) -> f64 {
    (time.ms as f64 * 1e3 + f64::from(time.extra_ns) / 1e3) / 1e6
}
