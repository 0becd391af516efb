//! Recursive listing of the namespace. Entries are listed while the caller processes earlier ones, so a tree is never
//! in memory as a whole.

use crate::blocking::{Client, Listing};
use crate::error::Error;
use citius_wire::{EntryKind, FileInfo, Status};

/// A file or directory of the namespace.
pub struct WalkEntry {
    /// Full path.
    pub path: String,
    /// Metadata.
    pub info: FileInfo,
}

impl AsRef<str> for WalkEntry {
    fn as_ref(&self) -> &str {
        &self.path
    }
}

/// Why an entry is missing. The walk continues after it.
pub enum WalkError {
    /// A stat or a listing failed.
    Failed(Error),
    /// A directory has names that cannot be used.
    SkippedNames {
        /// The directory.
        dir: String,
        /// The number of these names.
        count: u64,
    },
}

impl From<Error> for WalkError {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl From<WalkError> for Error {
    fn from(error: WalkError) -> Self {
        match error {
            WalkError::Failed(error) => error,
            // The master reports only their number, so the message lists all possible reasons.
            WalkError::SkippedNames { dir, count } => Self::new(
                Status::Unsupported,
                format!(
                    "skipped {count} name{} in {dir}: a name cannot be used if it is not UTF-8, is too long, or contains \
                     control characters or empty or dotted parts; if a file of the same name hides it; if it is a \
                     directory key with content, a special file, or an entry that Citius has no permission to read; or \
                     if it is a symbolic link that is broken, leaves the mount or leads back to a directory that \
                     contains it. To see the names and reasons, run `citius mount check` with the URI of that directory",
                    if count == 1 { "" } else { "s" }
                ),
            ),
        }
    }
}

/// Lists a path and everything below it, each directory before its entries.
pub struct Walk<'a> {
    client: &'a Client,
    began: std::time::Instant,
    first: Option<Result<FileInfo, Error>>,
    /// Whether it lists the mounts below the first path too.
    can_enter_mounts: bool,
    /// Directories from the first path down to the current one, with their remaining entries.
    open: Vec<(String, Listing)>,
}

impl<'a> Walk<'a> {
    /// Starts at `path`, which is also the first entry.
    pub fn new(client: &'a Client, path: &str) -> Result<Self, Error> {
        Ok(Self::of(client, client.stat(path)?))
    }

    /// As [`Walk::new`], for a path that the caller has looked up.
    pub fn of(client: &'a Client, first: FileInfo) -> Self {
        Self::starting_at(client, Ok(first), true)
    }

    fn starting_at(client: &'a Client, first: Result<FileInfo, Error>, can_enter_mounts: bool) -> Self {
        Self {
            client,
            began: client.config().runtime.lease_time(),
            first: Some(first),
            can_enter_mounts,
            open: Vec::new(),
        }
    }

    /// Lists all files at and below several paths, without the directories.
    pub fn files(client: &'a Client, paths: &'a [String]) -> impl Iterator<Item = Result<WalkEntry, WalkError>> + 'a {
        list_files(client, paths, true)
    }

    /// Like [`Walk::files`], without the files of other mounts below the paths.
    pub fn files_of_same_mount(
        client: &'a Client,
        paths: &'a [String],
    ) -> impl Iterator<Item = Result<WalkEntry, WalkError>> + 'a {
        list_files(client, paths, false)
    }

    fn enter(&mut self, entry: WalkEntry) -> Result<WalkEntry, WalkError> {
        if entry.info.kind == EntryKind::Directory {
            let entries = self.client.list(&entry.path)?.in_walk(self.began, self.open.is_empty());
            self.open.push((entry.path.clone(), entries));
        }
        Ok(entry)
    }
}

impl Iterator for Walk<'_> {
    type Item = Result<WalkEntry, WalkError>;

    fn next(&mut self) -> Option<Self::Item> {
        if let Some(first) = self.first.take() {
            let first = first.map(|info| WalkEntry { path: info.path.clone(), info });
            return Some(first.map_err(WalkError::from).and_then(|first| self.enter(first)));
        }
        while let Some((dir, listing)) = self.open.last_mut() {
            match listing.next() {
                None => {
                    let skipped = listing.unnameable();
                    let Some((dir, _)) = self.open.pop() else { break };
                    if skipped > 0 {
                        return Some(Err(WalkError::SkippedNames { dir, count: skipped }));
                    }
                }
                Some(Err(error)) => {
                    self.open.pop();
                    return Some(Err(WalkError::Failed(error)));
                }
                Some(Ok(info)) if info.is_mount && !self.can_enter_mounts => {}
                Some(Ok(info)) => {
                    let entry = WalkEntry { path: format!("{}/{}", dir.trim_end_matches('/'), info.path), info };
                    return Some(self.enter(entry));
                }
            }
        }
        None
    }
}

fn list_files<'a>(
    client: &'a Client,
    paths: &'a [String],
    can_enter_mounts: bool,
) -> impl Iterator<Item = Result<WalkEntry, WalkError>> + 'a {
    let walks = client.stat_all(paths).flat_map(move |(_, found)| Walk::starting_at(client, found, can_enter_mounts));
    walks.filter(|entry| !matches!(entry, Ok(entry) if entry.info.kind == EntryKind::Directory))
}
