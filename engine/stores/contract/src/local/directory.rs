//! An open directory of a mounted folder, for looking up many names in it without resolving its path each time.

use std::{os::fd::OwnedFd, sync::Arc};

use rustix::{
    fs::{self, FileType, Mode, OFlags, ResolveFlags},
    io::Errno,
};

use super::{
    Inner,
    root::{BENEATH, io_error, to_stat},
};
use crate::{LocalStat, PATH_BYTES_MAX, Result, StorePath, check_component, is_reserved};

/// An open directory.
#[derive(Debug)]
pub struct LocalDirectory {
    inner: Arc<Inner>,
    path: StorePath,
    fd: OwnedFd,
}

impl LocalDirectory {
    pub(super) fn open(inner: &Arc<Inner>, path: &StorePath) -> Result<Self> {
        inner.traffic.count_request();
        let fd = inner.root().open_same_file_system(path, OFlags::PATH | OFlags::DIRECTORY)?;
        Ok(Self { inner: Arc::clone(inner), path: path.clone(), fd })
    }

    /// Returns the metadata of a name in the directory, on this thread. As long as the directory keeps its path, the
    /// result is that of [`crate::LocalReads::stat_local`] for the whole path.
    pub fn stat_local(&self, name: &str) -> Result<LocalStat> {
        let path = || self.path.join(name);
        if !self.is_plain(name) {
            return self.inner.root().stat_local(&path()?);
        }
        self.inner.traffic.count_request();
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

    /// Whether a name is valid and not reserved, and its whole path is short enough. The length is checked here,
    /// because the kernel refuses an overlong path but would accept its last component relative to the open directory.
    fn is_plain(&self, name: &str) -> bool {
        let is_long = self.path.as_str().len() + "/".len() + name.len() >= PATH_BYTES_MAX;
        check_component(name).is_ok() && !is_long && !is_reserved(name)
    }
}
