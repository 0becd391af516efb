//! The mounts of the cluster, with the use of those that are scratch directories.

use citius_wire::{MountId, ScratchUsage, is_at_or_below};
use std::time::Instant;

/// The mounts, as the master last reported them.
#[derive(Default)]
pub(crate) struct ScratchUsages {
    pub(crate) directories: Vec<(String, ScratchUsage)>,
    /// The mounts with an under-store. A mount never changes its kind, and its id is not reused.
    pub(crate) other_mounts: Vec<MountId>,
    /// When the last request ended, with or without an answer.
    pub(crate) asked_at: Option<Instant>,
}

impl ScratchUsages {
    pub(crate) fn usage_of(&self, path: &str) -> Option<ScratchUsage> {
        self.directories.iter().find(|(top, _)| is_at_or_below(path, top)).map(|(_, usage)| *usage)
    }

    /// Whether an entry may be in a scratch directory, so that it is worth asking the master.
    pub(crate) fn may_contain(&self, path: &str, mount: Option<MountId>) -> bool {
        self.usage_of(path).is_some() || mount.is_none_or(|mount| !self.other_mounts.contains(&mount))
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
