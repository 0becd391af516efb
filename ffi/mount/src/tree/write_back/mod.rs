//! Changes that are acknowledged before they are stored.
//!
//! - `queueing` acknowledges them locally, under the write lease that `lease_keeping` renews.
//! - `backlog` waits for those that reach the under-store in the background.

pub(super) mod backlog;
pub(super) mod lease_keeping;
pub(super) mod queueing;
