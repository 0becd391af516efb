//! Recursive listing of the namespace. Entries are listed while the caller processes earlier ones, so a tree is never in
//! memory as a whole.

use crate::error::CliError;
use citius_client::{Client, EntryKind, FileInfo, Listing};

/// A file or directory of the namespace.
pub(crate) struct WalkEntry {
    /// Full path.
    pub(crate) path: String,
    /// Metadata.
    pub(crate) info: FileInfo,
}

impl AsRef<str> for WalkEntry {
    fn as_ref(&self) -> &str {
        &self.path
    }
}

/// Why an entry is missing. The walk continues after it.
pub(crate) enum WalkError {
    /// A stat or a listing failed.
    Failed(CliError),
    /// A directory has names that cannot be used; contains the message for the user.
    SkippedNames(String),
}

impl From<CliError> for WalkError {
    fn from(error: CliError) -> Self {
        Self::Failed(error)
    }
}

impl From<WalkError> for CliError {
    fn from(error: WalkError) -> Self {
        match error {
            WalkError::Failed(error) => error,
            WalkError::SkippedNames(message) => Self::failure(message),
        }
    }
}

/// Lists a path and everything below it, each directory before its entries.
pub(crate) struct Walk<'a> {
    client: &'a Client,
    first: Option<WalkEntry>,
    /// Whether it lists the mounts below the first path too.
    can_enter_mounts: bool,
    /// Directories from the first path down to the current one, with their remaining entries.
    open: Vec<(String, Listing)>,
}

impl<'a> Walk<'a> {
    /// Starts at `path`, which is also the first entry.
    pub(crate) fn new(client: &'a Client, path: &str) -> Result<Self, CliError> {
        let info = client.stat(path)?;
        Ok(Self {
            client,
            first: Some(WalkEntry { path: info.path.clone(), info }),
            can_enter_mounts: true,
            open: Vec::new(),
        })
    }

    fn enter(&mut self, entry: &WalkEntry) -> Result<(), CliError> {
        if entry.info.kind == EntryKind::Directory {
            self.open.push((entry.path.clone(), self.client.list(&entry.path)?));
        }
        Ok(())
    }
}

impl Iterator for Walk<'_> {
    type Item = Result<WalkEntry, WalkError>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Some(first) = self.first.take() {
            return Some(self.enter(&first).map(|()| first).map_err(WalkError::from));
        }
        while let Some((dir, listing)) = self.open.last_mut() {
            match listing.next() {
                None => {
                    let skipped = listing.unnameable();
                    let Some((dir, _)) = self.open.pop() else { break };
                    if skipped > 0 {
                        return Some(Err(WalkError::SkippedNames(super::skipped_names_message(&dir, skipped))));
                    }
                }
                Some(Err(error)) => {
                    self.open.pop();
                    return Some(Err(WalkError::Failed(error.into())));
                }
                Some(Ok(info)) if info.is_mount && !self.can_enter_mounts => {}
                Some(Ok(info)) => {
                    let entry = WalkEntry { path: format!("{}/{}", dir.trim_end_matches('/'), info.path), info };
                    return Some(self.enter(&entry).map(|()| entry).map_err(WalkError::from));
                }
            }
        }
        None
    }
}

/// Lists all files at and below several paths, without the directories.
pub(crate) fn files<'a>(
    client: &'a Client,
    paths: &'a [String],
) -> impl Iterator<Item = Result<WalkEntry, WalkError>> + 'a {
    list_files(client, paths, true)
}

/// Like [`files`], without the files of other mounts below the paths.
pub(crate) fn files_of_same_mount<'a>(
    client: &'a Client,
    paths: &'a [String],
) -> impl Iterator<Item = Result<WalkEntry, WalkError>> + 'a {
    list_files(client, paths, false)
}

fn list_files<'a>(
    client: &'a Client,
    paths: &'a [String],
    can_enter_mounts: bool,
) -> impl Iterator<Item = Result<WalkEntry, WalkError>> + 'a {
    paths
        .iter()
        .flat_map(move |path| match Walk::new(client, path) {
            Ok(walk) => {
                Box::new(Walk { can_enter_mounts, ..walk }) as Box<dyn Iterator<Item = Result<WalkEntry, WalkError>>>
            }
            Err(error) => Box::new(std::iter::once(Err(error.into()))),
        })
        .filter(|entry| !matches!(entry, Ok(entry) if entry.info.kind == EntryKind::Directory))
}
