//! The published version that an open file reads.
//!
//! Versions that only add bytes to their predecessors form a [`Series`]. Each version records its series in a property,
//! so a reader can tell an append by another host from a replacement.

use super::local_copy::LocalCopy;
use crate::client::AsyncClient;
use crate::error::{Error, none_if_missing};
use crate::read::file::AsyncFile;
use crate::read::version::is_same_content;
use crate::write::metadata::SERIES_PROPERTY;
use citius_rpc::boxed;
use citius_wire::{FileKey, Status, stable_hash};
use rkyv::{Archive, Deserialize, Serialize};
use tokio::sync::OnceCell;

/// A chain of versions, each made by appending to the one before.
#[derive(Clone, Copy)]
pub(super) struct Series {
    /// The id of the version to which the first append was made. Two series can have the same root, because an object
    /// store may give identical content the same version id.
    root: FileKey,
    /// The unique id of the series, computed by hashing the id of its first appending write.
    id: u64,
}

impl Series {
    /// Returns the series (chain of appended versions) to which `write` belongs when it appends to the version `base`.
    /// `file` is an open handle to `base`.
    pub(super) fn after(base: FileVersion, file: &AsyncFile, write: FileKey) -> Self {
        Self { root: Self::of(file).map_or(base.key, |series| series.root), id: base.series_after(write) }
    }

    pub(super) fn to_property(self) -> (String, String) {
        (SERIES_PROPERTY.to_owned(), format!("{} {}", self.root, self.id))
    }

    fn of(file: &AsyncFile) -> Option<Self> {
        let (_, value) = file.properties().iter().find(|(name, _)| name == SERIES_PROPERTY)?;
        let (root, id) = value.split_once(' ')?;
        Some(Self { root: FileKey::from_hex(root)?, id: id.parse().ok()? })
    }
}

/// Identifies the content of a file.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileVersion {
    /// The id of the version.
    pub key: FileKey,
    /// The length of the version in bytes.
    pub length: u64,
    /// If this version was made by appending to another, the id that all versions in that chain of appends share.
    pub series: Option<u64>,
}

impl FileVersion {
    /// A version that extends no other.
    pub fn new(key: FileKey, length: u64) -> Self {
        Self { key, length, series: None }
    }

    /// Returns the version that the open `file` reads.
    pub fn of(file: &AsyncFile) -> Self {
        Self { key: file.info().version, length: file.len(), series: Series::of(file).map(|series| series.id) }
    }

    /// Whether `file` reads this version, even if the version has since been persisted and got a new id.
    #[boxed]
    pub async fn is(self, file: &AsyncFile) -> bool {
        file.len() == self.length && file.has_content_of(self.key).await
    }

    /// Whether `file` is known to have been made by appending to this version, so that it starts with the same bytes.
    /// An empty version is the start of any file.
    pub async fn is_start_of(self, file: &AsyncFile) -> bool {
        let client = &file.0.client;
        match Series::of(file) {
            _ if file.len() < self.length => false,
            _ if self.length == 0 => true,
            Some(Series { id, .. }) if self.series == Some(id) => true,
            // Different version ids can still mean the same content, because persisting a version can change its id.
            Some(Series { root, .. }) => {
                root == self.key || is_same_content(client, self.key, root, client.deadline()).await
            }
            None => false,
        }
    }

    /// Returns the series id of the version that `write` makes by appending to this one. If this version belongs to no
    /// series (chain of appends) yet, a new id is derived from `write`.
    pub(super) fn series_after(self, write: FileKey) -> u64 {
        self.series.unwrap_or_else(|| stable_hash("", &write.0))
    }
}

pub(super) struct Base {
    pub(super) version: FileVersion,
    /// A handle for reading this version. It is opened only at the first read, because most newly written files are
    /// closed without being read back.
    file: OnceCell<AsyncFile>,
    pub(super) copy: Option<Box<LocalCopy>>,
}

impl Base {
    pub(super) fn new(version: FileVersion) -> Self {
        Self { version, file: OnceCell::new(), copy: None }
    }

    pub(super) fn of(file: AsyncFile) -> Self {
        Self { version: FileVersion::of(&file), file: file.into(), copy: None }
    }

    #[boxed]
    pub(super) async fn file<'a>(&'a self, client: &AsyncClient, path: &str) -> Result<&'a AsyncFile, Error> {
        let open = async || match open_if_there(client, path).await? {
            Some(file) if self.version.is(&file).await => Ok(file),
            _ => Err(Error::new(Status::VersionChanged, "another client has replaced or removed the open file")),
        };
        self.file.get_or_try_init(open).await
    }
}

/// Opens a file; `None` if nothing is at its path.
///
/// # Errors
/// As [`AsyncClient::open`], except for a missing file. `Unsupported` for a link, if the client follows links.
pub async fn open_if_there(client: &AsyncClient, path: &str) -> Result<Option<AsyncFile>, Error> {
    none_if_missing(open_to_edit(client, path).await)
}

/// Refuses a link that the client would follow: the next version would replace the link, and not its target.
pub(super) async fn open_to_edit(client: &AsyncClient, path: &str) -> Result<AsyncFile, Error> {
    let file = client.open_no_follow(path).await?;
    if client.0.must_follow(&file.0.current().info) {
        return Err(Error::new(Status::Unsupported, "it is a symbolic link: change its target instead").with_path(path));
    }
    Ok(file)
}
