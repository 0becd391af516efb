//! Converts errors of the log and of under-stores to failures that cross the wire.

use citius_understore::Error as StoreError;
pub(crate) use citius_view::failure_of_store as of_store;
use citius_wire::{Cause, Failure, Status};

use crate::raft;

/// Converts an error of the Raft log to a failure for the client. If it is unknown whether a command was committed, the
/// client finds out by retrying the request with the same serial number.
pub(crate) fn of_log(error: &raft::Error) -> Failure {
    let status = match error {
        raft::Error::NotLeader { .. } => Status::NotLeader,
        raft::Error::TooLarge { .. } => Status::InvalidArgument,
        // Only a restart of the master cures these errors. So the status must not be `Unavailable`, which clients would
        // retry until their deadline.
        raft::Error::Failed { .. } | raft::Error::Unsupported { .. } => Status::LogStopped,
        raft::Error::Uncertain | raft::Error::Closed | raft::Error::NotReady { .. } => Status::Unavailable,
        raft::Error::Membership { is_temporary: true, .. } => Status::Busy,
        raft::Error::Membership { .. } => Status::InvalidArgument,
        _ => Status::Internal,
    };
    Failure::new(status, error.to_string())
}

/// Converts the error of an under-store that cannot be mounted. The store's message is kept as it is, because it tells
/// the user what to change.
pub(crate) fn of_mount(error: &StoreError) -> Failure {
    Failure::new(status_of_mount(error.status()), error.to_string()).caused_by(Cause::Store)
}

/// The status of a failed mount.
pub(crate) const fn status_of_mount(status: Status) -> Status {
    match status {
        // The missing thing is the folder or bucket, not the path in the namespace.
        Status::NotFound => Status::InvalidArgument,
        // The store has already had enough time to answer, so report a timeout. Clients would retry `Unavailable` until
        // their deadline, even if the store's address is merely misspelt.
        Status::Unavailable | Status::Busy => Status::TimedOut,
        other => other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An S3 listing leaves out what the caller may not see, but must fail if the store refuses a part of it.
    #[test]
    fn a_refusal_by_a_store_is_a_permission_error_that_names_its_cause() {
        let refusal = StoreError::PermissionDenied { path: String::new(), reason: String::new() };
        for failure in [of_store("listing", &refusal, &citius_wire::NamespacePath::root()), of_mount(&refusal)] {
            assert_eq!((failure.status, failure.cause), (Status::PermissionDenied, Cause::Store));
        }
    }
}
