//! A *hold* records that a client has a scratch file open, and protects the file from eviction. Each open has its own
//! hold, so a repeated release cannot end the hold of another open.

use crate::OwnedClaim;
use citius_wire::{Claim, ClientId, FileKey, HoldId, Usage};
use hashbrown::HashMap;
use std::collections::BTreeMap;

/// The maximum number of holds across all clients. Each open of a scratch file takes one.
pub(super) const HOLDS_MAX: u64 = 1 << 20;
/// A file that was opened less than this long ago is expected to be closed soon, because most opens are that short.
const SHORT_OPEN_MS: u64 = 2_000;

struct Hold {
    client: ClientId,
    file: FileKey,
    opened_ms: u64,
    is_renewed: bool,
}

pub(super) struct Holds {
    by_id: BTreeMap<HoldId, Hold>,
    counts: HashMap<FileKey, u32>,
    usage: Usage,
    last_id: HoldId,
}

impl Holds {
    pub(super) fn new(last_id: HoldId) -> Self {
        Self { by_id: BTreeMap::new(), counts: HashMap::new(), usage: Usage::default(), last_id }
    }

    pub(super) fn usage(&self) -> &Usage {
        &self.usage
    }

    pub(super) fn is_held(&self, file: FileKey) -> bool {
        self.counts.contains_key(&file)
    }

    /// Returns the file that the hold `id` keeps open, if the hold belongs to this client.
    pub(super) fn file_of(&self, client: ClientId, id: HoldId) -> Option<FileKey> {
        self.by_id.get(&id).filter(|hold| hold.client == client).map(|hold| hold.file)
    }

    /// Returns the open files that will probably become evictable soon: they were just opened, or their client may have
    /// exited.
    pub(super) fn short_lived(&self, now_ms: u64) -> impl Iterator<Item = FileKey> {
        let is_short = move |hold: &&Hold| !hold.is_renewed || now_ms < hold.opened_ms + SHORT_OPEN_MS;
        self.by_id.values().rev().filter(is_short).map(|hold| hold.file)
    }

    pub(super) fn claims(&self) -> impl Iterator<Item = OwnedClaim> {
        self.by_id.iter().map(|(id, hold)| (Claim::Hold(*id), hold.client))
    }

    pub(super) fn insert(&mut self, client: ClientId, file: FileKey, now_ms: u64) -> HoldId {
        self.last_id.0 += 1;
        self.by_id.insert(self.last_id, Hold { client, file, opened_ms: now_ms, is_renewed: false });
        *self.counts.entry(file).or_default() += 1;
        self.usage.add(client.account(), 1);
        self.last_id
    }

    pub(super) fn renew(&mut self, id: HoldId) {
        self.by_id.entry(id).and_modify(|hold| hold.is_renewed = true);
    }

    /// Removes the record of one open, and returns the file that it protected from eviction.
    pub(super) fn remove(&mut self, id: HoldId) -> Option<FileKey> {
        let Hold { client, file, .. } = self.by_id.remove(&id)?;
        self.usage.remove(client.account(), 1);
        if let Some(count @ 2..) = self.counts.remove(&file) {
            self.counts.insert(file, count - 1);
        }
        Some(file)
    }
}
