//! Tracks the intents (logged mkdirs, links, deletes and renames) that are waiting for their under-store, each with its
//! last failure. Clients that wait for the same paths get that failure as the explanation.
//!
//! This is not replicated. A new leader learns the reason from its own first attempt at each intent.

use std::collections::BTreeMap;

use citius_wire::{Failure, NamespacePath, Status};
use parking_lot::Mutex;

use crate::state::{Intent, IntentId};

/// The last failure of each intent whose result is unknown. Bounded by the number of intents.
#[derive(Default)]
pub(crate) struct PendingIntents(Mutex<BTreeMap<IntentId, PendingIntent>>);

struct PendingIntent {
    paths: Vec<NamespacePath>,
    cause: Failure,
    /// Weighted count of attempts that failed although the store was reachable.
    failures: u32,
}

impl PendingIntents {
    /// Records why the result of an intent is unknown. `failures` is added to its [`PendingIntents::failure_count`].
    pub(crate) fn record_failure(&self, intent: &Intent, cause: Failure, failures: u32) {
        let paths = intent.action.paths().filter_map(|path| NamespacePath::parse(path).ok()).collect();
        let failures = self.failure_count(intent.id) + failures;
        self.0.lock().insert(intent.id, PendingIntent { paths, cause, failures });
    }

    /// Weighted count of attempts at an intent that failed although the store was reachable.
    pub(crate) fn failure_count(&self, id: IntentId) -> u32 {
        self.0.lock().get(&id).map_or(0, |entry| entry.failures)
    }

    /// The last failure of an intent.
    pub(crate) fn cause(&self, id: IntentId) -> Option<Failure> {
        self.0.lock().get(&id).map(|entry| entry.cause.clone())
    }

    /// Removes an intent that has ended.
    pub(crate) fn remove(&self, id: IntentId) {
        self.0.lock().remove(&id);
    }

    /// Returns the last failure of a pending intent on this path, one of its ancestors or one of its descendants.
    pub(crate) fn cause_for(&self, path: &NamespacePath) -> Option<Failure> {
        let overlaps = |other: &NamespacePath| other == path || other.is_under(path) || path.is_under(other);
        let pending = self.0.lock();
        pending.values().find(|entry| entry.paths.iter().any(overlaps)).map(|entry| entry.cause.clone())
    }
}

/// The failure for clients while it is unknown whether the under-store has made a change.
pub(crate) fn unknown_result(cause: &Failure) -> Failure {
    Failure::new(Status::Unavailable, format!("{cause}; it may have happened, or a part of it"))
}
