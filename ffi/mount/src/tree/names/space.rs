//! The size and use of scratch directories, for `statfs`. Other directories have no size.

use crate::tree::id::NodeId;
use crate::tree::vfs::Vfs;
use citius_rpc::Deadline;
use citius_wire::ScratchUsage;
use core::time::Duration;

/// How long the master's answer is reused. Some programs call `statfs` for each file.
const USAGE_INTERVAL: Duration = Duration::from_secs(1);
/// How long `statfs` waits for the master. `df` visits every mount of the host, and must not hang during an outage.
const USAGE_TIMEOUT: Duration = Duration::from_millis(500);

impl Vfs {
    /// Whether a path was in a scratch directory when the master was last asked.
    pub(crate) fn is_known_scratch(&self, path: &str) -> bool {
        self.scratch_usages.lock().usage_of(path).is_some()
    }

    /// Returns the size and use of the scratch directory that contains a node, if there is one. If the master does not
    /// answer, its previous answer is used.
    pub(crate) async fn scratch_usage(&self, id: NodeId) -> Option<ScratchUsage> {
        let path = self.last_path(id)?;
        let mount = self.nodes.lock().get(id).ok()?.mount;
        let is_due = {
            let known = self.scratch_usages.lock();
            known.may_contain(&path, mount) && known.asked_at.is_none_or(|time| self.age(time) >= USAGE_INTERVAL)
        };
        if is_due {
            let deadline = Deadline::on(self.client().config().runtime, USAGE_TIMEOUT);
            let answer = deadline.timeout(self.client().mounts()).await;
            let mut known = self.scratch_usages.lock();
            known.asked_at = Some(self.now());
            if let Some(Ok(mounts)) = answer {
                known.other_mounts =
                    mounts.iter().filter(|info| info.scratch.is_none()).map(|info| info.mount).collect();
                known.directories = mounts.into_iter().filter_map(|info| Some((info.path, info.scratch?))).collect();
            }
        }
        self.scratch_usages.lock().usage_of(&path)
    }
}
