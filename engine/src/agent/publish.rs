//! The publisher: writes a file block by block into its under-store, and makes it visible at the end.
//!
//! ```text
//!  client            shard of block 0        publisher (one task per file)      master          under-store
//!    Stage(0) ------------->  step  ------------> share block 0, write ---------------------------->  parts
//!    Stage(1) ------------->  step  ------------> read from owner, write --------------------------->  parts
//!    Publish  ------------->  step  ------------> seal  -------------------------------------------> durable
//!                                                 PublishIntent ----------> logged
//!                                                 publish  ---------------------------------------->  visible
//!                                                 PublishDone ------------> logged
//!    <--- acknowledged <---------------------------
//! ```
//!
//! A copy within the under-store has one step instead of all `Stage` steps: the store copies an existing file into the
//! staged write.
//!
//! Invariants:
//! - Nothing is visible under the path before the intent is logged.
//! - Nothing is acknowledged before its completion is logged.
//! - Blocks are staged once, in order.
//! - The master can settle everything that a crashed worker leaves behind: an upload id is in the log, and the name of
//!   a temporary file follows from the file's id.

use crate::agent::Node;
use crate::agent::master::{is_transient, unexpected_outcome};
use crate::driver::{ShardMessage, keeps_blocks};
use citius_understore::{Condition, FileId, Settled, Staged, StagedBody, StagedRecord, StorePath, VersionToken};
use citius_wire::{Failure, FileKey, Operation, Outcome, Right, Status};
use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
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
/// Published files whose new keys are remembered.
const PUBLISHED_MAX: usize = 4096;
/// How long a step tries to reach the master before it fails.
pub(super) const MASTER_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a writer waits for the outcome of a publication whose reply was lost. After that the writer gets a failure,
/// and the outcome is determined without it.
const OUTCOME_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the publisher tries to determine an unknown outcome. After that the intent stays in the log until this
/// worker ends, and the master then settles it.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
/// Delay before the first retry; each further one doubles it, up to [`SETTLE_BACKOFF_MAX`].
const SETTLE_BACKOFF_MIN: Duration = Duration::from_millis(100);
const SETTLE_BACKOFF_MAX: Duration = Duration::from_secs(10);

/// The operations that error messages name.
const WRITING: &str = "writing";
const PUBLISHING: &str = "publishing";
const COPYING: &str = "copying";
/// Ends the error message of a failed publication. Further steps get only this, while its staged data is removed.
const WRITE_FAILED: &str = "the write has failed: write the file again";

/// A version of a file in an under-store.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct CopySource {
    pub(crate) path: StorePath,
    pub(crate) token: VersionToken,
    pub(crate) length: u64,
}

/// A step of a publication.
pub(crate) enum Step {
    /// Stages a sealed block.
    Stage { index: u32, length: u32, done: oneshot::Sender<Result<(), Failure>> },
    /// Has the under-store copy another file.
    Copy { source: CopySource, done: oneshot::Sender<Result<(), Failure>> },
    /// Makes the file visible after all blocks are staged.
    Publish {
        length: u64,
        /// Receives the file's new key.
        done: oneshot::Sender<Result<FileKey, Failure>>,
    },
}

impl Step {
    fn succeed(self, key: FileKey) {
        match self {
            Self::Stage { done, .. } | Self::Copy { done, .. } => drop(done.send(Ok(()))),
            Self::Publish { done, .. } => drop(done.send(Ok(key))),
        }
    }

    fn fail(self, failure: Failure) {
        // The receiver may be gone; then nobody needs the result.
        match self {
            Self::Stage { done, .. } | Self::Copy { done, .. } => drop(done.send(Err(failure))),
            Self::Publish { done, .. } => drop(done.send(Err(failure))),
        }
    }
}

/// The files that this worker publishes.
#[derive(Default)]
pub(crate) struct Publisher {
    files: Mutex<HashMap<FileKey, mpsc::Sender<Step>>>,
    /// New keys of recently published files, for writers that retry because the reply was lost.
    published: Mutex<HashMap<FileKey, FileKey>>,
}

impl Publisher {
    /// Sends a step to the task of its file. The first step starts the task. Never blocks, so shards may call it.
    pub(crate) fn step(&self, node: &Arc<Node>, right: &Arc<Right>, step: Step) {
        let known = self.published.lock().unwrap_or_else(PoisonError::into_inner).get(&right.file).copied();
        if let Some(key) = known {
            return step.succeed(key);
        }
        let mut files = self.files.lock().unwrap_or_else(PoisonError::into_inner);
        let sender = match files.get(&right.file) {
            // A second task would stage data again while the first one removes it.
            Some(sender) if sender.is_closed() => {
                drop(files);
                return step.fail(Failure::new(Status::UnderStore, WRITE_FAILED));
            }
            Some(sender) => sender.clone(),
            None if files.len() >= FILES_MAX => {
                drop(files);
                return step.fail(Failure::new(
                    Status::Busy,
                    format!("this worker is publishing {FILES_MAX} files, its limit: try again later"),
                ));
            }
            None => {
                let (sender, steps) = mpsc::channel(STEPS_MAX);
                files.insert(right.file, sender.clone());
                let (node, right) = (Arc::clone(node), Arc::clone(right));
                node.runtime.clone().spawn(async move {
                    let file = right.file;
                    run(&node, right, steps).await;
                    let mut files = node.publisher.files.lock().unwrap_or_else(PoisonError::into_inner);
                    if files.get(&file).is_some_and(mpsc::Sender::is_closed) {
                        files.remove(&file);
                    }
                });
                sender
            }
        };
        drop(files);
        if let Err(error) = sender.try_send(step) {
            error.into_inner().fail(Failure::new(
                Status::Busy,
                format!("more than {STEPS_MAX} blocks of one file are waiting to be staged: try again later"),
            ));
        }
    }

    /// Aborts the publication of a file, on request of the master. The task finishes the steps that it already has, and
    /// then removes its staged data.
    pub(crate) fn forget(&self, file: FileKey) {
        self.files.lock().unwrap_or_else(PoisonError::into_inner).remove(&file);
    }
}

impl Node {
    /// Encodes a record for the log, with its time limit by the master's clock.
    pub(super) fn export(&self, record: StagedRecord) -> Vec<u8> {
        record.exported(self.clock.now_ms()).encode()
    }
}

/// The task of one file: runs until the file is published, fails or is aborted.
async fn run(node: &Arc<Node>, right: Arc<Right>, mut steps: mpsc::Receiver<Step>) {
    let mut publication = Publication {
        node,
        right,
        staged: None,
        next_index: 0,
        copied: None,
        length: 0,
        is_partly_staged: false,
        is_upload_logged: false,
        unsettled_intent: None,
    };
    let failure = loop {
        let step = match timeout(WRITER_IDLE_TIMEOUT, steps.recv()).await {
            Ok(Some(step)) => step,
            // The writer is slow but still alive, and its next block must find the staged ones.
            Err(_) if publication.check_not_aborted().await.is_ok() => continue,
            Ok(None) | Err(_) => {
                publication.abandon().await;
                return;
            }
        };
        let (staged, done) = match step {
            Step::Stage { index, length, done } => (publication.stage(index, length).await, done),
            Step::Copy { source, done } => {
                let copied = tokio::select! {
                    copied = publication.copy(source) => copied,
                    () = aborted(&steps) => Err(Failure::new(Status::Aborted, "the copy was aborted")),
                };
                (copied, done)
            }
            Step::Publish { length, done } => {
                let result = publication.publish(length).await.map_err(final_failure);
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
            // The block could not be read right now. The writer will retry.
            Err(failure) if failure.status.is_retryable() && !publication.is_partly_staged => {
                drop(done.send(Err(failure)))
            }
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
        step.fail(failure.clone());
    }
    publication.abandon().await;
}

/// Returns when the master has aborted the file. A copy may take hours, and must end then.
async fn aborted(steps: &mpsc::Receiver<Step>) {
    while !steps.is_closed() {
        sleep(ABORT_POLL_INTERVAL).await;
    }
}

struct Publication<'a> {
    node: &'a Arc<Node>,
    right: Arc<Right>,
    staged: Option<Box<dyn Staged>>,
    next_index: u32,
    /// The file that was copied into the staged write, instead of blocks.
    copied: Option<CopySource>,
    length: u64,
    /// Whether a block may have been written only in part.
    is_partly_staged: bool,
    /// Whether the log has the upload id. Without it, a crash would leave an orphaned upload.
    is_upload_logged: bool,
    /// A failed publication. The log may have its intent, and does not know yet that it failed.
    unsettled_intent: Option<StagedRecord>,
}

/// Why a file was not published.
enum PublishError {
    /// The file is not published, and never will be.
    NotPublished(Failure),
    /// The under-store could not be asked yet whether the file is published.
    UnknownOutcome(Failure),
}

impl Publication<'_> {
    async fn stage(&mut self, index: u32, length: u32) -> Result<(), Failure> {
        if index < self.next_index {
            // A retry, because the reply was lost.
            return Ok(());
        }
        if index > self.next_index {
            // If the file was aborted, its task is gone too. Then the writer must get that reason.
            self.check_not_aborted().await?;
            return Err(Failure::new(
                Status::InvalidArgument,
                format!("block {index} cannot be staged before block {}", self.next_index),
            ));
        }
        let bytes = self.node.read_written_block(&self.right, index, length).await?;
        self.staged_write().await?;
        self.is_partly_staged = true;
        let written = self.staged_write().await?.write(bytes).await.map_err(|error| self.failed(WRITING, &error));
        // Logged even if the first parts failed: a store that refused the parts may refuse their removal too, and the
        // master can retry it from the log.
        let logged = self.log_upload().await;
        written.and(logged)?;
        self.is_partly_staged = false;
        self.node.notify_staged(&self.right, index).await;
        self.next_index += 1;
        self.length += u64::from(length);
        Ok(())
    }

    async fn copy(&mut self, source: CopySource) -> Result<(), Failure> {
        if self.copied.as_ref() == Some(&source) {
            // A retry, because the reply was lost.
            return Ok(());
        }
        if self.copied.is_some() || self.next_index > 0 {
            let words = format!("{} already has content and cannot become a copy of {}", self.right.path, source.path);
            return Err(Failure::new(Status::InvalidArgument, words));
        }
        self.staged_write().await?;
        self.is_partly_staged = true;
        let begun = self.staged_write().await?.copy(&source.path, &source.token, source.length).await;
        // Logged as for blocks, and before the long wait for the copy.
        let logged = self.log_upload().await;
        begun.map_err(|error| self.copy_failure(&error)).and(logged)?;
        self.staged_write().await?.seal().await.map_err(|error| self.copy_failure(&error))?;
        self.is_partly_staged = false;
        self.length = source.length;
        self.copied = Some(source);
        Ok(())
    }

    /// A missing source is reported as changed, as it is to readers: the master may not know yet that it is gone, and
    /// is then asked again.
    fn copy_failure(&self, error: &citius_understore::Error) -> Failure {
        let failure = self.failed(COPYING, error);
        let status = if error.is_not_found() { Status::VersionChanged } else { failure.status };
        Failure { status, ..failure }
    }

    async fn staged_write(&mut self) -> Result<&mut Box<dyn Staged>, Failure> {
        if self.staged.is_none() {
            let store = self.node.store_to_write(self.right.mount).await?;
            let staged = store
                .stage(&self.path()?, FileId(self.right.file.0), None)
                .await
                .map_err(|error| self.failed(WRITING, &error))?;
            self.staged = Some(staged);
        }
        Ok(self.staged.as_mut().expect("it was just inserted"))
    }

    /// Logs an upload as soon as it has an id. A temporary file needs no log entry, because its name follows from the
    /// file's id.
    async fn log_upload(&mut self) -> Result<(), Failure> {
        let Some(staged) = self.staged.as_ref().filter(|_| !self.is_upload_logged) else { return Ok(()) };
        let record = staged.record();
        if !matches!(record.body, StagedBody::Upload { .. }) {
            return Ok(());
        }
        let file = self.right.file;
        let started = Operation::StageStarted { file, record: self.node.export(record) };
        self.node.master.report(started, file, MASTER_TIMEOUT).await.map_err(unconfirmed)?;
        self.is_upload_logged = true;
        Ok(())
    }

    async fn publish(&mut self, length: u64) -> Result<FileKey, Failure> {
        if length != self.length {
            self.check_not_aborted().await?;
            return Err(Failure::new(
                Status::InvalidArgument,
                format!("{} bytes are staged, but the file should have {length}", self.length),
            ));
        }
        let file = self.right.file;
        let record = self.staged_write().await?.seal().await.map_err(|error| self.failed(WRITING, &error))?;
        self.log_upload().await?;
        self.node.store_to_write(self.right.mount).await?;
        let intent = Operation::PublishIntent {
            file,
            length,
            record: self.node.export(record.clone()),
            worker: self.node.worker,
            incarnation: self.node.incarnation,
        };
        // From here on the log may have the intent, even if the reply is lost.
        self.unsettled_intent = Some(record.clone());
        let condition = match self.node.master.operate(intent, MASTER_TIMEOUT).await.map_err(unconfirmed)? {
            Outcome::Intent { replaces: None } => Condition::MustNotExist,
            Outcome::Intent { replaces: Some(token) } => {
                Condition::Replaces(VersionToken::new(&token).map_err(|error| self.failed(PUBLISHING, &error))?)
            }
            other => return Err(unexpected_outcome(&other, file)),
        };
        let token = match self.publish_staged(&record, &condition).await {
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
        let done = Operation::PublishDone { file, token: token.as_bytes().to_vec() };
        let key = match self.node.master.operate(done, SETTLE_TIMEOUT).await? {
            Outcome::Persisted { file: key } => key,
            other => return Err(unexpected_outcome(&other, file)),
        };
        self.node.broadcast(|| {
            if keeps_blocks(&self.right) {
                ShardMessage::Rekey { from: file, to: key }
            } else {
                ShardMessage::Drop { file }
            }
        });
        self.staged = None;
        let mut published = self.node.publisher.published.lock().unwrap_or_else(PoisonError::into_inner);
        if published.len() >= PUBLISHED_MAX {
            published.clear();
        }
        published.insert(file, key);
        Ok(key)
    }

    /// Publishes the staged write. If the store's reply leaves the outcome open, determines it within the time that a
    /// writer waits.
    async fn publish_staged(
        &mut self,
        record: &StagedRecord,
        condition: &Condition,
    ) -> Result<VersionToken, PublishError> {
        let staged = self.staged_write().await.map_err(PublishError::NotPublished)?;
        let error = match staged.publish(condition).await {
            Ok(token) => return Ok(token),
            Err(error) => error,
        };
        let record = self.unsettled_intent.insert(record.clone().after_failure(&error)).clone();
        match self.settle(&record, OUTCOME_TIMEOUT).await {
            Ok(Settled::Published(token)) => {
                tracing::info!(file = %self.right.file, %error, "a file was published in spite of an error");
                Ok(token)
            }
            Ok(Settled::Absent) => Err(PublishError::NotPublished(conflict_if_exists(self.failed(PUBLISHING, &error)))),
            Err(settling) => {
                Err(PublishError::UnknownOutcome(unknown_outcome(&self.failed(PUBLISHING, &error), &settling)))
            }
        }
    }

    /// Makes sure that a publication can no longer happen, and determines whether it did.
    async fn settle(&self, record: &StagedRecord, timeout: Duration) -> Result<Settled, Failure> {
        let mut backoff = SETTLE_BACKOFF_MIN;
        let deadline = Instant::now() + timeout;
        loop {
            let settled = match self.node.store(self.right.mount).await {
                Ok(store) => store.settle(record).await.map_err(|error| self.failed(PUBLISHING, &error)),
                Err(failure) => Err(failure),
            };
            match settled {
                Err(failure) if Instant::now() < deadline => {
                    tracing::warn!(file = %self.right.file, %failure, "cannot determine yet whether a file was published");
                }
                settled => return settled,
            }
            sleep(backoff).await;
            backoff = (backoff * 2).min(SETTLE_BACKOFF_MAX);
        }
    }

    /// Checks that the file is still being written.
    ///
    /// # Errors
    /// The master's reason why it is not.
    async fn check_not_aborted(&self) -> Result<(), Failure> {
        let renew = Operation::Renew { file: self.right.file };
        match self.node.master.operate(renew, MASTER_TIMEOUT).await {
            Ok(_) => Ok(()),
            // Only the writer may renew its lease, so this failure proves that the lease exists.
            Err(failure) if failure.status == Status::PermissionDenied => Ok(()),
            // If the master does not answer, the file was not aborted.
            Err(failure) if is_transient(&failure) => Ok(()),
            Err(failure) => Err(failure),
        }
    }

    /// Removes the staged data, and logs the outcome of an unsettled intent. May be cancelled and repeated.
    async fn abandon(&mut self) {
        if let Some(mut staged) = self.staged.take()
            && let Err(error) = staged.abandon().await
        {
            tracing::warn!(file = %self.right.file, %error, "cannot remove staged data; the master will remove it");
        }
        let Some(record) = self.unsettled_intent.clone() else { return };
        let file = self.right.file;
        // Otherwise the intent would reserve the path as long as this worker lives.
        let end = match self.settle(&record, SETTLE_TIMEOUT).await {
            Ok(Settled::Absent) => Operation::PublishFailed { file },
            Ok(Settled::Published(token)) => Operation::PublishDone { file, token: token.as_bytes().to_vec() },
            Err(failure) => {
                tracing::error!(%file, %failure, "cannot determine whether a file was published; the master will");
                self.unsettled_intent = None;
                return;
            }
        };
        if let Err(failure) = self.node.master.operate(end, SETTLE_TIMEOUT).await {
            tracing::warn!(%file, %failure, "cannot report the outcome of a publication to the master");
        }
        self.unsettled_intent = None;
    }

    /// The failure for an error of the under-store.
    fn failed(&self, doing: &str, error: &citius_understore::Error) -> Failure {
        error.to_failure(doing, &self.right.path)
    }

    fn path(&self) -> Result<StorePath, Failure> {
        StorePath::parse(&self.right.path).map_err(|error| self.failed(WRITING, &error))
    }
}

/// The failure that ends a publication. It is never retryable: a retry would need blocks that are gone.
fn final_failure(failure: Failure) -> Failure {
    if !failure.status.is_retryable() {
        return failure;
    }
    Failure::new(Status::UnderStore, format!("{}; {WRITE_FAILED}", failure.message))
}

/// The failure for a step that no master has confirmed within [`MASTER_TIMEOUT`]. Like [`final_failure`] it is not retryable,
/// but it does not blame the under-store.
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
