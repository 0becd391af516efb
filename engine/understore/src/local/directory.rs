//! An open directory of a mounted folder, for looking up many names in it without resolving its path each time.

use std::{os::fd::OwnedFd, sync::Arc};

use rustix::{
    fs::{self, FileType, Mode, OFlags, ResolveFlags},
    io::Errno,
};

use super::{
    Inner,
    name_cache::Version,
    root::{BENEATH, io_error, to_stat},
};
use crate::{LocalStat, PATH_BYTES_MAX, Result, StorePath, check_component, is_reserved};

/// An open directory.
#[derive(Debug)]
pub struct LocalDirectory {
    inner: Arc<Inner>,
    path: StorePath,
    fd: OwnedFd,
    /// The version when it was opened, if the mount can cache its names.
    version: Option<Version>,
}

impl LocalDirectory {
    pub(super) fn open(inner: &Arc<Inner>, path: &StorePath) -> Result<Self> {
        inner.traffic.count_request();
        let fd = inner.root().open_same_file_system(path, OFlags::PATH | OFlags::DIRECTORY)?;
        let version = inner.name_cache.version(inner.root().dir(), &fd);
        Ok(Self { inner: Arc::clone(inner), path: path.clone(), fd, version })
    }

    /// Returns the metadata of a name in the directory, on this thread. As long as the directory keeps its path, the
    /// result is that of [`crate::LocalReads::stat_local`] for the whole path, at some moment since the directory was
    /// opened. So open it for each group of requests, after they have arrived.
    pub fn stat_local(&self, name: &str) -> Result<LocalStat> {
        let path = || self.path.join(name);
        // The kernel refuses paths of the full length, although it would accept the last name. Reserved names are also
        // refused.
        let is_long = self.path.as_str().len() + "/".len() + name.len() >= PATH_BYTES_MAX;
        if check_component(name).is_err() || is_long || is_reserved(name) {
            return self.inner.root().stat_local(&path()?);
        }
        self.inner.traffic.count_request();
        if self.version.is_some_and(|version| self.inner.name_cache.was_missing(&self.fd, version, name)) {
            return Ok(LocalStat::Missing);
        }
        // Not `fstatat`: it would access a file system that is mounted at the name, which may be unreachable.
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let looked = fs::openat2(&self.fd, name, flags, Mode::empty(), BENEATH | ResolveFlags::NO_XDEV);
        match looked.and_then(fs::fstat) {
            // A link can lead anywhere beneath the mount, so it is resolved from the root.
            Ok(stat) if FileType::from_raw_mode(stat.st_mode) == FileType::Symlink => {
                self.inner.root().stat_local(&path()?)
            }
            Ok(stat) => to_stat(path()?.as_str(), &stat).map(LocalStat::Found),
            Err(Errno::NOENT) => Ok(LocalStat::Missing),
            Err(Errno::XDEV | Errno::AGAIN) => Ok(LocalStat::OtherFileSystem),
            Err(errno) => Err(io_error(path()?.as_str(), "stat", errno)),
        }
    }
}
