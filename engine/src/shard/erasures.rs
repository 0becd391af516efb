//! Passes the master's erasures on to the cache, and remembers how far this worker has come.
//!
//! Each device has the number of the last erasure in its index, and kept memory has it in its catalog. A worker that
//! starts goes on from the lowest of these and of the number at its registration, so it gets all that it has missed.
//!
//! Workers hear of an erasure at different times. So a block from another worker may be one that this worker has erased
//! already, and the erasures that its source has yet to hear of are repeated for it.

use super::SharedCache;
use crate::cache::{Cache, Event};
use crate::tier::disk::Job;
use citius_wire::{BlockId, Claims, Erasure, ErasureCause, Erasures, is_at_or_below};
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;

/// The erasures that are kept to be repeated. The blocks of a worker that is further behind count as erased.
const RECENT_MAX: usize = 16_384;

pub(super) struct ErasureProgress {
    started: Instant,
    /// The number of the last erasure that the cache has got. Until the worker registers, it is above all.
    done: AtomicU64,
    /// The erasures up to `done`, without gaps. Locked before the cache, and while `done` advances.
    recent: Mutex<VecDeque<Erasure>>,
    /// The parts of the worker that are still adding blocks of the previous run, which an erasure would miss.
    restoring: AtomicUsize,
}

impl ErasureProgress {
    pub(super) fn new() -> Self {
        let (done, restoring) = (AtomicU64::new(u64::MAX), AtomicUsize::new(1));
        Self { started: Instant::now(), done, recent: Mutex::default(), restoring }
    }

    /// The clock by which copies are older or newer than an erasure. Unlike the ticks of the cache, it never lags.
    pub(super) fn now_ms(&self) -> u64 {
        self.started.elapsed().as_millis() as u64
    }
}

impl SharedCache {
    /// Makes erasures wait until [`SharedCache::end_restoring`]. A new cache begins in this state.
    pub(crate) fn begin_restoring(&self) {
        self.erasures.restoring.fetch_add(1, Ordering::SeqCst);
    }

    pub(crate) fn end_restoring(&self) {
        self.erasures.restoring.fetch_sub(1, Ordering::SeqCst);
    }

    /// The value of [`citius_wire::Heartbeat::erased_until`].
    pub(crate) fn erased_until(&self) -> Option<u64> {
        (self.erasures.restoring.load(Ordering::SeqCst) == 0).then(|| self.last_erasure())
    }

    /// The value of [`citius_wire::Attached::erased_until`].
    pub(crate) fn last_erasure(&self) -> u64 {
        self.erasures.done.load(Ordering::SeqCst)
    }

    /// Asks for the erasures after `done`, too. Call it before the cache gets content that they may cover.
    pub(crate) fn resume_erasures(&self, done: u64) {
        self.erasures.done.fetch_min(done, Ordering::SeqCst);
        self.record_last_erasure();
    }

    fn record_last_erasure(&self) {
        self.working_devices().for_each(|device| device.submit(Job::ErasedUntil(self.last_erasure())));
    }

    /// Carries out erasures. `master_ms` is the time of the log at which the master has sent them.
    pub(crate) fn erase(self: &Arc<Self>, erasures: Erasures, master_ms: u64) {
        let Erasures { mut list, until, intact_mounts, .. } = erasures;
        let before = until - list.len() as u64;
        let mut recent = self.erasures.recent.lock();
        if before != self.last_erasure() {
            recent.clear();
        }
        recent.extend(list.iter().cloned());
        let excess = recent.len().saturating_sub(RECENT_MAX);
        recent.drain(..excess);
        if let Some(intact) = intact_mounts {
            let missed = self.ask(Cache::mounts).into_iter().filter(|mount| !intact.contains(mount));
            list.extend(missed.map(Erasure::of_mount));
        }
        // The reply was on its way, and the clock of the log may have paused. Both make `until_ms` later, never earlier.
        let now_ms = self.erasures.now_ms();
        self.send(list.into_iter().zip(1..).map(|(erasure, nth)| {
            let until_ms = now_ms.saturating_sub(master_ms.saturating_sub(erasure.cached_until_ms));
            Event::Erased { erasure: Box::new(erasure), number: before + nth, until_ms }
        }));
        self.erasures.done.store(until, Ordering::SeqCst);
        self.record_last_erasure();
    }

    /// Call it before bytes from another worker become valid. That worker has carried out the erasures up to `source_done`.
    pub(crate) fn note_copied(self: &Arc<Self>, claims: &Claims, offset: u64, source_done: u64) {
        let Claims { file, mount, ref path, block_bytes, .. } = *claims;
        let recent = self.erasures.recent.lock();
        let missed = self.last_erasure().saturating_sub(source_done) as usize;
        let unknown = (missed > recent.len()).then(|| Erasure::until(0, mount, path, ErasureCause::Removed));
        let covers = |erasure: &&Erasure| erasure.mount == mount && is_at_or_below(path, &erasure.path);
        let repeated = recent.iter().rev().take(missed).chain(&unknown).filter(covers).map(|erasure| Event::Erased {
            erasure: Box::new(Erasure { path: path.clone(), ..*erasure }),
            number: source_done + 1,
            until_ms: 0,
        });
        let block = BlockId { file, index: (offset / u64::from(block_bytes)) as u32 };
        self.send([Event::Copied(block, source_done)].into_iter().chain(repeated));
    }
}
