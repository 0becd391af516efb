//! Whether an open file is still the version that a reader wants, and whether its bytes may be cached.
//!
//! Times alone do not tell everything:
//! - A long `write()` and stores through a mapping change bytes after they have changed the times. While any program
//!   has the file open for writing, its bytes are read and not cached. The kernel tells by refusing a read lease.
//! - Two changes within one tick of the clock leave equal times. Bytes are cached only once the last change is older
//!   than that.
//! - A log grows while it is read. Its first bytes stay, so a reader gets the length that the file had when it was
//!   opened. A program that truncates the file and writes it anew changes its first or last bytes, which are compared.

use std::{
    hash::{DefaultHasher, Hasher},
    os::fd::{AsRawFd, OwnedFd},
    sync::Once,
};

use rustix::{
    fs,
    io::Errno,
    time::{ClockId, clock_gettime},
};

use super::root::{io_error, to_token};
use crate::{Error, Result, StorePath, VersionToken};

/// Two changes of a file that are at most this far apart can get the same timestamp. This is two clock ticks of the
/// kernel with the coarsest clock.
const TICK_NS: i128 = 20_000_000;
/// Like `TICK_NS`, for file systems whose timestamps have a resolution of one second (ext4 with small inodes) or two
/// seconds (FAT).
const WHOLE_SECONDS_TICK_NS: i128 = 3_000_000_000;
/// How long after its last change a file is assumed to be still open for writing, if the kernel cannot tell us. It
/// cannot if the file belongs to another user, or if the file system has no leases.
const WRITER_NS: i128 = 10_000_000_000;
/// A file that was changed within this time may be a growing log, so a hash of its first and last bytes is kept.
const GROWING_NS: i128 = 60_000_000_000;
/// The number of bytes at the start and at the end of a file that are hashed, to tell an append from a rewrite.
const END_BYTES: usize = 4096;

/// Whether bytes that were read may be cached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stability {
    /// Cache them: the version cannot change without a new token.
    Stable,
    /// Only pass them on: the file is being changed, or was just changed.
    Changing,
}

/// A version of an open file.
#[derive(Debug, Clone)]
pub struct LocalVersion {
    token: VersionToken,
    /// Hash of the first and last bytes, if the file may be growing.
    ends: Option<u64>,
}

impl LocalVersion {
    /// The version that a descriptor shows now.
    pub(super) fn of_open_file(path: &StorePath, fd: &OwnedFd, token: &VersionToken) -> Result<Self> {
        let stat = stat(path, fd)?;
        let may_grow = age_ns(&stat) < GROWING_NS || has_writer(fd) == Some(true);
        let ends = if may_grow { hash_ends(fd, length_of(token)).ok() } else { None };
        Ok(Self { token: token.clone(), ends })
    }

    /// Whether `token` identifies this version.
    pub(super) fn is(&self, token: &VersionToken) -> bool {
        self.token == *token
    }

    /// Whether the file may be growing. If so, readers that open this version later need the hash of its first and last
    /// bytes.
    pub(super) fn may_grow(&self) -> bool {
        self.ends.is_some()
    }

    /// Checks that the descriptor still shows this version, or a longer one that begins with it. Call it after reading,
    /// before the bytes are used.
    ///
    /// # Errors
    /// `VersionChanged`.
    pub fn check(&self, path: &StorePath, fd: &OwnedFd) -> Result<Stability> {
        // Look for a writer before the stat. If a writer finishes before the first check, the stat then sees its new
        // timestamps.
        let writer = has_writer(fd);
        let stat = stat(path, fd)?;
        if to_token(&stat) == self.token {
            return Ok(if is_settled(&stat, writer) { Stability::Stable } else { Stability::Changing });
        }
        let length = length_of(&self.token);
        let has_grown = stat.st_size as u64 > length && self.token.as_bytes().starts_with(&stat.st_ino.to_le_bytes());
        match self.ends {
            Some(ends) if has_grown && hash_ends(fd, length) == Ok(ends) => Ok(Stability::Changing),
            _ => Err(Error::VersionChanged { path: path.to_string() }),
        }
    }
}

fn stat(path: &StorePath, fd: &OwnedFd) -> Result<fs::Stat> {
    fs::fstat(fd).map_err(|errno| io_error(path.as_str(), "stat", errno))
}

/// The length in a token; see [`to_token`].
fn length_of(token: &VersionToken) -> u64 {
    token.as_bytes().get(8..16).map_or(0, |bytes| u64::from_le_bytes(bytes.try_into().expect("8 bytes")))
}

/// The time since the file's last change. A timestamp in the future counts as old too, because a change made now would
/// get a different timestamp.
fn age_ns(stat: &fs::Stat) -> i128 {
    let now = clock_gettime(ClockId::RealtimeCoarse);
    let ns = |seconds: i64, ns: i64| i128::from(seconds) * 1_000_000_000 + i128::from(ns);
    (ns(now.tv_sec, now.tv_nsec) - ns(stat.st_ctime, stat.st_ctime_nsec as i64)).abs()
}

fn is_settled(stat: &fs::Stat, writer: Option<bool>) -> bool {
    let has_whole_seconds = stat.st_mtime_nsec == 0 && stat.st_ctime_nsec == 0;
    let tick = if has_whole_seconds { WHOLE_SECONDS_TICK_NS } else { TICK_NS };
    match writer {
        Some(true) => false,
        Some(false) => age_ns(stat) >= tick,
        None => age_ns(stat) >= WRITER_NS,
    }
}

/// Whether any program has the file open for writing, or has mapped it writable. `None` if the kernel does not tell.
#[allow(unsafe_code)]
fn has_writer(fd: &OwnedFd) -> Option<bool> {
    static IGNORE_SIGNAL: Once = Once::new();
    // SAFETY: both calls take plain integers; the descriptor is open.
    unsafe {
        // If another program opens the file for writing while we hold the lease, it waits until we release the lease,
        // and we get SIGIO. That signal would kill this process, so ignore it.
        IGNORE_SIGNAL.call_once(|| {
            libc::signal(libc::SIGIO, libc::SIG_IGN);
        });
        if libc::fcntl(fd.as_raw_fd(), libc::F_SETLEASE, libc::F_RDLCK) == 0 {
            libc::fcntl(fd.as_raw_fd(), libc::F_SETLEASE, libc::F_UNLCK);
            return Some(false);
        }
    }
    (std::io::Error::last_os_error().raw_os_error() == Some(libc::EAGAIN)).then_some(true)
}

fn hash_ends(fd: &OwnedFd, length: u64) -> Result<u64, Errno> {
    let mut hasher = DefaultHasher::new();
    for start in [0, length.saturating_sub(END_BYTES as u64)] {
        let mut bytes = [0; END_BYTES];
        let mut filled = 0;
        let wanted = (length - start).min(END_BYTES as u64) as usize;
        while filled < wanted {
            match rustix::io::pread(fd, &mut bytes[filled..wanted], start + filled as u64)? {
                0 => return Err(Errno::IO),
                got => filled += got,
            }
        }
        hasher.write(&bytes[..wanted]);
    }
    Ok(hasher.finish())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]

    use std::{fs::File, io::Write, os::unix::fs::FileExt, time::Duration};

    use super::*;

    fn path() -> StorePath {
        StorePath::parse("f").unwrap()
    }

    fn open(file: &std::path::Path) -> (OwnedFd, LocalVersion) {
        let fd: OwnedFd = File::open(file).unwrap().into();
        let token = to_token(&fs::fstat(&fd).unwrap());
        let version = LocalVersion::of_open_file(&path(), &fd, &token).unwrap();
        (fd, version)
    }

    /// Regression: a file that was overwritten by one long `write()` was cached half old and half new.
    #[test]
    fn nothing_is_cached_while_a_program_may_write() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("f");
        std::fs::write(&file, "old").unwrap();
        std::thread::sleep(Duration::from_millis(30));
        let (fd, version) = open(&file);
        assert_eq!(version.check(&path(), &fd).unwrap(), Stability::Stable);
        let writer = File::options().write(true).open(&file).unwrap();
        assert_eq!(version.check(&path(), &fd).unwrap(), Stability::Changing);
        writer.write_all_at(b"new", 0).unwrap();
        drop(writer);
        assert!(matches!(version.check(&path(), &fd), Err(Error::VersionChanged { .. })));
        let (fd, version) = open(&file);
        assert_eq!(version.check(&path(), &fd).unwrap(), Stability::Changing, "it was just changed");
        std::thread::sleep(Duration::from_millis(30));
        assert_eq!(version.check(&path(), &fd).unwrap(), Stability::Stable);
    }

    #[test]
    fn reader_of_a_log_keeps_the_length_of_its_version() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("f");
        std::fs::write(&file, vec![7; 10_000]).unwrap();
        let (fd, version) = open(&file);
        let mut log = File::options().append(true).open(&file).unwrap();
        std::thread::sleep(Duration::from_millis(30));
        log.write_all(b"a line").unwrap();
        assert_eq!(version.check(&path(), &fd).unwrap(), Stability::Changing);
        std::thread::sleep(Duration::from_millis(30));
        std::fs::write(&file, vec![8; 20_000]).unwrap();
        assert!(matches!(version.check(&path(), &fd), Err(Error::VersionChanged { .. })), "it was written anew");
    }
}
