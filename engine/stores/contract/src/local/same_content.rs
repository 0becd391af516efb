//! Remembers which versions of a local file have the same content. Such versions arise when this store changes only a
//! file's names or attributes.
//!
//! Each such change gives the file a new version token, which readers and writers must not mistake for new content. The
//! table is only in the memory of the process that made the change. A missing entry causes an error, never wrong data.

use std::{num::NonZeroUsize, os::fd::OwnedFd};

use lru::LruCache;
use parking_lot::RwLock;
use rustix::fs::{self, AtFlags, FileType};

use super::{
    root::{inode_of, to_token},
    temp::{mtime_ns, open_name},
};
use crate::VersionToken;

/// The maximum number of files in the table, which then takes about 20 MB.
const FILES_MAX: NonZeroUsize = NonZeroUsize::new(1 << 16).expect("it is not zero");
/// The maximum number of versions that are remembered for one file.
const VERSIONS_MAX: usize = 64;

/// For each inode, the versions that have the same content, oldest first.
#[derive(Debug)]
pub(super) struct SameContent(RwLock<LruCache<u64, Vec<VersionToken>>>);

/// A guard around a change that leaves a file's content alone. Dropping it records the file's new version.
pub(super) struct Watched<'a> {
    table: &'a SameContent,
    fd: OwnedFd,
    before: fs::Stat,
    /// The modification time that the change sets, in nanoseconds since 1970.
    pub(super) set_mtime_ns: Option<i64>,
}

impl Default for SameContent {
    fn default() -> Self {
        Self(RwLock::new(LruCache::sparse(FILES_MAX)))
    }
}

impl SameContent {
    /// See [`crate::UnderStore::versions_like`].
    pub(super) fn versions_like(&self, token: &VersionToken) -> Vec<VersionToken> {
        let files = self.0.read();
        let versions = inode_of(token).and_then(|inode| files.peek(&inode));
        versions.filter(|versions| versions.contains(token)).cloned().unwrap_or_default()
    }

    /// Starts watching a file for a version change. Returns `None` unless it is a regular file.
    pub(super) fn watch(&self, fd: OwnedFd) -> Option<Watched<'_>> {
        let before = fs::fstat(&fd).ok()?;
        let is_file = FileType::from_raw_mode(before.st_mode) == FileType::RegularFile;
        is_file.then(|| Watched { table: self, fd, before, set_mtime_ns: None })
    }

    pub(super) fn watch_name(&self, dir: &OwnedFd, name: &str) -> Option<Watched<'_>> {
        self.watch(open_name(dir, name).ok()?)
    }

    /// Starts watching a file that is about to lose the name `name`, if it has other hard links. The unlink changes the
    /// version that is seen through those links.
    pub(super) fn watch_other_names(&self, dir: &OwnedFd, name: &str) -> Option<Watched<'_>> {
        fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW).ok().filter(|stat| stat.st_nlink > 1)?;
        self.watch_name(dir, name)
    }
}

impl Drop for Watched<'_> {
    fn drop(&mut self) {
        let Ok(after) = fs::fstat(&self.fd) else { return };
        let has_own_time = [Some(mtime_ns(&self.before)), self.set_mtime_ns].contains(&Some(mtime_ns(&after)));
        let [earlier, later] = [&self.before, &after].map(to_token);
        // Record nothing if the size or the time shows that another program has written the file meanwhile.
        if earlier == later || after.st_size != self.before.st_size || !has_own_time {
            return;
        }
        let mut files = self.table.0.write();
        let versions = files.get_or_insert_mut(after.st_ino, Vec::new);
        if versions.last() != Some(&earlier) {
            *versions = vec![earlier];
        }
        // When the list is full, drop the second-oldest version. The oldest stays, because the longest-running readers
        // use it.
        if versions.len() == VERSIONS_MAX {
            versions.remove(1);
        }
        versions.push(later);
    }
}
