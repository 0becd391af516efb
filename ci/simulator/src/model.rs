//! The specification: a namespace of a few files, which executes one operation at a time.

use citius_wire::Status;

/// The paths that clients use, by name. They are few, so that operations collide.
pub(crate) const PATHS: [&str; 3] = ["/a", "/b", "/dir/c"];

/// An index into [`PATHS`].
pub(crate) type Name = usize;
/// The identity of a file. Each create has its own.
pub(crate) type FileId = u64;
/// The complete file at each name.
pub(crate) type Listing = [Option<FileId>; PATHS.len()];

/// A request of a client.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Operation {
    Create { name: Name, file: FileId, overwrite: bool },
    Complete { file: FileId },
    Delete { name: Name },
    Rename { from: Name, to: Name, overwrite: bool },
    List,
}

/// The final answer to an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Done,
    Refused(Status),
    Listed(Listing),
}

/// The state of the specification.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Model {
    files: Listing,
    being_written: Listing,
}

impl Model {
    pub(crate) fn execute(&mut self, operation: Operation) -> Outcome {
        match operation {
            Operation::List => return Outcome::Listed(self.files),
            Operation::Create { name, .. } if self.being_written[name].is_some() => {
                return Outcome::Refused(Status::FileBusy);
            }
            Operation::Create { name, overwrite: false, .. } | Operation::Rename { to: name, overwrite: false, .. }
                if self.files[name].is_some() =>
            {
                return Outcome::Refused(Status::AlreadyExists);
            }
            Operation::Create { name, file, .. } => self.being_written[name] = Some(file),
            Operation::Complete { file } => match self.being_written.iter().position(|other| *other == Some(file)) {
                Some(name) => self.files[name] = self.being_written[name].take(),
                None => return Outcome::Refused(Status::Aborted),
            },
            Operation::Delete { name } => (self.files[name], self.being_written[name]) = (None, None),
            Operation::Rename { from, to, .. } => {
                (self.being_written[from], self.being_written[to]) = (None, None);
                match self.files[from].take() {
                    Some(file) => self.files[to] = Some(file),
                    None => return Outcome::Refused(Status::NotFound),
                }
            }
        }
        Outcome::Done
    }
}
