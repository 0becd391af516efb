//! The paths of `citius cp`, which are in the namespace or on this machine.

use crate::error::CliError;
use crate::output::escape_unprintable;
use citius_client::{Client, EntryKind, MountInfo, NamespacePath, Status};
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// Source or destination of a copy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum CopyPath {
    /// A path on this machine.
    Local(PathBuf),
    /// A path in the namespace.
    Namespace(String),
}

impl CopyPath {
    /// Parses an argument: a path that starts with `/` is in the namespace; relative paths and `file:` are on this
    /// machine.
    pub(super) fn parse(text: &str) -> Self {
        match text.strip_prefix("file:") {
            Some(rest) => Self::Local(PathBuf::from(rest.strip_prefix("//").unwrap_or(rest))),
            None if text.starts_with('/') => Self::Namespace(text.to_owned()),
            None => Self::Local(PathBuf::from(text)),
        }
    }

    /// Last component of the path. `DIR/.` stands for the contents of DIR, as for cp(1), and keeps its dot.
    pub(super) fn name(&self) -> Result<String, CliError> {
        let name = match self {
            Self::Local(path) if path.as_os_str() == "." || path.as_os_str().as_bytes().ends_with(b"/.") => {
                return Ok(".".to_owned());
            }
            Self::Local(path) => match fs::canonicalize(path) {
                Ok(path) => path.file_name().and_then(|name| Some(name.to_str()?.to_owned())),
                Err(error) => return Err(local_error(path, &error)),
            },
            Self::Namespace(path) => path.trim_end_matches('/').rsplit('/').next().map(str::to_owned),
        };
        name.filter(|name| !name.is_empty())
            .ok_or_else(|| CliError::usage(format!("{self} has no file name: give the full path of the destination")))
    }

    pub(super) fn join(&self, name: &str) -> Self {
        match self {
            Self::Local(path) => Self::Local(path.join(name)),
            Self::Namespace(path) => Self::Namespace(format!("{}/{name}", path.trim_end_matches('/'))),
        }
    }

    /// Whether the path is a directory; `None` if it does not exist.
    pub(super) fn is_dir(&self, client: &Client) -> Result<Option<bool>, CliError> {
        match self {
            Self::Local(path) => match fs::metadata(path) {
                Ok(metadata) => Ok(Some(metadata.is_dir())),
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(None),
                Err(error) => Err(local_error(path, &error)),
            },
            Self::Namespace(path) => match client.stat(path) {
                Ok(info) => Ok(Some(info.kind == EntryKind::Directory)),
                Err(error) if error.status() == Status::NotFound => Ok(None),
                Err(error) => Err(error.into()),
            },
        }
    }

    /// Whether the path is `dir` or below it, so that a copy of `dir` would never end. A folder can have several paths:
    /// one on this machine, and one in each mount of it.
    pub(super) fn is_in(&self, dir: &Self, mounts: &[MountInfo]) -> bool {
        if let (Self::Namespace(path), Self::Namespace(dir)) = (self, dir)
            && let (Ok(path), Ok(dir)) = (NamespacePath::parse(path), NamespacePath::parse(dir))
            && path.is_under(&dir)
        {
            return true;
        }
        match (self.resolve(mounts), dir.resolve(mounts)) {
            (Some(path), Some(dir)) => path.starts_with(dir),
            _ => false,
        }
    }

    /// Returns the path on this machine, with symbolic links resolved; `None` if it is not on this machine.
    fn resolve(&self, mounts: &[MountInfo]) -> Option<PathBuf> {
        let path = match self {
            Self::Local(path) => std::path::absolute(path).ok()?,
            Self::Namespace(path) => {
                let path = NamespacePath::parse(path).ok()?;
                let path_in_mount = |mount: &MountInfo| {
                    let mount_path = NamespacePath::parse(&mount.path).ok()?;
                    let uri =
                        mount.uri.strip_prefix("file://").or(mount.uri.strip_prefix("file:")).unwrap_or(&mount.uri);
                    let below = path.relative_to(&mount_path)?;
                    Some((mount_path.as_str().len(), uri.starts_with('/').then(|| Path::new(uri).join(below))))
                };
                mounts.iter().filter_map(path_in_mount).max_by_key(|(length, _)| *length)?.1?
            }
        };
        // The last components may not exist yet.
        let existing = path.ancestors().find_map(|ancestor| Some((ancestor, fs::canonicalize(ancestor).ok()?)));
        let (ancestor, resolved) = existing?;
        Some(resolved.join(path.strip_prefix(ancestor).ok()?))
    }

    pub(super) fn create_dir(&self, client: &Client) -> Result<(), CliError> {
        let file_exists =
            || CliError::failure(format!("cannot replace the file {self} by a directory: delete it first"));
        match self {
            Self::Local(path) => fs::create_dir_all(path).map_err(|error| match error.kind() {
                std::io::ErrorKind::AlreadyExists => file_exists(),
                _ => local_error(path, &error),
            }),
            Self::Namespace(path) => client.mkdir(path, true).map_err(|error| match error.status() {
                Status::AlreadyExists => file_exists(),
                _ => error.into(),
            }),
        }
    }
}

impl std::fmt::Display for CopyPath {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Local(path) => f.write_str(&escape_unprintable(&path.to_string_lossy())),
            Self::Namespace(path) => f.write_str(&escape_unprintable(path)),
        }
    }
}

/// Converts an I/O error of this machine.
pub(super) fn local_error(path: &Path, error: &std::io::Error) -> CliError {
    let message = format!("{}: {error}", path.display());
    match error.kind() {
        std::io::ErrorKind::NotFound => CliError::not_found(message),
        std::io::ErrorKind::PermissionDenied => CliError::denied(message),
        _ => CliError::failure(message),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_local_and_namespace_paths() {
        assert_eq!(CopyPath::parse("/a"), CopyPath::Namespace("/a".into()));
        assert_eq!(CopyPath::parse("./a"), CopyPath::Local("./a".into()));
        assert_eq!(CopyPath::parse("a"), CopyPath::Local("a".into()));
        assert_eq!(CopyPath::parse("file:/tmp/a"), CopyPath::Local("/tmp/a".into()));
        assert_eq!(CopyPath::parse("file:///tmp/a"), CopyPath::Local("/tmp/a".into()));
        assert_eq!(CopyPath::parse("/a/").join("b"), CopyPath::Namespace("/a/b".into()));
    }
}
