//! Opens the temporary file of a completed write, and sets its attributes before it is renamed into place.

use std::{fs::File, io::Read, os::fd::OwnedFd};

use citius_wire::{AttributeChange, LINK_BYTES_MAX, SYMLINK_MODE};
use rustix::{
    fs::{self, AtFlags, FileType, Mode, OFlags},
    io::Errno,
};

use super::{
    Inner,
    attributes::{self, Rights},
    root::io_error,
};
use crate::{Error, Result, StagedBody, StagedRecord, account::user_of_thread, staging_path};

/// The name suffix of a temporary symbolic link. A link is first written as a temporary file that contains the target
/// path. The real link is then created with this suffix, and renamed over that file.
pub(super) const LINK_SUFFIX: &str = ".link";
/// The maximum number of attempts to read the attributes of the file being overwritten, which other writers may keep
/// replacing.
const LOOKUPS_MAX: usize = 64;

/// Sets attributes on a write's temporary file, and updates `record` to match. See [`crate::Staged::set_attributes`].
pub(super) fn set_attributes(inner: &Inner, record: &mut StagedRecord, change: &AttributeChange) -> Result<()> {
    let mut temp = Temp::open(inner, record)?.ok_or_else(|| lost(record, "the temporary file is missing"))?;
    temp.inherit_attributes(&inner.root().open_parent(&record.path)?, record)?;
    let linked = if change.attributes.mode == Some(SYMLINK_MODE) { temp.make_link(record.len) } else { Ok(()) };
    let result = linked.and(attributes::set(&temp.fd, change));
    // A failure is ignored: as on a local disk, the new file then belongs to the user who created it.
    let _ = attributes::set_owner(&temp.fd, &change.attributes);
    let failed = |errno| io_error(record.path.as_str(), "chmod", errno);
    let stat = fs::fstat(&temp.fd).map_err(failed)?;
    let result = result.map_err(failed);
    if let StagedBody::Temp { inode, mtime_ns: sealed_ns, has_attributes, .. } = &mut record.body {
        *inode = stat.st_ino;
        *sealed_ns = mtime_ns(&stat);
        *has_attributes = true;
    }
    result
}

/// A temporary file that is completely written and synced, but not yet renamed into place.
pub(super) struct Temp {
    pub(super) dir: OwnedFd,
    pub(super) name: String,
    fd: OwnedFd,
}

impl Temp {
    /// Opens the temporary file of the write that `record` describes. Returns `None` if the file is missing.
    pub(super) fn open(inner: &Inner, record: &StagedRecord) -> Result<Option<Self>> {
        let StagedBody::Temp { name, .. } = &record.body else {
            return Err(Error::BadRecord { reason: "it does not belong to a write to a local file system" });
        };
        let opened = open_directory_of(inner, name).and_then(|(dir, name)| {
            let fd = open_name(&dir, name)?;
            Ok((fs::fstat(&fd)?, Self { dir, name: name.to_owned(), fd }))
        });
        match opened {
            Ok((stat, temp)) if is_same(&stat, record) => Ok(Some(temp)),
            Ok(_) => Err(lost(record, "the temporary file was changed after the seal")),
            Err(Errno::NOENT) => Ok(None),
            Err(errno) => Err(io_error(record.path.as_str(), "stat", errno)),
        }
    }

    /// Gives the temporary file the attributes of the file that it will replace in `parent`, or the defaults for a new
    /// file. Does nothing if its attributes are already set.
    pub(super) fn inherit_attributes(&self, parent: &OwnedFd, record: &StagedRecord) -> Result<()> {
        let StagedBody::Temp { name, has_attributes: false, .. } = &record.body else { return Ok(()) };
        let is_file = |stat: fs::Stat| FileType::from_raw_mode(stat.st_mode) == FileType::RegularFile;
        let inherit = || match open_name(parent, record.path.name()) {
            Ok(replaced) if is_file(fs::fstat(&replaced)?) => attributes::inherit(&self.fd, &replaced),
            Err(errno) if errno != Errno::NOENT => Err(errno),
            _ if *name == staging_path(record.file_id) => Ok(()),
            _ => attributes::set_default_mode(&self.fd, parent),
        };
        // Retry, because on a network file system an open file becomes stale when another writer replaces it.
        let inherited =
            (0..LOOKUPS_MAX).map(|_| inherit()).find(|result| !matches!(result, Err(Errno::STALE | Errno::NOENT)));
        inherited.unwrap_or(Err(Errno::STALE)).map_err(|errno| io_error(record.path.as_str(), "chmod", errno))
    }

    /// Renames the temporary file into place. When an impersonated user overwrites someone else's file, the original
    /// owner is restored after the rename. If the owner were changed first, the user could neither retry a failed
    /// rename nor remove the temporary file.
    pub(super) fn keeping_owner(
        &self,
        parent: &OwnedFd,
        record: &StagedRecord,
        rename: impl FnOnce() -> Result<()>,
    ) -> Result<()> {
        let rights = user_of_thread()
            .and_then(|user| Rights::to_restore(user, &self.fd, &open_name(parent, record.path.name()).ok()?));
        rename()?;
        if let Some(Err(errno)) = rights.map(|rights| rights.restore(&self.fd)) {
            tracing::info!(path = %record.path, %errno, "a file now belongs to the user who has written it");
        }
        Ok(())
    }

    /// Replaces the temporary file with a symbolic link whose target is the file's content, unless it is a link
    /// already. A failure leaves the file unchanged.
    fn make_link(&mut self, len: u64) -> Result<(), Errno> {
        if FileType::from_raw_mode(fs::fstat(&self.fd)?.st_mode) == FileType::Symlink {
            return Ok(());
        }
        let mut target = String::new();
        let read = File::from(attributes::open_readable(&self.fd)?).take(LINK_BYTES_MAX).read_to_string(&mut target);
        if read.ok() != usize::try_from(len).ok() {
            return Err(Errno::INVAL);
        }
        let link = format!("{}{LINK_SUFFIX}", self.name);
        fs::symlinkat(&target, &self.dir, &link)?;
        let moved = open_name(&self.dir, &link)
            .and_then(|fd| fs::renameat(&self.dir, &link, &self.dir, &self.name).map(|()| fd));
        self.fd = moved.inspect_err(|_| _ = fs::unlinkat(&self.dir, &link, AtFlags::empty()))?;
        Ok(())
    }
}

pub(super) fn open_name(dir: &OwnedFd, name: &str) -> Result<OwnedFd, Errno> {
    fs::openat(dir, name, OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::empty())
}

/// Opens the parent directory of a temporary file, and returns it with the file's name. Like every path, it is resolved
/// beneath the under-store's root.
pub(super) fn open_directory_of<'a>(inner: &Inner, temp: &'a str) -> Result<(OwnedFd, &'a str), Errno> {
    let (dir, name) = temp.rsplit_once('/').unwrap_or((".", temp));
    Ok((inner.root().resolve(dir, OFlags::PATH | OFlags::DIRECTORY, Mode::empty())?, name))
}

pub(super) fn is_same(stat: &fs::Stat, record: &StagedRecord) -> bool {
    match &record.body {
        StagedBody::Temp { inode, mtime_ns: sealed_ns, .. } => {
            stat.st_ino == *inode && stat.st_size as u64 == record.len && mtime_ns(stat) == *sealed_ns
        }
        _ => false,
    }
}

pub(super) fn mtime_ns(stat: &fs::Stat) -> i64 {
    stat.st_mtime.saturating_mul(1_000_000_000).saturating_add(stat.st_mtime_nsec as i64)
}

pub(super) fn lost(record: &StagedRecord, reason: &str) -> Error {
    let path = record.path.to_string();
    Error::StagedLost { path, file_id: record.file_id.to_string(), reason: reason.to_owned() }
}
