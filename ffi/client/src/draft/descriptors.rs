//! The name of a draft: it is taken, moved or removed, or gets another version.

use super::spool::Need;
use super::{Base, CHUNK_BYTES, Change, Draft, open_if_there};
use crate::{AsyncClient, AsyncFile, Attributes, CreateOptions, Error, FileKey, NamespacePath, StableId, Status};

impl Draft {
    /// Creates a file that was missing just now. Another client may be doing the same.
    pub async fn create_unless_there(&mut self) -> Result<(), Error> {
        match Box::pin(self.client.create(&self.path, CreateOptions { overwrite: false, ..self.options })).await {
            Ok(writer) => self.writer = Some(Box::new(writer)),
            Err(error) if matches!(error.status(), Status::AlreadyExists | Status::FileBusy) => {
                self.reset(open_if_there(&self.client, &self.path).await?.map(Base::of));
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Prepares for renames by other clients, as when they rotate a log. A file that is gone already fails when it is published.
    pub async fn identify(&mut self) -> Result<(), Error> {
        if self.stable_id.is_none() && self.base.is_some() && !self.is_unlinked {
            self.stable_id = self.id_at_path().await?;
        }
        Ok(())
    }

    async fn id_at_path(&self) -> Result<Option<StableId>, Error> {
        match Box::pin(self.client.identify(&self.path)).await {
            Err(error) if error.status() == Status::NotFound => Ok(None),
            identified => identified.map(Some),
        }
    }

    /// Takes a new id if `ended` may have ended by its age, and the path still has the base.
    async fn renew_stable_id(&mut self, ended: StableId) -> Result<bool, Error> {
        let newer = self.id_at_path().await?.filter(|newer| ended.may_have_expired_by(*newer));
        if let (Some(_), Some(base)) = (newer, &self.base)
            && let Some(file) = open_if_there(&self.client, &self.path).await?
            && base.is(&file).await
        {
            self.stable_id = newer;
            return Ok(true);
        }
        Ok(false)
    }

    /// The id by which it follows renames.
    pub fn stable_id(&self) -> Option<StableId> {
        self.stable_id
    }

    /// For a file that an earlier process has identified.
    pub fn with_stable_id(self, stable_id: Option<StableId>) -> Self {
        Self { stable_id, ..self }
    }

    /// Goes to the path that the file has now. Returns whether that is another one, or none.
    pub async fn follow_stable_id(&mut self) -> Result<bool, Error> {
        let Some(id) = self.stable_id.filter(|_| !self.is_unlinked && !self.is_gone) else { return Ok(false) };
        match Box::pin(self.client.locate(id)).await? {
            Some(path) if NamespacePath::parse(&self.path)?.as_str() == path => return Ok(false),
            Some(path) => self.path = path,
            None if Box::pin(self.renew_stable_id(id)).await? => return Ok(false),
            None => self.is_gone = true,
        }
        self.is_moved = true;
        Ok(true)
    }

    /// Its path, unless another client has deleted the file.
    pub fn path(&self) -> Option<&str> {
        (!self.is_gone).then_some(&self.path)
    }

    /// Whether that has changed by another client since the last call.
    pub fn take_moved(&mut self) -> bool {
        core::mem::take(&mut self.is_moved)
    }

    /// Whether its changes can go on top of any version.
    pub fn has_only_appended(&self) -> bool {
        self.change == Change::Appended
    }

    /// Lets other clients publish the file, unless that would waste bytes or break an exclusive create.
    pub async fn yield_path(&mut self) {
        if self.streamed() == 0 && self.options.overwrite {
            self.abort_writer().await;
        }
    }

    /// The version at the path, if another client has published it and this draft has no changes that are in the way.
    pub async fn newer_version(&mut self) -> Result<Option<AsyncFile>, Error> {
        if self.change > Change::Appended || self.is_unlinked || self.writer.is_some() {
            return Ok(None);
        }
        let Some(base) = &self.base else { return open_if_there(&self.client, &self.path).await };
        let file = Box::pin(self.client.open(&self.path)).await?;
        if !base.is(&file).await {
            return Ok(Some(file));
        }
        if base.version != file.info().version {
            self.base = Some(Base::of(file));
        }
        Ok(None)
    }

    /// Goes on with a [newer version](Draft::newer_version).
    pub fn switch_to(&mut self, file: AsyncFile) -> Result<(), Error> {
        if self.change == Change::None {
            self.attributes = Attributes::default();
        }
        let result = self.rebase(Some(file));
        self.end(result)
    }

    /// Whether it has taken over another client's version since the last call.
    pub fn take_rebased(&mut self) -> bool {
        core::mem::take(&mut self.is_rebased)
    }

    /// Goes back to the published version after a failure.
    pub fn revert(&mut self) {
        let base = self.base.take();
        self.reset(base);
        (self.writer, self.failure, self.is_interrupted, self.attributes) = (None, None, false, Attributes::default());
        self.ordered_until.take_if(|_| self.is_unlinked);
    }

    /// Sets attributes now, or with the next publication if they would not outlast it.
    pub async fn set_attributes(&mut self, mut change: Attributes) -> Result<(), Error> {
        if self.base.is_none() || self.is_unlinked {
            self.attributes = change.or(core::mem::take(&mut self.attributes));
            return Ok(());
        }
        if self.is_dirty() {
            self.attributes.modified_ms = change.modified_ms.take().or(self.attributes.modified_ms);
        }
        self.store_attributes(change).await
    }

    /// Gives the master the attributes of a new file before its publication. Returns false if the master does not know the file.
    pub async fn announce_attributes(&self) -> Result<bool, Error> {
        if self.base.is_some() || !self.holds_path() {
            return Ok(self.base.is_some());
        }
        self.store_attributes(Attributes { modified_ms: None, ..self.attributes.clone() }).await.map(|()| true)
    }

    /// Whether the master has allowed it to write, and keeps other writers away.
    pub fn holds_path(&self) -> bool {
        self.writer.is_some()
    }

    /// Goes on with the rights of another client. Returns false if it has changes, which stay with their client.
    pub fn switch_client(&mut self, client: &AsyncClient) -> bool {
        if !self.is_private() {
            self.client = client.clone();
        }
        !self.is_private()
    }

    /// Reads its base with the capability of a newer open of the same content.
    pub fn read_through(&mut self, file: AsyncFile) {
        self.base = Some(Base::of(file));
    }

    /// Publishes a new, empty draft as a copy of a file. The under-store copies it if it can. `on_create` gets the key of the write.
    pub async fn publish_copy(
        &mut self,
        source: &AsyncFile,
        on_create: &(dyn Fn(FileKey) + Sync),
    ) -> Result<(), Error> {
        self.begin()?;
        self.abort_writer().await;
        let copy = async {
            let written = self.client.copy_with_key(source, &self.path, self.options, on_create).await?;
            self.reset(Some(Base::new(written.version, written.length)));
            let attributes = Attributes { modified_ms: None, ..core::mem::take(&mut self.attributes) };
            self.store_attributes(attributes).await
        };
        let result = Box::pin(copy).await;
        self.end(result)
    }

    /// The published file, if that is all of its content.
    pub async fn published(&self) -> Result<Option<AsyncFile>, Error> {
        let Some(base) = self.base.as_ref().filter(|_| !self.is_dirty() && !self.is_unlinked) else { return Ok(None) };
        base.file(&self.client, &self.path).await.cloned().map(Some)
    }

    /// Follows a rename, before which it was published. The path is part of a version's key, so the file is opened again if it
    /// `was_current`. Otherwise, or if that fails, reads that miss the cache report the file as changed.
    pub async fn follow_rename(&mut self, path: String, was_current: bool) {
        self.path = path;
        if was_current
            && let Ok(Some(file)) = open_if_there(&self.client, &self.path).await
            && file.len() == self.length
        {
            self.base = Some(Base::of(file));
        }
    }

    /// Copies the base into the spool, so that the file can be read after it is deleted.
    pub async fn spool_base(&mut self) -> Result<(), Error> {
        let gaps = self.spool.gaps(0..self.kept);
        if self.has_unspooled_bytes || !self.spool.has_room(gaps.iter().map(|gap| gap.end - gap.start).sum()) {
            return Err(self.spool.full());
        }
        self.ordered_until = None;
        for gap in gaps {
            for offset in gap.clone().step_by(CHUNK_BYTES as usize) {
                let mut chunk = vec![0; (gap.end - offset).min(CHUNK_BYTES) as usize];
                self.fill(&mut chunk, offset).await?;
                self.spool.write(offset, &chunk, Need::OnlyCopy)?;
            }
        }
        Ok(())
    }

    /// Makes it a file without a name, which lives in its spool.
    pub async fn unlink(&mut self) {
        (self.is_unlinked, self.ordered_until) = (true, None);
        if self.has_unspooled_bytes {
            self.failure = Some(self.spool.full());
        }
        self.abort_writer().await;
    }

    /// Whether only this process has some of its content.
    pub fn is_private(&self) -> bool {
        self.is_dirty() || self.is_unlinked
    }
}
