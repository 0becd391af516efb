//! The part of the state with which workers answer reads while there is no master.

use super::mounts::{Mount, Mounts};
use super::workers::Workers;
use crate::State;
use crate::command::Create;
use crate::entries::Scope;
use citius_wire::{FALLBACK_OPTION, Failure, NamespacePath, Ring, Status, is_part_name};

impl Mounts {
    /// Refuses a file that its store would lack after its close, in a mount with fallback. The parts of a multipart
    /// upload are no files to readers.
    pub(crate) fn check_write_through(&self, create: &Create, path: &NamespacePath) -> Result<(), Failure> {
        if create.write_type.is_persisted_at_close()
            || !self.get(create.mount).is_some_and(Mount::is_write_through)
            || path.name().is_some_and(is_part_name)
        {
            return Ok(());
        }
        let text = format!("{path} is in a mount with fallback, whose store must have every file: use cache-through");
        Err(Failure::new(Status::Unsupported, text))
    }
}

impl State {
    /// Whether workers answer reads in a mount while there is no master. By default they do so only where neither
    /// files nor rights can have changed unseen: in the read-only mounts of a cluster without users.
    pub fn has_fallback(&self, mount: &Mount) -> bool {
        match mount.options.get(FALLBACK_OPTION) {
            None => mount.read_only && !mount.is_scratch() && !self.users.has_added(),
            Some(_) => mount.is_write_through(),
        }
    }

    /// The mounts with fallback whose roots are at or below `path`.
    pub fn fallback_mounts_under<'a>(&'a self, path: &'a NamespacePath) -> impl Iterator<Item = &'a Mount> {
        self.mounts.iter().filter(|mount| mount.path.is_under(path) && self.has_fallback(mount))
    }

    /// Whether the rights of `path` matter to reads in fallback.
    pub fn is_in_or_above_fallback(&self, path: &NamespacePath) -> bool {
        self.tree().mount_of(path).is_some_and(|mount| self.has_fallback(mount))
            || self.fallback_mounts_under(path).next().is_some()
    }

    /// Returns the state for a worker's standby, or `None` if no mount has fallback. It has all mounts, users and keys,
    /// and the entries in and above the mounts with fallback. It has nothing about changes in progress.
    ///
    /// The large tables are shared copy-on-write, so this takes no time for each entry. The result serves only to be
    /// written as a snapshot: its indexes are missing.
    pub fn for_standby(&self) -> Option<Self> {
        let served = Vec::from_iter(self.mounts.iter().filter(|mount| self.has_fallback(mount)));
        if served.is_empty() {
            return None;
        }
        let (workers, draining) = (self.workers.iter().cloned().collect(), self.workers.draining().collect());
        let mut state = Self {
            identity: self.identity.without_recovery(),
            mounts: Mounts { next: self.mounts.next, ..Mounts::default() },
            workers: Workers::restore(workers, draining, vec![Ring::clone(self.workers.ring())])?,
            objects: self.objects.only_keys(),
            view_version: self.view_version,
            time_of_day_offset_ms: self.time_of_day_offset_ms,
            ..Self::default()
        };
        state.users.follow(&self.users);
        for mount in self.mounts.iter() {
            state.namespace.link(&mount.path, |links| links.mount = Some(mount.id));
            state.mounts.by_id.insert(mount.id, mount.clone());
            if self.has_fallback(mount) {
                state.catalogs.share(&self.catalogs, mount.id);
                state.entries.share(&self.entries, mount.id, Scope::All);
            } else {
                let inner = Vec::from_iter(served.iter().filter_map(|inner| inner.path.relative_to(&mount.path)));
                state.entries.share(&self.entries, mount.id, Scope::Above(&inner));
            }
        }
        Some(state)
    }

    /// Makes a restored snapshot of [`State::for_standby`] ask the stores; see [`Mount::standby_interval_ms`].
    pub fn use_standby_intervals(&mut self) {
        self.mounts.by_id.values_mut().for_each(|mount| mount.sync_interval_ms = mount.standby_interval_ms());
    }
}
