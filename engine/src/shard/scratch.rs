//! Admits the blocks of scratch files.
//!
//! A worker hears of evicted files only in the reply to a heartbeat, and writers can fill its memory between two of
//! them. So writes cause further heartbeats.

use super::Shard;

use crate::cache::{Cache, ScratchRoom};
use citius_wire::units::human_bytes;
use citius_wire::{Failure, Right, Status};
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// A heartbeat follows after this many bytes of scratch files, or sooner in a small worker.
const HEARTBEAT_BYTES_MAX: u64 = 32 << 20;
/// How long a writer waits for room, and how often it asks for it. The files to evict may be open for a moment.
const ROOM_TIMEOUT: Duration = Duration::from_secs(5);
const ROOM_INTERVAL: Duration = Duration::from_millis(5);
/// Others may take the room that a request has waited for.
const ATTEMPTS_MAX: usize = 4;

impl Shard {
    pub(super) fn is_scratch(&self, right: &Right) -> bool {
        self.view().scratch_bytes(right.mount).is_some()
    }

    /// Waits until a new block of a file may begin.
    ///
    /// # Errors
    /// `NoSpace` for a scratch file that has outgrown its directory, or if open ones take all their room.
    pub(super) async fn admit_block(&self, right: &Right, index: u32) -> Result<(), Failure> {
        let offset = u64::from(index) * u64::from(right.block_bytes);
        let exceeded_size = || self.view().scratch_bytes(right.mount).filter(|size| offset >= *size);
        // The mount may be new, or have a new size.
        if self.view().store(right.mount).is_err_and(|failure| failure.status == Status::NotFound)
            || exceeded_size().is_some()
        {
            self.refresh().await?;
        }
        if let Some(size) = exceeded_size().map(human_bytes) {
            let message =
                format!("{} outgrows the {size} of its scratch directory: see `citius mount set --size`", right.path);
            return Err(Failure::new(Status::NoSpace, message));
        }
        if self.is_scratch(right) { self.wait_for_evictions().await } else { Ok(()) }
    }

    /// Repeats an attempt that has found the memory full, after scratch files have given way to what has grown.
    pub(super) async fn retry_after_evictions<T>(
        &self,
        attempt: impl AsyncFn() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let mut attempts = 0;
        loop {
            attempts += 1;
            match attempt().await {
                Err(full)
                    if full.status == Status::NoSpace
                        && attempts < ATTEMPTS_MAX
                        && self.scratch_room().used_bytes > 0 =>
                {
                    Box::pin(self.wait_for_evictions()).await?
                }
                other => return other,
            }
        }
    }

    fn scratch_room(&self) -> ScratchRoom {
        self.cache.shared.ask(Cache::scratch_room)
    }

    /// Waits until scratch files are within their room.
    async fn wait_for_evictions(&self) -> Result<(), Failure> {
        let began = Instant::now();
        while self.scratch_room().is_exceeded() {
            if began.elapsed() >= ROOM_TIMEOUT {
                let message = format!(
                    "open files take all {} that this worker has for scratch directories: close some, or give it more \
                     --memory or a disk tier",
                    human_bytes(self.scratch_room().limit_bytes)
                );
                return Err(Failure::new(Status::NoSpace, message));
            }
            self.refresh().await?;
            self.wait_for_inboxes().await;
            if self.scratch_room().is_exceeded() {
                self.sleep(ROOM_INTERVAL).await?;
            }
        }
        Ok(())
    }

    /// Counts a sealed block of a scratch file towards the next heartbeat.
    pub(super) fn count_scratch_block(&self, length: u32) {
        let Ok(node) = self.node() else { return };
        let bytes_max = HEARTBEAT_BYTES_MAX.min(self.cache.shared.memory_bytes / 64);
        if node.scratch_written_bytes.fetch_add(length.into(), Relaxed) >= bytes_max {
            node.scratch_written_bytes.store(0, Relaxed);
            node.heartbeat_due.notify_one();
        }
    }
}
