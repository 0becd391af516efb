//! Gets pages from the cache for the pool of the shard, and gives them back.

use super::Shard;
use super::message::ask;
use crate::cache::{Event, Purpose, Refusal};
use crate::error::stopping;
use crate::tier::mem::{MemError, Memory};
use citius_rpc::yield_now;
use citius_slow_log::Timer;
use citius_wire::units::PAGE_BYTES;
use citius_wire::{Failure, Status};
use core::pin::pin;
use futures::future::{Either, select};
use std::time::Duration;

/// Attempts of an allocation that the system refuses, although the cache has granted it.
const SYSTEM_ATTEMPTS_MAX: usize = 4;

fn bytes_of(pages: u32) -> u64 {
    u64::from(pages) * PAGE_BYTES as u64
}

pub(super) fn failure_of(refusal: &Refusal) -> Failure {
    Failure::new(if *refusal == Refusal::Spill { Status::Conflict } else { Status::NoSpace }, refusal.to_string())
}

impl Shard {
    /// Creates memory for a block of `length` bytes. Only a small block has its pages at once.
    ///
    /// # Errors
    /// As [`Shard::with_pages`].
    pub(super) async fn new_memory(&self, length: usize, purpose: Purpose) -> Result<Memory, Failure> {
        self.with_pages(purpose, async || Memory::new(&self.pool, &self.slab, length).await).await
    }

    /// Runs an allocation, and requests the pages that it lacks.
    ///
    /// # Errors
    /// `NoSpace` if the cache or the system refuses them; `Conflict` if they are for a block that must be spilled
    /// instead.
    pub(super) async fn with_pages<T>(
        &self,
        purpose: Purpose,
        allocate: impl AsyncFn() -> Result<T, MemError>,
    ) -> Result<T, Failure> {
        let mut waiting = None;
        let mut granted = 0;
        let mut refusals = 0;
        loop {
            // An allocation gets only the pages that were granted for it.
            self.return_pages();
            self.pool.add_pages(std::mem::take(&mut granted));
            let wanted_pages = match allocate().await {
                Ok(allocated) => return Ok(allocated),
                Err(MemError::NoPages { wanted_pages, .. }) => wanted_pages,
                Err(error @ (MemError::PagesLost { .. } | MemError::System { .. })) => {
                    refusals += 1;
                    if refusals == SYSTEM_ATTEMPTS_MAX {
                        return Err(Failure::new(Status::NoSpace, error.to_string()));
                    }
                    self.pool.trim().await;
                    continue;
                }
                Err(error) => return Err(Failure::new(Status::Internal, error.to_string())),
            };
            let (pages, reservation, _timer) = waiting.get_or_insert_with(|| {
                self.cache.send_reads();
                let bytes = bytes_of(wanted_pages);
                let timer = Timer::start("memory-wait", move || format!("{bytes} bytes"));
                (wanted_pages, self.cache.shared.reserve(bytes, purpose), timer)
            });
            // A small block may find a slot before a whole page is free. The request keeps its place meanwhile.
            if let Either::Left((answer, _)) =
                select(&mut reservation.answer, pin!(self.slots_changed.notified())).await
            {
                answer.map_err(|_| stopping())?.map_err(|refusal| failure_of(&refusal))?;
                granted = *pages;
                waiting = None;
                self.slots_changed.notify_waiters();
            }
        }
    }

    /// Gives the free pages of the pool back to the cache, and tells it of recycled ones. Returns whether there was
    /// anything to tell, which may have woken a task.
    pub(super) fn return_pages(&self) -> bool {
        let free = self.pool.take_free_pages();
        let recycled = self.pool.take_newly_recycled();
        if free + recycled == 0 {
            return false;
        }
        let spare = (recycled > 0).then(|| Event::Spare { shard: self.number, bytes: bytes_of(recycled) });
        self.cache.send([Event::Freed { bytes: bytes_of(free) }].into_iter().chain(spare));
        true
    }

    /// Carries out [`Command::Trim`](crate::cache::Command::Trim).
    pub(super) async fn trim(&self) {
        if self.compact_slab() {
            // There may be more.
            self.cache.send([Event::Spare { shard: self.number, bytes: bytes_of(1) }]);
        }
        self.pool.trim().await;
        self.return_pages();
        // Small blocks that find a slot now cancel their requests, before the cache evicts more for them.
        self.slots_changed.notify_waiters();
        yield_now().await;
        self.cache.send([Event::Trimmed { shard: self.number }]);
    }

    /// Sleeps on tokio's timer: a shard has no timer of its own.
    pub(super) async fn sleep(&self, time: Duration) -> Result<(), Failure> {
        let sleep = move |_| async move {
            tokio::time::sleep(time).await;
            Ok(())
        };
        self.on_agent(sleep).await
    }

    /// If `attempt` finds the memory full of unpersisted files, asks the master once which files were deleted, and
    /// tries again. Normally the worker learns this with its next heartbeat, which is too late for a user who deletes a
    /// file to make room.
    ///
    /// # Errors
    /// The failure of the last attempt.
    pub(super) async fn retry_after_refresh<T>(
        &self,
        attempt: impl AsyncFn() -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let written_bytes = || self.cache.shared.ask(|cache| cache.memory_usage()).written_bytes();
        let full = match self.retry_after_evictions(&attempt).await {
            Err(full) if full.status == Status::NoSpace => full,
            other => return other,
        };
        let before = written_bytes();
        if let Err(failure) = self.refresh().await {
            tracing::debug!(%failure, "cannot ask the master which files were deleted");
            return Err(full);
        }
        self.wait_for_inboxes().await;
        if written_bytes() < before { attempt().await } else { Err(full) }
    }

    /// Waits until all shards have handled the messages that they have now. An inbox keeps their order.
    pub(super) async fn wait_for_inboxes(&self) {
        for inbox in self.cache.shared.shards() {
            // Without a reply the worker is stopping.
            drop(ask(&inbox, Self::report_counters).await);
        }
    }
}
