//! The cluster's id and keys. `recovery` has what a disaster recovery adds to them.

use crate::Recovery;
use citius_wire::{ClusterId, MacKey};

/// The cluster's id and keys, and its last recovery.
#[derive(Default)]
pub struct Identity {
    pub(crate) cluster: Option<ClusterId>,
    pub(crate) keys: Vec<MacKey>,
    pub(crate) recovery: Option<Recovery>,
}

impl Identity {
    /// The id of the cluster; `None` before it is initialized.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.cluster
    }

    /// The keys that sign capabilities, newest first; none before the cluster is initialized.
    pub fn keys(&self) -> &[MacKey] {
        &self.keys
    }

    /// A copy for a state that is not replicated.
    pub(crate) fn without_recovery(&self) -> Self {
        Self { cluster: self.cluster, keys: self.keys.clone(), recovery: None }
    }
}
