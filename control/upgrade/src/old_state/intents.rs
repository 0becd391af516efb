//! Intents: changes of names that an under-store is about to make.

use super::command::{Action, Caller, PriorVersions};
use super::exchanges::Exchange;
use citius_wire::MountId;
use core::num::NonZeroU64;
use rkyv::{Archive, Deserialize, Serialize, with::Skip};
use std::collections::BTreeMap;

pub(crate) const INTENTS_MAX: usize = 1 << 16;

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct IntentId(pub NonZeroU64);

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) struct Intent {
    pub(crate) id: IntentId,
    pub(crate) caller: Option<Caller>,
    pub(crate) mount: MountId,
    pub(crate) action: Action,
    pub(crate) store_path: String,
    pub(crate) store_path_to: String,
    pub(crate) moves_overlay_file: bool,
    #[rkyv(with = Skip)]
    pub(crate) versions: PriorVersions,
    #[rkyv(with = Skip)]
    pub(crate) began_ms: u64,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Purpose {
    Mkdir,
    Delete,
    Rename,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Claim {
    pub(super) intent: IntentId,
    pub(super) purpose: Purpose,
}

impl Claim {
    pub(super) fn is_deep(self) -> bool {
        self.purpose != Purpose::Mkdir
    }
}

pub(super) struct Intents {
    pub(super) next: IntentId,
    pub(super) by_id: BTreeMap<IntentId, Intent>,
    pub(super) exchanges: BTreeMap<IntentId, Exchange>,
}

impl Intents {
    pub(super) fn new() -> Self {
        Self { next: IntentId(NonZeroU64::MIN), by_id: BTreeMap::new(), exchanges: BTreeMap::new() }
    }

    pub(super) fn is_full(&self) -> bool {
        self.by_id.len() == INTENTS_MAX
    }

    pub(super) fn next_id(&mut self) -> IntentId {
        let id = self.next;
        self.next = IntentId(id.0.checked_add(1).expect("no cluster ever has 2^64 intents"));
        id
    }
}
