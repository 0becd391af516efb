//! Converts errors of Citius to those of `object_store`. The `source` of each is the [`citius_client::Error`].

use citius_client::{Error, Status};
use object_store::path::Path;
use std::io::ErrorKind;

/// The name of this store in errors.
const STORE: &str = "Citius";

/// Converts an error from reading, deleting or moving the object at `location`.
pub(crate) fn of_source(error: Error, location: &Path) -> object_store::Error {
    if is_absent(&error) {
        return object_store::Error::NotFound { path: location.to_string(), source: error.into() };
    }
    of_target(error, location)
}

/// Converts an error from writing the object at `location`.
pub(crate) fn of_target(error: Error, location: &Path) -> object_store::Error {
    let status = error.status();
    let is_denied = error.io_kind() == ErrorKind::PermissionDenied;
    let path = location.to_string();
    let source = error.into();
    match status {
        Status::NotFound => object_store::Error::NotFound { path, source },
        Status::AlreadyExists => object_store::Error::AlreadyExists { path, source },
        Status::VersionChanged => object_store::Error::Precondition { path, source },
        Status::Unsupported => object_store::Error::NotSupported { source },
        Status::Unauthenticated => object_store::Error::Unauthenticated { path, source },
        _ if is_denied || status == Status::ReadOnly => object_store::Error::PermissionDenied { path, source },
        _ => object_store::Error::Generic { store: STORE, source },
    }
}

/// Whether the error means that there is no such object: the path is missing, lies below a file, or has the wrong type.
pub(crate) fn is_absent(error: &Error) -> bool {
    matches!(error.status(), Status::NotFound | Status::NotADirectory | Status::IsADirectory)
}

pub(crate) fn not_implemented(operation: &str) -> object_store::Error {
    object_store::Error::NotImplemented { operation: operation.to_owned(), implementer: STORE.to_owned() }
}
