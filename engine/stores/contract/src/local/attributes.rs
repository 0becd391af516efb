//! Sets modes, times, owners, ACLs and extended attributes on the files of a local-folder under-store.
//!
//! A file's name is resolved once, without following a link, and all calls go through that descriptor. So they cannot
//! reach another file, whatever happens to the name. No setuid or setgid bit is ever added.
//!
//! A change costs one system call for each attribute, and one fsync. The temporary file of a write needs no fsync,
//! because the fsync of its directory commits the same file system journal.

use std::{
    os::fd::{AsRawFd, OwnedFd},
    sync::LazyLock,
};

use citius_wire::{Acl, AclTag, AttributeChange, Attributes, SYMLINK_MODE, Time, USER_ATTRIBUTE_PREFIX};
use rustix::{
    fs::{self, AtFlags, FileType, Gid, Mode, OFlags, Timespec, Timestamps, UTIME_OMIT, Uid, XattrFlags},
    io::Errno,
};

use super::{
    Inner,
    root::{Root, io_error, to_stat},
};
use crate::{
    Result, StorePath,
    account::{as_process, group_id, user_id},
    fence::BlockingChange,
};

const ACCESS_ACL: &str = "system.posix_acl_access";
pub(super) const DEFAULT_ACL: &str = "system.posix_acl_default";
/// The longest value of an extended attribute, and the longest list of their names, that Linux allows.
const VALUE_BYTES_MAX: usize = 64 << 10;
const NEW_FILE_MODE: u32 = 0o666;

/// The umask of this process. It is read from `/proc`, because umask(2) cannot read it without changing it.
static UMASK: LazyLock<u32> = LazyLock::new(|| {
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let digits = status.lines().find_map(|line| line.strip_prefix("Umask:"));
    digits.and_then(|digits| u32::from_str_radix(digits.trim(), 8).ok()).unwrap_or(0o077)
});

/// Returns the `/proc` path of an open file, for system calls that do not accept an `O_PATH` descriptor.
pub(super) fn path_of(fd: &OwnedFd) -> String {
    format!("/proc/self/fd/{}", fd.as_raw_fd())
}

/// See [`crate::UnderStore::set_attributes`].
pub(super) fn set_at(inner: &Inner, path: &StorePath, wanted: &AttributeChange, change: &BlockingChange) -> Result<()> {
    let failed = |errno| io_error(path.as_str(), "chmod", errno);
    let fd = inner.root().open_name(path)?;
    let stat = fs::fstat(&fd).map_err(failed)?;
    let is_link = FileType::from_raw_mode(stat.st_mode) == FileType::Symlink;
    // Reopen the file for reading, which the fsync below needs. `to_stat` rejects pipes and devices before they are
    // opened.
    let readable = match is_link {
        true => None,
        false => to_stat(path.as_str(), &stat).map(|_| open_readable(&fd).ok())?,
    };
    change.check(path.as_str())?;
    if path.is_root() {
        // Remove the empty directory for temporary files now. Removing it later would overwrite the modification time
        // that is being set on the root.
        super::staging::remove_empty_folder(inner);
    }
    let mut watched = fd.try_clone().ok().and_then(|fd| inner.same_content.watch(fd));
    if let Some(watched) = &mut watched {
        watched.set_mtime_ns = wanted.attributes.modified.and_then(|time| i64::try_from(time.ns()).ok());
    }
    let added_bytes: usize = wanted.extended.iter().filter_map(|(_, value)| value.as_ref()).map(Vec::len).sum();
    let claim = if added_bytes == 0 { Ok(None) } else { inner.root().claim(&fd, path, added_bytes as u64) };
    // If the disk is full, skip only the extended attributes, so that a restrictive mode is still set.
    let reduced = claim.is_err().then(|| AttributeChange { extended: Default::default(), ..wanted.clone() });
    let all_set = set(&fd, reduced.as_ref().unwrap_or(wanted)).and(set_owner(&fd, &wanted.attributes));
    drop(watched);
    all_set.map_err(failed)?;
    drop(claim?);
    let synced = readable.map_or_else(|| inner.root().open_parent(path), Ok)?;
    fs::fsync(synced).map_err(|errno| io_error(path.as_str(), "fsync", errno))
}

pub(super) fn open_readable(fd: &OwnedFd) -> Result<OwnedFd, Errno> {
    fs::open(path_of(fd), OFlags::RDONLY | OFlags::NONBLOCK | OFlags::CLOEXEC, Mode::empty())
}

/// Sets all attributes except owner and group. It continues after a failure, so that a restrictive mode is set in any
/// case.
pub(super) fn set(fd: &OwnedFd, wanted: &AttributeChange) -> Result<(), Errno> {
    let path = path_of(fd);
    let stat = fs::fstat(fd)?;
    let Attributes { mode, modified, accessed, .. } = wanted.attributes;
    let kind = FileType::from_raw_mode(stat.st_mode);
    let mut result = Ok(());
    if kind == FileType::Symlink {
        if wanted.extended.iter().any(|(_, value)| value.is_some()) {
            result = Err(Errno::PERM);
        }
    } else {
        // Set the extended attributes before the mode, which may take away the permission to set them.
        for (name, value) in wanted.extended.iter().filter(|(name, _)| name.starts_with(USER_ATTRIBUTE_PREFIX)) {
            result = result.and(set_extended(&path, name, value.as_deref()));
        }
        if let Some(acl) = wanted.default_acl.as_ref().filter(|_| kind == FileType::Directory) {
            let value = (!acl.0.is_empty()).then(|| encode(acl));
            result = result.and(set_extended(&path, DEFAULT_ACL, value.as_deref()));
        }
        if let Some(acl) = &wanted.access_acl {
            let value = acl.is_extended().then(|| encode(acl));
            result = result.and(set_extended(&path, ACCESS_ACL, value.as_deref()));
        }
        if let Some(mode) = mode.filter(|mode| *mode != SYMLINK_MODE) {
            result = result.and(fs::chmod(&path, safe_mode(mode, &stat)));
        }
    }
    if modified.or(accessed).is_some() {
        let times = Timestamps { last_access: timespec(accessed), last_modification: timespec(modified) };
        result = result.and(fs::utimensat(fs::CWD, &path, &times, AtFlags::empty()));
    }
    result
}

/// Sets owner and group. Fails with `INVAL` for a name that this machine does not know.
pub(super) fn set_owner(fd: &OwnedFd, wanted: &Attributes) -> Result<(), Errno> {
    let stat = fs::fstat(fd)?;
    let new_id = |name: &Option<String>, find: fn(&str) -> Option<u32>, own| match name {
        Some(name) => find(name).map(|id| (id != own).then_some(id)).ok_or(Errno::INVAL),
        None => Ok(None),
    };
    match (new_id(&wanted.owner, user_id, stat.st_uid)?, new_id(&wanted.group, group_id, stat.st_gid)?) {
        (None, None) => Ok(()),
        (uid, gid) => fs::chownat(fd, "", uid.map(Uid::from_raw), gid.map(Gid::from_raw), AtFlags::EMPTY_PATH),
    }
}

/// The mode to set in place of `mode`. Setuid and setgid are dropped, but a directory may keep an existing setgid bit.
/// Unless Citius runs as root, the owner keeps the bits that Citius needs to access the file.
fn safe_mode(mode: u32, now: &fs::Stat) -> Mode {
    let (kept, needed) = match FileType::from_raw_mode(now.st_mode) {
        FileType::Directory => (now.st_mode & Mode::SGID.bits(), 0o700),
        _ => (0, 0o400),
    };
    let needed = if rustix::process::geteuid().is_root() { 0 } else { needed };
    Mode::from_raw_mode(mode & (0o1777 | kept) | needed)
}

fn timespec(time: Option<Time>) -> Timespec {
    match time {
        Some(Time { ms, extra_ns, .. }) => {
            Timespec { tv_sec: (ms / 1000) as i64, tv_nsec: (ms % 1000 * 1_000_000 + u64::from(extra_ns)) as _ }
        }
        None => Timespec { tv_sec: 0, tv_nsec: UTIME_OMIT },
    }
}

/// Encodes an ACL for Linux. Users and groups that this machine does not know are left out: no process here has their
/// rights.
fn encode(acl: &Acl) -> Vec<u8> {
    let id_of = |tag: &AclTag| match tag {
        AclTag::User(name) => user_id(name),
        AclTag::Group(name) => group_id(name),
        _ => Some(u32::MAX),
    };
    let known = Acl(acl.0.iter().filter(|entry| id_of(&entry.tag).is_some()).cloned().collect());
    known.to_linux(|tag| id_of(tag).unwrap_or(u32::MAX))
}

fn set_extended(path: &str, name: &str, value: Option<&[u8]>) -> Result<(), Errno> {
    match value {
        Some(value) => fs::setxattr(path, name, value, XattrFlags::empty()),
        // Check first whether the attribute exists. Without permission, the removal fails even for a missing attribute.
        None if get_extended(path, name) == Ok(None) => Ok(()),
        None => fs::removexattr(path, name),
    }
}

fn get_extended(path: &str, name: &str) -> Result<Option<Vec<u8>>, Errno> {
    let mut value = Vec::with_capacity(VALUE_BYTES_MAX);
    match fs::getxattr(path, name, rustix::buffer::spare_capacity(&mut value)) {
        Err(Errno::NODATA | Errno::NOTSUP) => Ok(None),
        read => read.map(|_| Some(value.to_vec())),
    }
}

/// See [`crate::LocalReads::access_acl`].
pub(super) fn access_acl(root: &Root, path: &StorePath) -> Result<Option<Vec<u8>>> {
    let fd = root.open_same_file_system(path, fs::OFlags::PATH | fs::OFlags::NOFOLLOW)?;
    let at = path_of(&fd);
    // Most files have none, and asking for the length needs no buffer.
    match fs::getxattr(&at, ACCESS_ACL, &mut [0_u8; 0]) {
        Err(Errno::NODATA | Errno::NOTSUP) => Ok(None),
        _ => get_extended(&at, ACCESS_ACL).map_err(|errno| io_error(path.as_str(), "getxattr", errno)),
    }
}

/// The `user.*` attributes of a file. The list is empty if this thread may not read the file.
pub(super) fn extended(fd: &OwnedFd) -> Result<Vec<(String, Vec<u8>)>, Errno> {
    let path = path_of(fd);
    let mut names = Vec::with_capacity(VALUE_BYTES_MAX);
    match fs::listxattr(&path, rustix::buffer::spare_capacity(&mut names)) {
        Ok(_) | Err(Errno::NOTSUP) => {}
        Err(errno) => return Err(errno),
    }
    let mut all = Vec::new();
    let names = names.split(|byte| *byte == 0).filter_map(|name| std::str::from_utf8(name).ok());
    for name in names.filter(|name| name.starts_with(USER_ATTRIBUTE_PREFIX)) {
        match get_extended(&path, name) {
            Err(Errno::ACCESS) => {}
            value => all.extend(value?.map(|value| (name.to_owned(), value))),
        }
    }
    Ok(all)
}

/// Gives a new file the owner, group, mode, ACL and extended attributes of the file that it replaces. Setuid and setgid
/// are cleared, as with any write by a user: the new content would run with the rights of that owner.
///
/// # Errors
/// `ACCESS` if this thread may neither preserve the owner nor write to the old file. An ordinary program with the same
/// permissions could not overwrite that file either.
pub(super) fn inherit(new: &OwnedFd, replaced: &OwnedFd) -> Result<(), Errno> {
    // Read everything before the first change, because the replaced file can vanish.
    let old = Rights::of(replaced)?;
    let old_extended = extended(replaced)?;
    let own = fs::fstat(new)?;
    let path = path_of(new);
    for (name, value) in old_extended {
        set_extended(&path, &name, Some(&value))?;
    }
    if (own.st_uid, own.st_gid) != (old.uid, old.gid) && old.set_owner(new).is_err() {
        if own.st_uid != old.uid {
            check_writable(replaced)?;
        }
        // The owner cannot be kept. Try to keep at least the group, which any of its members may set.
        let _ = fs::chown(&path, None, Some(Gid::from_raw(old.gid)));
    }
    old.set_mode(new)
}

/// The owner, group, mode and ACL of a file, without setuid and setgid.
pub(super) struct Rights {
    uid: u32,
    gid: u32,
    mode: Mode,
    acl: Option<Vec<u8>>,
}

impl Rights {
    fn of(fd: &OwnedFd) -> Result<Self, Errno> {
        let stat = fs::fstat(fd)?;
        let mode = Mode::from_raw_mode(stat.st_mode) - Mode::SUID - Mode::SGID;
        Ok(Self { uid: stat.st_uid, gid: stat.st_gid, mode, acl: get_extended(&path_of(fd), ACCESS_ACL)? })
    }

    /// Returns the owner and permissions of a file that `user` is about to replace, if only root can apply them to the
    /// new file. Restoring them mimics an overwrite in place, which keeps the owner.
    ///
    /// The user can tamper with the new file, so this returns `None` unless it is a regular file owned by that user. It
    /// also returns `None` if the two files differ in mode or ACL, because the new content may be private.
    pub(super) fn to_restore(user: u32, new: &OwnedFd, replaced: &OwnedFd) -> Option<Self> {
        let is_file = |fd| fs::fstat(fd).is_ok_and(|stat| FileType::from_raw_mode(stat.st_mode).is_file());
        if !is_file(new) || !is_file(replaced) {
            return None;
        }
        let (own, old) = Self::of(new).ok().zip(Self::of(replaced).ok())?;
        let is_inherited = own.uid == user && own.mode == old.mode && own.acl == old.acl;
        let has_other_owner = own.uid != old.uid || own.gid != old.gid;
        (is_inherited && has_other_owner && check_writable(replaced).is_ok()).then_some(old)
    }

    /// Applies this owner, group, mode and ACL to a file, with the process's own (root) permissions. Until now the file
    /// has belonged to the user who wrote it. That user may have run chmod since `to_restore` checked the mode, so the
    /// mode is set again.
    pub(super) fn restore(&self, fd: &OwnedFd) -> Result<(), Errno> {
        as_process(|| self.set_owner(fd).and_then(|()| self.set_mode(fd)))
    }

    fn set_owner(&self, fd: &OwnedFd) -> Result<(), Errno> {
        fs::chown(path_of(fd), Some(Uid::from_raw(self.uid)), Some(Gid::from_raw(self.gid)))
    }

    fn set_mode(&self, fd: &OwnedFd) -> Result<(), Errno> {
        set_extended(&path_of(fd), ACCESS_ACL, self.acl.as_deref())?;
        fs::chmod(path_of(fd), self.mode)
    }
}

fn check_writable(fd: &OwnedFd) -> Result<(), Errno> {
    fs::accessat(fs::CWD, path_of(fd), fs::Access::WRITE_OK, AtFlags::EACCESS)
}

/// Gives a temporary file, which was created with owner-only access, the default mode of a new file in `dir`.
pub(super) fn set_default_mode(new: &OwnedFd, dir: &OwnedFd) -> Result<(), Errno> {
    let acl = get_extended(&path_of(dir), DEFAULT_ACL)?;
    let acl = acl.and_then(|value| Acl::from_linux(&value, |id| id.to_string(), |id| id.to_string()));
    let mode = NEW_FILE_MODE & acl.filter(|acl| !acl.0.is_empty()).map_or(!*UMASK, |acl| acl.mode());
    match fs::chmod(path_of(new), Mode::from_raw_mode(mode)) {
        // A file system that does not support modes is not an error.
        Err(Errno::PERM | Errno::NOTSUP | Errno::NOSYS) => Ok(()),
        other => other,
    }
}
