//! Memory mappings of blocks that a worker on this host holds, for reading and for writing.
//!
//! Blocks to read are sealed memfds, whose length and content nobody can change. The seals are checked before mapping,
//! since everything here relies on them: the mapping can be used as a Rust slice, a grain needs to be verified only
//! once, and no access can fault past the end.
//!
//! ```text
//! crcs      one u32 for each sector, sent by the worker together with the descriptor
//! verified  one bit for each grain (32 KiB), set once this process has verified its sectors
//! ```
#![allow(unsafe_code)]

use crate::mapped::copy::copy;
use citius_rpc::verify_sectors;
use citius_wire::Mapped;
use citius_wire::units::{GRAIN_BYTES, PAGE_BYTES, SECTOR_BYTES, SECTORS_PER_GRAIN};
use core::ops::Range;
use core::ptr::{self, NonNull};
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use rustix::fd::{AsFd, OwnedFd};
use rustix::fs::SealFlags;
use rustix::mm::{Advice, MapFlags, ProtFlags};
use std::time::Instant;

/// From statfs(2).
const HUGETLBFS_MAGIC: u32 = 0x9584_58f6;

/// Why a file descriptor cannot be mapped.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MapError {
    #[error("cannot map the file descriptor: {0}")]
    Kernel(#[from] rustix::io::Errno),
    #[error("{0}")]
    Invalid(&'static str),
}

/// The bytes to map for a block at `offset` of a memfd, which must have these seals and contain the block.
fn sealed_bytes(descriptor: &OwnedFd, offset: u64, length: u32, seals: SealFlags) -> Result<usize, MapError> {
    if !rustix::fs::fcntl_get_seals(descriptor)?.contains(seals) {
        return Err(MapError::Invalid("the worker sent memory without the required seals"));
    }
    let bytes = u64::try_from(rustix::fs::fstat(descriptor)?.st_size).unwrap_or(0).saturating_sub(offset);
    if bytes < u64::from(length) || bytes == 0 {
        return Err(MapError::Invalid("the worker sent memory whose length does not fit the block"));
    }
    Ok(bytes.min(u64::from(length).next_multiple_of(PAGE_BYTES as u64)) as usize)
}

/// A memory mapping, unmapped on drop.
struct Mapping {
    base: NonNull<u8>,
    bytes: usize,
}

// SAFETY: mapped memory does not belong to a thread.
unsafe impl Send for Mapping {}
// SAFETY: `Mapping` itself gives no access to the memory. The types that contain it control reads and writes.
unsafe impl Sync for Mapping {}

impl Mapping {
    /// Maps a block at `offset` of a memfd, which must have these seals.
    fn new(
        descriptor: &OwnedFd,
        offset: u64,
        length: u32,
        seals: SealFlags,
        protection: ProtFlags,
    ) -> Result<Self, MapError> {
        let bytes = sealed_bytes(descriptor, offset, length, seals)?;
        // Fills the page tables in one call. Otherwise each page (with 4 KiB pages, every sixteenth) would cause a
        // fault, which costs as much as a small read.
        let flags = MapFlags::SHARED | MapFlags::POPULATE;
        // SAFETY: the kernel chooses the address, so the new mapping does not overlap existing memory.
        let base = unsafe { rustix::mm::mmap(ptr::null_mut(), bytes, protection, flags, descriptor.as_fd(), offset) }?;
        let base = NonNull::new(base.cast()).ok_or(MapError::Invalid("the kernel mapped the memory at address 0"))?;
        Ok(Self { base, bytes })
    }

    /// Sets whether a forked process gets the mapping too.
    fn set_inherited(&self, is_inherited: bool) -> Result<(), rustix::io::Errno> {
        let advice = if is_inherited { Advice::LinuxDoFork } else { Advice::LinuxDontFork };
        // SAFETY: advice for the whole mapping, which changes nothing in this process.
        unsafe { rustix::mm::madvise(self.base.as_ptr().cast(), self.bytes, advice) }
    }
}

impl Drop for Mapping {
    fn drop(&mut self) {
        // SAFETY: `new` made this mapping, and all references into it borrow from `self`.
        let result = unsafe { rustix::mm::munmap(self.base.as_ptr().cast(), self.bytes) };
        debug_assert!(result.is_ok(), "munmap failed: {result:?}");
    }
}

/// Address space for a whole file, in which blocks are put side by side, by any number of threads.
pub(crate) struct Reservation {
    space: Mapping,
    length: usize,
    /// Bytes of the blocks that are in their places.
    placed: AtomicU64,
}

/// Why a block could not be put into its place.
pub(crate) enum PlaceError {
    Map(MapError),
    Corrupt(BadSector),
}

impl Reservation {
    /// Reserves address space for `length` bytes.
    pub(crate) fn new(length: u64) -> Result<Self, MapError> {
        let too_long = MapError::Invalid("the file is larger than the address space");
        let Some((length, bytes)) = usize::try_from(length)
            .ok()
            .and_then(|length| Some((length, length.checked_next_multiple_of(PAGE_BYTES)?)))
            .filter(|(_, bytes)| *bytes < isize::MAX as usize - PAGE_BYTES)
        else {
            return Err(too_long);
        };
        let flags = MapFlags::PRIVATE | MapFlags::NORESERVE;
        // SAFETY: the kernel chooses the address, so the new mapping does not overlap existing memory.
        let base =
            unsafe { rustix::mm::mmap_anonymous(ptr::null_mut(), bytes + PAGE_BYTES, ProtFlags::empty(), flags) }?;
        // Hugepages can only be mapped at multiples of their size.
        let before = base.align_offset(PAGE_BYTES);
        // SAFETY: these are the two ends of the new mapping, to which nothing refers yet.
        unsafe {
            if before > 0 {
                rustix::mm::munmap(base, before)?;
            }
            let end = base.byte_add(before + bytes);
            rustix::mm::munmap(end, PAGE_BYTES - before)?;
        }
        // SAFETY: `before` is less than the length of the mapping.
        let base = NonNull::new(unsafe { base.byte_add(before) }.cast());
        let base = base.ok_or(MapError::Invalid("the kernel mapped the memory at address 0"))?;
        Ok(Self { space: Mapping { base, bytes }, length, placed: AtomicU64::new(0) })
    }

    /// Maps a block at `offset` of the file, and verifies it. The block counts as placed only if it is intact.
    pub(crate) fn map(&self, offset: usize, descriptor: &OwnedFd, block: &Mapped) -> Result<(), PlaceError> {
        let length = block.length as usize;
        let bytes = sealed_bytes(descriptor, block.offset, block.length, SealFlags::SHRINK | SealFlags::WRITE)
            .map_err(PlaceError::Map)?;
        if block.crcs.len() != length.div_ceil(SECTOR_BYTES) {
            return Err(PlaceError::Map(MapError::Invalid("the worker sent memory that does not fit the block")));
        }
        let at = self.place(offset, length);
        let flags = MapFlags::SHARED | MapFlags::FIXED | MapFlags::POPULATE;
        // SAFETY: the target lies in the reserved space, as `place` has checked, and no reference to it exists yet:
        // each block is placed by one thread, and `into_region` needs the reservation itself.
        unsafe { rustix::mm::mmap(at.cast(), bytes, ProtFlags::READ, flags, descriptor.as_fd(), block.offset) }
            .map_err(|error| PlaceError::Map(error.into()))?;
        // SAFETY: mapped above, sealed against shrinking and writing, and valid until `self` is dropped.
        let content = unsafe { core::slice::from_raw_parts(at, length) };
        match verify_sectors(content, &block.crcs) {
            Err(sector) => Err(PlaceError::Corrupt(BadSector { start: (sector * SECTOR_BYTES) as u32 })),
            Ok(()) => {
                self.placed.fetch_add(length as u64, Ordering::Relaxed);
                Ok(())
            }
        }
    }

    /// Memory of this process for the bytes of a block. The block counts as placed once the caller has filled it.
    pub(crate) fn private(&self, offset: usize, length: usize) -> Result<PrivateBlock<'_>, MapError> {
        let at = self.place(offset, length);
        let flags = MapFlags::PRIVATE | MapFlags::FIXED | MapFlags::NORESERVE;
        let bytes = length.next_multiple_of(PAGE_BYTES);
        let access = ProtFlags::READ | ProtFlags::WRITE;
        // SAFETY: as in `map`. The slice is the only reference to these bytes, and ends before `into_region`.
        let content = unsafe {
            rustix::mm::mmap_anonymous(at.cast(), bytes, access, flags)?;
            core::slice::from_raw_parts_mut(at, length)
        };
        Ok(PrivateBlock { content, placed: &self.placed })
    }

    /// The address of a block.
    fn place(&self, offset: usize, length: usize) -> *mut u8 {
        assert!(offset.is_multiple_of(PAGE_BYTES) && offset + length <= self.length, "{length} bytes at {offset}");
        // SAFETY: `offset` is within the mapping.
        unsafe { self.space.base.as_ptr().add(offset) }
    }

    /// The memory of the file.
    ///
    /// # Panics
    /// If a block is missing.
    pub(crate) fn into_region(self) -> Region {
        assert_eq!(self.placed.into_inner(), self.length as u64, "every block was placed once");
        Region { space: self.space, length: self.length }
    }
}

/// The place of a block that is copied into this process.
pub(crate) struct PrivateBlock<'a> {
    pub(crate) content: &'a mut [u8],
    placed: &'a AtomicU64,
}

impl PrivateBlock<'_> {
    pub(crate) fn mark_filled(self) {
        self.placed.fetch_add(self.content.len() as u64, Ordering::Relaxed);
    }
}

/// The content of a whole file, verified.
pub(crate) struct Region {
    space: Mapping,
    length: usize,
}

impl Region {
    pub(crate) fn bytes(&self) -> &[u8] {
        // SAFETY: all blocks are in their places, and nobody can change them: they are sealed, or memory of this
        // process to which no other reference exists.
        unsafe { core::slice::from_raw_parts(self.space.base.as_ptr(), self.length) }
    }
}

/// A complete block of a worker on this host, mapped for reading, with the checksums of its sectors.
pub(crate) struct MappedBlock {
    mapping: Mapping,
    length: u32,
    crcs: Box<[u32]>,
    verified: Box<[AtomicU64]>,
    /// The number by which the worker recalls it.
    pub(crate) inode: u64,
    pub(crate) mapped_at: Instant,
    pub(crate) is_in_hugepage_pool: bool,
    is_inherited: AtomicBool,
}

/// A sector of a mapped block that does not match its checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct BadSector {
    /// Offset of the sector in the block, in bytes.
    pub(crate) start: u32,
}

/// Whether the bytes of a read had been verified before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Touch {
    /// All of them had been.
    Warm,
    /// Some were verified by this read.
    First,
}

impl MappedBlock {
    /// Maps a block of `length` bytes at `offset` of a memfd. `crcs` has the checksum of each sector.
    pub(crate) fn new(descriptor: &OwnedFd, offset: u64, length: u32, crcs: Vec<u32>) -> Result<Self, MapError> {
        if crcs.len() != (length as usize).div_ceil(SECTOR_BYTES) {
            return Err(MapError::Invalid("the worker sent a number of checksums that does not fit the block"));
        }
        let mapping = Mapping::new(descriptor, offset, length, SealFlags::SHRINK | SealFlags::WRITE, ProtFlags::READ)?;
        let words = (length as usize).div_ceil(GRAIN_BYTES).div_ceil(64);
        Ok(Self {
            mapping,
            length,
            crcs: crcs.into(),
            verified: (0..words).map(|_| AtomicU64::new(0)).collect(),
            inode: rustix::fs::fstat(descriptor)?.st_ino,
            mapped_at: Instant::now(),
            is_in_hugepage_pool: rustix::fs::fstatfs(descriptor)?.f_type as u32 == HUGETLBFS_MAGIC,
            is_inherited: AtomicBool::new(true),
        })
    }

    /// Keeps the block out of forked processes. They do not use the client of their parent, and would never answer a
    /// recall.
    pub(crate) fn hide_from_forks(&mut self) {
        *self.is_inherited.get_mut() = self.mapping.set_inherited(false).is_err();
    }

    /// Undoes [`MappedBlock::hide_from_forks`], because a forked process may use the views of its parent. Returns false
    /// if the kernel refuses, as Linux 7.3 does for pages of the hugepage pool (`MADV_DOFORK` fails with `EINVAL`).
    pub(crate) fn show_to_forks(&self) -> bool {
        if !self.is_inherited.load(Ordering::Acquire) && self.mapping.set_inherited(true).is_ok() {
            self.is_inherited.store(true, Ordering::Release);
        }
        self.is_inherited.load(Ordering::Acquire)
    }

    /// Whether its last bytes were read.
    pub(crate) fn is_end_read(&self) -> bool {
        self.is_verified(&(self.length.saturating_sub(1) as usize..self.length as usize))
    }

    /// Copies bytes from offset `start` of the block, after verifying them.
    ///
    /// If they were verified before, this costs one atomic load for each 2 MiB, and the copy. Otherwise each grain is
    /// verified and then copied while it is in the CPU cache.
    ///
    /// # Errors
    /// The first sector that does not match its checksum. The content of `buffer` must not be used then.
    pub(crate) fn copy(&self, start: u32, buffer: &mut [u8]) -> Result<Touch, BadSector> {
        let from = start as usize;
        let range = from..from + buffer.len();
        let bytes = &self.bytes()[range.clone()];
        if self.is_verified(&range) {
            copy(bytes, buffer);
            return Ok(Touch::Warm);
        }
        let mut at = range.start;
        while at < range.end {
            let grain = at / GRAIN_BYTES;
            let end = ((grain + 1) * GRAIN_BYTES).min(range.end);
            self.verify_grain(grain)?;
            copy(&self.bytes()[at..end], &mut buffer[at - from..end - from]);
            at = end;
        }
        Ok(Touch::First)
    }

    /// A slice of the block, after verifying it.
    ///
    /// # Errors
    /// The first sector that does not match its checksum.
    pub(crate) fn view(&self, range: Range<usize>) -> Result<(&[u8], Touch), BadSector> {
        let bytes = &self.bytes()[range.clone()];
        if range.is_empty() || self.is_verified(&range) {
            return Ok((bytes, Touch::Warm));
        }
        for grain in range.start / GRAIN_BYTES..range.end.div_ceil(GRAIN_BYTES) {
            self.verify_grain(grain)?;
        }
        Ok((bytes, Touch::First))
    }

    /// A slice that [`MappedBlock::view`] has verified before.
    pub(crate) fn verified(&self, range: Range<usize>) -> &[u8] {
        debug_assert!(range.is_empty() || self.is_verified(&range));
        &self.bytes()[range]
    }

    /// The whole block, verified or not.
    fn bytes(&self) -> &[u8] {
        debug_assert!(self.length as usize <= self.mapping.bytes);
        // SAFETY: the mapping has at least `length` bytes and lives as long as `self`. The memfd is sealed against
        // shrinking and writing, so its bytes can neither change nor disappear.
        unsafe { core::slice::from_raw_parts(self.mapping.base.as_ptr(), self.length as usize) }
    }

    /// Whether all grains of a range were verified. The range must not be empty.
    fn is_verified(&self, range: &Range<usize>) -> bool {
        let mut grain = range.start / GRAIN_BYTES;
        let last = range.end.saturating_sub(1) / GRAIN_BYTES;
        while grain <= last {
            let word = grain / 64;
            let first_bit = grain % 64;
            let bits = (last - grain + 1).min(64 - first_bit);
            let mask = (u64::MAX >> (64 - bits)) << first_bit;
            // Relaxed would do, since the bytes never change. Acquire matches the store and costs nothing on common
            // CPUs.
            if self.verified[word].load(Ordering::Acquire) & mask != mask {
                return false;
            }
            grain += bits;
        }
        true
    }

    fn verify_grain(&self, grain: usize) -> Result<(), BadSector> {
        let word = &self.verified[grain / 64];
        let bit = 1_u64 << (grain % 64);
        if word.load(Ordering::Acquire) & bit != 0 {
            return Ok(());
        }
        let start = grain * GRAIN_BYTES;
        let end = (start + GRAIN_BYTES).min(self.length as usize);
        if let Err(sector) = verify_sectors(&self.bytes()[start..end], &self.crcs[grain * SECTORS_PER_GRAIN..]) {
            return Err(BadSector { start: (start + sector * SECTOR_BYTES) as u32 });
        }
        word.fetch_or(bit, Ordering::Release);
        Ok(())
    }
}

/// A block of a worker on this host, mapped for writing from start to end.
pub(crate) struct WritableBlock {
    mapping: Mapping,
    filled: u32,
    block_bytes: u32,
}

impl WritableBlock {
    /// Maps a new block.
    pub(crate) fn new(descriptor: &OwnedFd, block_bytes: u32) -> Result<Self, MapError> {
        let mapping = Mapping::new(descriptor, 0, block_bytes, SealFlags::SHRINK, ProtFlags::READ | ProtFlags::WRITE)?;
        Ok(Self { mapping, filled: 0, block_bytes })
    }

    /// Appends as many bytes as fit, and returns how many.
    pub(crate) fn append(&mut self, bytes: &[u8]) -> usize {
        let count = bytes.len().min((self.block_bytes - self.filled) as usize);
        let end = self.filled as usize + count;
        assert!(end <= self.mapping.bytes);
        // SAFETY: the target is inside the mapping, and a seal keeps the memfd from shrinking. The worker may have
        // mapped it too, but does not read it before the block is sealed. No reference to this memory is ever created
        // here.
        unsafe {
            ptr::copy_nonoverlapping(bytes.as_ptr(), self.mapping.base.as_ptr().add(self.filled as usize), count);
        }
        self.filled = end as u32;
        count
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use rustix::fs::MemfdFlags;

    fn memfd(bytes: &[u8], seals: SealFlags) -> OwnedFd {
        let fd = rustix::fs::memfd_create("test", MemfdFlags::ALLOW_SEALING | MemfdFlags::CLOEXEC).unwrap();
        rustix::fs::ftruncate(&fd, (bytes.len() as u64).next_multiple_of(4096).max(4096)).unwrap();
        let mut at = 0;
        while at < bytes.len() {
            at += rustix::io::pwrite(&fd, &bytes[at..], at as u64).unwrap();
        }
        seal(&fd, seals);
        fd
    }

    /// Seals unmapped memory. The kernel may refuse for a moment while it uses one of the pages itself.
    fn seal(fd: &OwnedFd, seals: SealFlags) {
        const ATTEMPTS_MAX: usize = 20;
        let refusals = (0..ATTEMPTS_MAX).map_while(|_| rustix::fs::fcntl_add_seals(fd, seals).err());
        let refused = refusals.inspect(|errno| assert_eq!(*errno, rustix::io::Errno::BUSY)).count();
        assert!(refused < ATTEMPTS_MAX, "the pages stay in use");
    }

    fn checksums(bytes: &[u8]) -> Vec<u32> {
        bytes.chunks(SECTOR_BYTES).map(crc32fast::hash).collect()
    }

    const SEALS: SealFlags = SealFlags::SHRINK.union(SealFlags::GROW).union(SealFlags::WRITE);

    #[test]
    fn rejects_memory_that_could_change() {
        let bytes = vec![1; 8192];
        for seals in [SealFlags::SHRINK, SealFlags::WRITE, SealFlags::empty()] {
            assert!(MappedBlock::new(&memfd(&bytes, seals), 0, 8192, checksums(&bytes)).is_err());
        }
        let sealed = memfd(&bytes, SEALS);
        assert!(MappedBlock::new(&sealed, 0, 8193, checksums(&[1; 8193])).is_err(), "longer than the memfd");
        assert!(MappedBlock::new(&sealed, 0, 8192, vec![0; 1]).is_err(), "a checksum is missing");
        assert!(MappedBlock::new(&sealed, 0, 8192, checksums(&bytes)).is_ok());
        assert!(MappedBlock::new(&sealed, 4096, 8192, checksums(&bytes)).is_err(), "it ends past the memfd");
        assert!(WritableBlock::new(&memfd(&bytes, SealFlags::empty()), 8192).is_err());
    }

    #[test]
    fn writes_arrive_and_end_at_the_block() {
        let fd = memfd(&[], SealFlags::SHRINK);
        let mut block = WritableBlock::new(&fd, 4000).unwrap();
        assert_eq!(block.append(&[7; 3000]), 3000);
        assert_eq!(block.append(&[8; 3000]), 1000);
        assert_eq!((block.append(&[9; 1]), block.filled), (0, 4000));
        drop(block);
        seal(&fd, SealFlags::WRITE);
        let mut found = vec![0; 4000];
        rustix::io::pread(&fd, &mut found, 0).unwrap();
        assert!(found[..3000].iter().all(|b| *b == 7) && found[3000..].iter().all(|b| *b == 8));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]
        /// Reads in any order return the correct bytes, but fail if they touch a grain with a flipped bit.
        #[test]
        fn reads_return_correct_bytes_or_fail_at_corrupt_grains(
            length in 1_usize..3_000_000,
            reads in prop::collection::vec((any::<prop::sample::Index>(), 1_usize..300_000), 1..12),
            flip in any::<prop::sample::Index>(),
            damaged: bool,
        ) {
            let good: Vec<u8> = (0..length).map(|i| (i.wrapping_mul(2_654_435_761) >> 13) as u8).collect();
            let crcs = checksums(&good);
            let mut stored = good.clone();
            let flip = flip.index(length);
            if damaged {
                stored[flip] ^= 1;
            }
            let block = MappedBlock::new(&memfd(&stored, SEALS), 0, length as u32, crcs).unwrap();
            for (start, count) in reads {
                let start = start.index(length);
                let end = (start + count).min(length);
                let mut buffer = vec![0; end - start];
                let grains = start / GRAIN_BYTES..end.div_ceil(GRAIN_BYTES);
                let is_hit = damaged && grains.contains(&(flip / GRAIN_BYTES));
                match block.copy(start as u32, &mut buffer) {
                    Ok(_) => {
                        prop_assert!(!is_hit);
                        prop_assert_eq!(&buffer[..], &good[start..end]);
                        prop_assert_eq!(block.copy(start as u32, &mut buffer), Ok(Touch::Warm));
                        prop_assert_eq!(block.view(start..end).unwrap().0, &good[start..end]);
                    }
                    Err(bad) => {
                        prop_assert!(is_hit);
                        prop_assert_eq!(bad.start as usize, flip / SECTOR_BYTES * SECTOR_BYTES);
                    }
                }
            }
        }
    }
}
