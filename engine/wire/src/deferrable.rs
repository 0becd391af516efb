//! Namespace changes that may be applied to a bucket after they are acknowledged to the client.

use crate::attributes::Attributes;
use crate::ids::FileKey;
use crate::meta::Operation;
use rkyv::{Archive, Deserialize, Serialize};

/// A namespace change that the master may acknowledge before applying it to the bucket; see [`Operation::Deferrable`].
/// Recursive deletes, and mkdirs that create parents, cannot be deferred.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum DeferrableChange {
    /// Creates a directory with these attributes. Its parent must exist.
    Mkdir(String, Option<Box<Attributes>>),
    /// Deletes a file or an empty directory.
    Delete(String),
    /// Renames the first path to the second. The flag says whether an existing file is replaced.
    Rename(String, String, bool),
    /// A delete that a client has made locally under a [write lease](crate::WriteLeaseId), and sends only now. The
    /// second field is the version of the file that the client deleted, or `None` for a directory. The delete fails
    /// with `VersionChanged` if the lease has ended and another client has written to the path meanwhile.
    QueuedDelete(String, Option<FileKey>),
}

impl DeferrableChange {
    /// The deferrable form of an operation, if it has one.
    pub fn of(operation: &Operation) -> Option<Self> {
        match operation.clone() {
            Operation::Mkdir { path, parents: false, attributes } => Some(Self::Mkdir(path, attributes)),
            Operation::Delete { path, recursive: false } => Some(Self::Delete(path)),
            Operation::Rename { from, to, overwrite } => Some(Self::Rename(from, to, overwrite)),
            _ => None,
        }
    }

    /// Converts this change to the ordinary, undeferred operation. A `QueuedDelete` loses its expected version.
    pub fn into_operation(self) -> Operation {
        match self {
            Self::Mkdir(path, attributes) => Operation::Mkdir { path, parents: false, attributes },
            Self::Delete(path) | Self::QueuedDelete(path, _) => Operation::Delete { path, recursive: false },
            Self::Rename(from, to, overwrite) => Operation::Rename { from, to, overwrite },
        }
    }

    /// The path that is changed. For a rename, this is the source.
    pub fn path(&self) -> &str {
        let (Self::Mkdir(path, _) | Self::Delete(path) | Self::Rename(path, ..) | Self::QueuedDelete(path, _)) = self;
        path
    }
}
