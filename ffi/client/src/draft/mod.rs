//! A *draft* is an open file that accepts writes at any offset, and is *published* atomically as a new version. Its
//! *base* is the version that it started from, and its *spool* is a local file with the bytes written since.
//!
//! ```text
//!  spool        ███       ██████         what was written
//!  base    ░░░░░░░░░░░░░░░░░│            the published version, up to `kept`; zeros after that
//!  writer  ───────────▶                  has the result up to its position
//! ```
//!
//! Sequential writes are streamed to the cluster through a *writer*. Uploaded parts cannot be read back from an
//! under-store, so the spool keeps a spare copy while it has room. If streamed bytes are overwritten, their parts are
//! sent again from that copy, or else a new writer starts again. If the spool runs out of room, the copy is dropped, and
//! sequential writes can still continue.
//!
//! - `state` and `attempts` are pure state machines. The first handles changes and conflicts, the second retries.
//! - `publishing` carries out their decisions: it opens a writer for the path, restarts it, and publishes the file.
//! - `streaming` sends the content to the writer, reusing unchanged ranges of the base.
//! - `tracked` follows the file in the cluster, also for readers, and `base` identifies its version.
//! - `descriptors` has the extra methods that a FUSE mount needs for POSIX file descriptors.
//! - `unclosed` publishes logs and forgotten files, and `log_schedule` decides when a log is due.
//! - `hard_links` checks that the file has no other name.
//! - `write_back` prepares a new file for the queue of write-back.
//! - `spool` and `spool_file` store the written bytes, and `saved` preserves a draft across a restart.
//! - `local_copy` keeps a whole version in the spool, for a reader of a file that the cluster may lose.
//! - `spool_usage` divides the spool's disk space among users and volumes.
//!
//! Invariants:
//! - After a change has failed or was cancelled, nothing is published.
//! - A publication never drops changes that another client has published since the base, unless the draft was emptied
//!   first. Appends go after the other client's version, even if that client has renamed the file. Any other change
//!   fails with `Conflict`. The only exception is [`Draft::publish_output`].
//! - A draft with a stable id never changes, or switches to, another file that has taken its path.
//!
//! Expected cost: a new file costs as much as a plain write by the client. A later publication transfers about the
//! changed bytes if the bucket can copy the rest or the base is not persisted yet, and otherwise the whole file. A
//! publication that only appends also costs a Raft log entry, which marks the new version as an append.

mod attempts;
mod base;
mod descriptors;
mod hard_links;
mod local_copy;
mod log_schedule;
mod publishing;
mod saved;
mod spool;
mod spool_file;
mod spool_usage;
mod state;
mod streaming;
mod tracked;
mod unclosed;
mod write_back;

pub use base::{FileVersion, open_if_there};
pub use local_copy::LocalCopy;
pub use log_schedule::{LOG_CHECK_INTERVAL, LogSchedule};
pub use saved::SavedDraft;
pub(crate) use spool::SpoolHold;
pub use spool::SpoolSpace;
pub use state::FILE_BYTES_MAX;
pub use tracked::TrackedFile;

use crate::client::AsyncClient;
use crate::error::Error;
use crate::freshness::Loss;
use crate::read::file::AsyncFile;
use crate::write::writer::{AsyncWriter, CreateOptions};
use base::{Base, open_to_edit};
use citius_rpc::boxed;
use citius_wire::{Attributes, ClientId, FileKey, Properties, Status, WriteTerms, WriteType};
use spool::{Need, Spool};
use state::{Phase, Progress, Refusal, Resize, Route, State, Step};

/// The buffer size for copying a draft's content piece by piece.
const CHUNK_BYTES: u64 = 4 << 20;
/// The upload of a file with a temporary name is delayed only if the file is at most this long. Longer files are
/// uploaded as they are written.
const HELD_BACK_BYTES_MAX: u64 = 1 << 30;

/// The content with which a draft starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// The draft starts empty. [`CreateOptions::overwrite`] says whether the file may exist.
    Create,
    /// The content of the file, which must exist.
    Existing,
    /// The draft starts with the file's content, or empty if the file does not exist.
    ExistingOrCreate,
}

#[derive(Clone, Copy)]
enum Owner {
    Program,
    /// The FUSE mount with this id owns the draft. As POSIX requires, the open file stays writable after a chmod. If it
    /// was created with `O_EXCL`, the master reserves its name for this id.
    Mount(ClientId),
}

/// An open file with changes that only its owner sees, until [`Draft::publish`]. Dropping it discards them.
///
/// If a change fails or is cancelled, later reads, changes and publishes fail too, until `revert` is called.
pub struct Draft {
    state: State,
    file: TrackedFile,
    spool: Spool,
    /// The write in progress. While it exists, other clients cannot write the path.
    writer: Option<Box<AsyncWriter>>,
    /// The attributes to set when the draft is next published.
    attributes: Attributes,
    /// The terms passed to [`Draft::create`]. They are kept because a restarted upload of the new file needs them
    /// again.
    created_with: WriteTerms,
    /// See [`Draft::keep_rights`].
    rights: Attributes,
    /// The object metadata of the version being edited. It was passed to the writer, so that the new version keeps it.
    metadata: Properties,
    /// The options for new writers. Their `overwrite` field is ignored, because `state` decides that.
    options: CreateOptions,
    owner: Owner,
    /// See [`Draft::hold_back_temporary`].
    may_hold_back: bool,
    /// Whether a writer may reuse unchanged ranges of the previous version instead of uploading them again. If such a
    /// writer fails, this stays false until the draft moves to a new version.
    may_reuse: bool,
    /// See [`Draft::take_rebased`].
    is_rebased: bool,
}

impl Draft {
    /// Opens or creates a file.
    ///
    /// # Errors
    /// As [`AsyncClient::create`], [`AsyncClient::open`] and [`AsyncClient::check_sole_name`].
    #[boxed]
    pub async fn open(
        client: &AsyncClient,
        path: &str,
        mode: OpenMode,
        options: CreateOptions,
        space: SpoolSpace,
    ) -> Result<Self, Error> {
        let mut draft = Self::new(TrackedFile::new(client, path), options, space, Owner::Program);
        match mode {
            OpenMode::Create => draft.begin_anew(client, path, options).await?,
            OpenMode::Existing => draft.reset(Some(Base::of(open_to_edit(client, path).await?))),
            OpenMode::ExistingOrCreate => match open_if_there(client, path).await? {
                Some(file) => draft.reset(Some(Base::of(file))),
                None => draft.create_unless_there().await?,
            },
        }
        if let Some(file) = draft.file.content().await? {
            client.check_sole_name(file, options).await?;
        }
        draft.file.identify().await?;
        Ok(draft)
    }

    /// Like [`Draft::open`] with [`OpenMode::Create`], but the new file gets the attributes and properties of
    /// `terms`. The draft keeps no local copy of its bytes, so they must be written sequentially.
    ///
    /// # Errors
    /// As [`AsyncClient::create_with`].
    pub async fn create(
        client: &AsyncClient,
        path: &str,
        options: CreateOptions,
        terms: impl Into<WriteTerms>,
    ) -> Result<Self, Error> {
        let mut draft = Self::new(TrackedFile::new(client, path), options, SpoolSpace::none(), Owner::Program);
        let WriteTerms { attributes, properties, .. } = terms.into();
        draft.created_with = WriteTerms { attributes, properties, ..WriteTerms::default() };
        Box::pin(draft.begin_anew(client, path, options)).await.map(|()| draft)
    }

    async fn begin_anew(&mut self, client: &AsyncClient, path: &str, options: CreateOptions) -> Result<(), Error> {
        if options.overwrite {
            client.check_earlier_read(path, Loss::REPLACED, options.write_type).await?;
        }
        self.take_path(options.overwrite).await
    }

    /// The length in bytes, with all changes.
    pub fn length(&self) -> u64 {
        self.state.length()
    }

    /// Reads the file, including unpublished changes. Returns the number of bytes read, which is short only at the end
    /// of the file.
    ///
    /// # Errors
    /// `NoSpace` if the range has unpublished bytes that did not fit into the local spool file. Otherwise as
    /// [`AsyncFile::read_at`].
    pub async fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize, Error> {
        self.check()?;
        if matches!(self.owner, Owner::Program) && !self.is_dirty() {
            self.file.content().await?.inspect(|file| file.note_read(false));
        }
        let count = self.length().saturating_sub(offset).min(buffer.len() as u64) as usize;
        self.fill(&mut buffer[..count], offset).await.map(|()| count).map_err(|error| error.with_path(&self.file.path))
    }

    /// Writes all of `bytes` at `offset`, or appends them if `offset` is `None`. A gap before them reads as zeros.
    ///
    /// # Errors
    /// `NoSpace` if the write is not sequential and the local spool file is full. Otherwise as [`Draft::publish`].
    pub async fn write(&mut self, bytes: &[u8], offset: Option<u64>) -> Result<(), Error> {
        self.begin(Step::Changing)?;
        let result = if bytes.is_empty() { Ok(()) } else { self.write_bytes(bytes, offset).await };
        self.end(result)
    }

    /// Truncates the file, or extends it with zeros.
    ///
    /// # Errors
    /// `InvalidArgument` for more than 16 TiB. `NoSpace` when truncating unpublished bytes that did not fit into the
    /// local spool file.
    #[boxed]
    pub async fn set_length(&mut self, length: u64) -> Result<(), Error> {
        self.begin(Step::Changing)?;
        let result = self.resize(length).await;
        self.end(result)
    }

    /// Makes the content the new version of the file, as durable as its write type says. The draft stays open.
    ///
    /// If the under-store throttles, fails or is unreachable, this retries for
    /// [`Config::timeout`](crate::Config::timeout) from the first failure, provided that the spool has all changes.
    ///
    /// # Errors
    /// `Conflict` if another client has changed the file, unless the draft only appends or has emptied it. `FileBusy`
    /// if another client has been writing it for the whole time limit. Otherwise as [`Draft::check_interim`] and
    /// [`AsyncWriter::close`].
    pub async fn publish(&mut self) -> Result<(), Error> {
        self.check()?;
        self.check_interim().await?;
        self.publish_with(|_, _| {}).await
    }

    /// Like [`Draft::publish`], but calls `before_close` with the write's id and the file's length before each attempt
    /// can take effect. A draft without changes is not checked.
    pub async fn publish_with(&mut self, before_close: impl Fn(FileKey, u64)) -> Result<(), Error> {
        self.begin(Step::Publishing)?;
        let has_appended = self.has_only_appended();
        let is_dirty = self.is_dirty();
        let result = if is_dirty { self.write_out_until_done(before_close).await } else { Ok(()) };
        self.end(result)?;
        if !is_dirty {
            self.hasten_interim().await;
        }
        if has_appended { self.prepare_appends().await } else { Ok(()) }
    }

    /// Delays the upload while the file has a [temporary name](AsyncClient::can_hold_back), by publishing it as
    /// `async-through` instead of `cache-through`. A bucket can rename only by copying, so uploading after the rename
    /// saves a copy. The caller that renames the file must then [wait](AsyncClient::wait_for_uploads) for the upload.
    pub fn hold_back_temporary(&mut self) {
        self.may_hold_back = self.options.write_type == WriteType::CacheThrough;
    }

    /// The length of the version that the draft has started from or published last; 0 if there is none.
    pub fn published_length(&self) -> u64 {
        self.file.version().map_or(0, |version| version.length)
    }

    /// Whether there is something to publish.
    pub fn is_dirty(&self) -> bool {
        self.state.is_dirty()
    }

    /// Whether the draft has changes and all of them are appends, which can be applied to any version.
    pub fn has_only_appended(&self) -> bool {
        self.state.phase() == Phase::Appending
    }

    /// Returns the error if the draft has failed.
    pub fn check(&self) -> Result<(), Error> {
        self.state.check().map_err(|error| error.with_path(&self.file.path))
    }

    /// Marks the draft as failed, so that its changes are never published. Returns the error with the file's path
    /// added.
    pub fn fail(&mut self, error: Error) -> Error {
        let error = error.with_path(&self.file.path);
        self.state.fail(error.clone());
        error
    }

    /// Fails the draft as if a change had been cancelled, even if that change never started.
    pub(crate) fn interrupt(&mut self) {
        drop(self.state.begin(Step::Changing));
    }

    pub(crate) fn take_writer(&mut self) -> Option<AsyncWriter> {
        self.writer.take().map(|writer| *writer)
    }

    fn new(file: TrackedFile, options: CreateOptions, space: SpoolSpace, owner: Owner) -> Self {
        Self {
            state: State::clean(file.version().map(|version| version.length)),
            file,
            spool: Spool::new(space),
            writer: None,
            attributes: Attributes::default(),
            created_with: WriteTerms::default(),
            rights: Attributes::default(),
            metadata: Properties::new(),
            options,
            owner,
            may_hold_back: false,
            may_reuse: true,
            is_rebased: false,
        }
    }

    fn begin(&mut self, step: Step) -> Result<(), Error> {
        self.state.begin(step).map_err(|error| error.with_path(&self.file.path))
    }

    /// Records the result of a call. An error marks the draft as failed, so that its changes are never published.
    fn end(&mut self, result: Result<(), Error>) -> Result<(), Error> {
        result.map(|()| self.state.finish()).map_err(|error| self.fail(error))
    }

    /// Drops all local changes, and makes `base` the published version to which further changes apply.
    fn reset(&mut self, base: Option<Base>) {
        self.state.reset(base.as_ref().map(|base| base.version.length));
        self.file.base = base;
        self.may_reuse = true;
        self.spool.clear();
    }

    /// Moves the unpublished appends to the end of `file`, which is the version that another client has published. If
    /// `file` is `None`, they start a new file. The appended bytes are all still in the local spool file. Their upload
    /// cannot have begun, because it would have kept the other client from writing.
    fn rebase(&mut self, file: Option<AsyncFile>) -> Result<(), Error> {
        let appended = self.state.rebase(file.as_ref().map(AsyncFile::len));
        let old_spool = self.spool.take();
        self.file.base = file.map(Base::of);
        self.is_rebased = true;
        for offset in appended.clone().step_by(CHUNK_BYTES as usize) {
            let mut chunk = vec![0; (appended.end - offset).min(CHUNK_BYTES) as usize];
            let target = self.state.kept() + (offset - appended.start);
            let moved =
                old_spool.overlay(offset, &mut chunk).and_then(|()| self.spool.write(target, &chunk, Need::Moved));
            // Fail the draft, because a retry would publish the file without the bytes that were not moved.
            moved.map_err(|error| self.fail(error))?;
        }
        Ok(())
    }

    #[boxed]
    async fn fill(&self, buffer: &mut [u8], offset: u64) -> Result<(), Error> {
        if !self.state.is_spooled() && offset < self.streamed() {
            return Err(self.spool.full());
        }
        // Read the unmodified ranges from the published version in one request, and then overlay the local changes.
        let gaps = self.spool.gaps(offset..offset + buffer.len() as u64);
        if let Some((first, last)) = gaps.first().zip(gaps.last()) {
            let span = &mut buffer[(first.start - offset) as usize..(last.end - offset) as usize];
            let old_bytes = self.state.kept().clamp(first.start, last.end) - first.start;
            let (old, zeros) = span.split_at_mut(old_bytes as usize);
            zeros.fill(0);
            if !old.is_empty()
                && let Some(base) = self.file.content().await?
            {
                base.read_exact_at(old, first.start).await?;
            }
        }
        self.spool.overlay(offset, buffer)
    }

    /// The version that a program changes. A POSIX mount checks earlier reads itself, when the process opens or empties the file.
    fn version_to_guard(&self) -> Option<FileKey> {
        self.file.version().filter(|_| matches!(self.owner, Owner::Program)).map(|version| version.key)
    }

    async fn check_earlier_read(&self, loss: Loss) -> Result<(), Error> {
        self.file.client.check_earlier_read(&self.file.path, loss, self.options.write_type).await
    }

    async fn write_bytes(&mut self, bytes: &[u8], offset: Option<u64>) -> Result<(), Error> {
        match self.version_to_guard().filter(|_| !self.is_dirty()) {
            Some(version) if offset.is_some() => self.check_earlier_read(Loss::Edited(version)).await?,
            Some(_) => self.file.client.check_before_append(&self.file.path).await,
            None => {}
        }
        let count = bytes.len() as u64;
        let progress = Progress { streamed: self.streamed(), spooled_bytes: self.spool.bytes() };
        let route = self.state.write(offset, count, progress).map_err(|refusal| self.explain(refusal))?;
        self.attributes.modified = None;
        if route == Route::RewindAndSpool && !offset.is_some_and(|start| self.change_sent(start..start + count)) {
            self.rewind().await?;
        }
        let mut start = offset.unwrap_or(self.length());
        match route {
            Route::Spool | Route::RewindAndSpool => self.spool.write(start, bytes, Need::OnlyCopy)?,
            Route::SpoolOrStream if self.spool.write(start, bytes, Need::OnlyCopy).is_ok() => {}
            Route::SpoolOrStream | Route::Stream => {
                if start + count > HELD_BACK_BYTES_MAX {
                    self.restart_if_held_back().await;
                }
                start = self.stream_until_done(bytes, offset).await?;
                if self.state.is_spooled() && self.spool.write(start, bytes, Need::SpareCopy).is_err() {
                    // The spool is full and must drop its copy of the written bytes, after which the upload cannot be
                    // restarted. So switch to a plain upload while that is still possible. A delayed upload would need
                    // a restart if a worker's journal fills up, and so would a server-side copy if the store refuses
                    // it, or a provisional create if the leader changes.
                    if self.restart_if_held_back().await
                        || self.restart_if_reusing().await
                        || self.restart_if_unconfirmed().await
                    {
                        start = self.stream_until_done(bytes, offset).await?;
                    }
                    self.state.lose_spare_copy();
                    self.spool.clear();
                }
            }
        }
        self.state.written(start..start + count);
        Ok(())
    }

    async fn resize(&mut self, length: u64) -> Result<(), Error> {
        match self.version_to_guard() {
            Some(_) if length == 0 => self.check_earlier_read(Loss::REPLACED).await?,
            Some(version) if !self.is_dirty() => self.check_earlier_read(Loss::Edited(version)).await?,
            _ => {}
        }
        match self.state.resize(length, self.streamed()).map_err(|refusal| self.explain(refusal))? {
            Resize::Nothing => return Ok(()),
            Resize::CutSpool => {}
            Resize::RewindAndCutSpool => self.rewind().await?,
        }
        self.attributes.modified = None;
        self.spool.truncate(length)
    }

    fn explain(&self, refusal: Refusal) -> Error {
        match refusal {
            Refusal::TooLong => Error::new(Status::InvalidArgument, format!("a file may have {FILE_BYTES_MAX} bytes")),
            Refusal::NotSpooled => self.spool.full(),
        }
    }

    #[boxed]
    async fn store_attributes(&self, attributes: Attributes) -> Result<(), Error> {
        if attributes.is_empty() {
            return Ok(());
        }
        self.file.client.set_attributes(&self.file.path, attributes).await
    }
}
