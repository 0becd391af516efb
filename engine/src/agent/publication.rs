//! The steps that write a file to its under-store and make it visible there. Both synchronous writes (`publish`) and
//! background uploads (`persist`) use them.
//!
//! ```text
//!  write... | write_whole | copy ──▶ seal ──▶ log_intent ──▶ publish ──▶ log_done
//!        an upload id is logged      durable                 visible     may be acknowledged
//! ```
//!
//! The master can clean up after a worker that crashes at any step: the id of a multipart upload is in the master's
//! log, and the name of a temporary file is derived from the id of the publication.
//!
//! Cost: each file takes two entries in the master's log, plus two fsyncs in a local-folder under-store. Concurrent
//! publications share the log writes and the fsyncs.

use super::SharedWorkerState;
use super::group_commit::{GroupCommit, Turn};
use super::master::unexpected_outcome;
use bytes::Bytes;
use citius_understore::{
    AttributeChange, Condition, Error as StoreError, FileId, KeptAttributes, Part, Piece, SmallFile, Staged,
    StagedBody, StagedRecord, StorePath, UnderStore, UploadShare, VersionToken,
};
use citius_wire::{
    Attributes, Failure, FileKey, LABEL_PROPERTY, Label, MountId, ObjectOperation, ObjectOutcome, Operation, Outcome,
    Properties, SYMLINK_MODE, Status, TAGS_PROPERTY, WriterAttributes,
};
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

/// How long each step of writing a file to its under-store tries to reach the master before it fails.
pub(super) const MASTER_TIMEOUT: Duration = Duration::from_secs(60);
/// The least time that must be left of a write's deadline when its publication begins. A new deadline is at least 30 s away.
const PUBLISH_TIME_MIN: Duration = Duration::from_secs(10);

/// The operations that error messages name.
pub(super) const WRITING: &str = "writing";
pub(super) const PUBLISHING: &str = "publishing";
const COPYING: &str = "copying";

/// The source of a server-side copy: one version of a file in an under-store.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct CopySource {
    pub(crate) mount: MountId,
    pub(crate) path: StorePath,
    pub(crate) token: VersionToken,
    pub(crate) length: u64,
    /// Whether the master has checked its label.
    pub(crate) is_checked: bool,
}

/// A range of a new file that is copied from an existing file: a [`citius_wire::CopiedRange`] after validation.
pub(crate) struct CopiedRange {
    pub(crate) offset: u64,
    pub(crate) source: CopySource,
    pub(crate) range: Range<u64>,
}

impl CopiedRange {
    pub(super) fn len(&self) -> u64 {
        self.range.end - self.range.start
    }
}

type StagedWrite = Box<dyn Staged>;

/// The group-commit queues through which concurrent writes to local-folder under-stores share their fsyncs.
#[derive(Default)]
pub(crate) struct SharedSyncs {
    staging: GroupCommit<SmallFile, Result<StagedWrite, StoreError>>,
    publishing: GroupCommit<(StagedWrite, Condition), (StagedWrite, Result<VersionToken, StoreError>)>,
}

/// Why a step of writing a file to its under-store failed: because of the under-store or because of the master.
pub(super) enum StepError {
    Store(Failure),
    Master(Failure),
}

/// Tracks whether the metadata of the object being written is known, and whether it has been applied.
enum Metadata {
    Unknown,
    /// The writer has supplied the metadata.
    Given(Properties),
    /// The metadata has been set on the staged write.
    Set,
}

/// One attempt to put a file at its path in an under-store.
pub(super) struct Publication<'a> {
    worker_state: &'a Arc<SharedWorkerState>,
    mount: MountId,
    path: &'a str,
    /// The id of this attempt in the master's log.
    id: FileKey,
    /// The length of the file, if it is known already.
    length: Option<u64>,
    staged: Option<(Arc<dyn UnderStore>, StagedWrite)>,
    pub(super) share: UploadShare,
    is_upload_logged: bool,
    metadata: Metadata,
    /// The headers of the object, unless it has taken some from the source of a copy.
    headers: Option<Properties>,
    /// The attributes in the object's label, if it has got one in time.
    label: Option<Box<AttributeChange>>,
    /// How the bucket has encrypted the published file.
    pub(super) encryption: Properties,
    /// Small files are written in batches that share their fsyncs. This is the permit of this file's batch, which is
    /// held until the file is published.
    turn: Turn,
}

impl<'a> Publication<'a> {
    pub(super) fn new(
        worker_state: &'a Arc<SharedWorkerState>,
        mount: MountId,
        path: &'a str,
        id: FileKey,
        length: Option<u64>,
    ) -> Self {
        Self {
            worker_state,
            mount,
            path,
            id,
            length,
            staged: None,
            share: worker_state.budget.upload(FileId(id.0)),
            is_upload_logged: false,
            metadata: Metadata::Unknown,
            headers: None,
            label: None,
            encryption: Properties::new(),
            turn: Turn::default(),
        }
    }

    /// Starts the staged (not yet visible) write in the under-store, if it has not started. May be retried after a
    /// failure.
    pub(super) async fn begin(&mut self) -> Result<&mut StagedWrite, StepError> {
        let staged = match self.staged.take() {
            Some(staged) => staged,
            None => {
                let (store, path) = self.target().await?;
                let staged = store.stage(&path, FileId(self.id.0), self.length).await;
                let mut staged = staged.map_err(|error| self.store_error(WRITING, &error))?;
                staged.set_share(self.share.clone());
                (store, staged)
            }
        };
        Ok(&mut self.staged.insert(staged).1)
    }

    /// Accepts the object's metadata from the writing client, which saves asking the master for it. It is ignored if
    /// bytes have already been written to the under-store.
    pub(super) fn offer_metadata(&mut self, metadata: Option<Properties>) {
        if let (Metadata::Unknown, Some(metadata)) = (&self.metadata, metadata) {
            self.metadata = Metadata::Given(metadata);
        }
    }

    /// Like [`Self::begin`], but also sets an object's metadata. If the writer has not supplied the metadata, the
    /// master is asked for it.
    async fn begin_with_metadata(&mut self, is_copy: bool) -> Result<&mut StagedWrite, StepError> {
        self.begin().await?;
        let is_object = self.staged.as_ref().is_some_and(|(store, _)| store.bucket().is_some());
        let (metadata, label) = match &self.metadata {
            Metadata::Unknown if is_object => self.ask_for_metadata(is_copy).await?,
            Metadata::Given(metadata) if is_object => split_label(metadata.clone()),
            _ => return self.begin().await,
        };
        self.metadata = Metadata::Set;
        let staged = self.begin().await?;
        metadata.iter().for_each(|metadata| staged.set_metadata(metadata));
        self.headers = metadata.filter(|_| !is_copy);
        self.set_label(label).await?;
        self.begin().await
    }

    /// Returns the metadata and the label of the new object. A copy that keeps the metadata of its source gets none.
    async fn ask_for_metadata(&self, is_copy: bool) -> Result<(Option<Properties>, Box<AttributeChange>), StepError> {
        let query = Operation::Object(Box::new(ObjectOperation::MetadataOfWrite { id: self.id, is_copy }));
        match self.worker_state.master.operate(query, MASTER_TIMEOUT).await.map_err(StepError::Master)? {
            Outcome::AttributesToSet(label) => Ok((None, label)),
            Outcome::Object(ref outcome) if let ObjectOutcome::Properties(metadata) = &**outcome => {
                Ok(split_label(metadata.clone()))
            }
            other => Err(StepError::Master(unexpected_outcome(&other, self.id))),
        }
    }

    /// Gives an object a label, and returns whether there was still time for that.
    async fn set_label(&mut self, label: Box<AttributeChange>) -> Result<bool, StepError> {
        let is_set = self.begin().await?.set_attributes(&label).await.is_ok();
        if is_set {
            self.label = Some(label);
        }
        Ok(is_set)
    }

    /// Adds the attributes of the writer's close to an object's label, which saves a request. The master checks them
    /// before the object appears.
    pub(super) async fn expect_attributes(&mut self, closing: &Attributes) -> Result<(), StepError> {
        self.begin_with_metadata(false).await?;
        let Some(mut label) = self.label.clone().filter(|_| !closing.is_empty()) else { return Ok(()) };
        let mode = label.attributes.mode.filter(|mode| *mode == SYMLINK_MODE).or(closing.mode);
        label.attributes = Attributes { mode, ..closing.clone() }.or(label.attributes);
        self.set_label(Box::new(Label::held_of(&label))).await.map(drop)
    }

    /// Refuses to copy an object that is a link or private, if the master did not know that when it granted the read.
    async fn check_label(&self, source: &CopySource) -> Result<(), StepError> {
        if source.is_checked {
            return Ok(());
        }
        let store = self.worker_state.store(source.mount).await.map_err(StepError::Store)?;
        let Some(bucket) = store.bucket() else { return Ok(()) };
        let label = bucket.label(&source.path, &source.token).await.map_err(|error| self.copy_error(&error))?;
        if label.is_some_and(|label| label.guards()) {
            return Err(self.copy_error(&StoreError::VersionChanged { path: source.path.to_string() }));
        }
        Ok(())
    }

    /// Like [`Self::begin`], and returns the size of a part if the store is a bucket.
    pub(super) async fn part_bytes(&mut self) -> Result<Option<u32>, StepError> {
        self.begin().await?;
        Ok(self.staged.as_ref().and_then(|(store, _)| Some(store.bucket()?.part_bytes())))
    }

    /// Appends bytes.
    pub(super) async fn write(&mut self, piece: Piece) -> Result<(), StepError> {
        let written = self.begin_with_metadata(false).await?.write_piece(piece).await;
        // Record the multipart upload in the master's log even if the write failed. A store that refused the parts may
        // also refuse to abort the upload, and the master can then retry the abort.
        let logged = self.log_upload().await;
        written.map_err(|error| self.store_error(WRITING, &error)).and(logged)
    }

    /// Replaces bytes that were appended earlier; see [`Staged::rewrite`].
    pub(super) async fn rewrite(&mut self, offset: u64, bytes: Bytes, changed: &[Range<u64>]) -> Result<(), StepError> {
        let rewritten = self.begin().await?.rewrite(offset, bytes, changed).await;
        rewritten.map_err(|error| self.store_error(WRITING, &error))
    }

    /// Appends a range of another file of the mount.
    pub(super) async fn append_copy(
        &mut self,
        CopiedRange { source, range, .. }: &CopiedRange,
    ) -> Result<(), StepError> {
        self.check_label(source).await?;
        let staged = self.begin_with_metadata(false).await?;
        let copied = staged.append_copy(&source.path, &source.token, source.length, range.clone()).await;
        let logged = self.log_upload().await;
        copied.map_err(|error| self.copy_error(&error)).and(logged)
    }

    /// The text of the label that the object gets.
    pub(super) async fn label_text(&mut self) -> Result<Option<String>, StepError> {
        self.begin_with_metadata(false).await?;
        Ok(self.label.as_deref().and_then(Label::own_property).map(|(_, text)| text))
    }

    /// Begins an upload for the parts of an S3 client, and returns its record. The caller logs it.
    pub(super) async fn begin_upload(&mut self) -> Result<StagedRecord, StepError> {
        let staged = self.begin_with_metadata(false).await?;
        let begun = staged.begin_upload().await.map(|()| staged.record());
        begun.map_err(|error| self.store_error(WRITING, &error))
    }

    /// Takes over such an upload, which the log must already have for this write.
    pub(super) async fn take_parts(&mut self, upload: &StagedRecord, parts: Vec<Part>) -> Result<(), StepError> {
        self.is_upload_logged = true;
        let taken = self.begin_with_metadata(false).await?.take_parts(upload, parts);
        taken.map_err(|error| self.store_error(WRITING, &error))
    }

    /// Writes all of a small file.
    pub(super) async fn write_whole(&mut self, content: Bytes) -> Result<(), StepError> {
        let (store, path) = self.target().await?;
        if !shares_syncs(&*store) {
            self.length = Some(content.len() as u64);
            return self.write(content.into()).await;
        }
        let file = SmallFile { path, file_id: FileId(self.id.0), content };
        let staged = self.worker_state.shared_syncs.staging.run(self.mount, file, |files| store.stage_all(files)).await;
        let (staged, turn) = staged.map_err(StepError::Store)?;
        self.staged = Some((store, staged.map_err(|error| self.store_error(WRITING, &error))?));
        self.turn = turn;
        Ok(())
    }

    /// Asks the under-store to copy `source` into the file, and waits until the copy is complete.
    pub(super) async fn copy(&mut self, source: &CopySource) -> Result<(), StepError> {
        self.check_label(source).await?;
        let from = if source.mount == self.mount { source.path.clone() } else { self.begin_beside(source).await? };
        let begun = self.begin_with_metadata(true).await?.copy(&from, &source.token, source.length).await;
        // Record the multipart upload in the master's log now, because waiting for the copy may take long.
        let logged = self.log_upload().await;
        begun.map_err(|error| self.copy_error(&error)).and(logged)?;
        let sealed = self.begin().await?.seal().await;
        sealed.map(drop).map_err(|error| self.copy_error(&error))
    }

    /// Makes the written bytes durable, but not yet visible. Returns a description of the staged write, which the
    /// master logs for crash recovery.
    pub(super) async fn seal(&mut self) -> Result<StagedRecord, StepError> {
        let sealed = self.begin_with_metadata(false).await?.seal().await;
        let record = sealed.map_err(|error| self.store_error(WRITING, &error))?;
        self.log_upload().await?;
        // This makes the record's path relative to the mount. For a local-folder under-store, it also checks again that
        // this worker and the master see the same folder.
        let record = self.relative_to_mount(record).await?;
        self.turn.gather().await;
        Ok(record)
    }

    /// Asks the master to log that the file is about to be published. The log entry may exist even if this call fails.
    ///
    /// Before that entry is written, the staged file gets those of its attributes that the under-store can store, and
    /// `record` is updated to match. If a slow master has used up the record's deadline, a new one is logged.
    pub(super) async fn log_intent(
        &mut self,
        record: &mut StagedRecord,
        length: u64,
        attributes: Option<Box<WriterAttributes>>,
    ) -> Result<Outcome, StepError> {
        let kept = self.staged.as_ref().map_or(KeptAttributes::Nothing, |(store, _)| store.kept_attributes());
        let mut staged_attributes = (kept != KeptAttributes::Nothing).then(Box::default).or_else(|| self.label.clone());
        if let Some(likely) = attributes.as_ref().and_then(|given| likely_change(&given.attributes, kept)) {
            staged_attributes = self.set_attributes(Box::new(likely), record).await?;
        }
        loop {
            match self.send_intent(record, length, attributes.clone(), staged_attributes.clone()).await? {
                Outcome::AttributesToSet(wanted) => staged_attributes = self.set_attributes(wanted, record).await?,
                _ if record.expires_within(PUBLISH_TIME_MIN) => *record = self.seal_again().await?,
                outcome => return Ok(outcome),
            }
        }
    }

    /// Sets attributes on the staged file and updates `record`. Returns the change if the store has applied it.
    async fn set_attributes(
        &mut self,
        change: Box<AttributeChange>,
        record: &mut StagedRecord,
    ) -> Result<Option<Box<AttributeChange>>, StepError> {
        if self.label.is_some() {
            return Ok(self.set_label(change.clone()).await?.then_some(change));
        }
        let set = self.begin().await?.set_attributes(&change).await;
        if let Err(error) = &set {
            if error.is_transient() {
                return Err(self.store_error(WRITING, error));
            }
            tracing::info!(path = self.path, %error, "cannot set attributes in the under-store; the masters keep them");
        }
        *record = self.seal_again().await?;
        Ok(set.is_ok().then_some(change))
    }

    async fn seal_again(&mut self) -> Result<StagedRecord, StepError> {
        let sealed = self.begin().await?.seal().await;
        self.relative_to_mount(sealed.map_err(|error| self.store_error(WRITING, &error))?).await
    }

    /// Sends one request to log that the file is about to be published. [`Self::log_intent`] may need more than one.
    pub(super) async fn send_intent(
        &self,
        record: &StagedRecord,
        length: u64,
        attributes: Option<Box<WriterAttributes>>,
        staged_attributes: Option<Box<AttributeChange>>,
    ) -> Result<Outcome, StepError> {
        let SharedWorkerState { worker, incarnation, .. } = **self.worker_state;
        let record = self.export(record.clone());
        let intent = Operation::PublishIntent {
            file: self.id,
            length,
            record,
            worker,
            incarnation,
            attributes,
            staged_attributes,
        };
        self.worker_state.master.operate(intent, MASTER_TIMEOUT).await.map_err(StepError::Master)
    }

    /// Extracts from the master's reply the precondition for publishing the file, such as that its path must not exist.
    pub(super) fn condition_of(&self, outcome: Outcome) -> Result<Condition, Failure> {
        match outcome {
            Outcome::Intent { replaces: None } => Ok(Condition::MustNotExist),
            Outcome::Intent { replaces: Some(token) } => {
                VersionToken::new(&token).map(Condition::Replaces).map_err(|error| self.failure(PUBLISHING, &error))
            }
            other => Err(unexpected_outcome(&other, self.id)),
        }
    }

    /// Makes the fully written file visible in the under-store. After an error the file may or may not be visible;
    /// recovery finds that out from the logged description of the write.
    pub(super) async fn publish(&mut self, condition: Condition) -> Result<VersionToken, StoreError> {
        let cancelled = || StoreError::Cancelled { path: self.path.to_owned() };
        let _turn = std::mem::take(&mut self.turn);
        let (store, mut staged) = self.staged.take().ok_or_else(cancelled)?;
        let (staged, published) = if shares_syncs(&*store) {
            let publishing = &self.worker_state.shared_syncs.publishing;
            let published = publishing.run(self.mount, (staged, condition), |files| publish_all(&*store, files)).await;
            published.map_err(|_| cancelled())?.0
        } else {
            let published = staged.publish(&condition).await;
            self.encryption = staged.take_encryption();
            (staged, published)
        };
        self.staged = published.is_err().then_some((store, staged));
        published
    }

    /// Caches the headers of the published object. The masters have its tags, which can change.
    fn cache_headers(&self, version: FileKey) {
        let Some(mut headers) = self.headers.clone() else { return };
        headers.retain(|(name, _)| name != TAGS_PROPERTY && self.encryption.iter().all(|(own, _)| own != name));
        headers.extend(self.encryption.iter().cloned());
        self.label.iter().for_each(|label| Label::write(label, &mut headers));
        let now_ms = UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        self.worker_state.headers.insert(version, headers, now_ms);
    }

    /// Has the master log that the file is in its under-store. Returns the published version, and the key of its blocks.
    pub(super) async fn log_done(&self, token: &VersionToken, timeout: Duration) -> Result<[FileKey; 2], Failure> {
        let done = Operation::PublishDone { file: self.id, token: token.as_bytes().to_vec() };
        let (version, is_guarded) = match self.worker_state.master.operate(done, timeout).await? {
            Outcome::Persisted { file } => (file, false),
            Outcome::PersistedGuarded(file) => (file, true),
            other => return Err(unexpected_outcome(&other, self.id)),
        };
        self.cache_headers(version);
        Ok([version, version.of_blocks(is_guarded)])
    }

    /// Removes the staged data. May be cancelled and repeated.
    pub(super) async fn abandon(&mut self) {
        self.turn = Turn::default();
        if let Some((_, mut staged)) = self.staged.take()
            && let Err(error) = staged.abandon().await
        {
            tracing::warn!(file = %self.id, %error, "cannot remove staged data; the master will remove it");
        }
    }

    /// Converts an under-store error into a failure that names the operation and this file's path.
    pub(super) fn failure(&self, doing: &str, error: &StoreError) -> Failure {
        error.to_failure(doing, self.path)
    }

    async fn target(&self) -> Result<(Arc<dyn UnderStore>, StorePath), StepError> {
        let store = self.worker_state.store_to_write(self.mount).await.map_err(StepError::Store)?;
        Ok((store, StorePath::parse(self.path).map_err(|error| self.store_error(WRITING, &error))?))
    }

    /// Starts the staged write for a copy whose source is in another mount of the same bucket. The write goes through a
    /// store that is opened at the common prefix of both mounts. Returns the source's path relative to that prefix.
    async fn begin_beside(&mut self, source: &CopySource) -> Result<StorePath, StepError> {
        let text = format!("{} and its copy are not in the same under-store", source.path);
        let apart = || StepError::Store(Failure::new(Status::Unsupported, text.clone()));
        self.abandon().await;
        let (_, to) = self.target().await?;
        self.worker_state.store(source.mount).await.map_err(StepError::Store)?;
        let bucket = self.worker_state.view().shared_bucket([source.mount, self.mount]).ok_or_else(apart)?;
        let [from, to] = bucket.paths(&source.path, &to).map_err(|_| apart())?;
        if !bucket.has_same_options
            && bucket.store.stat(&from).await.is_err_and(|error| error.status() == Status::PermissionDenied)
        {
            return Err(apart());
        }
        let staged = bucket.store.stage(&to, FileId(self.id.0), None).await;
        self.staged = Some((Arc::clone(&bucket.store), staged.map_err(|error| self.store_error(WRITING, &error))?));
        Ok(from)
    }

    /// Makes the path in a staged write's record relative to the mount, because crash recovery resolves it from there.
    async fn relative_to_mount(&self, record: StagedRecord) -> Result<StagedRecord, StepError> {
        self.target().await.map(|(_, path)| StagedRecord { path, ..record })
    }

    /// Records the id of a multipart upload in the master's log, once, so that the upload can be aborted after a crash.
    async fn log_upload(&mut self) -> Result<(), StepError> {
        let Some((_, staged)) = self.staged.as_ref().filter(|_| !self.is_upload_logged) else { return Ok(()) };
        let record = staged.record();
        if matches!(record.body, StagedBody::Upload { .. }) {
            let record = self.export(self.relative_to_mount(record).await?);
            let started = Operation::StageStarted { file: self.id, record };
            self.worker_state.master.report(started, self.id, MASTER_TIMEOUT).await.map_err(StepError::Master)?;
            self.is_upload_logged = true;
        }
        Ok(())
    }

    /// Encodes the description of a staged write for the master's log. Its deadline is converted to the master's clock.
    fn export(&self, record: StagedRecord) -> Vec<u8> {
        record.exported(self.worker_state.clock.now_ms()).encode()
    }

    fn store_error(&self, doing: &str, error: &StoreError) -> StepError {
        StepError::Store(self.failure(doing, error))
    }

    /// Converts the error of a copy. A missing source becomes `VersionChanged`, as it does for readers, so that the
    /// client asks the master again. The master may not know yet that the source is gone.
    fn copy_error(&self, error: &StoreError) -> StepError {
        let failure = self.failure(COPYING, error);
        let status = if error.is_not_found() { Status::VersionChanged } else { failure.status };
        StepError::Store(Failure { status, ..failure })
    }
}

/// Takes the label out of the metadata that a master has sent for a new object.
fn split_label(mut metadata: Properties) -> (Option<Properties>, Box<AttributeChange>) {
    let label = Box::new(Label::held_in(&metadata));
    metadata.retain(|(name, _)| name != LABEL_PROPERTY);
    (Some(metadata), label)
}

/// Predicts which attributes the master will tell this worker to set on a closed file. Setting them in advance saves a
/// request. The prediction never changes the owner or group, or turns the file into a symbolic link, because those need
/// the master's approval.
fn likely_change(closing: &Attributes, kept: KeptAttributes) -> Option<AttributeChange> {
    let attributes = Attributes { owner: None, group: None, ..closing.clone() };
    (kept == KeptAttributes::AllButOwners && closing.mode != Some(SYMLINK_MODE) && !attributes.is_empty())
        .then(|| AttributeChange { attributes, ..AttributeChange::default() })
}

/// Whether writes to this store can use group commit. Only a local-folder under-store that does not set file owners
/// can, because one thread writes the whole group with the permissions of one user.
fn shares_syncs(store: &dyn UnderStore) -> bool {
    store.local().is_some() && store.kept_attributes() != KeptAttributes::All
}

/// Publishes files together, and hands each back with its result.
async fn publish_all(
    store: &dyn UnderStore,
    mut files: Vec<(StagedWrite, Condition)>,
) -> Vec<(StagedWrite, Result<VersionToken, StoreError>)> {
    let results = store.publish_all(&mut files).await;
    files.into_iter().map(|(staged, _)| staged).zip(results).collect()
}
