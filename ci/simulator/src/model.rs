//! The specification: a namespace of a few files, which executes one operation at a time.
//!
//! It knows no time, so a writer may have lost its lease at any moment. A create may therefore take the path from
//! another writer, whose close then cannot succeed.

use citius_wire::Status;
use citius_wire::units::BLOCK_BYTES_MIN;

/// The paths that clients use, by name. They are few, so that operations collide.
pub(crate) const PATHS: [&str; 4] = ["/a", "/b", "/dir/c", "/dir/lock"];
/// The last name is only ever created exclusively, so at most one writer may succeed.
pub(crate) const LOCK: Name = PATHS.len() - 1;

/// The block size of the files that have several.
pub(crate) const BLOCK_BYTES: u64 = BLOCK_BYTES_MIN as u64;

/// An index into [`PATHS`].
pub(crate) type Name = usize;
/// The identity of a file, which is also its length. Each create has its own: its number, plus some whole blocks.
pub(crate) type FileId = u64;

/// A call of a client. `Look` is a stat, a read, or one name of a listing. `Put` and `Remove` are calls of S3.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Operation {
    Create { name: Name, file: FileId, overwrite: bool },
    Close { name: Name, file: FileId },
    Delete { name: Name },
    Rename { from: Name, to: Name, overwrite: bool },
    Look { name: Name },
    Put { name: Name, file: FileId, condition: Condition },
    Remove { name: Name },
}

/// The condition of a put.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Condition {
    Always,
    IfNoneMatch,
    IfMatch(FileId),
}

impl Condition {
    fn holds_for(self, present: Option<FileId>) -> bool {
        match self {
            Condition::Always => true,
            Condition::IfNoneMatch => present.is_none(),
            Condition::IfMatch(expected) => present == Some(expected),
        }
    }
}

/// The result of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Done,
    Found(FileId),
    Refused(Status),
    /// The call has failed, and may take effect at any later time or never.
    Unknown,
}

/// The state of the specification.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Model {
    files: [Option<FileId>; PATHS.len()],
    being_written: [Option<FileId>; PATHS.len()],
}

impl Model {
    /// Whether an operation can have this outcome, which changes nothing.
    pub(crate) fn explains(&self, operation: Operation, outcome: Outcome) -> bool {
        use Operation::{Create, Delete, Look, Put, Rename};
        match (operation, outcome) {
            (Look { name }, Outcome::Found(file)) => self.files[name] == Some(file),
            (Look { name } | Delete { name } | Rename { from: name, .. }, Outcome::Refused(Status::NotFound)) => {
                self.files[name].is_none()
            }
            (
                Create { name, overwrite: false, .. } | Rename { to: name, overwrite: false, .. },
                Outcome::Refused(Status::AlreadyExists),
            ) => self.files[name].is_some(),
            (Create { name, .. }, Outcome::Refused(Status::FileBusy)) => self.being_written[name].is_some(),
            (Put { name, condition, .. }, Outcome::Refused(Status::VersionChanged)) => {
                !condition.holds_for(self.files[name])
            }
            _ => false,
        }
    }

    /// The state after a change, if that can succeed.
    pub(crate) fn after(mut self, change: Operation) -> Option<Model> {
        match change {
            Operation::Create { name, file, overwrite } if overwrite || self.files[name].is_none() => {
                self.being_written[name] = Some(file);
            }
            Operation::Close { name, file } if self.being_written[name] == Some(file) => {
                self.files[name] = self.being_written[name].take();
            }
            Operation::Delete { name } => {
                self.files[name].take().or(self.being_written[name].take())?;
            }
            Operation::Rename { from, to, overwrite } if overwrite || self.files[to].is_none() => {
                self.files[to] = Some(self.files[from].take()?);
                (self.being_written[from], self.being_written[to]) = (None, None);
            }
            Operation::Put { name, file, condition } if condition.holds_for(self.files[name]) => {
                self.files[name] = Some(file);
            }
            Operation::Remove { name } => self.files[name] = None,
            _ => return None,
        }
        Some(self)
    }
}

/// Each block has other bytes, so that their order shows.
pub(crate) fn content_of(file: FileId) -> Vec<u8> {
    let block = |index: u64| vec![(file + index) as u8; (file - index * BLOCK_BYTES).min(BLOCK_BYTES) as usize];
    Vec::from_iter((0..file.div_ceil(BLOCK_BYTES)).map(block)).concat()
}
