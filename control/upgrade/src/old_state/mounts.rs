//! Mounts: under-stores at paths of the namespace.

use super::command::MountOptions;
use citius_wire::{MountId, NamespacePath, SCRATCH_URI};
use std::collections::BTreeMap;

pub(crate) const MOUNTS_MAX: usize = 4096;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Mount {
    pub(crate) id: MountId,
    pub(crate) path: NamespacePath,
    pub(crate) uri: String,
    pub(crate) options: MountOptions,
    pub(crate) read_only: bool,
    pub(crate) sync_interval_ms: i64,
    pub(crate) generation: u64,
}

impl Mount {
    pub(crate) const PERMISSIONS_OPTION: &str = "permissions";

    pub(crate) fn has_folder_permissions(&self) -> bool {
        self.options
            .0
            .iter()
            .any(|(name, value)| name.eq_ignore_ascii_case(Self::PERMISSIONS_OPTION) && value.expose() == "folder")
    }

    pub(crate) fn is_scratch(&self) -> bool {
        self.uri == SCRATCH_URI
    }
}

pub(super) struct Mounts {
    pub(super) next: MountId,
    pub(super) by_id: BTreeMap<MountId, Mount>,
}

impl Mounts {
    pub(super) fn new() -> Self {
        Self { next: MountId(1), by_id: BTreeMap::new() }
    }

    pub(super) fn is_full(&self) -> bool {
        self.by_id.len() == MOUNTS_MAX
    }

    pub(super) fn next_id(&mut self) -> MountId {
        let id = self.next;
        self.next = MountId(id.0.checked_add(1).expect("no cluster ever has 2^32 mounts"));
        id
    }
}
