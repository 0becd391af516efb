//! The names that exclusive creates have reserved.

use super::State;
use super::command::{Caller, Create, Reply};
use super::file_table::FileSlot;
use super::files::{AbortReason, WRITES_MAX};
use citius_wire::{ClientId, Failure, FileKey, NamespacePath, Status};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct Reservations {
    pub(super) writes: BTreeMap<FileKey, ClientId>,
    pub(super) kept: BTreeMap<String, KeptName>,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy)]
pub(super) struct KeptName {
    write: FileKey,
    client: ClientId,
    holder: ClientId,
    until_ms: u64,
}

impl KeptName {
    fn is_of(&self, write: FileKey, caller: Option<Caller>) -> bool {
        self.write == write && caller.is_some_and(|caller| caller.client == self.client)
    }
}

impl Reservations {
    pub(super) fn check_not_kept(&self, path: &str, claimants: &[ClientId], now_ms: u64) -> Result<(), Failure> {
        let is_foreign = |name: &KeptName| !claimants.contains(&name.client) && !claimants.contains(&name.holder);
        match self.kept.get(path) {
            Some(name) if now_ms < name.until_ms && is_foreign(name) => {
                let text = format!("another host has created {path} exclusively, and has not closed it yet");
                Err(Failure::new(Status::FileBusy, text))
            }
            _ => Ok(()),
        }
    }

    pub(super) fn renew(&mut self, write: FileKey, caller: Option<Caller>, until_ms: u64) -> bool {
        let name = self.kept.values_mut().find(|name| name.is_of(write, caller));
        name.map(|name| name.until_ms = name.until_ms.max(until_ms)).is_some()
    }

    pub(super) fn release(&mut self, write: FileKey, caller: Option<Caller>) {
        self.kept.retain(|_, name| !name.is_of(write, caller));
    }
}

impl State {
    pub(crate) fn has_reserved_name(&self, write: FileKey) -> bool {
        self.reservations.writes.contains_key(&write)
    }

    pub(super) fn create_reserved(
        &mut self,
        create: &Create,
        holder: ClientId,
        caller: Option<Caller>,
        now_ms: u64,
    ) -> Result<Reply, Failure> {
        let reply = self.create(create, caller, Some(holder), now_ms)?;
        self.reservations.kept.retain(|_, name| now_ms < name.until_ms);
        self.reservations.writes.insert(create.file, holder);
        Ok(reply)
    }

    pub(super) fn keep_reserved_name(&mut self, slot: FileSlot, reason: AbortReason) {
        let file = self.files.get(slot);
        let Some(holder) = self.reservations.writes.remove(&file.key) else { return };
        let is_fault = matches!(reason, AbortReason::WorkerLost | AbortReason::PublishFailed | AbortReason::Restarted);
        if is_fault && self.reservations.kept.len() < WRITES_MAX {
            let write = self.files.write(slot);
            let name = KeptName { write: file.key, client: write.client, holder, until_ms: write.lease_until_ms };
            self.reservations.kept.insert(self.namespace.path(file.inode).into_string(), name);
        }
    }

    pub(super) fn check_not_reserved(&self, path: &NamespacePath, now_ms: u64) -> Result<(), Failure> {
        let writer = self.namespace.find(path).and_then(|inode| self.namespace.links(inode).writer);
        let is_written = writer.is_some_and(|slot| {
            self.has_reserved_name(self.files.get(slot).key) && now_ms < self.files.write(slot).lease_until_ms
        });
        if is_written || self.reservations.check_not_kept(path.as_str(), &[], now_ms).is_err() {
            return Err(super::write::exists_failure(path));
        }
        Ok(())
    }
}
