//! Has the kernel drop what it has cached under a metadata lease.
//!
//! Attributes go first, because that never waits. A name waits for the calls in its directory, which may wait for an under-store, so
//! each directory has a task of its own.

use super::server::Server;
use crate::tree::LeasedName;
use core::time::Duration;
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
            names.iter().for_each(|name| server.device.invalidate(name.node, false));
            for directory in names.chunk_by(|one, other| one.parent == other.parent) {
                tokio::spawn(Arc::clone(&server).expire_names(directory.to_vec()));
            }
        });
    }

    async fn expire_names(self: Arc<Self>, names: Vec<LeasedName>) {
        let recent = names.iter().filter(|name| name.age < REPEAT_INTERVAL);
        let recent = recent.map(|name| LeasedName { age: Duration::MAX, ..name.clone() }).collect();
        let (turn, server) = (self.recall_turns.acquire().await, Arc::clone(&self));
        let expire = move |it: &LeasedName| server.unless_closed(|| server.device.expire_name(it.parent, &it.name));
        drop(spawn_blocking(move || names.iter().for_each(expire)).await);
        drop(turn);
        tokio::time::sleep(REPEAT_INTERVAL).await;
        self.drop_names(recent);
    }
}
