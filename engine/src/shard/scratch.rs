//! Admission control for writes to scratch files: temporary files without an under-store, which only the master evicts.
//!
//! A worker learns of evictions only from heartbeat replies, and writers can fill its memory between two heartbeats. So
//! writes trigger extra heartbeats.

use super::Shard;

use crate::cache::{Cache, ScratchRoom};
use citius_wire::units::human_bytes;
use citius_wire::{Claims, Failure, Status};
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// An extra heartbeat is sent after this many bytes were written to scratch files, or sooner if the worker has little
/// memory. This lets the master evict files before the memory is full.
const HEARTBEAT_BYTES_MAX: u64 = 32 << 20;
/// How long a writer waits for the master to evict scratch files. Eviction can take time, because open files cannot be
/// evicted. The writer checks for room every `ROOM_INTERVAL`.
const ROOM_TIMEOUT: Duration = Duration::from_secs(5);
const ROOM_INTERVAL: Duration = Duration::from_millis(5);
/// The maximum number of attempts to get memory while scratch files are being evicted. One retry is not enough, because
/// other requests may take the room that an eviction has freed.
const ATTEMPTS_MAX: usize = 4;

impl Shard {
    pub(super) fn is_scratch(&self, claims: &Claims) -> bool {
        self.view().scratch_bytes(claims.mount).is_some()
    }

    /// Waits until there is room to start a new block, if the file is in a scratch directory.
    ///
    /// # Errors
    /// `NoSpace` if the file exceeds the size limit of its scratch directory, or if open scratch files, which cannot be
    /// evicted, take all the space.
    pub(super) async fn admit_block(&self, claims: &Claims, index: u32) -> Result<(), Failure> {
        let offset = u64::from(index) * u64::from(claims.block_bytes);
        let exceeded_size = || self.view().scratch_bytes(claims.mount).filter(|size| offset >= *size);
        // Refresh the view first, because the mount may be new or may have been resized.
        if self.view().store(claims.mount).is_err_and(|failure| failure.status == Status::NotFound)
            || exceeded_size().is_some()
        {
            self.refresh().await?;
        }
        if let Some(size) = exceeded_size().map(human_bytes) {
            let message =
                format!("{} outgrows the {size} of its scratch directory: see `citius mount set --size`", claims.path);
            return Err(Failure::new(Status::NoSpace, message));
        }
        if self.is_scratch(claims) { self.wait_for_evictions().await } else { Ok(()) }
    }

    /// Runs `attempt`. If it fails with `NoSpace` while this worker holds scratch files, waits until the master has
    /// evicted enough of them to meet this worker's limit for scratch data. Then tries again, up to `ATTEMPTS_MAX`
    /// attempts in all.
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

    /// Waits until the master has evicted enough scratch files to bring them within this worker's limit.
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

    /// Counts the bytes written to scratch files, and triggers an early heartbeat when enough have accumulated, so that
    /// the master can evict in time.
    pub(super) fn count_scratch_block(&self, length: u32) {
        let Ok(worker_state) = self.worker_state() else { return };
        let bytes_max = HEARTBEAT_BYTES_MAX.min(self.cache.shared.memory_bytes / 64);
        if worker_state.scratch_written_bytes.fetch_add(length.into(), Relaxed) >= bytes_max {
            worker_state.scratch_written_bytes.store(0, Relaxed);
            worker_state.heartbeat_due.notify_one();
        }
    }
}
