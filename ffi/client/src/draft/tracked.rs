//! Tracks which version of an open file is being read, and the file's path after renames. Files that are open read-only
//! need only this state, and no draft.

use super::base::{Base, FileVersion, open_if_there, open_to_edit};
use super::local_copy::LocalCopy;
use crate::client::AsyncClient;
use crate::error::{Error, none_if_missing};
use crate::read::file::AsyncFile;
use citius_rpc::boxed;
use citius_wire::{NamespacePath, StableId};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Presence {
    AtPath,
    /// The file was deleted. Any file that is now at its path is a different file.
    Gone,
}

/// An open file that can be followed through renames once it is [identified](TrackedFile::identify). Until then it
/// refers to any file at its path. Its methods return the errors of the underlying client calls.
pub struct TrackedFile {
    pub(super) client: AsyncClient,
    pub(super) path: String,
    presence: Presence,
    pub(super) stable_id: Option<StableId>,
    /// The version that is read. `None` until a new file is published.
    pub(super) base: Option<Base>,
    /// Whether the file was found moved or deleted since the last [`TrackedFile::take_moved`].
    pub(super) has_moved: bool,
    /// Whether the file may be evicted because it was last written as `must-cache`, like all files in scratch
    /// directories.
    pub(super) may_be_evicted: bool,
}

impl TrackedFile {
    /// Tracks a file that does not exist yet.
    pub fn new(client: &AsyncClient, path: &str) -> Self {
        Self::resumed(client, path, None, None)
    }

    /// Tracks a file that has just been opened at this path.
    pub fn opened(client: &AsyncClient, path: &str, file: AsyncFile) -> Self {
        Self { base: Some(Base::of(file)), ..Self::new(client, path) }
    }

    /// Resumes tracking a file that was open before the mount's process restarted.
    pub fn resumed(
        client: &AsyncClient,
        path: &str,
        version: Option<FileVersion>,
        stable_id: Option<StableId>,
    ) -> Self {
        Self {
            client: client.clone(),
            path: path.to_owned(),
            presence: Presence::AtPath,
            stable_id,
            base: version.map(Base::new),
            has_moved: false,
            may_be_evicted: false,
        }
    }

    /// The client whose permissions are used to access the file.
    pub fn client(&self) -> &AsyncClient {
        &self.client
    }

    /// The path of the file, or `None` if the file was deleted.
    pub fn path(&self) -> Option<&str> {
        (self.presence == Presence::AtPath).then_some(&self.path)
    }

    /// The version of the file that is being read.
    pub fn version(&self) -> Option<FileVersion> {
        self.base.as_ref().map(|base| base.version)
    }

    /// The id by which the file is found after a rename.
    pub fn stable_id(&self) -> Option<StableId> {
        self.stable_id
    }

    /// Returns the tracked version open for reading, or `None` if the file has not been published yet.
    pub async fn content(&self) -> Result<Option<&AsyncFile>, Error> {
        let Some(base) = &self.base else { return Ok(None) };
        base.file(&self.client, &self.path).await.map(Some)
    }

    /// The copy of the tracked version, if [`TrackedFile::keep_copy`] was given one.
    pub fn copy(&self) -> Option<&LocalCopy> {
        self.base.as_ref()?.copy.as_deref()
    }

    /// Keeps a copy for as long as its content is tracked. The copy of another version is dropped.
    pub fn keep_copy(&mut self, copy: LocalCopy) {
        if let Some(base) = self.base.as_mut().filter(|base| base.version.key == copy.version) {
            base.copy = Some(Box::new(copy));
        }
    }

    /// Uses another client, and its permissions, from now on.
    pub fn switch_client(&mut self, client: &AsyncClient) {
        self.client = client.clone();
    }

    /// Makes `file` the tracked version, which serves all further reads. If its content differs from the previous
    /// version's, the caller must adjust the state of any draft that is based on it.
    pub fn read_through(&mut self, file: AsyncFile) {
        self.base = Some(Base::of(file));
    }

    /// Records that the file was deleted.
    pub fn forget_path(&mut self) {
        self.presence = Presence::Gone;
    }

    /// Whether `follow_stable_id` has found the file moved or deleted since the last call of this method.
    pub fn take_moved(&mut self) -> bool {
        core::mem::take(&mut self.has_moved)
    }

    /// Gets a stable id, so that the file can be found after another client renames it, as in log rotation. The id is
    /// looked up by path, so none is obtained if the path no longer exists.
    #[boxed]
    pub async fn identify(&mut self) -> Result<(), Error> {
        if self.may_be_evicted {
            // Open the file for reading, which protects it from eviction. If that fails, the next read or write reports
            // it.
            drop(self.content().await);
        }
        if self.stable_id.is_none() && self.base.is_some() && self.presence == Presence::AtPath {
            self.stable_id = self.id_at_path().await?;
        }
        Ok(())
    }

    /// Looks up the file's current path by its stable id. Returns whether the file was moved or deleted.
    #[boxed]
    pub async fn follow_stable_id(&mut self) -> Result<bool, Error> {
        let Some(id) = self.stable_id.filter(|_| self.presence == Presence::AtPath) else { return Ok(false) };
        match self.client.locate(id).await? {
            Some(path) if NamespacePath::parse(&self.path)?.as_str() == path => return Ok(false),
            Some(path) => self.path = path,
            None if self.renew_stable_id(id).await? => return Ok(false),
            None => self.presence = Presence::Gone,
        }
        self.has_moved = true;
        Ok(true)
    }

    /// Updates the path after the caller has renamed the file. `was_current` says whether the tracked version was the
    /// latest one. If so, the file is reopened, because version keys depend on the path. If it was not the latest, the
    /// old version stays tracked, and reads that miss the cache report that the file has changed.
    #[boxed]
    pub async fn follow_rename(&mut self, path: String, was_current: bool) {
        self.path = path;
        if was_current
            && let Ok(Some(file)) = open_if_there(&self.client, &self.path).await
            && self.version().is_some_and(|version| version.length == file.len())
        {
            self.read_same_through(file);
        }
    }

    /// Opens the version at the path if its content differs from the tracked version. Fails with `NotFound` if the file
    /// was published but the path no longer exists.
    #[boxed]
    pub async fn newer_version(&mut self) -> Result<Option<AsyncFile>, Error> {
        let Some(version) = self.version() else { return open_if_there(&self.client, &self.path).await };
        let file = open_to_edit(&self.client, &self.path).await?;
        if !version.is(&file).await {
            return Ok(Some(file));
        }
        if version.key != file.info().version {
            self.read_same_through(file);
        }
        Ok(None)
    }

    /// As [`TrackedFile::read_through`], for a version that has the content of the tracked one.
    fn read_same_through(&mut self, file: AsyncFile) {
        let mut base = Base::of(file);
        base.copy = self.base.take().and_then(|earlier| earlier.copy);
        self.base = Some(base);
    }

    async fn id_at_path(&self) -> Result<Option<StableId>, Error> {
        none_if_missing(self.client.identify(&self.path).await)
    }

    /// Replaces `ended`, a stable id that the master no longer knows. The master drops its oldest ids when it has too
    /// many. The id is replaced only if it is old enough to have been dropped that way, and the tracked version is
    /// still at the path.
    #[boxed]
    async fn renew_stable_id(&mut self, ended: StableId) -> Result<bool, Error> {
        let newer = self.id_at_path().await?.filter(|newer| ended.may_have_expired_by(*newer));
        if let (Some(_), Some(version)) = (newer, self.version())
            && let Some(file) = open_if_there(&self.client, &self.path).await?
            && version.is(&file).await
        {
            self.stable_id = newer;
            return Ok(true);
        }
        Ok(false)
    }
}
