//! Crash points for tests: moments between two steps at which a crash must not break consistency.

use std::sync::Arc;

/// A moment at which a test can crash the master.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FaultPoint {
    /// An intent is logged, but not yet sent to the under-store.
    IntentLogged,
    /// The under-store has carried out an intent, but its result is not logged yet.
    IntentActed,
    /// Changes are checked against the under-store, but not yet logged. A hook can only delay them here.
    ChangesPrepared,
}

/// Decides at each crash point whether the master crashes there: the current operation then stops for good.
#[derive(Clone)]
pub struct FaultHook(pub(crate) Arc<dyn Fn(FaultPoint) -> bool + Send + Sync>);

impl FaultHook {
    /// A hook that crashes the master where `decide` returns true.
    pub fn new(decide: impl Fn(FaultPoint) -> bool + Send + Sync + 'static) -> Self {
        Self(Arc::new(decide))
    }
}
