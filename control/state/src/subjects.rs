//! The subjects of the state, as readers reach them.
//!
//! A subject owns its tables, and has the methods that need no other table, or get one or two as arguments. A family of
//! queries that needs the same few subjects has a type that borrows just those. [`State`] keeps the commands that
//! change several subjects, and the checks that go before them. An argument `day_ms` is a
//! [time of day](State::time_of_day_ms), and `now_ms` a time of the log.

use crate::{
    Backlog, Catalogs, Copies, Encryption, Entries, ErasureLog, Files, Identity, InFlight, Intents, Jobs, Lineage,
    LockTable, Metadata, Modes, Mounts, Objects, PendingTable, Reservations, Sessions, State, Tree, Users, Workers,
    WriteLeases, WriteOutcomes,
};

impl State {
    /// The cluster's id and keys.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The mounts.
    pub fn mounts(&self) -> &Mounts {
        &self.mounts
    }

    /// The catalogs of the mounts.
    pub fn catalogs(&self) -> &Catalogs {
        &self.catalogs
    }

    /// The workers and their rings.
    pub fn workers(&self) -> &Workers {
        &self.workers
    }

    /// The latest erasures.
    pub fn erasures(&self) -> &ErasureLog {
        &self.erasures
    }

    /// The files that are being written, or are not persisted.
    pub fn files(&self) -> &Files {
        &self.files
    }

    /// The outcomes of recent writes.
    pub fn write_outcomes(&self) -> &WriteOutcomes {
        &self.write_outcomes
    }

    /// The names that exclusive creates have reserved.
    pub fn reservations(&self) -> &Reservations {
        &self.reservations
    }

    /// The files that wait to be persisted.
    pub fn backlog(&self) -> &Backlog {
        &self.backlog
    }

    /// The paths at which an under-store differs from the namespace.
    pub fn pending(&self) -> &PendingTable {
        &self.pending
    }

    /// The changes of names in progress.
    pub fn intents(&self) -> &Intents {
        &self.intents
    }

    /// The metadata of paths, by mount and store path.
    pub fn entries(&self) -> &Entries {
        &self.entries
    }

    /// The terms of writes, multipart uploads and access keys.
    pub fn objects(&self) -> &Objects {
        &self.objects
    }

    /// The users and their tokens.
    pub fn users(&self) -> &Users {
        &self.users
    }

    /// The shared store keys.
    pub fn encryption(&self) -> &Encryption {
        &self.encryption
    }

    /// The jobs.
    pub fn jobs(&self) -> &Jobs {
        &self.jobs
    }

    /// The advisory locks.
    pub fn locks(&self) -> &LockTable {
        &self.locks
    }

    /// The write leases.
    pub fn write_leases(&self) -> &WriteLeases {
        &self.write_leases
    }

    /// The recorded answers to clients.
    pub fn sessions(&self) -> &Sessions {
        &self.sessions
    }

    /// See [`Tree`].
    #[inline]
    pub fn tree(&self) -> Tree<'_> {
        Tree { namespace: &self.namespace, mounts: &self.mounts, files: &self.files, pending: &self.pending }
    }

    /// See [`Copies`].
    #[inline]
    pub fn copies(&self) -> Copies<'_> {
        Copies { workers: &self.workers, backlog: &self.backlog }
    }

    /// See [`Lineage`].
    #[inline]
    pub fn lineage(&self) -> Lineage<'_> {
        Lineage { records: &self.lineage, tree: self.tree(), copies: self.copies() }
    }

    /// See [`InFlight`].
    #[inline]
    pub fn in_flight(&self) -> InFlight<'_> {
        InFlight { tree: self.tree(), backlog: &self.backlog, intents: &self.intents }
    }

    /// See [`Modes`].
    #[inline]
    pub fn modes(&self) -> Modes<'_> {
        Modes { tree: self.tree(), entries: &self.entries, users: &self.users }
    }

    /// See [`Metadata`].
    #[inline]
    pub fn metadata(&self) -> Metadata<'_> {
        Metadata { tree: self.tree(), entries: &self.entries, objects: &self.objects }
    }
}
