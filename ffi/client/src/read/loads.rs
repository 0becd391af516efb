//! Loads whole blocks into workers, and limits how many of their bytes are requested at once.
//!
//! A worker carries out each request that it has got, also after the load was cancelled. So a load asks only for what
//! arrives within a few seconds, and never for more than the workers' memory holds.

use crate::client::ClientInner;
use crate::error::Error;
use crate::read::dispatch::dispatch;
use crate::read::shard_requests::load_at_owner;
use crate::read::version::Version;
use citius_rpc::boxed;
use citius_wire::{LoadReason, Window};
use core::task::{Poll, Waker};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Instant;

/// The most blocks requested at once, even if the caller allows more. Further requests would only wait in the sockets.
pub(crate) const BLOCKS_IN_FLIGHT_MAX: usize = 1024;
/// The bytes for each worker with which a load begins.
const FIRST_WINDOW_BYTES: u64 = 256 << 20;

/// The bytes of one load that are in flight.
pub(crate) struct LoadWindow {
    client: Arc<ClientInner>,
    began: Instant,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    bytes: u64,
    /// Counts the deliveries of an average worker.
    window: Window,
    waiting: Option<Waker>,
}

/// The room for one block. Drop it when the block has arrived.
pub(crate) struct Admission(Arc<LoadWindow>, u64);

impl LoadWindow {
    pub(crate) fn new(client: &Arc<ClientInner>) -> Arc<Self> {
        Arc::new(Self { client: Arc::clone(client), began: client.config.runtime.now(), state: Mutex::default() })
    }

    /// Waits until a block of this length may be requested. Only one call may wait at a time.
    pub(crate) async fn admit(self: Arc<Self>, bytes: u64) -> Admission {
        core::future::poll_fn(|context| {
            let (workers, memory_bytes) = self.workers_and_memory();
            let state = &mut *self.state.lock();
            let bytes_max = (workers * (FIRST_WINDOW_BYTES + state.window.growth_bytes())).min(memory_bytes);
            if state.bytes > 0 && state.bytes + bytes > bytes_max {
                state.waiting = Some(context.waker().clone());
                return Poll::Pending;
            }
            state.bytes += bytes;
            Poll::Ready(())
        })
        .await;
        Admission(self, bytes)
    }

    /// While the client knows no worker, it assumes one that is large enough.
    fn workers_and_memory(&self) -> (u64, u64) {
        let routes = self.client.rings.newest().filter(|routes| !routes.ring().members.is_empty());
        routes.map_or((1, u64::MAX), |routes| (routes.ring().members.len() as u64, routes.memory_bytes()))
    }
}

impl Drop for Admission {
    fn drop(&mut self) {
        let Self(load, bytes) = &*self;
        let (workers, _) = load.workers_and_memory();
        let mut state = load.state.lock();
        state.bytes -= bytes;
        state.window.record(bytes / workers, load.client.config.runtime.now().saturating_duration_since(load.began));
        let waiting = state.waiting.take();
        drop(state);
        waiting.into_iter().for_each(Waker::wake);
    }
}

/// Asks the workers that own these blocks to load them into memory, and waits until they have.
#[boxed]
pub(crate) async fn load_blocks(client: &Arc<ClientInner>, version: &Version, indexes: Vec<u32>) -> Result<(), Error> {
    let window = LoadWindow::new(client);
    let admit = |index| {
        let admission = Arc::clone(&window).admit(version.block_length(index).into());
        async move { Ok((index, admission.await)) }
    };
    let load = |(index, admission): (u32, Admission)| async move {
        let request = vec![load_at_owner(index, LoadReason::Requested)];
        let loaded = dispatch(client, version, request, client.transfer_deadline()).await;
        drop(admission);
        loaded.map(drop)
    };
    stream::iter(indexes).then(admit).try_for_each_concurrent(BLOCKS_IN_FLIGHT_MAX, load).await
}
