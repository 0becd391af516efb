//! Tracks the names and attributes that the kernel caches under a metadata lease, and must drop when the master recalls
//! the lease.
//!
//! A recall is acknowledged after the kernel has dropped the attributes, but before it drops the names. A system call may
//! hold the kernel's lock on a directory while it waits for the acknowledgement, and dropping a name needs that same
//! lock. An old name does no harm: its `stat` and its open reach the mount, and missing names are not cached.

use crate::tree::id::{NodeId, Stamp};
use crate::tree::metadata::Entry;
use crate::tree::nodes::node::Node;
use crate::tree::tables::leases::{LeasedDirectory, Terms};
use crate::tree::vfs::Vfs;
use citius_client::{FileInfo, Lease, Recall};
use core::sync::atomic::Ordering;
use rustix::fs::FileType;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A name that the kernel may have cached under a lease, with the attributes of its node.
#[derive(Clone, Debug)]
pub struct LeasedName {
    /// The directory that contains the name.
    pub parent: NodeId,
    /// The name of the entry within `parent`.
    pub name: String,
    /// The node that the name resolved to.
    pub node: NodeId,
    /// The time since the kernel was last given this name.
    pub age: Duration,
}

impl Vfs {
    /// Lets the kernel cache entries under metadata leases, by setting `Entry::leased_for` from now on. The caller
    /// must invalidate the names that [`Vfs::next_recalled`] returns.
    pub fn enable_leases(&self) {
        self.leases.is_enabled.store(true, Ordering::Relaxed);
    }

    /// Waits until the master recalls a metadata lease, and returns the names that the kernel must invalidate, grouped
    /// by directory. It is cancel-safe.
    pub async fn next_recalled(&self) -> (Vec<LeasedName>, Recall) {
        let recall = self.client().next_recall().await;
        let recalled: Vec<_> =
            self.leases.by_directory.lock().extract_if(|_, directory| directory.lease.is_recalled()).collect();
        let now = self.lease_time();
        let names = |(parent, directory): (NodeId, LeasedDirectory)| {
            let name_of = move |node: &Node| {
                let mut places = [&node.record.place, &node.last_place].into_iter().flatten();
                let (_, name) = places.find(|(directory, _)| *directory == parent)?;
                let age = now - node.told_at.get().unwrap_or(directory.told_at);
                Some(LeasedName { parent, name: name.clone(), node: node.record.id, age })
            };
            directory.entries.into_keys().filter_map(move |id| self.nodes.lock().table().peek(id, name_of)?)
        };
        (recalled.into_iter().flat_map(names).collect(), recall)
    }

    /// Returns the names and the directory listings that the kernel may still cache under the leases of the previous
    /// server process.
    pub fn inherited_leases(&self) -> (Vec<LeasedName>, Vec<NodeId>) {
        let nodes = self.nodes.lock();
        let mut names = Vec::new();
        let mut directories = Vec::new();
        for id in nodes.table().ids() {
            nodes.table().peek(id, |node| {
                names.extend(leased_name(node));
                let is_directory = node.record.metadata.kind() == FileType::Directory;
                directories.extend((node.record.was_leased && is_directory).then_some(id));
            });
        }
        names.sort_unstable_by_key(|name| name.parent.0);
        (names, directories)
    }

    /// Whether the kernel has already dropped the node's leased attributes, so that a lease recall need not invalidate
    /// them again.
    pub(crate) fn is_refreshed(&self, id: NodeId) -> bool {
        self.nodes.lock().table().peek(id, |node| node.is_refreshed.get()) == Some(true)
    }

    /// Called after a rename. Returns the given name if the kernel may be caching it under a lease, in which case the
    /// caller must invalidate it. The kernel carries the old name's cache lifetime over to the new name, but the lease
    /// covered only the old name.
    pub fn moved_lease(&self, parent: NodeId, name: &str) -> Option<LeasedName> {
        self.nodes.lock().child(parent, name).and_then(leased_name)
    }

    /// Forgets the leases that have ended, and must be called regularly. Returns the open directories whose cached
    /// listings the kernel must drop. Otherwise the kernel would still show the old listing after a `rewinddir`.
    pub fn expire_leases(&self) -> Vec<NodeId> {
        let now = self.lease_time();
        let mut nodes = self.nodes.lock();
        nodes.sweep();
        self.leases
            .by_directory
            .lock()
            .retain(|id, directory| now < directory.lease.until() && nodes.table().contains(*id));
        drop(nodes);
        self.expire_listings()
    }

    pub(crate) fn uses_leases(&self) -> bool {
        self.leases.is_enabled.load(Ordering::Relaxed)
    }

    /// Extends an entry's cache lifetime to the end of `lease`, if the entry matches what the cluster reported under
    /// that lease.
    pub(crate) fn with_lease(&self, entry: Entry, info: &FileInfo, lease: &Lease, asked_at: Stamp) -> Entry {
        // Until the first poll of an idle client has arrived, the master lets changes pass without waiting for it.
        let is_cacheable = entry.is_cacheable && (!self.uses_leases() || self.client().is_current(lease));
        let (now, entry) = (self.lease_time(), Entry { is_cacheable, ..entry });
        let mut nodes = self.nodes.lock();
        let Ok(Node { record, changed_at, .. }) = nodes.get(entry.node) else { return entry };
        let is_same_version = record.handles == 0 || record.version.is_some_and(|version| version.key == info.version);
        let is_covered = self.uses_leases() && is_same_version && !record.is_private && *changed_at <= asked_at;
        let Some(&(parent, _)) = record.place.as_ref().filter(|_| is_covered) else { return entry };
        let mut directories = self.leases.by_directory.lock();
        if lease.is_recalled() {
            return entry;
        }
        let terms = Terms { asked_at, until: lease.until(), is_of_scan: entry.is_directory_of_scan() };
        let new = || LeasedDirectory {
            lease: lease.clone(),
            entries: HashMap::new(),
            last_terms: terms.into(),
            told_at: now,
            prune_at: 0,
        };
        let directory = directories.entry(parent).or_insert_with(new);
        if directory.lease.is_recalled() {
            return entry;
        }
        if directory.lease.until() < lease.until() {
            directory.lease = lease.clone();
        }
        if directory.entries.len() > directory.prune_at {
            directory.entries.retain(|_, entry| now < entry.until);
            directory.prune_at = 2 * directory.entries.len();
        }
        directory.told_at = now;
        if *directory.last_terms != terms {
            directory.last_terms = terms.into();
        }
        directory.entries.insert(entry.node, Arc::clone(&directory.last_terms));
        drop(nodes.update(entry.node, |node| {
            node.record.was_leased = true;
            node.told_at.set(Some(now));
            node.is_refreshed.set(false);
        }));
        Entry { leased_for: lease.until() - now, ..entry }
    }

    /// Returns a node's cached metadata if a valid lease covers it and it has not changed locally. After the first read
    /// of a file, the kernel asks for its attributes again to get the new access time. This method answers that without
    /// a request to the master.
    pub(crate) fn leased_entry(&self, node: &Node) -> Option<Entry> {
        let now = self.lease_time();
        let directories = self.leases.by_directory.lock();
        let directory = directories.get(&node.record.place.as_ref()?.0);
        let directory = directory.filter(|leased| self.client().is_current(&leased.lease))?;
        let leased = directory
            .entries
            .get(&node.record.id)
            .filter(|entry| now < entry.until && node.changed_at <= entry.asked_at && !entry.is_of_scan)?;
        node.told_at.set(Some(now));
        node.is_refreshed.set(false);
        Some(Entry { leased_for: leased.until - now, ..self.aged_entry(node) })
    }

    pub(crate) fn is_valid(&self, lease: &Lease) -> bool {
        !lease.is_recalled() && self.lease_time() < lease.until()
    }

    pub(crate) fn lease_time(&self) -> Instant {
        self.client().config().runtime.lease_time()
    }
}

fn leased_name(Node { record, .. }: &Node) -> Option<LeasedName> {
    let (parent, name) = record.place.as_ref().filter(|_| record.was_leased)?;
    Some(LeasedName { parent: *parent, name: name.clone(), node: record.id, age: Duration::MAX })
}
