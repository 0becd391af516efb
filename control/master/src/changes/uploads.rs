//! Waits for the uploads that come before a rename; see [`crate::state::Upload`]. The flusher has them made, and reports here.

use std::time::Duration;

use citius_understore::KeptAttributes;
use citius_wire::{Failure, Status};
use hashbrown::HashMap;
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use super::Intents;
use crate::state::{Change, Intent, IntentId, State};

/// A rename gives up its paths if none of its uploads has been running for this long.
const STALL_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a waiting rename looks at its uploads if nobody tells it to.
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// The signals between waiting renames and the flusher.
#[derive(Default)]
pub(crate) struct AwaitedUploads {
    /// Notified when a rename begins to wait.
    pub(crate) begun: Notify,
    /// Notified when a file was persisted, or an upload has failed.
    pub(crate) ended: Notify,
    failures: Mutex<HashMap<IntentId, Failure>>,
}

impl AwaitedUploads {
    /// Makes a rename fail.
    pub(crate) fn fail(&self, rename: IntentId, failure: Failure) {
        self.failures.lock().entry(rename).or_insert(failure);
        self.ended.notify_waiters();
    }
}

impl Intents {
    /// Returns the intent once its store can carry it out, or `None` if the upload has done that. After an error, the
    /// intent has ended, and no upload for it can take effect any more.
    pub(super) async fn upload_first(&self, id: IntentId) -> Result<Option<Intent>, Failure> {
        let uploads = &self.awaited_uploads;
        let mut stalls_at = Instant::now() + STALL_TIMEOUT;
        uploads.begun.notify_one();
        let result = loop {
            let ended = uploads.ended.notified();
            let intent = self.leader.state(|state| state.intents().get(id).cloned());
            let Some(waiting) = intent.as_ref().filter(|intent| intent.upload.is_awaited()) else {
                break Ok(intent);
            };
            if self.leader.state(|state| is_uploading(state, waiting)) {
                stalls_at = Instant::now() + STALL_TIMEOUT;
            } else if Instant::now() >= stalls_at {
                let text = "the rename waits for an upload that cannot begin: see `citius backlog ls`";
                uploads.fail(id, Failure::new(Status::Unavailable, text));
            }
            let failure = uploads.failures.lock().get(&id).cloned();
            if let Some(failure) = failure {
                // The state refuses this while the outcome of an upload is unknown.
                let done = Change::IntentDone { intent: id, result: Err(failure.clone()) };
                if self.leader.state(|state| state.in_flight().can_end_uploads(waiting))
                    && self.leader.propose(None, done).await.is_ok()
                {
                    break Err(failure);
                }
            }
            if self.leader.has_ended() {
                break Err(Failure::new(Status::NotLeader, "this master no longer leads"));
            }
            drop(timeout(CHECK_INTERVAL, ended).await);
        };
        uploads.failures.lock().remove(&id);
        result
    }

    /// Gives the source of a rename the empty token of a link, if a folder has made a real one of the uploaded file.
    pub(super) async fn with_uploaded_link(&self, mut rename: Intent) -> Intent {
        if let Ok(mounted) = self.leader.stores.find(rename.mount)
            && mounted.kept_attributes() != KeptAttributes::Nothing
            && let Ok(source) = mounted.namespace_path(&rename.store_path)
            && self.resolver.resolve_uncached(&source).await.is_ok_and(|found| found.entry.is_link())
        {
            rename.versions.source = Some(Vec::new());
        }
        rename
    }
}

fn is_uploading(state: &State, rename: &Intent) -> bool {
    let mut files = state.backlog().attempts().filter_map(|(key, _)| state.files().by_key(key));
    files.any(|file| state.in_flight().rename_awaiting(file).is_some_and(|awaiting| awaiting.id == rename.id))
}
