//! The paths that programs give, and those that operations name.

use crate::error::Error;
use citius_wire::{MountInfo, NamespacePath, Operation};

/// Normalizes a path and checks that it is valid.
pub(crate) fn parse_path(path: &str) -> Result<NamespacePath, Error> {
    NamespacePath::parse(path).map_err(|failure| Error::from(failure).with_path(path))
}

/// The innermost of the mounts at and above a path.
pub fn mount_of<'a>(mounts: &'a [MountInfo], path: &str) -> Option<&'a MountInfo> {
    mounts.iter().filter(|mount| mount.store_path(path).is_some()).max_by_key(|mount| mount.path.len())
}

/// The path to name when the operation fails.
pub(crate) fn path_of(operation: &Operation) -> Option<&str> {
    match operation {
        Operation::Stat { path }
        | Operation::Open { path, .. }
        | Operation::Lease { path, .. }
        | Operation::Create { path, .. }
        | Operation::Mkdir { path, .. }
        | Operation::Delete { path, .. }
        | Operation::Rename { from: path, .. }
        | Operation::Exchange(path, _)
        | Operation::Link(_, path)
        | Operation::SetAttributes { path, .. }
        | Operation::SetPinned { path, .. }
        | Operation::SetQuota { path, .. }
        | Operation::MountAdd { path, .. }
        | Operation::MountRemove { path, .. }
        | Operation::MountSet { path, .. }
        | Operation::MountCheck { path, .. }
        | Operation::AnnounceClose { path, .. }
        | Operation::Persist { path } => Some(path),
        Operation::Edit(edit) => Some(edit.change.path()),
        Operation::Object(operation) => operation.changed_path(),
        Operation::Job(operation) if let citius_wire::JobOperation::SetTtl(path, _) = &**operation => Some(path),
        _ => None,
    }
}
