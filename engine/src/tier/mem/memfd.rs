//! Anonymous files and their seals.

use super::backing::Backing;
use rustix::fs::{self, MemfdFlags, Mode, OFlags, SealFlags};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::rc::Rc;

/// Seals of a block that clients may map: its size, bytes and seals cannot change.
pub(super) const SEALS_IMMUTABLE: SealFlags =
    SealFlags::SHRINK.union(SealFlags::GROW).union(SealFlags::WRITE).union(SealFlags::SEAL);
/// Seals that every memfd of the tier has from the start.
pub(super) const SEALS_FIXED_SIZE: SealFlags = SealFlags::SHRINK.union(SealFlags::GROW);

/// An anonymous file. Its descriptor is counted, because operations in flight hold it too.
pub(super) struct Memfd {
    fd: Rc<OwnedFd>,
    backing: Backing,
    bytes: usize,
}

impl Memfd {
    /// Creates a memfd of `bytes` bytes with a fixed size. Nothing is allocated yet.
    pub(super) fn create(backing: Backing, name: &str, bytes: usize) -> io::Result<Self> {
        let memfd = Self::create_growable(backing, name)?;
        fs::ftruncate(&*memfd.fd, bytes as u64)?;
        fs::fcntl_add_seals(&*memfd.fd, SEALS_FIXED_SIZE)?;
        Ok(Self { bytes, ..memfd })
    }

    /// Creates an empty memfd without seals.
    pub(super) fn create_growable(backing: Backing, name: &str) -> io::Result<Self> {
        let mut flags = MemfdFlags::CLOEXEC | MemfdFlags::ALLOW_SEALING;
        if backing == Backing::Hugetlb {
            flags |= MemfdFlags::HUGETLB | MemfdFlags::HUGE_2MB;
        }
        let fd = match fs::memfd_create(name, flags | MemfdFlags::NOEXEC_SEAL) {
            // Kernels before 6.3 do not know this flag, and do not need it: nothing executes these files.
            Err(rustix::io::Errno::INVAL) => fs::memfd_create(name, flags)?,
            result => result?,
        };
        // A client must not reopen its descriptor for writing through /proc. This does not stop the superuser, but the
        // seals do.
        fs::fchmod(&fd, Mode::RUSR)?;
        Ok(Self { fd: Rc::new(fd), backing, bytes: 0 })
    }

    /// A memfd of `bytes` bytes that the previous worker has created.
    pub(super) fn adopt(fd: OwnedFd, backing: Backing, bytes: usize) -> Self {
        Self { fd: Rc::new(fd), backing, bytes }
    }

    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(super) fn backing(&self) -> Backing {
        self.backing
    }

    pub(super) fn fd(&self) -> &Rc<OwnedFd> {
        &self.fd
    }

    pub(super) fn into_fd(self) -> Rc<OwnedFd> {
        self.fd
    }

    /// Bytes of allocated memory.
    pub(super) fn bytes_allocated(&self) -> io::Result<u64> {
        bytes_allocated(&self.fd)
    }

    pub(super) fn seals(&self) -> io::Result<SealFlags> {
        Ok(fs::fcntl_get_seals(&*self.fd)?)
    }

    pub(super) fn seal(&self, seals: SealFlags) -> io::Result<()> {
        Ok(fs::fcntl_add_seals(&*self.fd, seals)?)
    }

    /// Opens the same file again, read-only.
    pub(super) fn reopen_read_only(&self) -> io::Result<Self> {
        let path = format!("/proc/self/fd/{}", self.fd.as_raw_fd());
        let fd = fs::open(path, OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?;
        Ok(Self { fd: Rc::new(fd), backing: self.backing, bytes: self.bytes })
    }

    /// Opens the file again for a client, with a lock on the new open file. The kernel keeps this lock until the client
    /// has closed and unmapped the file, in all of its processes, or has died.
    pub(super) fn reopen_locked(&self) -> io::Result<OwnedFd> {
        let reopened = self.reopen_read_only()?;
        reopened.lock_command(libc::F_OFD_SETLK, libc::F_RDLCK)?;
        Ok(Rc::into_inner(reopened.fd).expect("a new descriptor is not shared"))
    }

    /// Whether a file from [`Memfd::reopen_locked`] is still open or mapped.
    pub(super) fn is_locked(&self) -> bool {
        self.lock_command(libc::F_OFD_GETLK, libc::F_WRLCK).is_ok_and(|kind| kind != libc::F_UNLCK)
    }

    /// Sets or tests a lock on the whole file, and returns the kind of lock in the answer.
    fn lock_command(&self, command: i32, kind: i32) -> io::Result<i32> {
        let mut lock =
            libc::flock { l_type: kind as i16, l_whence: libc::SEEK_SET as i16, l_start: 0, l_len: 0, l_pid: 0 };
        // SAFETY: the descriptor is open, and both commands use the structure only during the call.
        match unsafe { libc::fcntl(self.fd.as_raw_fd(), command, &raw mut lock) } {
            -1 => Err(io::Error::last_os_error()),
            _ => Ok(lock.l_type.into()),
        }
    }

    /// A second descriptor of the same open file, to pass to a client.
    pub(super) fn duplicate(&self) -> io::Result<OwnedFd> {
        self.fd.try_clone()
    }
}

impl AsFd for Memfd {
    fn as_fd(&self) -> BorrowedFd<'_> {
        (*self.fd).as_fd()
    }
}

pub(super) fn bytes_allocated(memfd: &OwnedFd) -> io::Result<u64> {
    /// Unit of `st_blocks`, on every file system.
    const STAT_BLOCK_BYTES: u64 = 512;
    Ok(fs::fstat(memfd)?.st_blocks as u64 * STAT_BLOCK_BYTES)
}
