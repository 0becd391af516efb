//! The publisher: writes a file block by block into its under-store, and makes it visible at the end.
//!
//! ```text
//!  client            shard of block 0        publisher (one task per file)      master          under-store
//!    StageParts(0) -------->  step  ------------> share what block 0 has so far, write ------------>  parts
//!    Stage(0) ------------->  step  ------------> share the rest of block 0, write ---------------->  parts
//!    Stage(1) ------------->  step  ------------> read from owner, write --------------------------->  parts
//!    Publish  ------------->  step  ------------> seal  -------------------------------------------> durable
//!                                                 PublishIntent ----------> logged
//!                                                 publish  ---------------------------------------->  visible
//!                                                 PublishDone ------------> logged
//!    <--- acknowledged <---------------------------
//! ```
//!
//! A copy within the under-store has one step instead of all `Stage` steps: the store copies an existing file into the
//! staged write. A small file has only `Publish`, which stages its block first. A `Stage` may name ranges that the
//! store copies, so that a change to a large object sends only what is new. After `TakeParts` the store has all
//! bytes (`passed_parts`), and a `Stage` only keeps its block cached.
//!
//! Invariants:
//! - Nothing is visible under the path before the intent is logged.
//! - Nothing is acknowledged before its completion is logged.
//! - Blocks are staged in order. `Restage` may then replace bytes of one, if the store allows that.

use crate::agent::SharedWorkerState;
use crate::agent::master::is_transient;
use crate::agent::publication::{CopiedRange, CopySource, MASTER_TIMEOUT, PUBLISHING, Publication, StepError, WRITING};
use crate::agent::written::Fill;
use crate::error::stopping;
use crate::shard::keeps_blocks;
use citius_rpc::{Backoff, Tokio};
use citius_understore::{Condition, Piece, Settled, StagedBody, StagedRecord, VersionToken};
use citius_wire::units::SECTOR_BYTES;
use citius_wire::{
    Attributes, Claims, Closing, Failure, FileKey, Operation, PUT_BYTES_MAX, Published, Status, UploadName,
    WriterAttributes, etag_of_token,
};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};

/// Steps that may wait for the task of one file. A client has fewer in flight.
const STEPS_MAX: usize = 256;
/// Files that may be published at once.
const FILES_MAX: usize = 16 << 10;
/// After this time without a step, the publisher asks the master whether the writer lease still exists.
const WRITER_IDLE_TIMEOUT: Duration = Duration::from_secs(180);
/// Poll interval for an abort during a long copy.
const ABORT_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Published files whose new keys are remembered at least: those of several seconds, at the highest rate.
const PUBLISHED_MAX: usize = 1 << 15;
/// How long a writer waits for the outcome of a publication whose reply was lost. After that the writer gets a failure,
/// and the outcome is determined without it.
const OUTCOME_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the publisher tries to determine an unknown outcome. After that the intent stays in the log until this
/// worker ends, and the master then settles it.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// The pauses between its attempts.
const SETTLE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(10));

/// Ends the error message of a failed publication. Further steps get only this, while its staged data is removed.
const WRITE_FAILED: &str = "the write has failed: write the file again";

/// A step of a publication.
pub(crate) enum Step {
    /// Stages a sealed block, or what the under-store does not copy of it.
    Stage { index: u32, length: u32, copied: Vec<CopiedRange>, done: oneshot::Sender<Result<(), Failure>> },
    /// Stages the whole parts among the first bytes of a block, which may not be sealed yet.
    StageParts { index: u32, length: u32, done: oneshot::Sender<Result<(), Failure>> },
    /// Stages the changes of a block that was written again.
    Restage { index: u32, length: u32, changed: Vec<Range<u64>>, done: oneshot::Sender<Result<(), Failure>> },
    /// Has the under-store copy another file.
    Copy { source: CopySource, done: oneshot::Sender<Result<(), Failure>> },
    /// Takes over the parts of a multipart upload that the bucket has.
    TakeParts { upload: UploadName, length: u64, done: oneshot::Sender<Result<(), Failure>> },
    /// Makes the file visible after all blocks are staged.
    Publish { length: u64, closing: Box<Closing>, done: oneshot::Sender<Result<Published, Failure>> },
}

impl Step {
    fn answer(self, result: Result<Published, Failure>) {
        // The receiver may be gone; then nobody needs the result.
        match self {
            Self::Stage { done, .. }
            | Self::StageParts { done, .. }
            | Self::Restage { done, .. }
            | Self::TakeParts { done, .. }
            | Self::Copy { done, .. } => drop(done.send(result.map(drop))),
            Self::Publish { done, .. } => drop(done.send(result)),
        }
    }
}

/// The files that this worker publishes.
#[derive(Default)]
pub(crate) struct Publisher {
    files: Mutex<HashMap<FileKey, mpsc::Sender<Step>>>,
    /// Results of recently published files, for writers that retry because the reply was lost: the newer ones, and
    /// the older ones.
    published: Mutex<[HashMap<FileKey, Published>; 2]>,
}

impl Publisher {
    /// Sends a step to the task of its file, and waits for its result. Never blocks, so shards may call it.
    pub(crate) async fn step<T>(
        &self,
        worker_state: &Arc<SharedWorkerState>,
        claims: &Arc<Claims>,
        step: impl FnOnce(oneshot::Sender<Result<T, Failure>>) -> Step,
    ) -> Result<T, Failure> {
        let (done, answer) = oneshot::channel();
        if let Some(published) = self.published(claims.file) {
            step(done).answer(Ok(published));
        } else if self.task_of(worker_state, claims)?.try_send(step(done)).is_err() {
            let text = format!("more than {STEPS_MAX} blocks of one file are waiting to be staged: try again later");
            return Err(Failure::new(Status::Busy, text));
        }
        answer.await.map_err(|_| stopping())?
    }

    /// The queue of the task of a file. The first call starts the task.
    fn task_of(
        &self,
        worker_state: &Arc<SharedWorkerState>,
        claims: &Arc<Claims>,
    ) -> Result<mpsc::Sender<Step>, Failure> {
        let mut files = self.files.lock();
        match files.get(&claims.file) {
            // A second task would stage data again while the first one removes it.
            Some(sender) if sender.is_closed() => Err(Failure::new(Status::UnderStore, WRITE_FAILED)),
            Some(sender) => Ok(sender.clone()),
            None if files.len() >= FILES_MAX => Err(Failure::new(
                Status::Busy,
                format!("this worker is publishing {FILES_MAX} files, its limit: try again later"),
            )),
            None => {
                let (sender, steps) = mpsc::channel(STEPS_MAX);
                files.insert(claims.file, sender.clone());
                let worker_state = Arc::clone(worker_state);
                let claims = Arc::clone(claims);
                worker_state.runtime.clone().spawn(async move {
                    let file = claims.file;
                    let user = Some(claims.user.as_str()).filter(|user| *user != citius_wire::ADMIN_USER);
                    citius_understore::act_for(user, run(&worker_state, &claims, steps)).await;
                    let mut files = worker_state.publisher.files.lock();
                    if files.get(&file).is_some_and(mpsc::Sender::is_closed) {
                        files.remove(&file);
                    }
                });
                Ok(sender)
            }
        }
    }

    /// The result for a file that was published here recently.
    pub(crate) fn published(&self, file: FileKey) -> Option<Published> {
        self.published.lock().iter().find_map(|keys| keys.get(&file).cloned())
    }

    fn record_published(&self, file: FileKey, published: Published) {
        let [newer, older] = &mut *self.published.lock();
        if newer.len() >= PUBLISHED_MAX {
            *older = std::mem::take(newer);
        }
        newer.insert(file, published);
    }

    /// Aborts the publication of a file, on request of the master. The task finishes the steps that it already has, and
    /// then removes its staged data.
    pub(crate) fn forget(&self, file: FileKey) {
        self.files.lock().remove(&file);
    }
}

/// The task of one file: runs until the file is published, fails or is aborted.
async fn run(worker_state: &Arc<SharedWorkerState>, claims: &Claims, mut steps: mpsc::Receiver<Step>) {
    let mut file = WrittenFile {
        worker_state,
        claims,
        publication: Publication::new(worker_state, claims.mount, &claims.path, claims.file, None),
        next_index: 0,
        copied: None,
        has_taken_parts: false,
        length: 0,
        is_partly_staged: false,
        unreported: None,
        unsettled_intent: None,
    };
    let failure = loop {
        let step = match timeout(WRITER_IDLE_TIMEOUT, steps.recv()).await {
            Ok(Some(step)) => step,
            // The writer is slow but still alive, and its next block must find the staged ones.
            Err(_) if file.check_not_aborted().await.is_ok() => continue,
            Ok(None) | Err(_) => {
                file.abandon().await;
                return;
            }
        };
        if !matches!(step, Step::StageParts { .. })
            && let Some(failure) = file.unreported.take()
        {
            step.answer(Err(failure.clone()));
            break failure;
        }
        let (staged, done) = match step {
            Step::StageParts { index, length, done } => {
                file.stage_parts(index, length).await;
                (Ok(()), done)
            }
            Step::Stage { index, length, copied, done } => (file.stage(index, length, &copied).await, done),
            Step::Restage { index, length, changed, done } => (file.restage(index, length, &changed).await, done),
            Step::TakeParts { upload, length, done } => (file.take_parts(&upload, length).await, done),
            Step::Copy { source, done } => {
                let copied = tokio::select! {
                    copied = file.copy(source) => copied,
                    () = aborted(&steps) => Err(Failure::new(Status::Aborted, "the copy was aborted")),
                };
                (copied, done)
            }
            Step::Publish { length, closing, done } => {
                let Closing { attributes, metadata } = *closing;
                file.publication.offer_metadata(metadata);
                let staged = file.stage_if_small(length).await;
                if let Some(failure) = staged.as_ref().err().filter(|failure| file.can_retry(failure)) {
                    drop(done.send(Err(failure.clone())));
                    continue;
                }
                let result = async {
                    staged?;
                    file.publish(length, attributes).await
                }
                .await
                .map_err(final_failure);
                steps.close();
                drop(done.send(result.clone()));
                match result {
                    Ok(_) => return,
                    Err(failure) => break failure,
                }
            }
        };
        match staged {
            Ok(()) => drop(done.send(Ok(()))),
            Err(failure) if file.can_retry(&failure) => drop(done.send(Err(failure))),
            Err(failure) => {
                let failure = final_failure(failure);
                drop(done.send(Err(failure.clone())));
                break failure;
            }
        }
    };
    // After a partial write the publication stays failed. All further steps get the first failure at once, because
    // removing the staged data may take long if the store is unreachable.
    steps.close();
    while let Some(step) = steps.recv().await {
        step.answer(Err(failure.clone()));
    }
    file.abandon().await;
}

/// Returns when the master has aborted the file. A copy may take hours, and must end then.
async fn aborted(steps: &mpsc::Receiver<Step>) {
    while !steps.is_closed() {
        sleep(ABORT_POLL_INTERVAL).await;
    }
}

/// A file whose writer waits for its publication.
struct WrittenFile<'a> {
    worker_state: &'a Arc<SharedWorkerState>,
    claims: &'a Claims,
    publication: Publication<'a>,
    next_index: u32,
    /// The file that was copied into the staged write, instead of blocks.
    copied: Option<CopySource>,
    /// Whether the content is the parts of a multipart upload.
    has_taken_parts: bool,
    length: u64,
    /// Whether a block may have been written only in part.
    is_partly_staged: bool,
    /// The failure of a `StageParts`, whose reply the writer ignores. Its next other step gets it.
    unreported: Option<Failure>,
    /// A failed publication. The log may have its intent, and does not know yet that it failed.
    unsettled_intent: Option<StagedRecord>,
}

/// A part of a file that is staged in one step.
enum Section<'a> {
    /// These bytes of its block.
    Written(Range<usize>),
    Copied(&'a CopiedRange),
}

/// Why a file was not published.
enum PublishError {
    /// The file is not published, and never will be.
    NotPublished(Failure),
    /// The under-store could not be asked yet whether the file is published.
    UnknownOutcome(Failure),
}

impl WrittenFile<'_> {
    /// Whether the writer may repeat a failed step: its block could not be read right now, and nothing of it was
    /// written.
    fn can_retry(&self, failure: &Failure) -> bool {
        failure.status.is_retryable() && !self.is_partly_staged
    }

    async fn stage(&mut self, index: u32, length: u32, copied: &[CopiedRange]) -> Result<(), Failure> {
        if index < self.next_index {
            // A retry, because the reply was lost.
            return Ok(());
        }
        if index > self.next_index {
            // If the file was aborted, its task is gone too. Then the writer must get that reason.
            self.check_not_aborted().await?;
            return Err(Failure::invalid(format!("block {index} cannot be staged before block {}", self.next_index)));
        }
        let start = u64::from(index) * u64::from(self.claims.block_bytes);
        let block = start..start + u64::from(length);
        let sections = if self.has_taken_parts { Vec::new() } else { self.sections(block, copied)? };
        let first_written = sections.iter().find_map(|section| match section {
            Section::Written(range) => Some(range.start / SECTOR_BYTES * SECTOR_BYTES),
            Section::Copied(_) => None,
        });
        let (skipped, bytes) = match first_written {
            Some(first) => (first, self.read(index, first..length as usize, Fill::Sealed).await?),
            None => (0, Piece::default()),
        };
        self.publication.begin().await?;
        self.is_partly_staged = true;
        for section in sections {
            self.length += match section {
                Section::Written(range) => {
                    let written = self.intact(bytes.slice(range.start - skipped..range.end - skipped))?;
                    self.publication.write(written).await.map(|()| range.len() as u64)
                }
                Section::Copied(copied) => self.publication.append_copy(copied).await.map(|()| copied.len()),
            }?;
        }
        self.is_partly_staged = false;
        self.worker_state.notify_staged(self.claims, index).await;
        self.next_index += 1;
        Ok(())
    }

    /// Stages the whole parts among the first `length` bytes of the next block. If they cannot be read now, they are left
    /// to a later step.
    ///
    /// No borrowed byte may stay in the store's buffer: an idle writer's block could then not be spilled. The store holds
    /// its first part back until more bytes follow, so that part comes with a copy of the next sector.
    async fn stage_parts(&mut self, index: u32, length: u32) {
        let start = u64::from(index) * u64::from(self.claims.block_bytes);
        let is_next =
            index == self.next_index && self.copied.is_none() && !self.has_taken_parts && self.unreported.is_none();
        let Some(staged) = self.length.checked_sub(start).filter(|_| is_next) else { return };
        let Ok(Some(part_bytes)) = self.publication.part_bytes().await else { return };
        let parts_end = (length.saturating_sub(SECTOR_BYTES as u32) / part_bytes * part_bytes) as usize;
        if staged >= parts_end as u64 {
            return;
        }
        let range = staged as usize..if self.length == 0 { parts_end + SECTOR_BYTES } else { parts_end };
        let bytes = match self.read(index, range.clone(), Fill::Growing).await {
            Ok(bytes) => bytes,
            Err(failure) => return tracing::debug!(%failure, "cannot upload parts before their block is sealed"),
        };
        let sectors = |range| bytes.slice(range).expect("whole sectors are not verified");
        let parts_bytes = parts_end - range.start;
        let pieces = [sectors(0..parts_bytes), sectors(parts_bytes..range.len()).copied()];
        for piece in pieces.into_iter().filter(|piece| !piece.unverified().is_empty()) {
            if let Err(error) = self.publication.write(piece).await {
                self.unreported = Some(final_failure(error.into()));
                return self.publication.abandon().await;
            }
        }
        self.length += range.len() as u64;
    }

    async fn read(&mut self, index: u32, range: Range<usize>, fill: Fill) -> Result<Piece, Failure> {
        self.worker_state.read_written(self.claims, (index, range), fill, &self.publication.share).await
    }

    fn intact<T>(&self, verified: citius_understore::Result<T>) -> Result<T, Failure> {
        verified.map_err(|error| self.publication.failure(WRITING, &error))
    }

    /// Any failure is final, because the staged bytes then differ from the block.
    async fn restage(&mut self, index: u32, length: u32, changed: &[Range<u64>]) -> Result<(), Failure> {
        self.is_partly_staged = true;
        let block_bytes = u64::from(self.claims.block_bytes);
        let start = u64::from(index) * block_bytes;
        if index >= self.next_index || self.length.saturating_sub(start).min(block_bytes) != u64::from(length) {
            return Err(Failure::invalid(format!("block {index} was not staged with {length} bytes")));
        }
        let bytes = self.read(index, 0..length as usize, Fill::Sealed).await?;
        self.publication.rewrite(start, self.intact(bytes.verified())?, changed).await?;
        self.is_partly_staged = false;
        self.worker_state.notify_staged(self.claims, index).await;
        Ok(())
    }

    /// The sections that are left to stage of a block. `stage_parts`, or a range from an earlier block, may have
    /// covered its beginning.
    fn sections<'a>(&self, block: Range<u64>, copied: &'a [CopiedRange]) -> Result<Vec<Section<'a>>, Failure> {
        let invalid = |text| Err(Failure::invalid(format!("{}: {text}", self.claims.path)));
        if self.length < block.start {
            return invalid("only the last block may be short");
        }
        let written = |from: u64, to: u64| {
            (from < to).then(|| Section::Written((from - block.start) as usize..(to - block.start) as usize))
        };
        let mut sections = Vec::new();
        let mut position = self.length;
        for next in copied {
            let is_in_source = !next.range.is_empty() && next.range.end <= next.source.length;
            if !(position..block.end).contains(&next.offset) || !is_in_source || next.source.mount != self.claims.mount
            {
                return invalid("a copied range must begin in its block, and lie in a file of the same mount");
            }
            sections.extend(written(position, next.offset).into_iter().chain([Section::Copied(next)]));
            position = next.offset + next.len();
        }
        sections.extend(written(position, block.end));
        Ok(sections)
    }

    /// Stages a small file of which nothing is staged yet.
    async fn stage_if_small(&mut self, length: u64) -> Result<(), Failure> {
        if length > PUT_BYTES_MAX as u64 || self.has_content() {
            return Ok(());
        }
        let content = match length {
            0 => Piece::default(),
            _ => self.read(0, 0..length as usize, Fill::Sealed).await?,
        };
        self.worker_state.store_to_write(self.claims.mount).await?;
        self.is_partly_staged = true;
        self.publication.write_whole(self.intact(content.verified())?).await?;
        (self.is_partly_staged, self.next_index, self.length) = (false, 1, length);
        Ok(())
    }

    async fn copy(&mut self, source: CopySource) -> Result<(), Failure> {
        if self.copied.as_ref() == Some(&source) {
            // A retry, because the reply was lost.
            return Ok(());
        }
        if self.has_content() {
            let words = format!("{} already has content and cannot become a copy of {}", self.claims.path, source.path);
            return Err(Failure::invalid(words));
        }
        self.publication.begin().await?;
        self.is_partly_staged = true;
        self.publication.copy(&source).await?;
        self.is_partly_staged = false;
        self.length = source.length;
        self.copied = Some(source);
        Ok(())
    }

    async fn take_parts(&mut self, upload: &UploadName, length: u64) -> Result<(), Failure> {
        if self.has_taken_parts {
            // A retry, because the reply was lost.
            return Ok(());
        }
        if self.has_content() {
            return Err(Failure::invalid(format!("{} already has content", self.claims.path)));
        }
        self.worker_state.take_parts(self.claims, &mut self.publication, upload, length).await?;
        (self.has_taken_parts, self.length) = (true, length);
        Ok(())
    }

    fn has_content(&self) -> bool {
        self.copied.is_some() || self.has_taken_parts || self.next_index > 0 || self.length > 0
    }

    async fn publish(&mut self, length: u64, attributes: Attributes) -> Result<Published, Failure> {
        if length != self.length {
            self.check_not_aborted().await?;
            return Err(Failure::invalid(format!(
                "{} bytes are staged, but the file should have {length}",
                self.length
            )));
        }
        let file = self.claims.file;
        self.publication.expect_attributes(&attributes).await?;
        // From here on the log may have the intent, even if the reply is lost.
        let record = self.unsettled_intent.insert(self.publication.seal().await?);
        let given =
            (!attributes.is_empty()).then(|| Box::new(WriterAttributes { user: self.claims.user.clone(), attributes }));
        let logged = self.publication.log_intent(record, length, given).await;
        let record = record.clone();
        let condition = match logged {
            // The under-store has got no request that must be waited out, so the path is free for another attempt.
            Err(StepError::Master(refusal)) if !is_transient(&refusal) => {
                self.publication.abandon().await;
                if self.worker_state.master.operate(Operation::PublishFailed { file }, MASTER_TIMEOUT).await.is_ok() {
                    self.unsettled_intent = None;
                }
                return Err(refusal);
            }
            outcome => self.publication.condition_of(outcome?)?,
        };
        let token = match self.publish_staged(record, condition).await {
            Ok(token) => token,
            Err(PublishError::NotPublished(failure)) => {
                // Before the reply, so that the writer finds the path free. If the master is unreachable, it learns
                // this later.
                let _ = timeout(MASTER_TIMEOUT, self.abandon()).await;
                return Err(failure);
            }
            // The intent stays unsettled, and reserves the path until the outcome is known.
            Err(PublishError::UnknownOutcome(failure)) => return Err(failure),
        };
        self.unsettled_intent = None;
        let [key, blocks_key] = self.publication.log_done(&token, SETTLE_TIMEOUT).await?;
        let etag = etag_of_token(token.as_bytes()).map(str::to_owned);
        let published = Published { file: key, etag, encryption: self.publication.encryption.clone() };
        // First, so that a repeated `Put` finds either the block or the key.
        self.worker_state.publisher.record_published(file, published.clone());
        if keeps_blocks(self.claims) {
            self.worker_state.shards.rekey(file, blocks_key);
        } else {
            self.worker_state.shards.drop_file(file);
        }
        Ok(published)
    }

    /// Publishes the staged write. If the store's reply leaves the outcome open, determines it within the time that a
    /// writer waits.
    async fn publish_staged(
        &mut self,
        record: StagedRecord,
        condition: Condition,
    ) -> Result<VersionToken, PublishError> {
        let error = match self.publication.publish(condition).await {
            Ok(token) => return Ok(token),
            Err(error) => error,
        };
        let record = self.unsettled_intent.insert(record.after_failure(&error)).clone();
        match self.settle(&record, OUTCOME_TIMEOUT).await {
            Ok(Settled::Published(token)) => {
                tracing::info!(file = %self.claims.file, %error, "a file was published in spite of an error");
                Ok(token)
            }
            Ok(Settled::Unknowable) if !error.refuses_publication() => {
                let failed = self.publication.failure(PUBLISHING, &error).message;
                let words = format!("{failed}; the file has changed, so the append may have happened");
                Err(PublishError::NotPublished(Failure::new(Status::UnderStore, words)))
            }
            Ok(Settled::Absent | Settled::Unknowable) => {
                Err(PublishError::NotPublished(conflict_if_exists(self.publication.failure(PUBLISHING, &error))))
            }
            Err(settling) => Err(PublishError::UnknownOutcome(unknown_outcome(
                &self.publication.failure(PUBLISHING, &error),
                &settling,
            ))),
        }
    }

    /// Makes sure that a publication can no longer happen, and determines whether it did.
    async fn settle(&self, record: &StagedRecord, timeout: Duration) -> Result<Settled, Failure> {
        let mut backoff = SETTLE_BACKOFF;
        let deadline = Instant::now() + timeout;
        loop {
            let settled = match self.worker_state.store(self.claims.mount).await {
                Ok(store) => store.settle(record).await.map_err(|error| self.publication.failure(PUBLISHING, &error)),
                Err(failure) => Err(failure),
            };
            let was_refused = record.body == StagedBody::Small { publish_by_ms: 0 };
            match settled {
                // The store has refused the file, and now refuses the check too, as after a change of keys.
                Err(failure) if was_refused && failure.status == Status::PermissionDenied => {
                    return Ok(Settled::Absent);
                }
                Err(failure) if Instant::now() < deadline => {
                    tracing::warn!(file = %self.claims.file, %failure, "cannot determine yet whether a file was published");
                }
                settled => return settled,
            }
            sleep(backoff.next_pause(&Tokio)).await;
        }
    }

    /// Checks that the file is still being written.
    ///
    /// # Errors
    /// The master's reason why it is not.
    async fn check_not_aborted(&self) -> Result<(), Failure> {
        let file = self.claims.file;
        match self.worker_state.master.operate(Operation::PersistedKey { file }, MASTER_TIMEOUT).await {
            Err(failure) if matches!(failure.status, Status::Aborted | Status::NotFound) => {
                Err(Failure { status: Status::Aborted, ..failure })
            }
            // If the master does not answer, the file was not aborted.
            _ => Ok(()),
        }
    }

    /// Removes the staged data, and logs the outcome of an unsettled intent. May be cancelled and repeated.
    async fn abandon(&mut self) {
        self.publication.abandon().await;
        let Some(record) = self.unsettled_intent.clone() else { return };
        let file = self.claims.file;
        // Otherwise the intent would reserve the path as long as this worker lives.
        let end = match self.settle(&record, SETTLE_TIMEOUT).await {
            Ok(Settled::Absent | Settled::Unknowable) => Operation::PublishFailed { file },
            Ok(Settled::Published(token)) => Operation::PublishDone { file, token: token.as_bytes().to_vec() },
            Err(failure) => {
                tracing::error!(%file, %failure, "cannot determine whether a file was published; the master will");
                self.unsettled_intent = None;
                return;
            }
        };
        if let Err(failure) = self.worker_state.master.operate(end, SETTLE_TIMEOUT).await {
            tracing::warn!(%file, %failure, "cannot report the outcome of a publication to the master");
        }
        self.unsettled_intent = None;
    }
}

impl From<StepError> for Failure {
    fn from(error: StepError) -> Self {
        match error {
            StepError::Store(failure) => failure,
            StepError::Master(failure) => unconfirmed(failure),
        }
    }
}

/// The failure that ends a publication. It is never retryable: a retry would need blocks that are gone.
pub(super) fn final_failure(failure: Failure) -> Failure {
    if !failure.status.is_retryable() {
        return failure;
    }
    Failure::new(Status::UnderStore, format!("{}; {WRITE_FAILED}", failure.message))
}

/// The failure for a step that no master has confirmed within [`MASTER_TIMEOUT`]. Like [`final_failure`] it is not
/// retryable, but it does not blame the under-store.
fn unconfirmed(failure: Failure) -> Failure {
    if !is_transient(&failure) {
        return failure;
    }
    let words = format!("no master has confirmed the write within {MASTER_TIMEOUT:?} ({failure}); {WRITE_FAILED}");
    Failure::new(Status::TimedOut, words)
}

/// The failure for a publication with an unknown outcome. Not retryable: a retry would get the same answer.
fn unknown_outcome(failed: &Failure, settling: &Failure) -> Failure {
    let words = format!(
        "{}; it is unknown whether the file was published ({}). This is determined when the under-store answers; until \
         then nobody else can write the file",
        failed.message, settling.message
    );
    Failure::new(Status::UnderStore, words)
}

/// The failure of a publication. If a file appeared at the path since this one was created, that is a conflict.
fn conflict_if_exists(failure: Failure) -> Failure {
    match failure.status {
        Status::AlreadyExists => Failure::new(
            Status::Conflict,
            format!(
                "{}: another client created it while this file was being written; it was not overwritten",
                failure.message
            ),
        ),
        _ => failure,
    }
}
