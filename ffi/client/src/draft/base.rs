//! The published version that an open file reads.
//!
//! Versions that only add bytes to their predecessors form a [`Series`]. Each names it in a property, so a reader can
//! tell an append by another host from a replacement.

use crate::read::version::is_same_content;
use crate::{AsyncClient, AsyncFile, Error, FileKey, Status, none_if_missing};
use citius_wire::{PARTS_PROPERTY, Properties, TagLookup, stable_hash};
use rkyv::{Archive, Deserialize, Serialize};
use tokio::sync::OnceCell;

const SERIES_PROPERTY: &str = "appended-to";

/// The versions that have grown from one version, each from the one before.
#[derive(Clone, Copy)]
pub(super) struct Series {
    /// The key of that version. It comes back whenever an object store gets the same bytes again.
    root: FileKey,
    /// A hash of the key of the write that has added the first bytes, which never comes back.
    id: u64,
}

impl Series {
    /// That of a write which adds bytes to `base`, open as `file`.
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
    /// Its key.
    pub key: FileKey,
    /// Its length in bytes.
    pub length: u64,
    /// The id of its series, if it was made by adding bytes to another version.
    pub series: Option<u64>,
}

impl FileVersion {
    /// The version that a file has open.
    pub fn of(file: &AsyncFile) -> Self {
        Self { key: file.info().version, length: file.len(), series: Series::of(file).map(|series| series.id) }
    }

    /// Whether a file has this content, perhaps under the key that it got when it was persisted.
    pub async fn is(self, file: &AsyncFile) -> bool {
        file.len() == self.length && Box::pin(file.has_content_of(self.key)).await
    }

    /// Whether a file is known to begin with this content.
    pub async fn is_start_of(self, file: &AsyncFile) -> bool {
        let client = &file.0.client;
        match Series::of(file) {
            _ if file.len() < self.length => false,
            _ if self.length == 0 => true,
            Some(Series { id, .. }) if self.series == Some(id) => true,
            // This version may have got another key when it was persisted.
            Some(Series { root, .. }) => {
                root == self.key || Box::pin(is_same_content(client, self.key, root, client.deadline())).await
            }
            None => false,
        }
    }

    /// The id of the series of a write that adds bytes to it.
    pub(super) fn series_after(self, write: FileKey) -> u64 {
        self.series.unwrap_or_else(|| stable_hash("", &write.0))
    }
}

pub(super) struct Base {
    pub(super) version: FileVersion,
    /// Opened at the first read. Most files are closed right after their publication.
    file: OnceCell<AsyncFile>,
}

impl Base {
    pub(super) fn new(version: FileVersion) -> Self {
        Self { version, file: OnceCell::new() }
    }

    pub(super) fn of(file: AsyncFile) -> Self {
        Self { version: FileVersion::of(&file), file: file.into() }
    }

    pub(super) async fn file(&self, client: &AsyncClient, path: &str) -> Result<&AsyncFile, Error> {
        let open = async || match open_if_there(client, path).await? {
            Some(file) if self.version.is(&file).await => Ok(file),
            _ => Err(Error::new(Status::VersionChanged, "another client has replaced or removed the open file")),
        };
        self.file.get_or_try_init(|| Box::pin(open())).await
    }
}

/// The metadata of a file that a changed version of it, or a copy, keeps.
pub(crate) async fn lasting_metadata(file: &AsyncFile) -> Result<Properties, Error> {
    let mut metadata = Box::pin(file.metadata(TagLookup::IfCounted)).await?;
    metadata.retain(|(name, _)| name != SERIES_PROPERTY && name != PARTS_PROPERTY);
    Ok(metadata)
}

/// Opens a file; `None` if nothing is at its path.
///
/// # Errors
/// Otherwise as [`AsyncClient::open`].
pub async fn open_if_there(client: &AsyncClient, path: &str) -> Result<Option<AsyncFile>, Error> {
    none_if_missing(Box::pin(client.open(path)).await)
}
