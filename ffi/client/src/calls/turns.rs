//! Makes concurrent writes to one path wait for each other. The master allows one writer per path, but programs expect
//! all of their writes to succeed.

use crate::client::AsyncClient;
use crate::error::Error;
use citius_rpc::Backoff;
use citius_wire::Status;
use core::time::Duration;

/// The backoff between retries while another writer holds the path's writer lease.
pub(crate) const TURN_BACKOFF: Backoff = Backoff::new(Duration::from_millis(2), Duration::from_millis(200));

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
        let mut backoff = TURN_BACKOFF;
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
}
