//! The size and use of scratch directories, for `statfs`. Other directories have no size.

use super::{NodeId, Vfs};
use citius_rpc::Deadline;
use citius_wire::{ScratchUsage, is_at_or_below};
use core::time::Duration;
use std::time::Instant;

/// How long the master's answer is reused. Some programs call `statfs` for each file.
const USAGE_INTERVAL: Duration = Duration::from_secs(1);
/// How long `statfs` waits for the master. `df` visits every mount of the host, and must not hang during an outage.
const USAGE_TIMEOUT: Duration = Duration::from_millis(500);

/// The scratch directories, as the master last reported them.
#[derive(Default)]
pub(super) struct ScratchUsages {
    directories: Vec<(String, ScratchUsage)>,
    /// When the last request ended, with or without an answer.
    asked_at: Option<Instant>,
}

impl Vfs {
    /// Returns the size and use of the scratch directory that contains a node, if there is one. If the master does not
    /// answer, its previous answer is used.
    pub(crate) async fn scratch_usage(&self, id: NodeId) -> Option<ScratchUsage> {
        let path = self.last_path(id)?;
        let asked_at = self.scratch_usages.lock().asked_at;
        if asked_at.is_none_or(|time| self.age(time) >= USAGE_INTERVAL) {
            let deadline = Deadline::on(self.client().config().runtime, USAGE_TIMEOUT);
            let answer = deadline.timeout(self.client().mounts()).await;
            let mut known = self.scratch_usages.lock();
            known.asked_at = Some(self.now());
            if let Some(Ok(mounts)) = answer {
                known.directories = mounts.into_iter().filter_map(|mount| Some((mount.path, mount.scratch?))).collect();
            }
        }
        let known = self.scratch_usages.lock();
        known.directories.iter().find(|(top, _)| is_at_or_below(&path, top)).map(|(_, usage)| *usage)
    }
}
