//! Write leases, which let a POSIX mount change a tree without asking the master first.

use super::State;
use super::command::{Caller, Change, Reply};
use super::deferred::DeferredChange;
use super::exchanges::ExchangeChange;
use super::moves::Move;
use citius_wire::{ClientId, Failure, NamespacePath, Status, WRITE_LEASE_TREES_MAX, WriteLeaseId};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;
use std::iter::successors;

const TREES_MAX: usize = 1 << 16;

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) enum WriteLeaseStep {
    Take(String),
    Extend(String),
    Inherit,
    Poll,
    Return,
}

#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct WriteLease {
    pub(crate) client: ClientId,
    pub(crate) id: WriteLeaseId,
}

#[derive(Clone, Default)]
pub(crate) struct WriteLeases {
    by_holder: BTreeMap<ClientId, (WriteLease, Vec<String>)>,
    by_top: BTreeMap<String, WriteLease>,
}

impl WriteLeases {
    pub(crate) fn insert(&mut self, top: String, lease: WriteLease) {
        if self.by_top.insert(top.clone(), lease).is_none() {
            self.by_holder.entry(lease.id.holder).or_insert((lease, Vec::new())).1.push(top);
        }
    }

    fn remove(&mut self, holder: ClientId) -> Vec<String> {
        let (_, tops) = self.by_holder.remove(&holder).unzip();
        tops.iter().flatten().for_each(|top| drop(self.by_top.remove_entry(top)));
        tops.unwrap_or_default()
    }
}

impl State {
    pub(crate) fn write_lease_of(&self, holder: ClientId) -> Option<WriteLease> {
        self.write_leases.by_holder.get(&holder).map(|(lease, _)| *lease)
    }

    pub(crate) fn has_write_lease(&self, lease: WriteLease) -> bool {
        self.write_lease_of(lease.id.holder) == Some(lease)
    }

    pub(crate) fn write_lease_over(&self, path: &str) -> Option<WriteLease> {
        let by_top = &self.write_leases.by_top;
        let own = (!by_top.is_empty()).then(|| path.trim_end_matches('/'));
        successors(own, |path| Some(path.rsplit_once('/')?.0)).find_map(|top| by_top.get(top).copied())
    }

    pub(crate) fn write_leases_around(&self, path: &str) -> impl Iterator<Item = WriteLease> + use<'_> {
        let by_top = &self.write_leases.by_top;
        let stem = path.trim_end_matches('/');
        let below = (!by_top.is_empty()).then(|| by_top.range(format!("{stem}/")..format!("{stem}0")));
        self.write_lease_over(path).into_iter().chain(below.into_iter().flatten().map(|(_, lease)| *lease))
    }

    pub(crate) fn check_write_lease(&self, lease: WriteLease, top: &NamespacePath) -> Result<(), Failure> {
        let mount = self.mount_of(top).filter(|mount| !mount.read_only && !mount.is_scratch());
        let has_inner_mount = self.mounts().any(|inner| inner.path != *top && inner.path.is_under(top));
        if mount.is_none() || has_inner_mount {
            return Err(Failure::new(Status::Unsupported, format!("{top} can have no write lease")));
        }
        let overlaps =
            |path: &str| NamespacePath::parse(path).is_ok_and(|path| path.is_under(top) || top.is_under(&path));
        let is_other = |caller: Option<Caller>| caller.is_some_and(|caller| caller.client != lease.client);
        let is_written_by_other = |file| {
            self.write_of(file).is_some_and(|write| write.client != lease.client) && self.path_of(file).is_under(top)
        };
        let is_busy = self.write_leases.by_top.len() >= TREES_MAX
            || self.write_leases_around(top.as_str()).any(|other| other.id.holder != lease.id.holder)
            || self.intents().any(|intent| is_other(intent.caller) && intent.action.paths().any(overlaps))
            || self.exchanges().any(|exchange| exchange.paths.iter().any(|path| overlaps(path)))
            || self.reservations.kept.keys().any(|path| overlaps(path))
            || self.being_written().any(is_written_by_other);
        if is_busy {
            Err(Failure::new(Status::FileBusy, format!("another client is at work in {top}")))
        } else {
            Ok(())
        }
    }

    pub(crate) fn change_write_lease(&mut self, lease: WriteLease, step: &WriteLeaseStep) -> Result<Reply, Failure> {
        let holder = lease.id.holder;
        let held = self.write_leases.by_holder.get(&holder);
        let is_held = self.has_write_lease(lease);
        let is_late = held.is_some_and(|(held, _)| held.client == lease.client && held.id.number > lease.id.number);
        let is_full = is_held && held.is_some_and(|(_, tops)| tops.len() >= WRITE_LEASE_TREES_MAX);
        let tops = match step {
            WriteLeaseStep::Return if is_held => return Ok(self.end_write_lease(holder)),
            WriteLeaseStep::Return | WriteLeaseStep::Poll => return Ok(Reply::Done),
            WriteLeaseStep::Extend(_) if !is_held => return Err(ended()),
            _ if is_late || is_full && matches!(step, WriteLeaseStep::Take(_) | WriteLeaseStep::Extend(_)) => {
                return Err(ended());
            }
            WriteLeaseStep::Inherit => self.write_leases.remove(holder),
            WriteLeaseStep::Take(top) | WriteLeaseStep::Extend(top) => {
                let top = NamespacePath::parse(top)?;
                self.check_write_lease(lease, &top)?;
                if !is_held {
                    self.end_write_lease(holder);
                }
                vec![top.as_str().trim_end_matches('/').to_owned()]
            }
        };
        tops.into_iter().for_each(|top| self.write_leases.insert(top, lease));
        Ok(Reply::Done)
    }

    fn end_write_lease(&mut self, holder: ClientId) -> Reply {
        self.write_leases.remove(holder);
        Reply::Done
    }

    pub(crate) fn check_not_leased(&self, change: &Change, caller: Option<Caller>) -> Result<(), Failure> {
        let Some(caller) = caller.filter(|_| !self.write_leases.by_top.is_empty()) else { return Ok(()) };
        let paths: Vec<&str> = match change {
            _ if let Some(create) = change.as_create() => vec![&create.path],
            Change::CreateMany(create) => vec![&create.directory],
            Change::IntentBegin { action, .. } => action.paths().collect(),
            Change::Deferred(change) => match &**change {
                DeferredChange::Begin(_, action, _) | DeferredChange::Move(Move { action, .. }) => {
                    action.paths().collect()
                }
                DeferredChange::CatchUp(_) | DeferredChange::Forget(_) | DeferredChange::ForgetMoved(_) => Vec::new(),
            },
            Change::Exchange(change) if let ExchangeChange::Begin([one, other]) = &**change => vec![one, other],
            Change::MountAdd { path, .. } | Change::MountRemove { path } => vec![path],
            _ => Vec::new(),
        };
        match paths.iter().find(|path| self.write_leases_around(path).any(|lease| lease.client != caller.client)) {
            Some(path) => Err(Failure::new(Status::Unavailable, format!("a mount has a write lease on {path}"))),
            None => Ok(()),
        }
    }
}

fn ended() -> Failure {
    Failure::new(Status::FileBusy, "this write lease has ended, or takes no further tree")
}
