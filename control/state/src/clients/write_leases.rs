//! Write leases, which let a POSIX mount change a tree without asking the master first. [`citius_wire::WriteLeaseStep`]
//! describes the protocol. The leader tracks when leases expire.
//!
//! Invariants:
//! - The trees of two holders do not overlap.
//! - No other client begins to write a file or to change a name in a leased tree, and none was doing so when the lease
//!   was taken.

use crate::State;
use crate::changes::exchanges::ExchangeChange;
use crate::clients::claims::OwnedClaim;
use crate::command::{Caller, Change, Reply};
use crate::pending::PendingChange;
use citius_wire::{
    Claim, ClientId, Failure, NamespacePath, Status, WRITE_LEASE_TREES_MAX, WriteLeaseId, WriteLeaseStep,
};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;
use std::iter::successors;

/// The most directory trees that can be leased at a time, over all clients.
const TREES_MAX: usize = 1 << 16;

/// A lease that lets a POSIX mount change directory trees without asking the master first.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteLease {
    /// The client that holds the lease. All other clients wait for the lease to be recalled.
    pub client: ClientId,
    /// The id of the lease.
    pub id: WriteLeaseId,
}

impl WriteLease {
    /// The claim that its client must renew.
    pub fn claim(self) -> OwnedClaim {
        (Claim::Trees(self.id), self.client)
    }
}

/// The write leases, indexed by holder and by the top directory of each leased tree. The key for `/` is the empty
/// string.
#[derive(Clone, Default)]
pub struct WriteLeases {
    by_holder: BTreeMap<ClientId, (WriteLease, Vec<String>)>,
    by_top: BTreeMap<String, WriteLease>,
}

impl WriteLeases {
    /// All write leases, in the order of their ids.
    pub fn iter(&self) -> impl Iterator<Item = WriteLease> {
        self.by_holder.values().map(|(lease, _)| *lease)
    }

    /// Returns the current write lease of the POSIX mount with the id `holder`.
    pub fn of_holder(&self, holder: ClientId) -> Option<WriteLease> {
        self.by_holder.get(&holder).map(|(lease, _)| *lease)
    }

    /// Whether a lease has begun, and has not ended.
    pub fn has(&self, lease: WriteLease) -> bool {
        self.of_holder(lease.id.holder) == Some(lease)
    }

    /// Returns the lease whose directory tree contains `path`. The path must be normalized.
    #[inline]
    pub fn over(&self, path: &str) -> Option<WriteLease> {
        let by_top = &self.by_top;
        let own = (!by_top.is_empty()).then(|| path.trim_end_matches('/'));
        successors(own, |path| Some(path.rsplit_once('/')?.0)).find_map(|top| by_top.get(top).copied())
    }

    /// Returns the lease that covers `path`, if any, and the leases on trees below it.
    pub fn around(&self, path: &str) -> impl Iterator<Item = WriteLease> + use<'_> {
        let by_top = &self.by_top;
        let stem = path.trim_end_matches('/');
        let below = (!by_top.is_empty()).then(|| by_top.range(format!("{stem}/")..format!("{stem}0")));
        self.over(path).into_iter().chain(below.into_iter().flatten().map(|(_, lease)| *lease))
    }

    /// Refuses a change in a tree that is leased to another client. The leader normally recalls the lease first, so
    /// this happens only if the change was already in flight when the lease was taken. The leader recalls it when the
    /// client retries.
    pub(crate) fn check_not_leased(&self, change: &Change, caller: Option<Caller>) -> Result<(), Failure> {
        let Some(caller) = caller.filter(|_| !self.by_top.is_empty()) else { return Ok(()) };
        let paths: Vec<&str> = match change {
            Change::Create(create) => vec![&create.path],
            Change::IntentBegin { action, .. } => action.paths().collect(),
            Change::Pending(change) if let PendingChange::Edit(_, action, _) = &**change => action.paths().collect(),
            Change::Exchange(change) if let ExchangeChange::Begin([one, other]) = &**change => vec![one, other],
            Change::MountAdd { path, .. } | Change::MountRemove { path } => vec![path],
            _ => Vec::new(),
        };
        match paths.iter().find(|path| self.around(path).any(|lease| lease.client != caller.client)) {
            Some(path) => Err(Failure::new(Status::Unavailable, format!("a mount has a write lease on {path}"))),
            None => Ok(()),
        }
    }

    pub(crate) fn validate(&self) {
        let WriteLeases { by_holder, by_top } = self;
        assert_eq!(by_holder.values().map(|(_, tops)| tops.len()).sum::<usize>(), by_top.len());
        for (top, lease) in by_top {
            assert!(self.around(top).all(|other| other == *lease), "{top} has one holder");
            assert!(self.has(*lease));
        }
    }

    pub(crate) fn trees(&self) -> impl Iterator<Item = (String, WriteLease)> {
        self.by_top.iter().map(|(top, lease)| (top.clone(), *lease))
    }

    pub(crate) fn insert(&mut self, top: String, lease: WriteLease) {
        if self.by_top.insert(top.clone(), lease).is_none() {
            self.by_holder.entry(lease.id.holder).or_insert((lease, Vec::new())).1.push(top);
        }
    }

    /// Ends the lease of a holder, and returns its trees.
    fn remove(&mut self, holder: ClientId) -> Vec<String> {
        let (_, tops) = self.by_holder.remove(&holder).unzip();
        tops.iter().flatten().for_each(|top| drop(self.by_top.remove_entry(top)));
        tops.unwrap_or_default()
    }
}

impl State {
    /// Checks that the tree at `top` can be added to a lease now.
    ///
    /// # Errors
    /// As [`WriteLeaseStep::Take`].
    pub fn check_write_lease(&self, lease: WriteLease, top: &NamespacePath) -> Result<(), Failure> {
        let mount = self.tree().mount_of(top);
        let mount = mount.filter(|mount| !mount.read_only && !mount.is_scratch() && !mount.is_write_through());
        let has_inner_mount = self.mounts.iter().any(|inner| inner.path != *top && inner.path.is_under(top));
        if mount.is_none() || has_inner_mount {
            return Err(Failure::new(Status::Unsupported, format!("{top} can have no write lease")));
        }
        let overlaps =
            |path: &str| NamespacePath::parse(path).is_ok_and(|path| path.is_under(top) || top.is_under(&path));
        let is_other = |caller: Option<Caller>| caller.is_some_and(|caller| caller.client != lease.client);
        let is_written_by_other = |file| {
            self.tree().write_of(file).is_some_and(|write| write.client != lease.client)
                && self.tree().path_of(file).is_under(top)
        };
        let is_busy = self.write_leases.by_top.len() >= TREES_MAX
            || self.write_leases.around(top.as_str()).any(|other| other.id.holder != lease.id.holder)
            || self.intents.iter().any(|intent| is_other(intent.caller) && intent.action.paths().any(overlaps))
            || self.intents.exchanges().any(|exchange| exchange.paths.iter().any(|path| overlaps(path)))
            || self.reservations.kept.keys().any(|path| overlaps(path))
            || self.files.being_written().any(is_written_by_other);
        if is_busy {
            Err(Failure::new(Status::FileBusy, format!("another client is at work in {top}")))
        } else {
            Ok(())
        }
    }

    pub(crate) fn change_write_lease(&mut self, lease: WriteLease, step: &WriteLeaseStep) -> Result<Reply, Failure> {
        let holder = lease.id.holder;
        let held = self.write_leases.by_holder.get(&holder);
        let is_held = self.write_leases.has(lease);
        let is_late = held.is_some_and(|(held, _)| held.client == lease.client && held.id.number > lease.id.number);
        let is_full = is_held && held.is_some_and(|(_, tops)| tops.len() >= WRITE_LEASE_TREES_MAX);
        let tops = match step {
            WriteLeaseStep::Return if is_held => {
                self.write_leases.remove(holder);
                return Ok(Reply::Done);
            }
            WriteLeaseStep::Return => return Ok(Reply::Done),
            WriteLeaseStep::Extend(_) if !is_held => return Err(ended()),
            _ if is_late || is_full && step.path().is_some() => return Err(ended()),
            WriteLeaseStep::Inherit => self.write_leases.remove(holder),
            WriteLeaseStep::Take(top) | WriteLeaseStep::Extend(top) => {
                let top = NamespacePath::parse(top)?;
                self.check_write_lease(lease, &top)?;
                if !is_held {
                    self.write_leases.remove(holder);
                }
                vec![top.as_str().trim_end_matches('/').to_owned()]
            }
        };
        tops.into_iter().for_each(|top| self.write_leases.insert(top, lease));
        Ok(Reply::Done)
    }
}

fn ended() -> Failure {
    Failure::new(Status::FileBusy, "this write lease has ended, or takes no further tree")
}
