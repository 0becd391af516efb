//! The `Draft` methods with which a FUSE mount implements POSIX file descriptors: surviving failures and deletes,
//! switching to newer versions, and setting attributes. They return the same errors as the other `Draft` methods.

use super::base::{Base, FileVersion};
use super::spool::Need;
use super::state::{Phase, Step};
use super::{CHUNK_BYTES, Draft, Owner, SpoolSpace, TrackedFile};
use crate::error::Error;
use crate::read::file::AsyncFile;
use crate::transfer::copy::CopyTarget;
use crate::write::writer::CreateOptions;
use citius_rpc::boxed;
use citius_wire::{Attributes, ClientId, FileKey, WriteType};

impl Draft {
    /// Creates a draft without changes for a file opened on a FUSE mount. No request is sent. `holder` identifies the
    /// mount across its restarts.
    pub fn of_mount(file: TrackedFile, write_type: WriteType, space: SpoolSpace, holder: ClientId) -> Self {
        Self::new(file, CreateOptions { write_type, ..CreateOptions::default() }, space, Owner::Mount(holder))
    }

    /// Counts the local disk space for this draft's unpublished writes against another user's quota from now on.
    pub fn switch_space(&mut self, space: SpoolSpace) {
        self.spool.switch_space(space);
    }

    /// Creates a file that must not exist. Its name stays reserved until the file is published, even if a writer fails.
    #[boxed]
    pub async fn create_exclusively(&mut self) -> Result<(), Error> {
        self.take_path(false).await
    }

    /// Returns the file in the cluster that this draft edits.
    pub fn file(&self) -> &TrackedFile {
        &self.file
    }

    /// Mutable access to the file in the cluster, so that the caller can follow its renames.
    pub fn file_mut(&mut self) -> &mut TrackedFile {
        &mut self.file
    }

    /// Discards the unpublished changes, and returns the underlying file.
    pub fn into_file(self) -> TrackedFile {
        self.file
    }

    /// Whether some of the draft's content exists only in this process.
    pub fn is_private(&self) -> bool {
        self.is_dirty() || self.state.is_unlinked()
    }

    /// Whether the draft has a write in progress, during which the master refuses other writers of the same path.
    pub fn holds_path(&self) -> bool {
        self.writer.is_some()
    }

    /// Releases the path to other writers, unless bytes have already been streamed or the draft is an exclusive create.
    pub async fn yield_path(&mut self) {
        if self.streamed() == 0 && !self.state.is_exclusive() {
            self.abort_writer().await;
        }
    }

    /// As [`TrackedFile::newer_version`], but returns `None` if the draft cannot switch to another version. That is so
    /// if it has changes other than appends, if it has a write in progress, or if the file was deleted.
    pub async fn newer_version(&mut self) -> Result<Option<AsyncFile>, Error> {
        if self.state.phase() > Phase::Appending || self.state.is_unlinked() || self.holds_path() {
            return Ok(None);
        }
        self.file.newer_version().await
    }

    /// Moves the draft onto a [newer version](Draft::newer_version) of the file, keeping any unpublished appends.
    pub fn switch_to(&mut self, file: AsyncFile) -> Result<(), Error> {
        if !self.has_only_appended() {
            self.attributes = Attributes::default();
        }
        self.rebase(Some(file))
    }

    /// Whether the draft has switched to another client's version since the last call of this method.
    pub fn take_rebased(&mut self) -> bool {
        core::mem::take(&mut self.is_rebased)
    }

    /// Goes back to the published version after a failure.
    pub fn revert(&mut self) {
        self.state.revert(self.file.version().map(|version| version.length));
        self.spool.clear();
        self.writer = None;
        self.attributes = Attributes::default();
    }

    /// Sets the file's attributes, normally at once. Two kinds are deferred until the content is next published: the
    /// attributes of a file that was never published, and an mtime that publishing would overwrite. For a deleted file,
    /// they are only kept locally.
    #[boxed]
    pub async fn set_attributes(&mut self, mut change: Attributes) -> Result<(), Error> {
        if self.file.version().is_none() || self.state.is_unlinked() {
            self.attributes = change.or(core::mem::take(&mut self.attributes));
            return Ok(());
        }
        if self.is_dirty() {
            self.attributes.modified = change.modified.take().or(self.attributes.modified);
        }
        self.store_attributes(change).await
    }

    /// Remembers the file's access rights. If another client renames or deletes the file, the new file that this draft
    /// publishes at the path gets the same rights.
    pub fn keep_rights(&mut self, rights: Attributes) {
        self.rights = rights;
    }

    /// Sends the ownership and mode of a new file to the master before its content is published. Returns false if the
    /// master does not know the file, because it is neither published nor being written.
    pub async fn announce_attributes(&self) -> Result<bool, Error> {
        if self.file.version().is_some() || !self.holds_path() {
            return Ok(self.file.version().is_some());
        }
        self.store_attributes(self.attributes.clone().take_rights()).await.map(|()| true)
    }

    /// Publishes a copy of another file as the content of this new, empty draft, using a server-side copy if the
    /// under-store can. `on_create` is called with the id of the new write.
    #[boxed]
    pub async fn publish_copy(
        &mut self,
        source: &AsyncFile,
        on_create: &(dyn Fn(FileKey) + Sync),
    ) -> Result<(), Error> {
        self.begin(Step::Publishing)?;
        self.abort_writer_for_restart().await;
        let copy = async {
            let options = CreateOptions { overwrite: !self.state.is_exclusive(), ..self.options };
            let terms = Attributes { modified: None, ..self.attributes.clone() }.into();
            let mut target = CopyTarget::new(&self.file.path, options, &terms);
            target.on_create = on_create;
            let written = self.file.client.copy_to(source, target, |_| true).await?;
            self.reset(Some(Base::new(FileVersion { key: written.version, length: written.length, series: None })));
            self.attributes = Attributes::default();
            Ok(())
        };
        let result = copy.await;
        self.end(result)
    }

    /// Downloads the file's unmodified ranges into the local spool file, so that open descriptors can still read them
    /// after the file is deleted. It is safe to cancel.
    #[boxed]
    pub async fn spool_base(&mut self) -> Result<(), Error> {
        let gaps = self.spool.gaps(0..self.state.kept());
        if !self.state.is_spooled() || !self.spool.has_room(gaps.iter().map(|gap| gap.end - gap.start).sum()) {
            return Err(self.spool.full());
        }
        self.state.scatter();
        for gap in gaps {
            for offset in gap.clone().step_by(CHUNK_BYTES as usize) {
                let mut chunk = vec![0; (gap.end - offset).min(CHUNK_BYTES) as usize];
                self.fill(&mut chunk, offset).await?;
                self.spool.write(offset, &chunk, Need::OnlyCopy)?;
            }
        }
        Ok(())
    }

    /// Marks the file as deleted. From now on, its changes stay in the local spool file and are never published.
    #[boxed]
    pub async fn unlink(&mut self) {
        self.file.forget_path();
        if let Err(refusal) = self.state.unlink() {
            self.fail(self.explain(refusal));
        }
        self.abort_writer().await;
    }
}
