//! Assignment of cores to shards and to the tokio runtime.
//!
//! Each shard is pinned to a core of its own, unless there are not enough cores. tokio (metadata RPC, Raft, HTTP, remote
//! under-stores) has a thread for each core, and the kernel runs those wherever there is room: TLS and checksums for a
//! fast link need a dozen cores, at a time when the shards have little to do.

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// Cores of this process, and the threads on them.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Cores {
    /// One core for each shard; empty if there are not enough cores.
    pub(crate) shards: Vec<usize>,
    all: Vec<usize>,
}

impl Cores {
    /// Divides the cores that this process may use, and returns the number of shards: `shards`, or by default one less
    /// than there are cores.
    pub(crate) fn divide(shards: Option<u16>) -> (Self, u16) {
        Self::divide_among(&allowed_cores(), shards)
    }

    fn divide_among(allowed: &[usize], shards: Option<u16>) -> (Self, u16) {
        let count =
            shards.map_or_else(|| allowed.len().saturating_sub(1).clamp(1, 1024) as u16, |requested| requested.max(1));
        // Most machines handle interrupts on the first cores, so shards get the last ones.
        let first = allowed.len().checked_sub(count.into()).filter(|first| *first > 0).unwrap_or(allowed.len());
        (Self { shards: allowed[first..].to_vec(), all: allowed.to_vec() }, count)
    }

    /// The number of tokio's threads, if a container's quota allows this process the time of `quota` cores.
    pub(crate) fn runtime_threads(&self, quota: usize) -> usize {
        self.all.len().min(quota).max(2)
    }

    /// Lets the calling thread run on all cores. A thread that a shard starts would otherwise inherit the shard's core.
    pub(crate) fn unpin_thread(&self) {
        let mut set = CpuSet::new();
        self.all.iter().for_each(|&core| set.set(core));
        if let Err(error) = sched_setaffinity(None, &set) {
            tracing::debug!(%error, "cannot set the cores of a runtime thread");
        }
    }
}

fn allowed_cores() -> Vec<usize> {
    match sched_getaffinity(None) {
        Ok(set) => (0..CpuSet::MAX_CPU).filter(|&core| set.is_set(core)).collect(),
        Err(_) => vec![0],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_get_all_cores_but_one_or_none_are_pinned() {
        let divide = |cores: &[usize], shards| {
            let (cores, count) = Cores::divide_among(cores, shards);
            (cores.shards, count)
        };
        assert_eq!(divide(&[0, 2, 4, 6], None), (vec![2, 4, 6], 3));
        assert_eq!(divide(&[0, 2, 4, 6], Some(1)), (vec![6], 1));
        assert_eq!(divide(&[3], None), (vec![], 1));
        assert_eq!(divide(&[0, 1], Some(4)), (vec![], 4));
    }

    #[test]
    fn traffic_with_stores_has_every_core() {
        for count in [2, 8, 96] {
            let allowed = Vec::from_iter(0..count);
            let (cores, _) = Cores::divide_among(&allowed, None);
            assert_eq!((&cores.shards[..], &cores.all), (&allowed[1..], &allowed));
            assert_eq!([1, 2, usize::MAX].map(|quota| cores.runtime_threads(quota)), [2, 2, count]);
        }
    }
}
