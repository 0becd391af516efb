//! The folder of a device. Every operation on it passes through here, where faults are injected and errors classified.

use super::DeviceConfig;
use super::faults::Faults;
use crate::io_queue::{IoHandle, SpanMut};
use citius_wire::units::SECTOR_BYTES;
use rustix::fs::{AtFlags, Dir, FlockOperation, Mode, OFlags};
use rustix::io::Errno;
use std::fs::{DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use tokio::sync::Notify;

/// Citius deletes files only in a folder of this name.
const FOLDER_NAME: &str = "citius-cache";

/// A failed operation, by its consequence.
#[derive(Debug, thiserror::Error)]
pub(crate) enum DiskError {
    /// One copy of a block is unusable.
    #[error("{0}")]
    Damaged(&'static str),
    #[error("the file system is full")]
    Full,
    /// The process is short of something, or stopping. The device is fine.
    #[error("{0}")]
    Busy(io::Error),
    /// The device is not to be used any more.
    #[error("{0}")]
    Failed(io::Error),
}

impl From<io::Error> for DiskError {
    fn from(error: io::Error) -> Self {
        match error.raw_os_error() {
            _ if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) => Self::Full,
            Some(libc::EMFILE | libc::ENFILE | libc::ENOMEM | libc::EAGAIN | libc::EINTR | libc::ECANCELED) | None => {
                Self::Busy(error)
            }
            Some(_) => Self::Failed(error),
        }
    }
}

impl From<Errno> for DiskError {
    fn from(errno: Errno) -> Self {
        io::Error::from(errno).into()
    }
}

/// An open folder, locked against other workers.
pub(crate) struct Folder {
    directory: File,
    faults: Option<Arc<Faults>>,
    pub(crate) read_bytes: AtomicU64,
    pub(crate) written_bytes: AtomicU64,
    /// The part of `read_bytes` that went straight to readers.
    pub(crate) served_bytes: AtomicU64,
    waiting_reads: AtomicU64,
    is_hung: AtomicBool,
    /// Notified again and again while the device hangs.
    pub(crate) hangs: Notify,
}

/// Counts a read of a shard as waiting for its device, until it is dropped.
pub(crate) struct WaitingRead<'a>(&'a Folder);

impl Drop for WaitingRead<'_> {
    fn drop(&mut self) {
        self.0.waiting_reads.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Folder {
    pub(crate) fn lock(config: &DeviceConfig) -> io::Result<Self> {
        let path = config.path.join(FOLDER_NAME);
        DirBuilder::new().recursive(true).mode(0o700).create(&path)?;
        let flags = OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let directory = File::from(rustix::fs::open(&path, flags, Mode::empty())?);
        let metadata = directory.metadata()?;
        if metadata.uid() != rustix::process::geteuid().as_raw() || metadata.mode() & 0o022 != 0 {
            return Err(io::Error::other(format!("other users can write to {FOLDER_NAME} in it")));
        }
        rustix::fs::flock(&directory, FlockOperation::NonBlockingLockExclusive).map_err(|errno| match errno {
            Errno::WOULDBLOCK => io::Error::other("another worker or tier uses it"),
            errno => errno.into(),
        })?;
        let zero = AtomicU64::default;
        Ok(Self {
            directory,
            faults: config.faults.clone(),
            read_bytes: zero(),
            written_bytes: zero(),
            served_bytes: zero(),
            waiting_reads: zero(),
            is_hung: AtomicBool::new(false),
            hangs: Notify::new(),
        })
    }

    pub(crate) fn begin_read(&self) -> WaitingRead<'_> {
        self.waiting_reads.fetch_add(1, Ordering::Relaxed);
        WaitingRead(self)
    }

    /// A number that grows with each transfer. `None` if no read waits.
    pub(crate) fn progress_for_reads(&self) -> Option<u64> {
        let bytes = || self.read_bytes.load(Ordering::Relaxed) + self.written_bytes.load(Ordering::Relaxed);
        (self.waiting_reads.load(Ordering::Relaxed) > 0).then(bytes)
    }

    /// Whether reads have waited for a while, in which the device has transferred nothing.
    pub(crate) fn is_hung(&self) -> bool {
        self.is_hung.load(Ordering::Relaxed)
    }

    pub(crate) fn set_hung(&self, is_hung: bool) {
        self.is_hung.store(is_hung, Ordering::Relaxed);
        if is_hung {
            self.hangs.notify_waiters();
        }
    }

    pub(crate) fn unlock(&self) {
        // Otherwise the lock ends with the process.
        let _ = rustix::fs::flock(&self.directory, FlockOperation::Unlock);
    }

    /// Begins an operation on `bytes` bytes, and returns how many it may transfer.
    fn begin(&self, bytes: usize) -> io::Result<usize> {
        let allowed = self.faults.as_ref().map_or(Ok(bytes), |faults| faults.next(bytes))?;
        Ok(if bytes.is_multiple_of(SECTOR_BYTES) { allowed / SECTOR_BYTES * SECTOR_BYTES } else { allowed })
    }

    /// Opens a file. `DIRECT` is left out where the file system refuses it, as ZFS and older tmpfs do.
    pub(super) fn open(&self, name: &str, flags: OFlags) -> Result<File, DiskError> {
        self.begin(0)?;
        let open = |flags| rustix::fs::openat(&self.directory, name, flags | OFlags::CLOEXEC, Mode::RUSR | Mode::WUSR);
        match open(flags) {
            Err(Errno::INVAL) => Ok(open(flags - OFlags::DIRECT)?.into()),
            Err(Errno::NOENT) if !flags.contains(OFlags::CREATE) => Err(DiskError::Damaged("its file is missing")),
            opened => Ok(opened?.into()),
        }
    }

    pub(super) fn remove(&self, name: &str) -> Result<(), DiskError> {
        self.begin(0)?;
        match rustix::fs::unlinkat(&self.directory, name, AtFlags::empty()) {
            Err(Errno::NOENT) => Ok(()),
            removed => Ok(removed?),
        }
    }

    pub(super) fn rename(&self, from: &str, to: &str) -> Result<(), DiskError> {
        self.begin(0)?;
        Ok(rustix::fs::renameat(&self.directory, from, &self.directory, to)?)
    }

    pub(super) fn names(&self) -> Result<impl Iterator<Item = String>, DiskError> {
        self.begin(0)?;
        Ok(Dir::read_from(&self.directory)?
            .map_while(Result::ok)
            .map(|entry| entry.file_name().to_string_lossy().into_owned()))
    }

    /// Writes all bytes. A file system writes fewer only when it is full.
    pub(super) fn write(&self, file: &File, bytes: &[u8], offset: u64) -> Result<(), DiskError> {
        let count = file.write_at(&bytes[..self.begin(bytes.len())?], offset)?;
        self.written_bytes.fetch_add(count as u64, Ordering::Relaxed);
        if count == bytes.len() { Ok(()) } else { Err(DiskError::Full) }
    }

    /// Fills `into`.
    pub(super) fn read(&self, file: &File, into: &mut [u8], offset: u64) -> Result<(), DiskError> {
        let wanted = into.len();
        let allowed = self.begin(into.len())?;
        self.check_read(file.read_at(&mut into[..allowed], offset)?, wanted)
    }

    /// Fills `into` through the I/O queue of a shard. Address, length and offset must be whole sectors.
    pub(crate) async fn read_async(
        &self,
        io: &IoHandle,
        file: &Rc<File>,
        into: SpanMut,
        offset: u64,
    ) -> Result<SpanMut, DiskError> {
        let wanted = into.len();
        let allowed = self.begin(into.len())?;
        let (count, span) = io.read_at(file, into.split_at(allowed).0, offset).await;
        self.check_read(count?, wanted).map(|()| span)
    }

    fn check_read(&self, count: usize, wanted: usize) -> Result<(), DiskError> {
        self.read_bytes.fetch_add(count as u64, Ordering::Relaxed);
        if count == wanted { Ok(()) } else { Err(DiskError::Damaged("its file is too short")) }
    }
}
