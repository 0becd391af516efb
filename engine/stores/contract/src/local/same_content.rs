//! The versions that differ only because this store has changed the names or attributes of a file.
//!
//! Each such change gives a file a new version, and its readers and writers must not take that for new content. This is
//! only in the memory of the process that has made the change: without it they get an error, and nothing worse.

use std::{num::NonZeroUsize, os::fd::OwnedFd};

use lru::LruCache;
use parking_lot::RwLock;
use rustix::fs::{self, AtFlags, FileType};

use super::{
    root::{inode_of, to_token},
    temp::{mtime_ns, open_name},
};
use crate::VersionToken;

/// Files that are remembered, in about 20 MB.
const FILES_MAX: NonZeroUsize = NonZeroUsize::new(1 << 16).expect("it is not zero");
/// Versions of one file that are remembered.
const VERSIONS_MAX: usize = 64;

/// By inode, the oldest version first.
#[derive(Debug)]
pub(super) struct SameContent(RwLock<LruCache<u64, Vec<VersionToken>>>);

/// A file whose content stays while this exists. Dropping it records the version that the file has then.
pub(super) struct Watched<'a> {
    table: &'a SameContent,
    fd: OwnedFd,
    before: fs::Stat,
    /// The modification time that it is given, in nanoseconds since 1970.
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

    /// `None` unless it is a regular file.
    pub(super) fn watch(&self, fd: OwnedFd) -> Option<Watched<'_>> {
        let before = fs::fstat(&fd).ok()?;
        let is_file = FileType::from_raw_mode(before.st_mode) == FileType::RegularFile;
        is_file.then(|| Watched { table: self, fd, before, set_mtime_ns: None })
    }

    pub(super) fn watch_name(&self, dir: &OwnedFd, name: &str) -> Option<Watched<'_>> {
        self.watch(open_name(dir, name).ok()?)
    }

    /// Watches a file that is about to lose this name, if it has others.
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
        // Another program may have written it meanwhile.
        if earlier == later || after.st_size != self.before.st_size || !has_own_time {
            return;
        }
        let mut files = self.table.0.write();
        let versions = files.get_or_insert_mut(after.st_ino, Vec::new);
        if versions.last() != Some(&earlier) {
            *versions = vec![earlier];
        }
        // The oldest one stays, because it is that of the longest readers.
        if versions.len() == VERSIONS_MAX {
            versions.remove(1);
        }
        versions.push(later);
    }
}
