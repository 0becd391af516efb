//! Changes of names that say how far their caller waits.

use crate::attributes::Attributes;
use crate::capability::WriteType;
use crate::ids::FileKey;
use crate::meta::Operation;
use rkyv::{Archive, Deserialize, Serialize};

/// The request of [`Operation::Edit`].
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Edit {
    /// The change.
    pub change: NameChange,
    /// With `async-through`, a mkdir or a delete may be acknowledged once it is logged, and its bucket gets it later.
    /// With the write types that wait for the store, a renamed file of the backlog is stored before its rename shows.
    pub write_type: WriteType,
}

/// A change of one name.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum NameChange {
    /// Creates a directory with these attributes. Its parent must exist.
    Mkdir(String, Option<Box<Attributes>>),
    /// Deletes a file or an empty directory.
    Delete(String),
    /// Deletes the version of a file that the program saw when it called, or an empty directory if that is `None`.
    /// Fails with `VersionChanged` if the path has anything else.
    DeleteSeen(String, Option<FileKey>),
    /// Renames the first path to the second. The flag says whether an existing file is replaced.
    Rename(String, String, bool),
}

impl NameChange {
    /// The change that an operation makes, unless it is of another kind, or changes a whole tree.
    pub fn of(operation: &Operation) -> Option<Self> {
        match operation.clone() {
            Operation::Mkdir { path, parents: false, attributes } => Some(Self::Mkdir(path, attributes)),
            Operation::Delete { path, recursive: false } => Some(Self::Delete(path)),
            Operation::Rename { from, to, overwrite } => Some(Self::Rename(from, to, overwrite)),
            _ => None,
        }
    }

    /// The request for this change from a caller with this write type.
    pub fn with(self, write_type: WriteType) -> Operation {
        Operation::Edit(Box::new(Edit { change: self, write_type }))
    }

    /// The plain operation, which has no expected version.
    pub fn into_operation(self) -> Operation {
        match self {
            Self::Mkdir(path, attributes) => Operation::Mkdir { path, parents: false, attributes },
            Self::Delete(path) | Self::DeleteSeen(path, _) => Operation::Delete { path, recursive: false },
            Self::Rename(from, to, overwrite) => Operation::Rename { from, to, overwrite },
        }
    }

    /// The path that is changed. For a rename, this is the source.
    pub fn path(&self) -> &str {
        let (Self::Mkdir(path, _) | Self::Delete(path) | Self::Rename(path, ..) | Self::DeleteSeen(path, _)) = self;
        path
    }
}
