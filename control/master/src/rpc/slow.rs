//! Describes batches for the log of slow operations.

use citius_slow_log::Timer;
use citius_wire::{Batch, Operation};

/// Paths are cut to this length in the log of slow operations. They are not validated yet, so one could be as long as a
/// whole frame.
const PATH_BYTES_MAX: usize = 1024;

/// Times a batch under the name of its first operation.
pub(super) fn time_batch(batch: &Batch) -> Option<Timer<impl Fn() -> String + use<>>> {
    let (first, others) = batch.operations.split_first()?;
    let (operation, path) = describe(first)?;
    Some(time(operation, path, others.len()))
}

/// Starts a timer for an operation on `path`. `others` is the number of further operations in the same request.
pub(super) fn time(operation: &'static str, path: &str, others: usize) -> Timer<impl Fn() -> String + use<>> {
    let path = path[..path.floor_char_boundary(PATH_BYTES_MAX)].to_owned();
    Timer::start(operation, move || match others {
        0 => path.clone(),
        _ => format!("{path} and {others} more"),
    })
}

/// Returns the name and the path under which an operation appears in the log of slow operations, or `None` if it is not
/// timed. The steps of publishing a file are left out, because workers time those themselves.
fn describe(operation: &Operation) -> Option<(&'static str, &str)> {
    Some(match operation {
        Operation::Stat { path } => ("stat", path),
        Operation::Open { path, .. } => ("open", path),
        Operation::Create { path, .. } => ("create", path),
        Operation::Edit(edit) => (operation.rule().action, edit.change.path()),
        Operation::Mkdir { path, .. } => ("mkdir", path),
        Operation::Delete { path, .. } => ("delete", path),
        Operation::Link(_, to) => ("link", to),
        Operation::Rename { from, .. } | Operation::Exchange(from, _) => ("rename", from),
        Operation::SetAttributes { path, .. } => ("set-attributes", path),
        Operation::SetPinned { path, .. } => ("pin", path),
        Operation::SetQuota { path, .. } => ("quota", path),
        Operation::MountAdd { path, .. } | Operation::MountSet { path, .. } | Operation::MountRemove { path, .. } => {
            ("mount", path)
        }
        _ => return None,
    })
}
