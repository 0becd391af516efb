//! A block that a local client writes through its own mapping, and the checks before the block is served to others.
//!
//! The client gets a new memfd of fixed size with all pages allocated. Until the kernel has sealed it against writes,
//! the shard neither trusts nor touches its content. So a client that punches holes or overwrites bytes harms only
//! itself.

use super::block::BlockMem;
use super::error::MemError;
use super::extent::{Extent, pages_of};
use super::mapping::Mapping;
use super::memfd::{Memfd, SEALS_IMMUTABLE};
use super::pool::PagePool;
use std::os::fd::OwnedFd;
use std::rc::Rc;

/// A block that a local client is writing.
pub struct LocalWrite {
    extent: Rc<Extent>,
}

impl LocalWrite {
    /// Creates a block of up to `bytes` bytes, allocated and zeroed.
    ///
    /// # Errors
    /// As [`BlockMem::allocate`].
    pub async fn new(pool: &PagePool, bytes: usize) -> Result<Self, MemError> {
        let pages = pages_of(&(0..bytes.max(1)));
        let extent = pool.core().extent(pages.end)?;
        extent.ensure_present(pages, Rc::new(())).await?;
        // The memfd cannot be sealed while this process has a writable mapping of it.
        extent.parts_mut().map = None;
        Ok(Self { extent })
    }

    /// The descriptor for the writer: readable and writable, with a fixed size.
    ///
    /// # Errors
    /// If the process is out of descriptors.
    pub fn descriptor(&self) -> Result<OwnedFd, MemError> {
        self.extent.parts().memfd.duplicate().map_err(MemError::system("dup"))
    }

    /// Seals the block after the writer has written `length` bytes and removed its mapping. The block is immutable from
    /// here on.
    ///
    /// The caller must compute its checksums before serving it.
    ///
    /// # Errors
    /// Returns the block, so that the writer can try again. [`MemError::StillMapped`]; [`MemError::Refused`] if pages
    /// are missing, or if there are non-zero bytes past `length`.
    pub fn into_block(self, length: usize) -> Result<Rc<BlockMem>, (MemError, Self)> {
        match self.seal_and_map(length) {
            Ok(()) => Ok(BlockMem::from_extent(self.extent, length, true)),
            Err(error) => Err((error, self)),
        }
    }

    fn seal_and_map(&self, length: usize) -> Result<(), MemError> {
        let bytes = self.extent.bytes();
        if length > bytes {
            return Err(MemError::Refused { why: "it is longer than its memory" });
        }
        let mut parts = self.extent.parts_mut();
        // On a retry with another length, the memfd is sealed already.
        if check_immutable(&parts.memfd).is_err() {
            parts.memfd.seal(SEALS_IMMUTABLE).map_err(|source| match source.raw_os_error() {
                Some(libc::EBUSY) => MemError::StillMapped,
                Some(libc::EPERM) => MemError::Refused { why: "the writer sealed it" },
                _ => MemError::System { call: "sealing a block", source },
            })?;
            check_immutable(&parts.memfd)?;
        }
        // The writer could punch holes until the seal. Reading a hole in hugepages may fail, because there may be no
        // page for it.
        if parts.memfd.bytes_allocated().map_err(MemError::system("fstat"))? < bytes as u64 {
            return Err(MemError::Refused { why: "the writer freed some of its pages" });
        }
        let read_only = parts.memfd.reopen_read_only().map_err(MemError::system("open /proc/self/fd"))?;
        let map = Mapping::read_only(&read_only).map_err(MemError::system("mmap"))?;
        // SAFETY: the whole file is mapped, allocated, and sealed against any change.
        let tail = unsafe { core::slice::from_raw_parts(map.start().as_ptr().add(length), bytes - length) };
        if tail.iter().any(|byte| *byte != 0) {
            return Err(MemError::Refused { why: "there are bytes past its length" });
        }
        parts.memfd = read_only;
        parts.map = Some(map);
        Ok(())
    }
}

/// Checks that no process can change a memfd any more, whatever descriptors it has.
pub(super) fn check_immutable(memfd: &Memfd) -> Result<(), MemError> {
    let seals = memfd.seals().map_err(MemError::system("reading seals"))?;
    if seals.contains(SEALS_IMMUTABLE) { Ok(()) } else { Err(MemError::Refused { why: "its seals are missing" }) }
}
