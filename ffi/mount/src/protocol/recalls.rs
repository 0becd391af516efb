//! Has the kernel drop what it has cached under a metadata lease.
//!
//! Attributes go first, because that never waits. A name waits for the calls in its directory, which may wait for an under-store, so
//! each directory has a task of its own.

use super::server::Server;
use crate::tree::{LeasedName, NodeId};
use core::time::Duration;
use std::collections::HashSet;
use std::sync::Arc;
use tokio::task::spawn_blocking;

/// Directories whose names are dropped at the same time. Each takes a thread.
pub(crate) const DIRECTORIES_MAX: usize = 16;
/// How often ended leases are looked for.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(500);
/// A reply that was on its way can overtake the notification. So recent names are dropped again after this time.
const REPEAT_INTERVAL: Duration = Duration::from_millis(500);

/// Whether a server that is killed while it drops a name is known to end. On older kernels it may stay until the next one answers, which a
/// [`Supervisor`](crate::Supervisor) arranges, but no container runtime does.
pub fn can_die_in_recall() -> bool {
    super::passthrough::is_kernel_at_least([7, 3])
}

impl Server {
    /// Leases are no use if the user wants changes to show sooner than a lost recall is noticed.
    pub(crate) fn enable_leases(&self) {
        if self.wants_leases && self.timeouts.attributes >= citius_wire::SESSION_TERM {
            self.vfs.enable_leases();
        }
    }

    /// Never returns.
    pub(crate) async fn follow_recalls(self: &Arc<Self>) {
        let (mut names, mut directories) = self.vfs.inherited_leases();
        let mut ticks = tokio::time::interval(EXPIRY_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            self.drop_names(core::mem::take(&mut names));
            for directory in directories.drain(..) {
                self.drop_pages(directory).await;
            }
            tokio::select! {
                recalled = self.vfs.next_recalled() => names = recalled,
                _ = ticks.tick() => directories = self.vfs.expire_leases(),
            }
        }
    }

    /// Drops names and their attributes in the background. Those of one directory must be adjacent.
    pub(crate) fn drop_names(self: &Arc<Self>, names: Vec<LeasedName>) {
        // Without leases the kernel has only names that expire by themselves, also in a directory whose listing it keeps.
        if names.is_empty() || !self.wants_leases {
            return;
        }
        let server = Arc::clone(self);
        spawn_blocking(move || {
            let unknown: HashSet<_> =
                names.iter().map(|name| name.node).filter(|node| !server.recall_attributes(*node)).collect();
            let unknown = Arc::new(unknown);
            for directory in names.chunk_by(|one, other| one.parent == other.parent) {
                tokio::spawn(Arc::clone(&server).expire_twice(directory.to_vec(), Arc::clone(&unknown)));
            }
        });
    }

    /// Returns whether the kernel knows the node. A late notification would make it ignore that a read under a lock has
    /// found the file shorter, and fill the read up with zeros.
    fn recall_attributes(&self, node: NodeId) -> bool {
        let _notifying = self.recalling.lock();
        self.vfs.is_refreshed(node) || self.device.invalidate(node, false)
    }

    /// Only the nodes that the kernel did not know need their attributes dropped again. For any other, that would make
    /// it ignore a reply that a read is waiting for.
    async fn expire_twice(self: Arc<Self>, mut names: Vec<LeasedName>, unknown: Arc<HashSet<NodeId>>) {
        self.expire_names(names.clone(), None).await;
        names.retain(|name| name.age < REPEAT_INTERVAL);
        if !names.is_empty() {
            tokio::time::sleep(REPEAT_INTERVAL).await;
            self.expire_names(names, Some(unknown)).await;
        }
    }

    /// Expires the names of one directory, and drops the attributes of those whose nodes are among `stale_nodes`.
    async fn expire_names(self: &Arc<Self>, names: Vec<LeasedName>, stale_nodes: Option<Arc<HashSet<NodeId>>>) {
        let _turn = self.recall_turns.acquire().await;
        let server = Arc::clone(self);
        let expire = move |name: &LeasedName| {
            if stale_nodes.as_ref().is_some_and(|nodes| nodes.contains(&name.node)) {
                server.device.invalidate(name.node, false);
            }
            if let Some(_work) = server.begin_own_work() {
                server.device.expire_name(name.parent, &name.name);
            }
        };
        drop(spawn_blocking(move || names.iter().for_each(expire)).await);
    }
}
