//! Lists and deletes local directories. A listing reads all names once, keeps them until its stream is dropped, and
//! gets their metadata page by page.
//!
//! Listings mark a link that leads back to one of its parent folders, so that recursive listings can end.

use std::{
    ffi::CStr,
    mem::MaybeUninit,
    os::fd::OwnedFd,
    sync::{Arc, OnceLock},
};

use citius_wire::LinkEnd;
use futures::{StreamExt, stream};
use rustix::{
    fs::{self, AtFlags, FileType, Mode, OFlags, RawDir},
    io::Errno,
};

use super::{
    Inner,
    calls::Call,
    names::Names,
    root::{io_error, stat_of_link, to_stat},
};
use crate::{Entry, Error, PAGE_ENTRIES_MAX, Page, Pages, Refusal, Result, StorePath, fence::BlockingChange};

/// A listing between two pages.
struct Listing {
    directory: Directory,
    names: Names,
    /// The position of the next page among the names.
    next: usize,
}

/// The directory of a listing.
struct Directory {
    fd: OwnedFd,
    /// Device and inode of this directory and all its parents, up to the mount's root. Determined at the first link to
    /// a directory.
    ancestors: OnceLock<Vec<(u64, u64)>>,
}

impl Listing {
    fn open(inner: &Inner, dir: &StorePath, after: &str) -> Result<Self> {
        inner.traffic.count_request();
        let fd = inner.root().open_beneath(dir, OFlags::RDONLY | OFlags::DIRECTORY, Mode::empty())?;
        let names = Names::read(&fd, dir.as_str(), after)?;
        Ok(Self { directory: Directory { fd, ancestors: OnceLock::new() }, names, next: 0 })
    }

    fn next_page(&mut self, inner: &Inner, dir: &StorePath) -> Result<Page> {
        let positions = self.next..self.next + PAGE_ENTRIES_MAX;
        self.next = positions.end;
        let mut page = Page::default();
        for name in self.names.in_order(positions) {
            let refuse = |reason| Refusal { name: String::from_utf8_lossy(name).into_owned(), reason };
            let Ok(text) = std::str::from_utf8(name) else {
                page.refused.push(refuse("the name is not UTF-8"));
                continue;
            };
            match self.directory.stat_entry(inner, dir, text) {
                Ok(stat) => page.entries.push(Entry { name: text.to_owned(), stat }),
                // The file was deleted since the names were read.
                Err(Error::NotFound { .. }) => {}
                Err(Error::NotAFile { what, .. }) => page.refused.push(refuse(what)),
                Err(Error::PermissionDenied { .. }) => page.refused.push(refuse("access is denied")),
                Err(Error::InvalidName { .. } | Error::NameTooLong { .. }) => {
                    page.refused.push(refuse("the path is too long"))
                }
                Err(other) => return Err(other),
            }
        }
        Ok(page)
    }
}

impl Directory {
    fn stat_entry(&self, inner: &Inner, dir: &StorePath, name: &str) -> Result<crate::Stat> {
        let stat =
            fs::statat(&self.fd, name, AtFlags::SYMLINK_NOFOLLOW).map_err(|errno| io_error(name, "stat", errno))?;
        if FileType::from_raw_mode(stat.st_mode) != FileType::Symlink {
            // Checks that the whole path is valid, so that it can be used later.
            dir.join(name)?;
            return to_stat(name, &stat);
        }
        // A link can lead anywhere beneath the mount, so it is resolved from the root.
        let path = dir.join(name)?;
        let target = inner.root().stat_raw(&path);
        let is_above = target.as_ref().is_ok_and(|target| {
            FileType::from_raw_mode(target.st_mode) == FileType::Directory
                && self.ancestors.get_or_init(|| ancestors_of(inner, dir)).contains(&(target.st_dev, target.st_ino))
        });
        let mut stat = stat_of_link(&path, &stat, target)?;
        if let Some(link) = stat.own.link.as_mut().filter(|_| is_above) {
            link.end = LinkEnd::Above;
        }
        Ok(stat)
    }
}

/// Device and inode of a directory and its parents. Those that no longer exist are omitted, because no link can lead to
/// them.
fn ancestors_of(inner: &Inner, dir: &StorePath) -> Vec<(u64, u64)> {
    let folders = std::iter::successors(Some(dir.clone()), StorePath::parent);
    let looks = folders.filter_map(|folder| inner.root().stat_raw(&folder).ok());
    looks.map(|stat| (stat.st_dev, stat.st_ino)).collect()
}

/// Returns the pages of a directory. The names are read for the first page.
pub(super) fn pages(inner: Arc<Inner>, dir: StorePath, after: String) -> Pages {
    stream::try_unfold(None::<Listing>, move |listing| {
        let inner = Arc::clone(&inner);
        let dir = dir.clone();
        let after = after.clone();
        async move {
            let mut listing = match listing {
                Some(listing) => listing,
                None => {
                    let path = dir.clone();
                    inner.blocking(Call::Long, dir.as_str(), move |inner| Listing::open(inner, &path, &after)).await?
                }
            };
            if listing.next >= listing.names.len() {
                return Ok(None);
            }
            let path = dir.clone();
            let read = move |inner: &Arc<Inner>| Ok(Some((listing.next_page(inner, &path)?, Some(listing))));
            inner.blocking(Call::Long, dir.as_str(), read).await
        }
    })
    .boxed()
}

/// Deletes `dir` with everything in it, without following links.
///
/// A directory that is replaced by a link meanwhile is not entered. The way back up leads through `..`, which must be
/// the directory that the way down came from, so nothing outside is deleted if a directory is moved meanwhile.
pub(super) fn delete_tree(parent: &OwnedFd, name: &str, shown: &str, change: &BlockingChange) -> Result<()> {
    let failed = |errno| io_error(shown, "delete", errno);
    let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let identity = |dir: &OwnedFd| fs::fstat(dir).map(|stat| (stat.st_dev, stat.st_ino)).map_err(failed);
    let mut dir = fs::openat(parent, name, flags, Mode::empty()).map_err(failed)?;
    let mut below = unlink_files(&dir, shown, change)?;
    // For each directory above `dir`: its identity, the name that leads down, and its other subdirectories. No path is
    // built and one directory is open, so the depth has no limit.
    let mut above = Vec::new();
    loop {
        if let Some(child) = below.pop() {
            let opened = match fs::openat(&dir, child.as_slice(), flags, Mode::empty()) {
                Err(Errno::NOENT) => continue,
                opened => opened.map_err(failed)?,
            };
            above.push((identity(&dir)?, child, below));
            below = unlink_files(&opened, shown, change)?;
            dir = opened;
            continue;
        }
        // Another program may have added entries while the subdirectories were deleted.
        below = unlink_files(&dir, shown, change)?;
        if !below.is_empty() {
            continue;
        }
        change.check(shown)?;
        let remove = |dir: &OwnedFd, name: &[u8]| match fs::unlinkat(dir, name, AtFlags::REMOVEDIR) {
            Err(Errno::NOENT) => Ok(()),
            removed => removed.map_err(failed),
        };
        let Some((expected, child, others)) = above.pop() else { return remove(parent, name.as_bytes()) };
        dir = fs::openat(&dir, "..", flags, Mode::empty()).map_err(failed)?;
        if identity(&dir)? != expected {
            let reason = "another program moved a directory out of it meanwhile: delete it again".to_owned();
            return Err(Error::Conflict { path: shown.to_owned(), reason });
        }
        remove(&dir, &child)?;
        below = others;
    }
}

/// Deletes everything except directories, and returns the names of the directories.
fn unlink_files(dir: &OwnedFd, shown: &str, change: &BlockingChange) -> Result<Vec<Vec<u8>>> {
    let failed = |errno| io_error(shown, "delete", errno);
    let mut below = Vec::new();
    let mut buffer = [MaybeUninit::uninit(); 8 << 10];
    // Names are collected before files are deleted, because a directory that changes while it is read may return an
    // entry twice or not at all. It is read again until a pass finds nothing to delete.
    loop {
        let mut files: Vec<Box<CStr>> = Vec::new();
        below.clear();
        fs::seek(dir, fs::SeekFrom::Start(0)).map_err(failed)?;
        let mut entries = RawDir::new(dir, &mut buffer);
        while let Some(entry) = entries.next() {
            let entry = entry.map_err(failed)?;
            let name = entry.file_name();
            if matches!(name.to_bytes(), b"." | b"..") {
                continue;
            }
            let kind = match entry.file_type() {
                FileType::Unknown => {
                    FileType::from_raw_mode(fs::statat(dir, name, AtFlags::SYMLINK_NOFOLLOW).map_err(failed)?.st_mode)
                }
                known => known,
            };
            if kind == FileType::Directory {
                below.push(name.to_bytes().to_vec());
            } else {
                files.push(name.into());
            }
        }
        if files.is_empty() {
            return Ok(below);
        }
        for name in files {
            change.check(shown)?;
            match fs::unlinkat(dir, &*name, AtFlags::empty()) {
                Ok(()) | Err(Errno::NOENT) => {}
                Err(errno) => return Err(failed(errno)),
            }
        }
    }
}
