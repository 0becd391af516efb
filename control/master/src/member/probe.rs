//! Finds out which under-stores and workers this master reaches. Leader and followers do it in the same way, so that
//! their results can be compared.

use std::sync::Arc;
use std::time::Duration;

use citius_understore::UnderStore;
use citius_wire::{BreakerState, MountId, ProbeTarget};
use futures::{StreamExt, stream};
use hashbrown::HashMap;
use parking_lot::Mutex;
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::Member;
use crate::cluster::suspects::Targets;
use crate::stores::table::{open as open_unchecked, resolve_home_root, store_spec};

/// Limit for the targets that are probed at the same time.
const PROBES_MAX: usize = 64;

/// The under-store clients that earlier probes have opened, by mount id and generation. They are reused, because a new
/// client for each probe would leave ever more calls stuck on a hung file system.
pub(super) type ProbeStores = Mutex<HashMap<(MountId, u64), Arc<dyn UnderStore>>>;

impl Member {
    /// The targets that fail, or do not answer within `time_allowed`.
    pub(crate) async fn unreached(&self, targets: Targets, time_allowed: Duration) -> Targets {
        self.probe_stores.lock().retain(|(id, generation), _| {
            self.raft.with_state(|machine| {
                machine.state.mounts().get(*id).is_some_and(|mount| mount.generation == *generation)
            })
        });
        let probes = targets.into_iter().map(|target| async move {
            let is_reached = match &target {
                ProbeTarget::Mount(id) => self.probe_mount(*id, time_allowed).await.is_some(),
                // Only open a TCP connection, and do not authenticate: an unrelated server may have taken over the
                // address of a dead worker.
                ProbeTarget::Worker(address) => {
                    matches!(timeout(time_allowed, TcpStream::connect(address)).await, Ok(Ok(_)))
                }
            };
            (!is_reached).then_some(target)
        });
        let results: Vec<_> = stream::iter(probes.collect::<Vec<_>>()).buffer_unordered(PROBES_MAX).collect().await;
        results.into_iter().flatten().collect()
    }

    async fn probe_mount(&self, id: MountId, time_allowed: Duration) -> Option<()> {
        let mount = self.raft.with_state(|machine| machine.state.mounts().get(id).cloned())?;
        let key = (id, mount.generation);
        // A store with an open circuit breaker is not reused, because it would report an outage that may be over.
        let kept = self.probe_stores.lock().get(&key).cloned();
        let kept = kept.filter(|store| store.traffic().totals().breaker == BreakerState::Closed);
        let probe = async {
            let store = match kept {
                Some(store) => store,
                None => {
                    let uri = resolve_home_root(&mount.uri, &self.config.home_root);
                    let spec = store_spec(uri, &self.config.keyring.decrypted(&mount.options), mount.read_only);
                    open_unchecked(self.config.under_stores, &spec, None).await.ok()?
                }
            };
            self.probe_stores.lock().insert(key, Arc::clone(&store));
            store.check().await.ok()
        };
        timeout(time_allowed, probe).await.ok()?
    }
}
