//! A guard that aborts a write at the master if the file is created but never closed.
//!
//! The master would discard the file when its lease expires, but the path would be busy until then. So the abort is
//! sent at once, from a background task that runs even if the caller is cancelled.

use crate::client::ClientInner;
use crate::config::ABORT_TIMEOUT;
use crate::error::Error;
use citius_rpc::boxed;
use citius_wire::{FileKey, Operation, Outcome, Serial, Status};
use futures::channel::oneshot;
use std::sync::Arc;

/// A guard that aborts the write of a file when dropped, unless [`Unfinished::keep`] was called.
pub(super) struct Unfinished {
    client: Arc<ClientInner>,
    file: Option<FileKey>,
}

impl Unfinished {
    pub(super) fn new(client: &Arc<ClientInner>, file: FileKey) -> Self {
        Self { client: Arc::clone(client), file: Some(file) }
    }

    pub(super) fn keep(&mut self) {
        self.file = None;
    }

    /// Discards the file now, and waits briefly for the master.
    pub(super) async fn discard(&mut self) {
        self.discard_by(|file| Operation::Abort { file }).await;
    }

    /// As `discard`, but sends the operation that `abort` returns.
    #[boxed]
    pub(super) async fn discard_by(&mut self, abort: fn(FileKey) -> Operation) {
        if let Some(done) = self.start_discarding(abort) {
            let _ = self.client.deadline_after(ABORT_TIMEOUT).timeout(done).await;
        }
    }

    fn start_discarding(&mut self, abort: fn(FileKey) -> Operation) -> Option<oneshot::Receiver<()>> {
        let client = Arc::clone(&self.client);
        let file = self.file.take()?;
        let (running, done) = oneshot::channel();
        let abort = async move {
            drop(client.execute(abort(file), client.deadline_after(ABORT_TIMEOUT)).await);
            drop(running);
        };
        self.client.config.runtime.spawn(Box::pin(abort)).ok().map(|()| done)
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        self.start_discarding(|file| Operation::Abort { file });
    }
}

/// Sends a create request to the master. If this future is cancelled, the file is discarded in the background.
pub(super) async fn create(
    client: &Arc<ClientInner>,
    operation: Operation,
    is_retried: fn(Status) -> bool,
) -> Result<Outcome, Error> {
    let serial = client.reserve_serials(1);
    let mut unanswered = UnansweredCreate { client, serial, operation: Some(operation.clone()) };
    let outcome = client.execute_retrying(serial, operation, client.deadline(), is_retried).await;
    unanswered.operation = None;
    outcome
}

/// Cleans up after a cancelled create, which the master may execute anyway. Dropping this guard repeats the request to
/// learn the file's key, and then discards the file.
struct UnansweredCreate<'a> {
    client: &'a Arc<ClientInner>,
    serial: Serial,
    operation: Option<Operation>,
}

impl Drop for UnansweredCreate<'_> {
    fn drop(&mut self) {
        let (client, serial, Some(create)) = (Arc::clone(self.client), self.serial, self.operation.take()) else {
            return;
        };
        let discard = async move {
            if let Ok(Outcome::Created(created)) =
                client.execute_retrying(serial, create, client.deadline(), |_| false).await
            {
                drop(Unfinished::new(&client, created.file));
            }
        };
        drop(self.client.config.runtime.spawn(Box::pin(discard)));
    }
}
