//! Tells a worker that hangs, or is cut off, from one that waits for a slow under-store.
//!
//! Both leave a read unanswered. But only the second answers a *probe*, a request for its counters on another
//! connection. A worker that has missed a probe is *hung*: reads pass it by, and it is probed in the background until it
//! answers.

use citius_rpc::{Backoff, Checkout, Deadline, Fault, Peer, Runtime, Usage};
use citius_wire::CountersRequest;
use core::sync::atomic::Ordering::Relaxed;
use core::sync::atomic::{AtomicU32, AtomicU64};
use core::time::Duration;
use std::sync::Arc;

/// A worker is probed if a read has waited for this long, and the worker has sent no other reply meanwhile.
const SILENCE_MAX: Duration = Duration::from_millis(500);
/// With `SILENCE_MAX`, this leaves another worker some of the 2 s by which a hung one may delay a read.
const FIRST_PROBE_TIMEOUT: Duration = Duration::from_millis(1200);
/// Longer, so that a worker that is merely far away comes into use again.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// A hung worker is forgotten after this many probes without a read for it. It has then probably left the ring.
const PROBES_MAX: u32 = 12;
/// The pauses between refused connections of one probe.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_millis(200));

/// The state of one worker, as one client sees it.
#[derive(Debug, Default)]
pub(crate) struct Liveness {
    replies: AtomicU64,
    /// 0 unless the worker is hung.
    probes_left: AtomicU32,
    /// Held during the first probe, whose result all waiting reads share.
    first_probe: Arc<futures::lock::Mutex<()>>,
}

impl Liveness {
    pub(crate) fn is_hung(&self) -> bool {
        self.probes_left.load(Relaxed) > 0
    }

    pub(crate) fn note_reply(&self) {
        self.replies.fetch_add(1, Relaxed);
    }

    /// Keeps the probes of a hung worker going, because reads still want it.
    pub(crate) fn note_passed_by(&self) {
        let _ = self.probes_left.try_update(Relaxed, Relaxed, |left| (left > 0).then_some(PROBES_MAX));
    }

    /// Runs beside a request to the shard `peer`, and returns if its worker is hung.
    pub(crate) async fn until_hung(self: &Arc<Self>, peer: impl Fn() -> Arc<Peer>, runtime: &'static dyn Runtime) {
        loop {
            let replies = self.replies.load(Relaxed);
            runtime.sleep(SILENCE_MAX).await;
            if self.replies.load(Relaxed) == replies {
                self.start_probe(peer(), runtime);
            }
            drop(self.first_probe.lock().await);
            if self.is_hung() {
                return;
            }
        }
    }

    /// Finds out whether the worker is hung. That takes a task, because it may outlast the request that suspects it.
    pub(crate) fn start_probe(self: &Arc<Self>, peer: Arc<Peer>, runtime: &'static dyn Runtime) {
        let Some(first_probe) = self.first_probe.try_lock_owned() else { return };
        if self.is_hung() {
            return;
        }
        let this = Arc::clone(self);
        drop(runtime.spawn(Box::pin(async move {
            let replies = this.replies.load(Relaxed);
            // A probe can be late behind large replies on a slow link.
            if probe(&peer, Deadline::on(runtime, FIRST_PROBE_TIMEOUT)).await || this.replies.load(Relaxed) != replies {
                return this.note_reply();
            }
            this.probes_left.store(PROBES_MAX, Relaxed);
            drop(first_probe);
            // The task has the only reference once the client is closed.
            while Arc::strong_count(&this) > 1 && !probe(&peer, Deadline::on(runtime, PROBE_TIMEOUT)).await {
                if this.probes_left.fetch_sub(1, Relaxed) == 1 {
                    return;
                }
            }
            this.probes_left.store(0, Relaxed);
        })));
    }
}

/// Whether a shard answers once. A refusal counts. The connection must be [exclusive](Usage::Exclusive), because a busy
/// shard may have stopped reading from the others.
pub(crate) async fn answers(connect: impl Future<Output = Result<Checkout, Fault>>, deadline: Deadline) -> bool {
    let call = async { connect.await?.call(&CountersRequest {}).await };
    matches!(deadline.limit(call).await, Ok(_) | Err(Fault::Failed(_)))
}

/// Whether a shard answers before the deadline, in any number of attempts.
async fn probe(peer: &Arc<Peer>, deadline: Deadline) -> bool {
    let mut backoff = BACKOFF;
    loop {
        if answers(peer.checkout(Usage::Exclusive, deadline), deadline).await {
            return true;
        }
        if !backoff.pause(deadline).await {
            return false;
        }
    }
}
