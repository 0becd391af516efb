//! Keeps cached objects readable while their bucket is down. Workers cache an object's headers with its content, but
//! may have to ask the bucket for them, for example after a restart.

use citius_client::{AsyncFile, Error, Status};
use citius_wire::{MountId, Properties};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::{Duration, Instant};
use tokio::time::timeout;

/// How long a response waits for an object's headers. If they take longer, the bucket is considered down.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// The wait that replaces `ANSWER_TIMEOUT` while a bucket is considered down, which lasts for `OUTAGE_AGE_MAX`.
const OUTAGE_TIMEOUT: Duration = Duration::from_millis(200);
const OUTAGE_AGE_MAX: Duration = Duration::from_secs(30);

/// When each mount's bucket began to withhold the headers of objects.
#[derive(Default)]
pub(crate) struct Outages(Mutex<HashMap<MountId, Instant>>);

impl Outages {
    /// Returns [`AsyncFile::headers`] or, if the bucket is down, only the properties that the masters keep.
    pub(crate) async fn headers_of(&self, file: &AsyncFile, mount: MountId, offset: u64) -> Result<Properties, Error> {
        if !file.is_in_bucket() {
            return Ok(file.properties().to_vec());
        }
        let is_down = self.0.lock().get(&mount).is_some_and(|at| at.elapsed() < OUTAGE_AGE_MAX);
        match timeout(if is_down { OUTAGE_TIMEOUT } else { ANSWER_TIMEOUT }, file.headers(offset)).await {
            Ok(Err(error)) if error.status() == Status::UnderStore => {}
            Ok(headers) => return headers,
            Err(_) => {
                let mut outages = self.0.lock();
                outages.retain(|_, at| at.elapsed() < OUTAGE_AGE_MAX);
                outages.entry(mount).or_insert_with(Instant::now);
            }
        }
        Ok(file.properties().to_vec())
    }
}
