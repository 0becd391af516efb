//! The published version that an open file reads.
//!
//! Versions that only add bytes to their predecessors form a *series*, which has the key of its first version. Later
//! ones name it in a property, so a reader can tell an append by another host from a replacement.

use crate::{AsyncClient, AsyncFile, Error, FileKey, Status};
use rkyv::{Archive, Deserialize, Serialize};
use tokio::sync::OnceCell;

pub(super) const SERIES_PROPERTY: &str = "appended-to";

/// Identifies the content of a file.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct FileVersion {
    /// Its key.
    pub key: FileKey,
    /// Its length in bytes.
    pub length: u64,
    /// The key of the earliest version that it has grown from, or else its own.
    pub series: FileKey,
}

impl FileVersion {
    /// The version that a file has open.
    pub fn of(file: &AsyncFile) -> Self {
        let info = file.info();
        let named = file.properties().iter().find(|(name, _)| name == SERIES_PROPERTY);
        let series = named.and_then(|(_, key)| FileKey::from_hex(key)).unwrap_or(info.version);
        Self { key: info.version, length: info.length, series }
    }

    /// Whether it was made by adding bytes to another version.
    pub fn has_grown(self) -> bool {
        self.series != self.key
    }

    /// Whether a file has this content, perhaps under the key that it got when it was persisted.
    pub async fn is(self, file: &AsyncFile) -> bool {
        file.len() == self.length && Box::pin(file.has_content_of(self.key)).await
    }

    /// Whether a file is known to begin with this content.
    pub async fn is_start_of(self, file: &AsyncFile) -> bool {
        let later = Self::of(file);
        if self.length == 0 || later.series == self.series {
            return later.length >= self.length;
        }
        // The first version of the series may have got another key when it was persisted.
        let client = &file.0.client;
        let is_same = crate::read::version::is_same_content(client, self.series, later.series, client.deadline());
        later.has_grown() && later.length >= self.length && Box::pin(is_same).await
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

/// Opens a file; `None` if nothing is at its path.
///
/// # Errors
/// Otherwise as [`AsyncClient::open`].
pub async fn open_if_there(client: &AsyncClient, path: &str) -> Result<Option<AsyncFile>, Error> {
    match Box::pin(client.open(path)).await {
        Err(error) if error.status() == Status::NotFound => Ok(None),
        opened => opened.map(Some),
    }
}
