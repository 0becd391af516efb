//! An open file as the cluster knows it: its version, and where it is after renames. A reader needs no more than this.

use super::base::{Base, FileVersion, open_if_there};
use crate::{AsyncClient, AsyncFile, Error, NamespacePath, StableId, none_if_missing};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Presence {
    AtPath,
    /// It was deleted. Whatever has its path now is another file.
    Gone,
}

/// A file that stays the same file when it is renamed, once it is [identified](TrackedFile::identify). Until then it
/// stands for its path. Its calls have the errors of the client's calls.
pub struct TrackedFile {
    pub(super) client: AsyncClient,
    pub(super) path: String,
    presence: Presence,
    stable_id: Option<StableId>,
    /// `None` until a new file is published.
    pub(super) base: Option<Base>,
    /// See [`TrackedFile::take_moved`].
    has_moved: bool,
    /// Whether it was last written as `must-cache`, as all files of scratch directories are.
    pub(super) may_be_evicted: bool,
}

impl TrackedFile {
    /// A file that does not exist yet.
    pub fn new(client: &AsyncClient, path: &str) -> Self {
        Self::resumed(client, path, None, None)
    }

    /// A file that has just been opened at this path.
    pub fn opened(client: &AsyncClient, path: &str, file: AsyncFile) -> Self {
        Self { base: Some(Base::of(file)), ..Self::new(client, path) }
    }

    /// A file that an earlier process had open.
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

    /// The client whose rights it has.
    pub fn client(&self) -> &AsyncClient {
        &self.client
    }

    /// Its path, unless it was deleted.
    pub fn path(&self) -> Option<&str> {
        (self.presence == Presence::AtPath).then_some(&self.path)
    }

    /// The version that it reads.
    pub fn version(&self) -> Option<FileVersion> {
        self.base.as_ref().map(|base| base.version)
    }

    /// The id by which it follows renames.
    pub fn stable_id(&self) -> Option<StableId> {
        self.stable_id
    }

    /// That version, open for reading.
    pub async fn content(&self) -> Result<Option<&AsyncFile>, Error> {
        let Some(base) = &self.base else { return Ok(None) };
        base.file(&self.client, &self.path).await.map(Some)
    }

    /// Goes on with the rights of another client.
    pub fn switch_client(&mut self, client: &AsyncClient) {
        self.client = client.clone();
    }

    /// Reads another open of the file from now on. Under a draft, that must have the same content as before.
    pub fn read_through(&mut self, file: AsyncFile) {
        self.base = Some(Base::of(file));
    }

    /// Notes that it was deleted.
    pub fn forget_path(&mut self) {
        self.presence = Presence::Gone;
    }

    /// Whether another client has moved or deleted it since the last call.
    pub fn take_moved(&mut self) -> bool {
        core::mem::take(&mut self.has_moved)
    }

    /// Prepares for renames by other clients, as when they rotate a log. A file that has left its path gets no id.
    pub async fn identify(&mut self) -> Result<(), Error> {
        if self.may_be_evicted {
            // Only a file that is open for reading is safe from eviction. The next read or write reports a failure.
            drop(Box::pin(self.content()).await);
        }
        if self.stable_id.is_none() && self.base.is_some() && self.presence == Presence::AtPath {
            self.stable_id = self.id_at_path().await?;
        }
        Ok(())
    }

    /// Goes to the path that the file has now. Returns whether that is another one, or none.
    pub async fn follow_stable_id(&mut self) -> Result<bool, Error> {
        let Some(id) = self.stable_id.filter(|_| self.presence == Presence::AtPath) else { return Ok(false) };
        match Box::pin(self.client.locate(id)).await? {
            Some(path) if NamespacePath::parse(&self.path)?.as_str() == path => return Ok(false),
            Some(path) => self.path = path,
            None if Box::pin(self.renew_stable_id(id)).await? => return Ok(false),
            None => self.presence = Presence::Gone,
        }
        self.has_moved = true;
        Ok(true)
    }

    /// Follows a rename by its owner. The path is part of a version's key, so the file is opened again if it
    /// `was_current`. Otherwise, or if that fails, reads that miss the cache report the file as changed.
    pub async fn follow_rename(&mut self, path: String, was_current: bool) {
        self.path = path;
        if was_current
            && let Ok(Some(file)) = open_if_there(&self.client, &self.path).await
            && self.version().is_some_and(|version| version.length == file.len())
        {
            self.read_through(file);
        }
    }

    /// The version at the path, if that has other content. Fails with `NotFound` if its own has left the path.
    pub async fn newer_version(&mut self) -> Result<Option<AsyncFile>, Error> {
        let Some(version) = self.version() else { return open_if_there(&self.client, &self.path).await };
        let file = Box::pin(self.client.open(&self.path)).await?;
        if !version.is(&file).await {
            return Ok(Some(file));
        }
        if version.key != file.info().version {
            self.read_through(file);
        }
        Ok(None)
    }

    async fn id_at_path(&self) -> Result<Option<StableId>, Error> {
        none_if_missing(Box::pin(self.client.identify(&self.path)).await)
    }

    /// Takes a new id if `ended` may have ended by its age, and the path still has the same version.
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
