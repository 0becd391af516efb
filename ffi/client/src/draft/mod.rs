//! An open file that can be changed anywhere, and is published as a whole.
//!
//! ```text
//!  spool        ███       ██████         what was written
//!  base    ░░░░░░░░░░░░░░░░░│            the published version, up to `kept`; zeros after that
//!  writer  ───────────▶                  has the result up to its position
//! ```
//!
//! Bytes that come in order go on to the cluster's writer. An under-store does not give the parts of an upload back, so the spool
//! keeps a spare copy while it has room: a change of streamed bytes then starts a new writer. Without that copy, the file can still
//! grow to any length.
//!
//! Invariants:
//! - After a change has failed or was cancelled, nothing is published.
//! - A publication never drops what another client has published since the base, unless the draft was emptied first. Appended bytes
//!   go after the other's version, also if that has renamed the file; any other change fails with `Conflict`.
//! - A draft with a stable id never changes, or switches to, another file that has taken its path.
//!
//! Budget: a new file costs what it costs the client. Each further publication reads and writes the whole file, unless it adds a
//! little to a pending version: that costs what is added.

mod base;
mod naming;
mod saved;
mod spool;
mod spool_file;

pub use base::{Base, open_if_there};
pub use saved::SavedDraft;
pub use spool::SpoolSpace;

use crate::{AsyncClient, AsyncFile, AsyncWriter, Attributes, CreateOptions, Error, FileKey, StableId, Status};
use rkyv::{Archive, Deserialize, Serialize};
use spool::{Need, Spool};

/// The longest file: 16 TiB, which a spool on ext4 can hold.
pub const FILE_BYTES_MAX: u64 = 1 << 44;
/// Bytes that are written in order before they are streamed. Many formats go back to their header early.
const UNSTREAMED_BYTES_MAX: u64 = 4 << 20;
/// Bytes that are copied at once.
const CHUNK_BYTES: u64 = 4 << 20;
/// Writers that one call may lose, to restarts of workers and to renames by other clients.
const LOST_WRITERS_MAX: usize = 4;
const OWNER_WRITES: u32 = 0o200;

/// The first content of a draft.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// Nothing. [`CreateOptions::overwrite`] says whether the file may exist.
    Create,
    /// The content of the file, which must exist.
    Existing,
    /// The content of the file, or nothing if there is none.
    ExistingOrCreate,
}

/// How a draft differs from its base. Each includes those before it.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Change {
    None,
    Appended,
    Edited,
    /// It was emptied, so the base no longer matters.
    Replaced,
}

/// An open file with changes that only its owner sees, until [`Draft::publish`]. Dropping it discards them.
///
/// The first failure of a change is final, and so is cancelling one: all later calls fail.
pub struct Draft {
    client: AsyncClient,
    path: String,
    /// Finds the file after a rename by another client. A file that is written once has none.
    stable_id: Option<StableId>,
    /// Whether it has followed such a rename, or has found the file gone.
    is_moved: bool,
    /// Whether another client has deleted the file. Whatever has its path now is another file.
    is_gone: bool,
    options: CreateOptions,
    /// `None` until a new file is published.
    base: Option<Base>,
    /// Whether it has begun without a base, and has not been published. Another client may have created the file too.
    is_new: bool,
    /// The bytes of the base that no truncation has cut off.
    kept: u64,
    length: u64,
    change: Change,
    /// Whether it was emptied without a change, so that whatever is written next replaces the file.
    is_emptied: bool,
    spool: Spool,
    /// It keeps other writers away from the path.
    pub(crate) writer: Option<Box<AsyncWriter>>,
    /// The end of the last write; `None` after one that went back.
    ordered_until: Option<u64>,
    /// Whether the writer has bytes that the spool had no room for.
    has_unspooled_bytes: bool,
    /// To be set with the next publication.
    attributes: Attributes,
    /// Whether it was deleted, so that it is never published.
    is_unlinked: bool,
    /// Whether it is behind a POSIX descriptor, which can write whatever mode the file has got since its open.
    pub outlives_mode: bool,
    /// Whether it has taken over another client's version.
    is_rebased: bool,
    /// Set during each change, so that it stays set if one is cancelled.
    pub(crate) is_interrupted: bool,
    failure: Option<Error>,
}

impl Draft {
    /// Opens or creates a file.
    ///
    /// # Errors
    /// As [`AsyncClient::create`] and [`AsyncClient::open`].
    pub async fn open(
        client: &AsyncClient,
        path: &str,
        mode: OpenMode,
        options: CreateOptions,
        space: SpoolSpace,
    ) -> Result<Self, Error> {
        let mut draft = Self::new(client, path, None, options, space);
        match mode {
            OpenMode::Create => {
                draft.writer = Some(Box::new(Box::pin(client.create(path, options)).await?));
                (draft.options, draft.change) = (options, Change::Replaced);
            }
            OpenMode::Existing => draft.reset(Some(Base::of(Box::pin(client.open(path)).await?))),
            OpenMode::ExistingOrCreate => match open_if_there(client, path).await? {
                Some(file) => draft.reset(Some(Base::of(file))),
                None => draft.create_unless_there().await?,
            },
        }
        draft.identify().await?;
        Ok(draft)
    }

    /// A draft without changes, which asks the cluster nothing yet.
    pub fn new(
        client: &AsyncClient,
        path: &str,
        base: Option<Base>,
        options: CreateOptions,
        space: SpoolSpace,
    ) -> Self {
        let length = base.as_ref().map_or(0, |base| base.length);
        Self {
            client: client.clone(),
            path: path.to_owned(),
            stable_id: None,
            is_moved: false,
            is_gone: false,
            options: CreateOptions { overwrite: true, ..options },
            is_new: base.is_none(),
            base,
            kept: length,
            length,
            change: Change::None,
            is_emptied: false,
            spool: Spool::new(space),
            writer: None,
            ordered_until: Some(0),
            has_unspooled_bytes: false,
            attributes: Attributes::default(),
            is_unlinked: false,
            outlives_mode: false,
            is_rebased: false,
            is_interrupted: false,
            failure: None,
        }
    }

    /// The length in bytes, with all changes.
    pub fn length(&self) -> u64 {
        self.length
    }

    /// Reads the content with all changes. Returns the number of bytes, which is less than `buffer` holds only at the end.
    ///
    /// # Errors
    /// `NoSpace` for written bytes that the spool had no room for. Otherwise as [`AsyncFile::read_at`].
    pub async fn read_at(&self, buffer: &mut [u8], offset: u64) -> Result<usize, Error> {
        self.check()?;
        let count = self.length.saturating_sub(offset).min(buffer.len() as u64) as usize;
        self.fill(&mut buffer[..count], offset).await.map(|()| count).map_err(|error| error.with_path(&self.path))
    }

    /// Writes all of `bytes` at an offset, or at the end if that is `None`. A gap before them reads as zeros.
    ///
    /// # Errors
    /// `NoSpace` if they are out of order and the spool is full. Otherwise as [`Draft::publish`].
    pub async fn write(&mut self, bytes: &[u8], offset: Option<u64>) -> Result<(), Error> {
        self.begin()?;
        let result = if bytes.is_empty() { Ok(()) } else { self.write_bytes(bytes, offset).await };
        self.end(result)
    }

    /// Cuts the file, or extends it with zeros.
    ///
    /// # Errors
    /// `InvalidArgument` for more than 16 TiB; `NoSpace` if it cuts written bytes that the spool had no room for.
    pub async fn set_length(&mut self, length: u64) -> Result<(), Error> {
        self.begin()?;
        let result = self.resize(length).await;
        self.end(result)
    }

    /// Makes the content the new version of the file, as durable as its write type says. The draft stays open.
    ///
    /// # Errors
    /// `Conflict` if another client has changed the file, unless the draft only appends or has emptied it. `FileBusy` if another
    /// client has been writing it for the whole time limit. Otherwise as [`AsyncWriter::close`].
    pub async fn publish(&mut self) -> Result<(), Error> {
        self.publish_with(|_, _| {}).await
    }

    /// As [`Draft::publish`]. `before_close` gets the key and the length of each write before that can take effect.
    pub async fn publish_with(&mut self, before_close: impl Fn(FileKey, u64)) -> Result<(), Error> {
        self.begin()?;
        let has_appended = self.change == Change::Appended;
        let result = if self.is_dirty() { Box::pin(self.write_out_until_done(before_close)).await } else { Ok(()) };
        self.is_emptied = false;
        self.end(result)?;
        if has_appended {
            self.identify().await?;
        }
        Ok(())
    }

    /// The version that it began with, or was last published as.
    pub fn base(&self) -> Option<&Base> {
        self.base.as_ref()
    }

    /// Whether there is something to publish.
    pub fn is_dirty(&self) -> bool {
        !self.is_unlinked && (self.base.is_none() || self.change != Change::None)
    }

    /// Returns the failure that has ended it, if any.
    pub fn check(&self) -> Result<(), Error> {
        let text = "an earlier write was interrupted: write the file again";
        let interrupted = || Error::new(Status::Aborted, text).with_path(&self.path);
        self.failure.clone().or_else(|| self.is_interrupted.then(interrupted)).map_or(Ok(()), Err)
    }

    fn begin(&mut self) -> Result<(), Error> {
        self.check().map(|()| self.is_interrupted = true)
    }

    /// Ends a change. Its failure is final.
    pub fn end(&mut self, result: Result<(), Error>) -> Result<(), Error> {
        self.is_interrupted = false;
        result.map_err(|error| self.fail(error))
    }

    fn fail(&mut self, error: Error) -> Error {
        self.failure.insert(error.with_path(&self.path)).clone()
    }

    /// Drops all changes, and goes on with a version.
    fn reset(&mut self, base: Option<Base>) {
        self.length = base.as_ref().map_or(0, |base| base.length);
        (self.base, self.kept, self.change, self.is_emptied) = (base, self.length, Change::None, false);
        (self.ordered_until, self.has_unspooled_bytes, self.options.overwrite) = (Some(0), false, true);
        self.is_new = self.base.is_none();
        self.spool.clear();
    }

    /// Whether an error has ended only the writer, as the restart of a worker does.
    fn has_lost_writer(error: &Error) -> bool {
        matches!(error.status(), Status::Aborted | Status::NotFound | Status::DataLost | Status::Unavailable)
    }

    /// Prepares for another writer if this one is lost, and the spool has all that it needs. Otherwise returns the error. `losses` has the
    /// earlier ones of this call.
    async fn start_over(&mut self, error: Error, losses: &mut Vec<Status>) -> Result<(), Error> {
        let is_spooled = !self.has_unspooled_bytes && (self.spool.bytes() > 0 || self.spool.has_room(1));
        // Each of these may take a whole time limit.
        let is_unavailable_again = error.status() == Status::Unavailable && losses.contains(&Status::Unavailable);
        let may_try = self.failure.is_none() && losses.len() < LOST_WRITERS_MAX && !is_unavailable_again;
        if !may_try || !is_spooled || !self.is_dirty() || !Self::has_lost_writer(&error) {
            return Err(error);
        }
        losses.push(error.status());
        self.abort_writer().await;
        Ok(())
    }

    fn streamed(&self) -> u64 {
        self.writer.as_ref().map_or(0, |writer| writer.position())
    }

    async fn fill(&self, buffer: &mut [u8], offset: u64) -> Result<(), Error> {
        if self.has_unspooled_bytes && offset < self.streamed() {
            return Err(self.spool.full());
        }
        // One read of the base, however many written pieces lie in it.
        let gaps = self.spool.gaps(offset..offset + buffer.len() as u64);
        if let Some((first, last)) = gaps.first().zip(gaps.last()) {
            let span = &mut buffer[(first.start - offset) as usize..(last.end - offset) as usize];
            let (old, zeros) = span.split_at_mut((self.kept.clamp(first.start, last.end) - first.start) as usize);
            zeros.fill(0);
            if let Some(base) = self.base.as_ref().filter(|_| !old.is_empty()) {
                base.file(&self.client, &self.path).await?.read_exact_at(old, first.start).await?;
            }
        }
        self.spool.overlay(offset, buffer)
    }

    async fn write_bytes(&mut self, bytes: &[u8], offset: Option<u64>) -> Result<(), Error> {
        let (mut start, count) = (offset.unwrap_or(self.length), bytes.len() as u64);
        check_length(start.saturating_add(count))?;
        self.note(if offset.is_some() { Change::Edited } else { Change::Appended });
        self.rewind_to(start).await?;
        let is_ordered = self.ordered_until.is_some_and(|end| end <= start);
        let is_long = self.streamed() > 0 || self.spool.bytes() + count > UNSTREAMED_BYTES_MAX;
        if !is_ordered {
            self.spool.write(start, bytes, Need::OnlyCopy)?;
        } else if is_long || self.spool.write(start, bytes, Need::OnlyCopy).is_err() {
            let mut losses = Vec::new();
            loop {
                // The end of the file moves if another client has appended.
                self.writer().await?;
                start = offset.unwrap_or(self.length);
                let Err(error) = self.stream(start, bytes).await else { break };
                self.start_over(error, &mut losses).await?;
            }
            if !self.has_unspooled_bytes && self.spool.write(start, bytes, Need::SpareCopy).is_err() {
                self.has_unspooled_bytes = true;
                self.spool.clear();
            }
        }
        (self.ordered_until, self.length) = (is_ordered.then_some(start + count), self.length.max(start + count));
        Ok(())
    }

    async fn resize(&mut self, length: u64) -> Result<(), Error> {
        check_length(length)?;
        if length == self.length {
            self.is_emptied |= length == 0;
            return Ok(());
        }
        if length == 0 {
            (self.has_unspooled_bytes, self.ordered_until) = (false, (!self.is_unlinked).then_some(0));
        }
        self.note(if length == 0 { Change::Replaced } else { Change::Edited });
        self.rewind_to(length).await?;
        (self.length, self.kept) = (length, self.kept.min(length));
        self.ordered_until = self.ordered_until.map(|end| end.min(length));
        self.spool.truncate(length)
    }

    fn note(&mut self, change: Change) {
        self.change = if self.is_emptied { Change::Replaced } else { self.change.max(change) };
        self.attributes.modified_ms = None;
    }

    /// Starts a new writer if this one has bytes from `offset` on.
    async fn rewind_to(&mut self, offset: u64) -> Result<(), Error> {
        if offset >= self.streamed() {
            return Ok(());
        }
        if self.has_unspooled_bytes {
            return Err(self.spool.full());
        }
        self.abort_writer().await;
        self.writer().await.map(drop)
    }

    async fn abort_writer(&mut self) {
        if let Some(writer) = self.writer.take() {
            Box::pin(writer.abort()).await;
        }
    }

    async fn writer(&mut self) -> Result<&mut AsyncWriter, Error> {
        let writer = self.take_writer().await?;
        Ok(self.writer.insert(writer))
    }

    async fn take_writer(&mut self) -> Result<Box<AsyncWriter>, Error> {
        match self.writer.take() {
            Some(writer) => Ok(writer),
            None => Box::pin(self.start_writer()).await,
        }
    }

    /// Path and version are compared once the writer exists, because no other file can take the path then without ending it.
    async fn start_writer(&mut self) -> Result<Box<AsyncWriter>, Error> {
        self.follow_stable_id().await?;
        while !self.is_gone {
            let writer = match self.client.in_turn(|| self.client.create(&self.path, self.options)).await {
                // Its directory may have been renamed.
                Err(error) if error.status() == Status::NotFound && self.follow_stable_id().await? => continue,
                Err(error) if error.status() == Status::PermissionDenied && self.outlives_mode => {
                    Box::new(Box::pin(self.create_as_owner()).await?.ok_or(error)?)
                }
                created => Box::new(created?),
            };
            let is_in_place = match self.follow_stable_id().await {
                Ok(false) => self.follow_other_clients().await.map(|()| true),
                has_moved => has_moved.map(|_| false),
            };
            if matches!(is_in_place, Ok(true)) {
                return Ok(writer);
            }
            writer.abort().await;
            if let Err(error) = is_in_place
                && !(error.status() == Status::Conflict && self.follow_stable_id().await?)
            {
                return Err(error);
            }
        }
        Err(changed_by_another_client())
    }

    /// Lifts the write protection of a file for a moment. `None` if it has none, or if this is not its owner.
    async fn create_as_owner(&self) -> Result<Option<AsyncWriter>, Error> {
        let mode = self.client.stat(&self.path).await.ok().and_then(|info| info.attributes?.mode);
        let Some(mode) = mode.filter(|mode| mode & OWNER_WRITES == 0) else { return Ok(None) };
        let chmod = |mode| self.store_attributes(Attributes { mode: Some(mode), ..Attributes::default() });
        if chmod(mode | OWNER_WRITES).await.is_err() {
            return Ok(None);
        }
        let created = self.client.in_turn(|| self.client.create(&self.path, self.options)).await;
        chmod(mode).await.and(created.map(Some))
    }

    async fn follow_other_clients(&mut self) -> Result<(), Error> {
        if self.change == Change::Replaced {
            return Ok(());
        }
        match (&self.base, open_if_there(&self.client, &self.path).await?) {
            (None, None) => {}
            (Some(base), Some(file)) if base.is(&file).await => self.base = Some(Base::of(file)),
            (_, Some(file)) if self.change <= Change::Appended => {
                self.rebase(Some(file))?;
                self.identify().await?;
            }
            // The file of another client, which it was about to join, has left again.
            (_, None) if self.change <= Change::Appended && self.is_new && self.stable_id.is_none() => {
                self.rebase(None)?
            }
            // Several hosts have created it.
            (_, Some(file)) if self.kept == 0 && file.len() == 0 => {}
            _ => return Err(changed_by_another_client()),
        }
        Ok(())
    }

    /// Moves appended bytes to the end of another version, or to a new file. The spool has them all, because no writer has kept the path.
    fn rebase(&mut self, file: Option<AsyncFile>) -> Result<(), Error> {
        let (appended, change, is_new, old) = (self.kept..self.length, self.change, self.is_new, self.spool.take());
        self.reset(file.map(Base::of));
        (self.change, self.is_new, self.is_rebased) = (change, is_new, true);
        for offset in appended.clone().step_by(CHUNK_BYTES as usize) {
            let mut chunk = vec![0; (appended.end - offset).min(CHUNK_BYTES) as usize];
            let moved =
                old.overlay(offset, &mut chunk).and_then(|()| self.spool.write(self.length, &chunk, Need::OnlyCopy));
            // Another attempt would publish the file without the rest.
            moved.map_err(|error| self.fail(error))?;
            self.length += chunk.len() as u64;
            self.ordered_until = Some(self.length);
        }
        Ok(())
    }

    async fn stream(&mut self, start: u64, bytes: &[u8]) -> Result<(), Error> {
        self.stream_until(start).await?;
        Box::pin(self.writer().await?.append(bytes)).await
    }

    async fn stream_until(&mut self, end: u64) -> Result<(), Error> {
        let mut chunk = vec![0; (end - self.streamed()).min(CHUNK_BYTES) as usize];
        while self.streamed() < end {
            chunk.truncate((end - self.streamed()) as usize);
            self.fill(&mut chunk, self.streamed()).await?;
            Box::pin(self.writer().await?.append(&chunk)).await?;
        }
        Ok(())
    }

    /// Gives the writer all content by reusing the base, if bytes were only added and the cluster can do that.
    async fn extend_base(&mut self) -> Result<(), Error> {
        let is_unchanged = self.spool.gaps(0..self.kept).first() == Some(&(0..self.kept));
        let Some(base) = self.base.as_ref().filter(|base| base.length == self.kept && is_unchanged) else {
            return Ok(());
        };
        let (file, count) = (base.file(&self.client, &self.path).await?.clone(), self.length - self.kept);
        if !self.writer().await?.can_extend(&file, count) {
            return Ok(());
        }
        let mut added = vec![0; count as usize];
        self.spool.overlay(self.kept, &mut added)?;
        if self.writer().await?.extend(&file, &added).await.is_err() {
            // Writing all bytes either works, or finds the reason.
            self.abort_writer().await;
            self.writer().await?;
        }
        Ok(())
    }

    async fn write_out_until_done(&mut self, before_close: impl Fn(FileKey, u64)) -> Result<(), Error> {
        let mut losses = Vec::new();
        while let Err(error) = Box::pin(self.write_out(&before_close)).await {
            self.start_over(error, &mut losses).await?;
        }
        Ok(())
    }

    /// Returns the new version. A worker may have published the file just before it died, so the master has the last word.
    async fn close_writer(&mut self, writer: AsyncWriter) -> Result<FileKey, Error> {
        let write = writer.key();
        let error = match writer.close().await {
            Err(error) if Self::has_lost_writer(&error) => error,
            closed => return closed.map(|written| written.version),
        };
        match self.client.outcome_of_write(write).await {
            Ok(version) => version.ok_or(error),
            Err(unknown) if unknown.status() == Status::NotFound => {
                // In case it has succeeded after all, its bytes must not be appended again.
                self.change = self.change.max(Change::Edited);
                Err(error)
            }
            Err(_) => Err(self.fail(error)),
        }
    }

    async fn write_out(&mut self, before_close: impl Fn(FileKey, u64)) -> Result<(), Error> {
        if self.writer().await?.position() == 0 && self.is_dirty() {
            Box::pin(self.extend_base()).await?;
        }
        // New content unsets the time. The others come first, so that the file never appears without them.
        let time = Attributes { modified_ms: self.attributes.modified_ms, ..Attributes::default() };
        let others = Attributes { modified_ms: None, ..self.attributes.clone() };
        if self.is_dirty() {
            self.stream_until(self.length).await?;
            if let Err(error) = self.store_attributes(others).await {
                // The master forgets the owner of a new file with its write.
                return Err(Box::pin(self.writer().await?.abort_reason()).await.unwrap_or(error));
            }
            let writer = self.take_writer().await?;
            before_close(writer.key(), writer.position());
            let version = self.close_writer(*writer).await?;
            self.reset(Some(Base::new(version, self.length)));
        } else {
            // Another client has created the file too, and this one has added nothing.
            self.abort_writer().await;
        }
        self.attributes = Attributes::default();
        self.store_attributes(time).await
    }

    async fn store_attributes(&self, attributes: Attributes) -> Result<(), Error> {
        if attributes.is_empty() { Ok(()) } else { Box::pin(self.client.set_attributes(&self.path, attributes)).await }
    }
}

fn changed_by_another_client() -> Error {
    let text = "another client has changed or removed the file since it was opened, so these changes are discarded: open it \
                again, and let all writers lock it";
    Error::new(Status::Conflict, text)
}

fn check_length(length: u64) -> Result<(), Error> {
    if length > FILE_BYTES_MAX {
        return Err(Error::new(Status::InvalidArgument, format!("a file may have {FILE_BYTES_MAX} bytes")));
    }
    Ok(())
}
