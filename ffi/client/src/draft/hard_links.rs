//! A new version reaches only one name of a file, so the master refuses the writes of a draft whose file has a hard link.

use super::tracked::TrackedFile;
use crate::client::AsyncClient;
use crate::error::Error;
use crate::read::file::AsyncFile;
use crate::write::writer::CreateOptions;
use citius_rpc::boxed;
use citius_wire::{Expected, Status, WriteTerms};

impl AsyncClient {
    /// Checks that an open file can be changed in place, so that a program learns of a refusal before it writes. This
    /// costs a request only if the file had another name when it was opened.
    ///
    /// # Errors
    /// `Unsupported` while the file has another name. Otherwise as [`AsyncClient::create`].
    #[boxed]
    pub async fn check_sole_name(&self, file: &AsyncFile, options: CreateOptions) -> Result<(), Error> {
        if !file.info().own.has_other_names {
            return Ok(());
        }
        // The other name may be gone by now. The master decides that when a write begins.
        let terms = WriteTerms { replaces: Expected::File, is_open: true, ..WriteTerms::default() };
        match self.create_with(file.path().as_str(), CreateOptions { overwrite: true, ..options }, &terms).await {
            Ok(writer) => writer.abort().await,
            Err(error) if matches!(error.status(), Status::FileBusy | Status::NotFound) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }
}

impl TrackedFile {
    /// Goes on with the hard link at `path`, after the caller has deleted the tracked name.
    ///
    /// # Errors
    /// Any status that the master returns.
    #[boxed]
    pub async fn follow_link(&mut self, path: String) -> Result<(), Error> {
        (self.stable_id, self.has_moved) = (None, true);
        self.follow_rename(path, true).await;
        self.identify().await
    }
}
