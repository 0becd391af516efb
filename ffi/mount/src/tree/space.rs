//! The size and use of scratch directories, for `statfs`. Other directories have no size.

use super::{NodeId, Vfs};
use citius_rpc::Deadline;
use citius_wire::{MountId, ScratchUsage, is_at_or_below};
use core::time::Duration;
use std::time::Instant;

/// How long the master's answer is reused. Some programs call `statfs` for each file.
const USAGE_INTERVAL: Duration = Duration::from_secs(1);
/// How long `statfs` waits for the master. `df` visits every mount of the host, and must not hang during an outage.
const USAGE_TIMEOUT: Duration = Duration::from_millis(500);

/// The mounts, as the master last reported them.
#[derive(Default)]
pub(super) struct ScratchUsages {
    directories: Vec<(String, ScratchUsage)>,
    /// The mounts with an under-store. A mount never changes its kind, and its id is not reused.
    other_mounts: Vec<MountId>,
    /// When the last request ended, with or without an answer.
    asked_at: Option<Instant>,
}

impl ScratchUsages {
    fn usage_of(&self, path: &str) -> Option<ScratchUsage> {
        self.directories.iter().find(|(top, _)| is_at_or_below(path, top)).map(|(_, usage)| *usage)
    }

    /// Whether an entry may be in a scratch directory, so that it is worth asking the master.
    fn may_contain(&self, path: &str, mount: Option<MountId>) -> bool {
        self.usage_of(path).is_some() || mount.is_none_or(|mount| !self.other_mounts.contains(&mount))
    }
}

impl Vfs {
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Monitoring agents call `statfs` on every host, and most clusters have no scratch directory.
    #[test]
    fn the_master_is_not_asked_about_a_mount_with_an_under_store() {
        let usage = ScratchUsage { size_bytes: 1, used_bytes: 0, files: 0, evicted_files: 0 };
        let directories = vec![("/kv".to_owned(), usage)];
        let known = ScratchUsages { directories, other_mounts: vec![MountId(1)], asked_at: None };
        assert!(!known.may_contain("/data", Some(MountId(1))));
        assert!(known.may_contain("/kv", Some(MountId(1))), "the node may be older than the scratch directory");
        assert!(known.may_contain("/new", Some(MountId(3))));
        assert!(known.may_contain("/data/unpublished", None));
    }
}
