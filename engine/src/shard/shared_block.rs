//! Sharing a complete block with another thread for reading: the publisher sends it to an under-store, a device
//! writes it to a disk.
//!
//! This is the read-only counterpart of [`crate::tier::mem::Loans`]. [`SharedBlock`] goes to the other thread, the
//! shard keeps the [`Span`] that holds the memory, and one flag says that the block was returned. Nothing writes a
//! complete block, or the received sectors of an open one (see `parts`), so both threads may read them at once.
//! If [`SharedBlocks`] is dropped while blocks are shared, it
//! leaks their memory rather than free it under a reader.

use crate::executor::signal_eventfd;
use crate::index::verify_sectors;
use crate::io_queue::Span;
use std::any::Any;
use std::cell::RefCell;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// Blocks that may be shared at once: all that a publisher stages ahead, for many files.
pub(crate) const SHARED_BLOCKS_MAX: usize = 4096;

/// A complete block, or a finished range of a block, that another thread reads. Dropping it returns it to the shard.
pub(crate) struct SharedBlock {
    start: *const u8,
    length: usize,
    crcs: Box<[u32]>,
    returned: Arc<AtomicBool>,
    eventfd: Arc<OwnedFd>,
}

// SAFETY: the bytes are immutable and stay mapped until `returned` is set, and only dropping this value sets it. So any
// thread may read them, and several may at once.
#[allow(unsafe_code)]
unsafe impl Send for SharedBlock {}
// SAFETY: as for Send; a shared reference gives only shared slices of immutable bytes.
#[allow(unsafe_code)]
unsafe impl Sync for SharedBlock {}

impl AsRef<[u8]> for SharedBlock {
    #[allow(unsafe_code)]
    fn as_ref(&self) -> &[u8] {
        // SAFETY: the bytes stay mapped while this value lives, because `SharedBlocks` holds the span; they are
        // immutable, because the block is complete, or grows only behind them.
        unsafe { core::slice::from_raw_parts(self.start, self.length) }
    }
}

impl SharedBlock {
    /// The checksums of its sectors.
    pub(crate) fn crcs(&self) -> &[u32] {
        &self.crcs
    }

    /// Compares the bytes with the checksums that were computed when the bytes arrived. Call it before sending the
    /// bytes on: the under-store has no other check of them.
    ///
    /// # Errors
    /// The number of the first sector that differs.
    pub(crate) fn verify(&self) -> Result<(), usize> {
        verify_sectors(self.as_ref(), &self.crcs)
    }
}

impl Drop for SharedBlock {
    fn drop(&mut self) {
        self.returned.store(true, Ordering::Release);
        signal_eventfd(&self.eventfd);
    }
}

/// A span with its guard, and whether it was returned.
type Shared = (Box<dyn Any>, Arc<AtomicBool>);

/// The shard's list of blocks that other threads are reading.
pub(crate) struct SharedBlocks {
    shared: RefCell<Vec<Shared>>,
    shared_max: usize,
    eventfd: Arc<OwnedFd>,
}

impl SharedBlocks {
    /// An empty list. `eventfd` is signalled when a block is returned.
    pub(crate) fn new(shared_max: usize, eventfd: OwnedFd) -> Self {
        Self { shared: RefCell::default(), shared_max, eventfd: Arc::new(eventfd) }
    }

    /// Shares a span with its checksums, and keeps `guard` as long as the span. Returns `None` when the list is full.
    ///
    /// The caller guarantees that the bytes are valid, so nothing writes them any more.
    pub(crate) fn share(&self, span: Span, crcs: Box<[u32]>, guard: impl Any) -> Option<SharedBlock> {
        let mut shared = self.shared.borrow_mut();
        if shared.len() >= self.shared_max {
            return None;
        }
        let returned = Arc::new(AtomicBool::new(false));
        let eventfd = Arc::clone(&self.eventfd);
        let block =
            SharedBlock { start: span.as_ptr(), length: span.len(), crcs, returned: Arc::clone(&returned), eventfd };
        shared.push((Box::new((span, guard)), returned));
        Some(block)
    }

    /// Releases the blocks that were returned.
    pub(crate) fn release_returned(&self) {
        let back: Vec<_> =
            self.shared.borrow_mut().extract_if(.., |(_, returned)| returned.load(Ordering::Acquire)).collect();
        // The spans are dropped here, while no borrow is held: that may release the memory of a block.
        drop(back);
    }
}

impl Drop for SharedBlocks {
    fn drop(&mut self) {
        for (span, returned) in self.shared.take() {
            if !returned.load(Ordering::Acquire) {
                std::mem::forget(span);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::executor::new_eventfd;
    use crate::index::sector_crcs;

    #[test]
    fn verify_detects_corruption() {
        let shared_blocks = SharedBlocks::new(SHARED_BLOCKS_MAX, new_eventfd().unwrap());
        let good = vec![7; 10_000];
        let mut bytes = vec![7; 10_000];
        bytes[9_000] ^= 1;
        let block = shared_blocks.share(Span::from(bytes), sector_crcs(&good).into(), ()).unwrap();
        assert_eq!(block.verify(), Err(2));
    }

    #[test]
    fn another_thread_reads_and_returns_a_block() {
        let shared_blocks = SharedBlocks::new(SHARED_BLOCKS_MAX, new_eventfd().unwrap());
        let block = shared_blocks.share(Span::from(vec![7; 100]), sector_crcs(&[7; 100]).into(), ()).unwrap();
        assert_eq!(block.verify(), Ok(()));
        shared_blocks.release_returned();
        assert_eq!(shared_blocks.shared.borrow().len(), 1);
        let sum = std::thread::spawn(move || block.as_ref().iter().map(|&byte| u32::from(byte)).sum::<u32>());
        assert_eq!(sum.join().unwrap(), 700);
        shared_blocks.release_returned();
        assert!(shared_blocks.shared.borrow().is_empty());
    }

    #[test]
    fn is_limited_and_never_frees_memory_under_a_reader() {
        let shared_blocks = SharedBlocks::new(SHARED_BLOCKS_MAX, new_eventfd().unwrap());
        let blocks: Vec<_> = (0..SHARED_BLOCKS_MAX)
            .map(|_| shared_blocks.share(Span::from(vec![1]), Box::default(), ()).unwrap())
            .collect();
        assert!(shared_blocks.share(Span::from(vec![1]), Box::default(), ()).is_none());
        drop(shared_blocks);
        assert!(blocks.iter().all(|block| block.as_ref() == [1]));
    }
}
