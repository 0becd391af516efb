//! The indexes in which a bucket has the attributes of its paths.

use crate::client::AsyncClient;
use crate::error::Error;
use citius_wire::{IndexAction, IndexInfo, IndexOutcome, Operation, Outcome};

impl AsyncClient {
    /// Waits until a bucket has the attributes of a path and of the directories above it, and those of a directory's
    /// entries. Other under-stores have them already.
    ///
    /// # Errors
    /// The error of the bucket. The masters keep the attributes, and go on trying.
    pub async fn sync_attributes(&self, path: &str) -> Result<(), Error> {
        self.act_on_index(path, IndexAction::Sync).await.map(drop)
    }

    /// Like [`Self::sync_attributes`], for all paths below `path` too.
    ///
    /// # Errors
    /// As `sync_attributes`.
    pub async fn sync_attributes_below(&self, path: &str) -> Result<(), Error> {
        self.act_on_index(path, IndexAction::SyncTree).await.map(drop)
    }

    /// Returns up to [`INDEXES_LISTED_MAX`](citius_wire::INDEXES_LISTED_MAX) directories at and below `path` that have an
    /// index.
    ///
    /// # Errors
    /// `InvalidArgument` outside a bucket; `PermissionDenied` for others than superusers.
    pub async fn list_indexes(&self, path: &str) -> Result<Vec<String>, Error> {
        match self.act_on_index(path, IndexAction::List).await? {
            Some(IndexOutcome::Directories(directories)) => Ok(directories),
            _ => Err(self.unexpected_outcome()),
        }
    }

    /// Describes the index of a directory.
    ///
    /// # Errors
    /// As [`Self::list_indexes`].
    pub async fn inspect_index(&self, path: &str) -> Result<IndexInfo, Error> {
        match self.act_on_index(path, IndexAction::Inspect).await? {
            Some(IndexOutcome::Index(info)) => Ok(info),
            _ => Err(self.unexpected_outcome()),
        }
    }

    /// Adds what the objects of a directory say about themselves to its index. An unreadable index is replaced.
    ///
    /// # Errors
    /// `PermissionDenied` for others than administrators, or the error of the bucket.
    pub async fn rebuild_index(&self, path: &str) -> Result<(), Error> {
        self.act_on_index(path, IndexAction::Rebuild).await.map(drop)
    }

    /// Deletes the index of a directory. The attributes that only it had are lost.
    ///
    /// # Errors
    /// As [`Self::rebuild_index`].
    pub async fn remove_index(&self, path: &str) -> Result<(), Error> {
        self.act_on_index(path, IndexAction::Remove).await.map(drop)
    }

    async fn act_on_index(&self, path: &str, action: IndexAction) -> Result<Option<IndexOutcome>, Error> {
        let outcome = self.execute_at(path, |path| Operation::Index(path, action)).await?;
        Ok(if let Outcome::Index(outcome) = outcome { Some(*outcome) } else { None })
    }
}
