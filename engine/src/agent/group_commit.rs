//! Group commit for local-folder under-stores: files that are written at the same time share their fsyncs.
//!
//! Only a few batches run at a time in each under-store, and each batch takes the files that have queued up meanwhile.
//! A single file is not delayed.
//!
//! Writing a file takes several steps. A batch may keep its permit to run (a [`Turn`]) between two steps. New files
//! then have to wait for a permit, so more of them collect in the next batch, and they too go through all the steps
//! together.

use crate::error::stopping;
use citius_wire::{Failure, MountId};
use parking_lot::Mutex;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot, watch};
use tokio::time::timeout;

/// The maximum number of files in one batch.
const FILES_MAX: usize = 128;
/// The number of concurrent batches of one kind in a local-folder under-store: one writes while the other syncs. More
/// start only after files have waited for `WAIT_MAX`.
const CALLS_MAX: usize = 2;
/// The longest time that a file waits for earlier batches. They may be stuck on a different file system, mounted
/// somewhere below the under-store's directory.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// The permit for one group of files to write to the under-store. It is released when all of them have dropped it.
#[derive(Clone, Default)]
pub(super) struct Turn {
    /// The permit, or `None` if the group timed out waiting for it.
    _permit: Option<Arc<OwnedSemaphorePermit>>,
    /// Lets the files of a group wait for each other. Each file holds a clone of this sender, and drops it when it
    /// calls [`Turn::gather`]. So the channel closes once all files have reached that call.
    underway: Option<watch::Sender<()>>,
}

impl Turn {
    /// Waits until the other files of the group have reached this point or have failed, for up to `WAIT_MAX`. Their
    /// next requests then share a batch.
    pub(super) async fn gather(&mut self) {
        let Some(mut others) = self.underway.take().map(|own| own.subscribe()) else { return };
        drop(timeout(WAIT_MAX, others.changed()).await);
    }
}

type Sender<Done> = oneshot::Sender<(Done, Turn)>;

/// Batches one kind of under-store operation. Has a queue of waiting files for each mount.
pub(super) struct GroupCommit<File, Done>(Mutex<HashMap<MountId, Arc<Queue<File, Done>>>>);

struct Queue<File, Done> {
    waiting: Mutex<VecDeque<(File, Sender<Done>)>>,
    turns: Arc<Semaphore>,
}

impl<File, Done> Default for GroupCommit<File, Done> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<File, Done> GroupCommit<File, Done> {
    /// Adds `file` to a batch, and returns the file's result. One of the batch's callers runs its `call` for all files
    /// of the batch. `call` must return one result for each file, in order.
    ///
    /// # Errors
    /// `Unavailable` if the caller that ran the batch was cancelled, which happens when the worker stops.
    pub(super) async fn run<Call: Future<Output = Vec<Done>>>(
        &self,
        mount: MountId,
        file: File,
        call: impl Fn(Vec<File>) -> Call,
    ) -> Result<(Done, Turn), Failure> {
        let queue = self.queue(mount);
        let (sender, mut done) = oneshot::channel();
        queue.waiting.lock().push_back((file, sender));
        // Yield, so that the files that finished the previous step together can all join this group.
        tokio::task::yield_now().await;
        let done = loop {
            let turn = tokio::select! {
                biased;
                done = &mut done => break done,
                turn = timeout(WAIT_MAX, Arc::clone(&queue.turns).acquire_owned()) => turn,
            };
            let (files, senders) = queue.take_group();
            if files.is_empty() {
                drop(turn);
                break done.await;
            }
            let turn =
                Turn { _permit: turn.ok().and_then(Result::ok).map(Arc::new), underway: Some(watch::Sender::new(())) };
            for (sender, result) in senders.into_iter().zip(call(files).await) {
                drop(sender.send((result, turn.clone())));
            }
        };
        done.map_err(|_| stopping())
    }

    fn queue(&self, mount: MountId) -> Arc<Queue<File, Done>> {
        let mut queues = self.0.lock();
        queues.retain(|other, queue| *other == mount || Arc::strong_count(queue) > 1);
        let new = || Arc::new(Queue { waiting: Mutex::default(), turns: Semaphore::new(CALLS_MAX).into() });
        Arc::clone(queues.entry(mount).or_insert_with(new))
    }
}

impl<File, Done> Queue<File, Done> {
    fn take_group(&self) -> (Vec<File>, Vec<Sender<Done>>) {
        let mut waiting = self.waiting.lock();
        let count = waiting.len().min(FILES_MAX);
        waiting.drain(..count).unzip()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::future::join_all;

    /// Submits 20 files 1 ms apart, and returns the sizes of the resulting batches. A batch with file 0 or 1 takes
    /// `time`, and any other 1 ms. Every file then keeps its batch's permit for the duration `kept`.
    async fn calls(time: Duration, kept: Duration) -> Vec<usize> {
        let groups = GroupCommit::<usize, usize>::default();
        let sizes = Mutex::new(Vec::new());
        let double = async |files: Vec<usize>| {
            tokio::time::sleep(if files[0] < 2 { time } else { Duration::from_millis(1) }).await;
            sizes.lock().push(files.len());
            files.iter().map(|file| 2 * file).collect()
        };
        let run = async |file: usize| {
            tokio::time::sleep(Duration::from_millis(file as u64)).await;
            let (result, _turn) = groups.run(MountId(1), file, &double).await.unwrap();
            assert_eq!(result, 2 * file);
            tokio::time::sleep(kept).await;
        };
        join_all((0..20).map(run)).await;
        sizes.into_inner()
    }

    #[tokio::test(start_paused = true)]
    async fn files_that_arrive_during_a_turn_share_the_next() {
        assert_eq!(calls(WAIT_MAX / 2, Duration::ZERO).await, [1, 1, 18]);
        assert_eq!(calls(Duration::ZERO, WAIT_MAX / 2).await, [1, 1, 18]);
    }

    #[tokio::test(start_paused = true)]
    async fn calls_that_hang_hold_up_no_other_file() {
        assert_eq!(calls(100 * WAIT_MAX, Duration::ZERO).await, [18, 1, 1]);
    }
}
