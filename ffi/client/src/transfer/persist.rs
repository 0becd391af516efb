//! Waits for files to reach their under-store.

use crate::client::AsyncClient;
use crate::error::Error;
use crate::paths::parse_path;
use citius_rpc::boxed;
use citius_wire::{BacklogInfo, ExitCode, Operation, Outcome, Status, is_temporary_path};
use std::time::Duration;

/// The shortest and longest pause between checks for files that still await upload. Within these bounds, the pause is
/// an eighth of the time waited so far.
const POLL_INTERVAL_MIN: Duration = Duration::from_millis(4);
const POLL_INTERVAL_MAX: Duration = Duration::from_millis(100);

/// Selects which of the files that await upload to their under-store a call waits for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Uploads {
    /// All files that await upload, except uncommitted job output in staging directories such as `_temporary`.
    #[default]
    Committed,
    /// All files that await upload, including uncommitted job output. Uploading that early has a cost: the job's commit
    /// renames the files, which then have to be copied within the under-store.
    All,
}

impl AsyncClient {
    /// Starts to persist the `must-cache` files at and below a path, and immediately retries failed uploads under that
    /// path. Does not wait, and returns a summary of what is left to upload. A missing path is no error while a stuck
    /// write-back queue may have it.
    ///
    /// # Errors
    /// `Conflict` as [`AsyncClient::persist`], `NotFound`, or another status that the master returns.
    pub async fn start_persist(&self, path: &str) -> Result<BacklogInfo, Error> {
        let path = parse_path(path)?;
        let persist = Operation::Persist { path: path.to_string() };
        let backlog = || self.backlog(Operation::Backlog { path: path.to_string(), until_ms: u64::MAX });
        match self.0.execute(persist, self.0.deadline()).await.map_err(|error| error.with_path(&path)) {
            Ok(_) => backlog().await,
            // The cluster does not know the files in a queue.
            Err(missing) if missing.status() == Status::NotFound => {
                backlog().await.ok().filter(|backlog| backlog.stuck_queue.is_some()).ok_or(missing)
            }
            Err(error) => Err(error),
        }
    }

    /// Like [`AsyncClient::start_persist`], but then waits until the `must-cache` and `async-through` files at and
    /// below `path` have reached their under-store. It does not wait for files that are closed later, or that are
    /// deleted or moved away meanwhile. It also waits for a write-back queue that a POSIX mount could not send.
    ///
    /// Waits without a time limit while nothing fails.
    ///
    /// # Errors
    /// `DataLost` or `Corrupt` if a file cannot be read any more. The last upload error if no file is persisted for
    /// [`Config::timeout`](crate::Config::timeout), although the cluster keeps trying. `Conflict` if a file was
    /// persisted under another name because another program wrote its path. That error repeats until the file is
    /// renamed or deleted. `TimedOut` if such a queue gets no shorter for that time.
    pub async fn persist(&self, path: &str) -> Result<(), Error> {
        self.persist_with_progress(path, |_| Ok(())).await
    }

    /// As [`AsyncClient::persist`], and tells `on_progress` several times a second what is left.
    ///
    /// # Errors
    /// As `persist`, or the first error of `on_progress`, which ends the wait.
    pub async fn persist_with_progress(
        &self,
        path: &str,
        mut on_progress: impl FnMut(&BacklogInfo) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let query = |until_ms| Operation::Backlog { path: path.to_owned(), until_ms };
        let mut left = self.start_persist(path).await?;
        let (mut fewest_queued, mut deadline) = (u64::MAX, self.0.deadline());
        loop {
            // The backlog goes first, because a stuck queue may need the memory that its files take.
            let stuck = left.stuck_queue.take();
            self.wait_for_backlog(left, query, &mut on_progress).await?;
            let Some(stuck) = stuck else { return Ok(()) };
            if stuck.changes < fewest_queued {
                (fewest_queued, deadline) = (stuck.changes, deadline.renewed());
            }
            let reason = Error::from(stuck.failure);
            if deadline
                .remaining()
                .is_none_or(|rest| !self.0.config.may_wait(&reason, deadline.allowed().saturating_sub(rest)))
            {
                return Err(Error::new(Status::TimedOut, reason.message()));
            }
            self.0.config.runtime.sleep(POLL_INTERVAL_MAX).await;
            left = self.backlog(query(u64::MAX)).await?;
            if left.stuck_queue.is_none() {
                // Only now can the cluster tell whether the path exists.
                left = self.start_persist(path).await?;
            }
        }
    }

    /// Waits until the output that jobs have committed to a directory is in its under-store. Unlike
    /// [`AsyncClient::persist`], it leaves alone `must-cache` files, and what other jobs still have in their staging
    /// directories.
    ///
    /// # Errors
    /// As [`AsyncClient::persist`].
    pub async fn wait_for_commit(&self, path: &str) -> Result<(), Error> {
        self.wait_for_uploads(path, Uploads::Committed, |_| Ok(())).await
    }

    /// As [`AsyncClient::persist_with_progress`], but leaves `must-cache` files alone. The path need not exist.
    ///
    /// # Errors
    /// As `persist_with_progress`.
    pub async fn wait_for_uploads(
        &self,
        path: &str,
        uploads: Uploads,
        on_progress: impl FnMut(&BacklogInfo) -> Result<(), Error>,
    ) -> Result<(), Error> {
        let query = |until_ms| match uploads {
            Uploads::Committed => Operation::CommittedBacklog { path: path.to_owned(), until_ms },
            Uploads::All => Operation::Backlog { path: path.to_owned(), until_ms },
        };
        self.wait_for_backlog(self.backlog(query(u64::MAX)).await?, query, on_progress).await
    }

    /// Fails with `Conflict` if the master keeps a file of this path under another name. Waits for no upload.
    pub(crate) async fn check_no_conflict(&self, path: &str) -> Result<(), Error> {
        self.backlog(Operation::CommittedBacklog { path: path.to_owned(), until_ms: 0 }).await.map(drop)
    }

    /// Lets the pending file at a path skip the delay before its upload. Waits for no upload.
    pub(crate) async fn hasten_upload(&self, path: &str) -> Result<(), Error> {
        self.backlog(Operation::CommittedBacklog { path: path.to_owned(), until_ms: u64::MAX }).await.map(drop)
    }

    /// Lists the changes at and below a path that have not reached their under-store: those that fail before the
    /// others, and in each group files before names and the oldest first. There are at most [`PENDING_LISTED_MAX`](citius_wire::PENDING_LISTED_MAX).
    ///
    /// # Errors
    /// `PermissionDenied` for others than superusers.
    pub async fn pending_changes(&self, path: &str) -> Result<Vec<citius_wire::PendingInfo>, Error> {
        let list = Operation::ListBacklog { path: parse_path(path)?.into_string() };
        match self.0.execute(list, self.0.deadline()).await? {
            Outcome::Pending(changes) => Ok(changes),
            _ => Err(self.0.protocol_error("its reply does not hold pending changes")),
        }
    }

    /// Gives up the pending changes at and below a path. Unpersisted files there are deleted, and the path shows what
    /// its under-store has.
    ///
    /// # Errors
    /// `PermissionDenied` for others than superusers; `FileBusy` while a file there is being written.
    pub async fn discard_pending(&self, path: &str) -> Result<(), Error> {
        self.0.execute(Operation::Discard { path: parse_path(path)?.into_string() }, self.0.deadline()).await.map(drop)
    }

    /// Whether the upload of a file should be delayed until the file is renamed. This applies to temporary names in a
    /// bucket: such a file is likely to be renamed, and a bucket can rename only by copying.
    ///
    /// # Errors
    /// Any status that the master returns.
    #[boxed]
    pub async fn can_hold_back(&self, path: &str) -> Result<bool, Error> {
        if !is_temporary_path(path) {
            return Ok(false);
        }
        let mounts = self.mounts().await?;
        let mount = crate::paths::mount_of(&mounts, path);
        Ok(mount.is_some_and(|mount| mount.holds_back && is_temporary_path(&path[mount.path.len()..])))
    }

    async fn wait_for_backlog(
        &self,
        mut left: BacklogInfo,
        query: impl Fn(u64) -> Operation,
        mut on_progress: impl FnMut(&BacklogInfo) -> Result<(), Error>,
    ) -> Result<(), Error> {
        on_progress(&left)?;
        let until_ms = left.now_ms;
        let mut deadline = self.0.deadline();
        let runtime = self.0.config.runtime;
        let began = runtime.now();
        while left.files > 0 {
            runtime.sleep((runtime.elapsed(began) / 8).clamp(POLL_INTERVAL_MIN, POLL_INTERVAL_MAX)).await;
            let latest = self.backlog(query(until_ms)).await?;
            let before = core::mem::replace(&mut left, latest);
            on_progress(&left)?;
            match left.failure.take().filter(|_| left.files >= before.files) {
                None => deadline = deadline.renewed(),
                Some(lost) if lost.status.exit_code() == ExitCode::Integrity && left.failing_files == left.files => {
                    return Err(lost.into());
                }
                Some(failure) if deadline.remaining().is_none() => {
                    return Err(Error::new(
                        failure.status,
                        format!("{failure}; Citius keeps trying in the background"),
                    ));
                }
                Some(_) => {}
            }
        }
        Ok(())
    }

    async fn backlog(&self, query: Operation) -> Result<BacklogInfo, Error> {
        match self.0.execute(query, self.0.deadline()).await? {
            Outcome::Backlog(backlog) => Ok(*backlog),
            _ => Err(self.0.protocol_error("its reply does not hold a backlog")),
        }
    }
}
