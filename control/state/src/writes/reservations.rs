//! The names that exclusive creates have reserved. [`citius_wire::Claiming::Reserved`] describes the protocol.
//!
//! While a file is being written, the write itself keeps other clients from its path. If a failure aborts the write,
//! the path is *kept*: it stays taken until the reserving client creates the file again, releases the path, or stops
//! renewing its lease.
//!
//! Invariants:
//! - Each write that reserves a path is in the table of files, and is not complete.
//! - Only a few paths are kept at a time. So they are indexed only by path, and other lookups can afford a linear
//!   search.

use crate::Files;
use crate::clients::claims::OwnedClaim;
use crate::command::Caller;
use crate::files::table::FileSlot;
use crate::files::{AbortReason, WRITES_MAX};
use crate::namespace::Namespace;
use citius_wire::{Claim, ClientId, Failure, FileKey, NamespacePath, Status};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;

/// The names that exclusive creates have reserved.
#[derive(Default)]
pub struct Reservations {
    /// For each write that began with an `O_EXCL` create, the client for which its path is reserved.
    pub(crate) writes: BTreeMap<FileKey, ClientId>,
    /// The paths that are still reserved although a failure has aborted their `O_EXCL` write.
    pub(crate) kept: BTreeMap<String, KeptName>,
}

/// The reservation of a path that was created with `O_EXCL`, after a failure aborted the write.
#[derive(Archive, Serialize, Deserialize, Clone, Copy)]
pub(crate) struct KeptName {
    write: FileKey,
    /// The client whose write was aborted. It may create the path again, with or without `O_EXCL`.
    client: ClientId,
    holder: ClientId,
}

impl Reservations {
    /// Whether a write began with an `O_EXCL` create whose path stays reserved if a failure aborts the write.
    pub fn has(&self, write: FileKey) -> bool {
        self.writes.contains_key(&write)
    }

    /// Keeps the path of an `O_EXCL` write reserved for its client, if the write is about to be aborted because of a
    /// failure.
    pub(crate) fn keep(&mut self, files: &Files, namespace: &Namespace, slot: FileSlot, reason: AbortReason) {
        let file = files.get(slot);
        let Some(holder) = self.writes.remove(&file.key) else { return };
        let is_fault = matches!(reason, AbortReason::WorkerLost | AbortReason::PublishFailed | AbortReason::Restarted);
        if is_fault && self.kept.len() < WRITES_MAX {
            let name = KeptName { write: file.key, client: files.write(slot).client, holder };
            self.kept.insert(namespace.path(file.inode).into_string(), name);
        }
    }

    /// Refuses a non-overwriting rename whose target path is reserved by an `O_EXCL` create.
    pub(crate) fn check_not_reserved(
        &self,
        files: &Files,
        namespace: &Namespace,
        path: &NamespacePath,
    ) -> Result<(), Failure> {
        let writer = namespace.links_at(path).writer;
        let is_written = writer.is_some_and(|slot| self.has(files.get(slot).key));
        if is_written || self.check_not_kept(path.as_str(), &[]).is_err() {
            return Err(crate::writes::exists_failure(path));
        }
        Ok(())
    }

    pub(crate) fn validate(&self, files: &Files) {
        for write in self.writes.keys() {
            let slot = files.find(*write).expect("a reservation ends with its write");
            assert!(!files.get(slot).is_complete());
        }
    }

    /// Refuses a path that an aborted `O_EXCL` write has left reserved for another client. `claimants` are the ids of
    /// the client that wants the path. One of them must match an id in the reservation: either the id of the client
    /// that wrote the file, or the `holder` id, which a client can keep across its restarts.
    pub(crate) fn check_not_kept(&self, path: &str, claimants: &[ClientId]) -> Result<(), Failure> {
        let is_foreign = |name: &KeptName| !claimants.contains(&name.client) && !claimants.contains(&name.holder);
        match self.kept.get(path) {
            Some(name) if is_foreign(name) => {
                let text = format!("another host has created {path} exclusively, and has not closed it yet");
                Err(Failure::new(Status::FileBusy, text))
            }
            _ => Ok(()),
        }
    }

    /// The claims that keep paths reserved. Each has the key of the aborted write, which its client goes on renewing
    /// because the program still has the file open.
    pub(crate) fn claims(&self) -> impl Iterator<Item = OwnedClaim> {
        self.kept.values().map(|name| (Claim::Write(name.write), name.client))
    }

    /// Ends the reservation that an aborted write has left. A client may end only its own.
    pub(crate) fn release(&mut self, write: FileKey, caller: Option<Caller>) {
        self.kept.retain(|_, name| name.write != write || caller.is_some_and(|caller| caller.client != name.client));
    }
}
