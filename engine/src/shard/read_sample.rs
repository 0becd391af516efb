//! Carries the sampled reads from the shards to the worker's [`Predictor`].
//!
//! A shard collects them in a buffer of its own, so a warm read takes no lock and allocates nothing. It hands them on
//! whenever it talks to the cache anyway: for each miss, and for each heartbeat. The simulations run with the heartbeat,
//! on no shard. Reads that find a buffer full are left out of the sample, and count as hits at every size.

use crate::cache::policy::Eviction;
use crate::cache::{Access, AccessKind, Predictor, Reads, Sampler};
use crate::index::key_hash;
use citius_wire::{BlockId, Prediction};
use parking_lot::Mutex;
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

/// Limits for the accesses that wait in a shard, and for those of all shards that wait for the next heartbeat.
const SHARD_ACCESSES_MAX: usize = 2048;
const WORKER_ACCESSES_MAX: usize = 16_384;

/// The part that the shards of a worker share.
pub(super) struct WorkerSample {
    sampler: Sampler,
    reads: Mutex<Reads>,
    /// With the time of its last prediction.
    predictor: Mutex<(Predictor, Instant)>,
}

/// The reads of one shard that it has not handed on yet.
pub(super) struct ShardSample {
    sampler: Sampler,
    reads: Reads,
    worker: Arc<WorkerSample>,
}

fn buffer(accesses: usize) -> Reads {
    Reads { sample: Vec::with_capacity(accesses), ..Reads::default() }
}

impl WorkerSample {
    pub(super) fn new(eviction: Eviction, capacity_bytes: u64) -> Arc<Self> {
        Arc::new(Self {
            sampler: Sampler::new(capacity_bytes),
            reads: Mutex::new(buffer(WORKER_ACCESSES_MAX)),
            predictor: Mutex::new((Predictor::new(eviction, capacity_bytes), Instant::now())),
        })
    }

    /// Simulates the reads since the last call.
    pub(super) fn predict(&self, capacity_bytes: u64) -> Prediction {
        let (predictor, predicted_at) = &mut *self.predictor.lock();
        let mut reads = Reads::default();
        self.reads.lock().move_to(&mut reads, WORKER_ACCESSES_MAX);
        predictor.resize(capacity_bytes);
        predictor.advance(&reads, std::mem::replace(predicted_at, Instant::now()).elapsed())
    }
}

impl ShardSample {
    pub(super) fn new(worker: &Arc<WorkerSample>) -> Self {
        Self { sampler: worker.sampler, reads: buffer(SHARD_ACCESSES_MAX), worker: Arc::clone(worker) }
    }

    /// Counts bytes that a program has read, whether they are recorded or not.
    pub(super) fn count_read(&mut self, bytes: u64) {
        self.reads.read_bytes += bytes;
    }

    /// Records a use of a block that this worker owns.
    #[inline]
    pub(super) fn record(
        &mut self,
        block: BlockId,
        block_length: u32,
        range: Range<u32>,
        kind: AccessKind,
        missed_bytes: u32,
    ) {
        self.reads.missed_bytes += u64::from(missed_bytes);
        let key = key_hash::of_block(block);
        if !self.sampler.takes(key, block_length) {
            return;
        }
        let sample = &mut self.reads.sample;
        if let Some(last) = sample.last_mut()
            && (last.key, last.kind, last.range.end) == (key, kind, range.start)
        {
            last.range.end = range.end;
            last.missed_bytes += missed_bytes;
        } else if sample.len() < SHARD_ACCESSES_MAX {
            sample.push(Access { key, block_length, range, kind, missed_bytes });
        }
    }

    pub(super) fn hand_on(&mut self) {
        if self.reads.read_bytes + self.reads.missed_bytes > 0 || !self.reads.sample.is_empty() {
            self.reads.move_to(&mut self.worker.reads.lock(), WORKER_ACCESSES_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use citius_wire::FileKey;

    #[test]
    fn a_sequential_pass_is_one_access_and_the_buffers_never_grow() {
        let worker = WorkerSample::new(Eviction::LRU, 1 << 20);
        let mut shard = ShardSample::new(&worker);
        let block = BlockId { file: FileKey([1; 16]), index: 0 };
        let read = |shard: &mut ShardSample, at| shard.record(block, 1 << 20, at..at + 4096, AccessKind::Read, 0);
        (0..256).for_each(|sector| read(&mut shard, sector * 4096));
        assert_eq!(shard.reads.sample.len(), 1);
        for _ in 0..=WORKER_ACCESSES_MAX / SHARD_ACCESSES_MAX {
            (0..=SHARD_ACCESSES_MAX).for_each(|_| read(&mut shard, 0));
            shard.hand_on();
        }
        assert_eq!(worker.reads.lock().sample.len(), WORKER_ACCESSES_MAX);
        worker.predict(1 << 20);
        let capacities = [shard.reads.sample.capacity(), worker.reads.lock().sample.capacity()];
        assert_eq!(capacities, [SHARD_ACCESSES_MAX, WORKER_ACCESSES_MAX]);
    }
}
