//! The descriptor of the mounted folder. Every path is resolved beneath it.
//!
//! Every path is opened with `openat2(RESOLVE_BENEATH | RESOLVE_NO_MAGICLINKS)`. The kernel refuses `..`, absolute
//! links and links out of the folder at the moment of use, so a rename between a check and a use cannot lead outside.
//! Links that stay beneath the folder are followed, unless the store acts for users.

use std::{
    os::fd::{AsFd, OwnedFd},
    path::PathBuf,
};

use citius_wire::{Link, LinkEnd, OwnAttributes, Time};
use rustix::{
    fs::{self, AtFlags, FileType, FsWord, Mode, OFlags, ResolveFlags, StatxFlags},
    io::Errno,
};

use super::{
    FolderPermissions,
    file_system::{self, WholeSync},
};
use crate::{DiskClaim, Error, LocalStat, Result, Stat, StorePath, VersionToken, is_reserved};

/// Number of attempts if the kernel answers EAGAIN, because a rename races with the path resolution.
const RESOLVE_ATTEMPTS_MAX: usize = 64;
/// Refuses everything outside the folder.
pub(super) const BENEATH: ResolveFlags = ResolveFlags::BENEATH.union(ResolveFlags::NO_MAGICLINKS);

/// The root of a `file:` mount.
#[derive(Debug)]
pub(super) struct Root {
    dir: OwnedFd,
    shown: PathBuf,
    /// The kind of its file system; `None` if the system call failed.
    magic: Option<FsWord>,
    permissions: FolderPermissions,
}

impl Root {
    /// Opens the folder. Its own path can contain links.
    pub(super) fn open(folder: PathBuf, permissions: FolderPermissions) -> Result<Self> {
        let flags = OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC;
        let path = || folder.display().to_string();
        match fs::open(&folder, flags, Mode::empty()) {
            Ok(dir) => {
                let magic = fs::fstatfs(&dir).ok().map(|statfs| statfs.f_type);
                Ok(Self { dir, shown: folder, magic, permissions })
            }
            Err(Errno::NOENT) => Err(Error::MissingFolder { path: path() }),
            Err(Errno::NOTDIR) => Err(Error::NotAFolder { path: path() }),
            Err(errno) => Err(io_error(&path(), "open", errno)),
        }
    }

    /// Checks that the mounted path still leads to the opened folder, and that it can be read.
    pub(super) fn check(&self) -> Result<()> {
        let shown = self.shown.display().to_string();
        let now = Self::open(self.shown.clone(), self.permissions)?;
        let ids = |fd: &OwnedFd| fs::fstat(fd).map(|stat| (stat.st_dev, stat.st_ino));
        match (ids(&now.dir), ids(&self.dir)) {
            (Ok(now), Ok(then)) if now == then => {}
            (Err(errno), _) | (_, Err(errno)) => return Err(io_error(&shown, "stat", errno)),
            // The folder was replaced. The opened one is unlinked, and files written there would be lost.
            _ => return Err(Error::MissingFolder { path: shown }),
        }
        let open = self.open_beneath(&StorePath::root(), OFlags::RDONLY | OFlags::DIRECTORY, Mode::empty());
        open.map(drop)
    }

    /// Whether the mounted path still leads to the opened folder. It does not if the folder was deleted and created
    /// again, if it was moved away, or if a symbolic link on the path points elsewhere now.
    pub(super) fn is_current(&self) -> bool {
        let id = |stat: fs::Stat| (stat.st_dev, stat.st_ino);
        match (fs::stat(&self.shown).map(id), fs::fstat(&self.dir).map(id)) {
            (Ok(now), Ok(opened)) => now == opened,
            _ => false,
        }
    }

    /// Whether this folder's remote file system has been unmounted, so that `now`, which was just opened at the same
    /// path, is only the bare mount point.
    pub(super) fn is_beneath_lost_mount(&self, now: &Self) -> bool {
        !self.is_local() && self.magic.is_some() && now.magic != self.magic
    }

    /// Opens a path beneath the folder.
    pub(super) fn open_beneath(&self, path: &StorePath, flags: OFlags, mode: Mode) -> Result<OwnedFd> {
        self.open_with(path, |name| self.resolve(name, flags, mode))
    }

    fn open_with(&self, path: &StorePath, resolve: impl Fn(&str) -> Result<OwnedFd, Errno>) -> Result<OwnedFd> {
        path.check_unreserved()?;
        match path.as_str() {
            // The root has no name in the mount, so errors show its full path.
            "" => resolve(".").map_err(|errno| io_error(&self.shown.display().to_string(), "open", errno)),
            name => resolve(name).map_err(|errno| match (errno, self.permissions) {
                (Errno::LOOP, FolderPermissions::OfUsers) => Error::PermissionDenied {
                    path: name.to_owned(),
                    reason: "with permissions=folder, Citius follows no symbolic link".to_owned(),
                },
                _ => io_error(name, "open", errno),
            }),
        }
    }

    /// Opens a path with `O_PATH`, which gives no access to its content. If the path is a symbolic link, opens the link
    /// itself.
    pub(super) fn open_name(&self, path: &StorePath) -> Result<OwnedFd> {
        self.open_beneath(path, OFlags::PATH | OFlags::NOFOLLOW, Mode::empty())
    }

    /// Whether the folder is in a local file system.
    pub(super) fn is_local(&self) -> bool {
        self.magic.is_some_and(file_system::is_local)
    }

    /// Claims room for `path` on the file system of an open file or directory. A remote folder keeps no reserve,
    /// because each claim would cost requests to its server.
    pub(super) fn claim(&self, file: impl AsFd, path: &StorePath, bytes: u64) -> Result<Option<DiskClaim>> {
        let claim = self.is_local().then(|| DiskClaim::take(file, bytes)).transpose();
        claim.map_err(|error| match Errno::from_io_error(&error) {
            Some(errno) => io_error(path.as_str(), "statfs", errno),
            None => Error::DiskReserved { path: path.to_string(), reason: error.to_string() },
        })
    }

    /// Prepares to make the folder's whole file system durable, if it can do that.
    pub(super) fn whole_sync(&self) -> Option<WholeSync> {
        self.magic.filter(|magic| file_system::syncs_as_a_whole(*magic))?;
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        fs::openat(&self.dir, ".", flags, Mode::empty()).ok().map(WholeSync)
    }

    /// Opens the folder again if its file system has stopped working and was remounted. That happens when a FUSE client
    /// exits, or when an NFS server no longer knows the file handle. To avoid opening the bare mount point, the new
    /// file system must be of the same kind as the old one, if that kind is known.
    pub(super) fn reopened(&self) -> Option<Self> {
        fs::fstatfs(&self.dir).err()?;
        let now = Self::open(self.shown.clone(), self.permissions).ok()?;
        (now.magic.is_some() && now.magic == self.magic.or(now.magic)).then_some(now)
    }

    /// Returns the metadata of a path without leaving the folder's own file system. Others that are mounted below it
    /// may be slow or unreachable.
    pub(super) fn stat_local(&self, path: &StorePath) -> Result<LocalStat> {
        let stat = match self.open_same_file_system(path, OFlags::PATH | OFlags::NOFOLLOW) {
            Ok(fd) => fs::fstat(&fd).map_err(|errno| io_error(path.as_str(), "stat", errno))?,
            Err(Error::NotFound { .. } | Error::NotADirectory { .. }) => return Ok(LocalStat::Missing),
            // The path leads into another file system, or a link leads out of the mount. Both give this error, and only
            // `Self::stat` tells them apart.
            Err(Error::EscapesMount { .. }) => return Ok(LocalStat::OtherFileSystem),
            Err(other) => return Err(other),
        };
        if FileType::from_raw_mode(stat.st_mode) != FileType::Symlink {
            return to_stat(path.as_str(), &stat).map(LocalStat::Found);
        }
        match self.open_same_file_system(path, OFlags::PATH) {
            Err(Error::EscapesMount { .. }) => Ok(LocalStat::OtherFileSystem),
            target => stat_of_link(path, &stat, target.and_then(|fd| fstat(path, &fd))).map(LocalStat::Found),
        }
    }

    /// Opens a path in the folder's own file system. Paths into another one fail with `EscapesMount`.
    pub(super) fn open_same_file_system(&self, path: &StorePath, flags: OFlags) -> Result<OwnedFd> {
        self.open_with(path, |name| self.resolve_as(name, flags, Mode::empty(), BENEATH | ResolveFlags::NO_XDEV))
    }

    /// Opens a path that may be one of Citius' temporary files.
    pub(super) fn resolve(&self, name: &str, flags: OFlags, mode: Mode) -> Result<OwnedFd, Errno> {
        self.resolve_as(name, flags, mode, BENEATH)
    }

    fn resolve_as(&self, name: &str, flags: OFlags, mode: Mode, resolve: ResolveFlags) -> Result<OwnedFd, Errno> {
        let resolve = match self.permissions {
            FolderPermissions::OfProcess => resolve,
            FolderPermissions::OfUsers => resolve | ResolveFlags::NO_SYMLINKS,
        };
        for _ in 0..RESOLVE_ATTEMPTS_MAX {
            match fs::openat2(&self.dir, name, flags | OFlags::CLOEXEC, mode, resolve) {
                Err(Errno::AGAIN | Errno::INTR) => {}
                other => return other,
            }
        }
        Err(Errno::AGAIN)
    }

    /// The parent directory of a path that may be created, moved or deleted.
    pub(super) fn parent_of(&self, path: &StorePath) -> Result<StorePath> {
        if is_reserved(path.name()) {
            // This fails with the error for reserved names.
            self.open_beneath(path, OFlags::PATH, Mode::empty())?;
        }
        path.parent().ok_or_else(|| Error::InvalidName {
            path: "/".into(),
            reason: "the root of the mount cannot be created, moved or deleted".into(),
        })
    }

    /// Opens the parent directory of `path`, for system calls that take the last component separately.
    pub(super) fn open_parent(&self, path: &StorePath) -> Result<OwnedFd> {
        self.open_beneath(&self.parent_of(path)?, OFlags::RDONLY | OFlags::DIRECTORY, Mode::empty())
    }

    /// Returns the metadata of a path. Links beneath the folder are followed.
    pub(super) fn stat(&self, path: &StorePath) -> Result<Stat> {
        let stat = fstat(path, &self.open_name(path).map_err(missing_below_file)?)?;
        match FileType::from_raw_mode(stat.st_mode) {
            FileType::Symlink => stat_of_link(path, &stat, self.stat_raw(path)),
            _ => to_stat(path.as_str(), &stat),
        }
    }

    /// Returns the file system's own metadata of a path. Links beneath the folder are followed.
    pub(super) fn stat_raw(&self, path: &StorePath) -> Result<fs::Stat> {
        fstat(path, &self.open_beneath(path, OFlags::PATH, Mode::empty()).map_err(missing_below_file)?)
    }

    /// Opens a regular file for reading and returns its metadata. Pipes and devices are refused.
    pub(super) fn open_file(&self, path: &StorePath) -> Result<(OwnedFd, Stat)> {
        let flags = OFlags::RDONLY | OFlags::NONBLOCK | OFlags::NOCTTY;
        let fd = self.open_beneath(path, flags, Mode::empty())?;
        let failed = |errno| io_error(path.as_str(), "stat", errno);
        let stat = to_stat(path.as_str(), &fs::fstat(&fd).map_err(failed)?)?;
        if !stat.is_file() {
            return Err(Error::IsADirectory { path: path.to_string() });
        }
        // NONBLOCK prevents a pipe from blocking the open. Remove it for regular files: io_uring would return EAGAIN
        // instead of waiting for the disk.
        fs::fcntl_setfl(&fd, OFlags::empty()).map_err(failed)?;
        Ok((fd, stat))
    }

    /// Whether a rename from the mount's root into `dir` stays within one mounted file system. Compares mount ids, not
    /// devices: bind mounts of one file system have the same device, but refuse renames between them.
    pub(super) fn shares_mount_with(&self, dir: impl AsFd) -> bool {
        let mount_of = |fd: rustix::fd::BorrowedFd<'_>| {
            fs::statx(fd, "", AtFlags::EMPTY_PATH, StatxFlags::MNT_ID).ok().map(|statx| statx.stx_mnt_id)
        };
        mount_of(self.dir.as_fd()).is_some_and(|id| Some(id) == mount_of(dir.as_fd()))
    }

    /// The descriptor of the folder.
    pub(super) fn dir(&self) -> &OwnedFd {
        &self.dir
    }
}

fn fstat(path: &StorePath, fd: &OwnedFd) -> Result<fs::Stat> {
    fs::fstat(fd).map_err(|errno| io_error(path.as_str(), "stat", errno))
}

/// Reports a path below a file as not found, as every other kind of store does.
fn missing_below_file(error: Error) -> Error {
    match error {
        Error::NotADirectory { path } => Error::NotFound { path },
        other => other,
    }
}

/// Converts the metadata of a file or directory. Refuses everything else, naming its kind.
pub(super) fn to_stat(path: &str, stat: &fs::Stat) -> Result<Stat> {
    let own = OwnAttributes {
        mode: Some((stat.st_mode & 0o7777) as u16),
        extra_ns: extra_ns(stat),
        link: None,
        has_other_names: stat.st_nlink > 1 && FileType::from_raw_mode(stat.st_mode).is_file(),
    };
    match FileType::from_raw_mode(stat.st_mode) {
        FileType::Directory => Ok(Stat { own, ..Stat::dir(mtime_ms(stat)) }),
        FileType::RegularFile => Ok(Stat { own, ..Stat::file(stat.st_size as u64, to_token(stat), mtime_ms(stat)) }),
        other => Err(Error::NotAFile { path: path.to_owned(), what: describe(other) }),
    }
}

/// Builds the metadata of a symbolic link. `target` is the metadata of the link's target, or the error from following
/// the link.
pub(super) fn stat_of_link(path: &StorePath, link: &fs::Stat, target: Result<fs::Stat>) -> Result<Stat> {
    let length = link.st_size as u64;
    let itself = || Stat::file(length, to_token(link), mtime_ms(link));
    let (mut stat, end) = match target.and_then(|target| to_stat(path.as_str(), &target)) {
        Ok(target) => (target, LinkEnd::Inside),
        Err(Error::NotFound { .. } | Error::NotADirectory { .. }) => (itself(), LinkEnd::Nowhere),
        Err(
            Error::EscapesMount { .. }
            | Error::NotAFile { .. }
            | Error::PermissionDenied { .. }
            | Error::InvalidName { .. }
            | Error::NameTooLong { .. },
        ) => (itself(), LinkEnd::Outside),
        Err(other) => return Err(other),
    };
    let modified = Time { extra_ns: extra_ns(link), ..Time::from_ms(u64::try_from(mtime_ms(link)).unwrap_or(0)) };
    stat.own.link = Some(Box::new(Link { length, modified, end }));
    Ok(stat)
}

fn mtime_ms(stat: &fs::Stat) -> i64 {
    stat.st_mtime.saturating_mul(1000).saturating_add(stat.st_mtime_nsec as i64 / 1_000_000)
}

fn extra_ns(stat: &fs::Stat) -> u32 {
    (stat.st_mtime_nsec % 1_000_000) as u32
}

fn describe(kind: FileType) -> &'static str {
    match kind {
        FileType::Fifo => "a pipe",
        FileType::Socket => "a socket",
        FileType::CharacterDevice => "a character device",
        FileType::BlockDevice => "a block device",
        _ => "neither a file nor a directory",
    }
}

/// The inode in a token.
pub(super) fn inode_of(token: &VersionToken) -> Option<u64> {
    token.as_bytes().first_chunk().copied().map(u64::from_le_bytes)
}

/// Layout: inode u64 | size u64 | mtime s i64 | mtime ns u32 | ctime s i64 | ctime ns u32, little endian.
pub(super) fn to_token(stat: &fs::Stat) -> VersionToken {
    let mut bytes = [0; 40];
    bytes[..8].copy_from_slice(&stat.st_ino.to_le_bytes());
    bytes[8..16].copy_from_slice(&(stat.st_size as u64).to_le_bytes());
    bytes[16..24].copy_from_slice(&stat.st_mtime.to_le_bytes());
    bytes[24..28].copy_from_slice(&(stat.st_mtime_nsec as u32).to_le_bytes());
    bytes[28..36].copy_from_slice(&stat.st_ctime.to_le_bytes());
    bytes[36..].copy_from_slice(&(stat.st_ctime_nsec as u32).to_le_bytes());
    VersionToken::new(&bytes).expect("40 bytes are within the limit")
}

/// Converts an errno to an error for users.
pub(super) fn io_error(path: &str, operation: &'static str, errno: Errno) -> Error {
    let path = path.to_owned();
    match errno {
        Errno::NOENT => Error::NotFound { path },
        Errno::EXIST => Error::AlreadyExists { path },
        Errno::NOTDIR => Error::NotADirectory { path },
        Errno::ISDIR => Error::IsADirectory { path },
        Errno::NOTEMPTY => Error::NotEmpty { path },
        Errno::ACCESS | Errno::PERM => Error::PermissionDenied { path, reason: errno.to_string() },
        Errno::NOSPC | Errno::DQUOT => Error::NoSpace { path },
        Errno::ROFS => Error::ReadOnly { path },
        Errno::NAMETOOLONG => Error::NameTooLong { path, reason: "it is too long for this file system".to_owned() },
        // The file system does not allow these characters, as NTFS does not allow ':'.
        Errno::ILSEQ => {
            Error::InvalidName { path, reason: "this file system does not allow these characters".to_owned() }
        }
        Errno::XDEV if operation == "open" => Error::EscapesMount { path },
        Errno::LOOP => Error::NotAFile { path, what: "a loop of symbolic links" },
        _ => Error::Io { path, operation, source: errno.into() },
    }
}
