//! The published version that a draft begins with.

use crate::{AsyncClient, AsyncFile, Error, FileKey, Status};
use tokio::sync::OnceCell;

/// A published version of a file.
pub struct Base {
    /// Its key.
    pub version: FileKey,
    /// Its length in bytes.
    pub length: u64,
    /// Opened at the first read. Most files are closed right after their publication.
    file: OnceCell<AsyncFile>,
}

impl Base {
    /// A version that is opened at its first read.
    pub fn new(version: FileKey, length: u64) -> Self {
        Self { version, length, file: OnceCell::new() }
    }

    /// The version that a file has open.
    pub fn of(file: AsyncFile) -> Self {
        let info = file.info();
        Self { version: info.version, length: info.length, file: file.into() }
    }

    /// Whether a file has this content, perhaps under the key that it got when it was persisted.
    pub async fn is(&self, file: &AsyncFile) -> bool {
        file.len() == self.length && Box::pin(file.has_content_of(self.version)).await
    }

    pub(super) async fn file(&self, client: &AsyncClient, path: &str) -> Result<&AsyncFile, Error> {
        let open = async || match open_if_there(client, path).await? {
            Some(file) if self.is(&file).await => Ok(file),
            _ => Err(Error::new(Status::VersionChanged, "another client has replaced or removed the open file")),
        };
        self.file.get_or_try_init(|| Box::pin(open())).await
    }
}

/// Opens a file; `None` if nothing is at its path.
pub async fn open_if_there(client: &AsyncClient, path: &str) -> Result<Option<AsyncFile>, Error> {
    match Box::pin(client.open(path)).await {
        Err(error) if error.status() == Status::NotFound => Ok(None),
        opened => opened.map(Some),
    }
}
