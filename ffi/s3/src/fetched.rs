//! A table of the master's that the endpoint keeps for a short time, such as the access keys or the mounts.

use crate::error::{Result, refusal};
use crate::limits::IDLE_TIMEOUT;
use parking_lot::RwLock;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::Mutex;

/// How long a fetched value is used. A revoked key works for at most this long.
const VALUE_TIMEOUT: Duration = Duration::from_secs(2);
/// The shortest interval between two fetches, however many requests name something that the value lacks.
const FETCH_INTERVAL: Duration = Duration::from_millis(50);

pub(crate) struct Fetched<T> {
    /// The value, and when it was requested from the master.
    last: RwLock<Option<(Instant, Arc<T>)>>,
    fetching: Mutex<()>,
}

impl<T> Default for Fetched<T> {
    fn default() -> Self {
        Self { last: RwLock::new(None), fetching: Mutex::default() }
    }
}

impl<T> Fetched<T> {
    /// Returns the value if it is younger than `VALUE_TIMEOUT`.
    pub(crate) fn recent(&self) -> Option<Arc<T>> {
        let last = self.last.read();
        let (asked_at, value) = last.as_ref()?;
        (asked_at.elapsed() < VALUE_TIMEOUT).then(|| Arc::clone(value))
    }

    /// Returns a recent value that `is_enough` accepts, or else one that was requested after this call began.
    /// Concurrent calls share one `fetch`.
    pub(crate) async fn get(
        &self,
        is_enough: impl Fn(&T) -> bool,
        fetch: impl Future<Output = Result<T>>,
    ) -> Result<Arc<T>> {
        let cached = || self.recent().filter(|value| is_enough(value));
        if let Some(value) = cached() {
            return Ok(value);
        }
        let began = Instant::now();
        let _fetching = tokio::time::timeout(IDLE_TIMEOUT, self.fetching.lock())
            .await
            .map_err(|_| refusal!(ServiceUnavailable, "no master answers"))?;
        if let Some(value) = cached() {
            return Ok(value);
        }
        let last = self.last.read().clone();
        match last {
            Some((asked_at, value)) if asked_at > began => return Ok(value),
            Some((asked_at, _)) => tokio::time::sleep(FETCH_INTERVAL.saturating_sub(asked_at.elapsed())).await,
            None => {}
        }
        let asked_at = Instant::now();
        let value = Arc::new(fetch.await?);
        *self.last.write() = Some((asked_at, Arc::clone(&value)));
        Ok(value)
    }
}
