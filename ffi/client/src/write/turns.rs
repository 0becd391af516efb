//! Makes concurrent writes to one path wait for each other. The master allows one writer per path, but programs expect
//! all of their writes to succeed.

use crate::client::AsyncClient;
use crate::error::Error;
use crate::write::writer::AsyncWriter;
use citius_rpc::{Backoff, boxed};
use citius_wire::{Persistence, Status};
use core::time::Duration;

/// The backoff between retries while another writer holds the path's writer lease.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(200));
/// If new versions of a file keep cancelling its upload, the next write pauses so that one upload can finish. This is
/// the longest pause.
const UPLOAD_TIMEOUT: Duration = Duration::from_secs(30);

impl AsyncClient {
    /// Retries a change while another writer has the same path open, for at most
    /// [`Config::timeout`](crate::Config::timeout).
    ///
    /// # Errors
    /// The last error of the change.
    pub async fn in_turn<T, Change: Future<Output = Result<T, Error>>>(
        &self,
        change: impl Fn() -> Change,
    ) -> Result<T, Error> {
        let deadline = self.0.deadline();
        let mut backoff = BACKOFF;
        loop {
            let busy = match change().await {
                Err(error) if error.status() == Status::FileBusy => error,
                result => return result,
            };
            if !backoff.pause(deadline).await {
                return Err(busy);
            }
        }
    }

    /// Aborts a new writer, and waits until the previous version of its file has been uploaded to the under-store. Each
    /// new version cancels the upload of the previous one, so a file that is rewritten constantly would otherwise never
    /// be uploaded. A timeout is not an error.
    #[boxed]
    pub(super) async fn give_way_to_upload(&self, writer: AsyncWriter) {
        let path = writer.path().clone();
        let mut backoff = BACKOFF;
        let deadline = self.0.deadline_after(UPLOAD_TIMEOUT.min(self.config().timeout / 2));
        writer.abort().await;
        while self.stat(path.as_str()).await.is_ok_and(|info| info.persistence == Persistence::Pending)
            && backoff.pause(deadline).await
        {}
    }
}
