//! Intents: changes of names that an under-store is about to make. They are logged before the under-store is asked, so
//! that the next leader can finish them.
//!
//! An intent claims its names. Until it is done, no other operation can change them. Under a delete or a rename, this
//! includes everything below them. Such operations are refused with `Unavailable`, which clients retry.

use crate::changes::exchanges::Exchange;
use crate::command::{Action, Caller, PriorVersions};
use crate::pending::Upload;
use citius_wire::MountId;
use core::num::NonZeroU64;
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;

/// Limit for intents in progress.
pub const INTENTS_MAX: usize = 1 << 16;

/// The id of an intent; never reused.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct IntentId(pub NonZeroU64);

/// A change of names in progress.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Intent {
    /// Its id.
    pub id: IntentId,
    /// The client's operation that waits for it, if there is one.
    pub caller: Option<Caller>,
    /// The mount that contains its paths.
    pub mount: MountId,
    /// The change of names.
    pub action: Action,
    /// The path to create or delete, or the source of a rename, relative to the mount.
    pub store_path: String,
    /// The target of a rename, relative to the mount; empty for other actions.
    pub store_path_to: String,
    /// Whether a rename or a delete takes a file that only the log knows from its path. Then the under-store has no
    /// such file. A delete removes the version that it was to replace; anything else there must stay.
    pub moves_overlay_file: bool,
    /// The uploads that a rename waits for.
    pub upload: Upload,
    /// The files that were at its paths when it began.
    pub versions: PriorVersions,
    /// When it began, in milliseconds since 1970 by the clock of the log.
    pub began_ms: u64,
}

/// The purpose for which an intent claims a name.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Mkdir,
    Delete,
    Rename,
}

/// The claim of an intent to a name.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Claim {
    pub(crate) intent: IntentId,
    pub(crate) purpose: Purpose,
}

impl Claim {
    /// Whether the claim includes everything below the name.
    pub(crate) fn is_deep(self) -> bool {
        self.purpose != Purpose::Mkdir
    }
}

/// All intents, in the order in which they were logged.
pub struct Intents {
    pub(crate) next: IntentId,
    pub(crate) by_id: BTreeMap<IntentId, Intent>,
    pub(crate) exchanges: BTreeMap<IntentId, Exchange>,
}

impl Default for Intents {
    fn default() -> Self {
        Self { next: IntentId(NonZeroU64::MIN), by_id: BTreeMap::new(), exchanges: BTreeMap::new() }
    }
}

impl Intents {
    /// Intents in progress, in the order in which they were logged.
    pub fn iter(&self) -> impl Iterator<Item = &Intent> {
        self.by_id.values()
    }

    /// An intent in progress.
    pub fn get(&self, id: crate::IntentId) -> Option<&Intent> {
        self.by_id.get(&id)
    }

    pub(crate) fn is_full(&self) -> bool {
        self.by_id.len() == INTENTS_MAX
    }

    /// Takes the next id.
    pub(crate) fn next_id(&mut self) -> IntentId {
        let id = self.next;
        self.next = IntentId(id.0.checked_add(1).expect("no cluster ever has 2^64 intents"));
        id
    }

    pub(crate) fn validate(&self) {
        assert!(self.by_id.len() <= INTENTS_MAX);
        assert!(self.by_id.iter().all(|(id, intent)| *id == intent.id && *id < self.next));
    }
}
