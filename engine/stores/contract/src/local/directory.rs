//! An open directory of a mounted folder, for looking up many names in it without resolving its path each time.

use std::{collections::HashSet, os::fd::OwnedFd, sync::Arc};

use rustix::{
    fs::{self, FileType, Mode, OFlags, ResolveFlags},
    io::Errno,
};

use super::{
    Inner,
    file_system::lists_every_name,
    names::{Names, reopen},
    root::{BENEATH, io_error, to_stat},
};
use crate::{LocalStat, PATH_BYTES_MAX, Result, StorePath, check_component, is_reserved};

/// Reading this many bytes of a directory takes about as long as looking up one missing name, which is 2.7 us on ext4.
const BYTES_PER_LOOKUP: u64 = 256;
/// With fewer names than this, each name is looked up on its own, even if the directory is small enough to read.
const LOOKUPS_MIN: usize = 8;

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

    /// Counts the leading elements of `names` that do not exist in the directory. A name counts if [`Self::stat_local`]
    /// would have reported it as missing during this call.
    pub fn count_missing(&self, names: &[&str]) -> usize {
        let listed = self.lowercase_names(names.len());
        let is_unlisted = |name: &str| {
            let lacks =
                |listed: &HashSet<_>| listed.is_empty() || !listed.contains(&name.as_bytes().to_ascii_lowercase());
            name.is_ascii() && self.is_plain(name) && listed.as_ref().is_some_and(lacks)
        };
        names
            .iter()
            .take_while(|name| is_unlisted(name) || matches!(self.stat_local(name), Ok(LocalStat::Missing)))
            .count()
    }

    /// Returns all names in the directory in lower case, if reading the directory is cheaper than `lookups` single
    /// lookups. The directory may be case-insensitive, and this code can fold case only for ASCII. So it returns `None`
    /// if any name is not ASCII.
    fn lowercase_names(&self, lookups: usize) -> Option<HashSet<Vec<u8>>> {
        if lookups < LOOKUPS_MIN
            || fs::fstat(&self.fd).ok()?.st_size as u64 > lookups as u64 * BYTES_PER_LOOKUP
            || !lists_every_name(fs::fstatfs(&self.fd).ok()?.f_type)
        {
            return None;
        }
        self.inner.traffic.count_request();
        let names = Names::read(&reopen(&self.fd).ok()?, self.path.as_str(), "").ok()?;
        names.iter().map(|name| name.is_ascii().then(|| name.to_ascii_lowercase())).collect()
    }

    /// Whether a name is valid and not reserved, and its whole path is short enough. The length is checked here,
    /// because the kernel refuses an overlong path but would accept its last component relative to the open directory.
    fn is_plain(&self, name: &str) -> bool {
        let is_long = self.path.as_str().len() + "/".len() + name.len() >= PATH_BYTES_MAX;
        check_component(name).is_ok() && !is_long && !is_reserved(name)
    }
}
