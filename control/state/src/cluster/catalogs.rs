//! A catalog is a set of key-value records that the Raft log keeps for a Git-like under-store, such as the commit to
//! which a branch pointed. Only the store's adapter interprets and removes records. A catalog is deleted with its
//! mount.

use crate::Mounts;
use crate::command::Reply;
use citius_wire::{Failure, MountId, Status};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

/// Limit for the total size of the keys and values in one mount's catalog. That is enough for about 150,000 files of
/// the Hugging Face Hub.
const CATALOG_BYTES_MAX: usize = if cfg!(test) { 1016 } else { 64 << 20 };

/// A change of the key-value records (the catalog) that a mount's under-store keeps in the Raft log.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct CatalogChange {
    /// The mount.
    pub mount: MountId,
    /// Key prefixes. The records that match are removed before `added` is applied.
    pub removed: Vec<String>,
    /// The records to add. A key that already exists keeps its old value.
    pub added: Vec<(String, Vec<u8>)>,
}

/// The key-value records that one mount's under-store keeps in the Raft log, such as the commit of a branch.
#[derive(Clone, Default)]
pub struct Catalog {
    records: BTreeMap<String, Arc<[u8]>>,
    bytes: usize,
}

/// The catalogs of all mounts. Each is copied on write, so a snapshot can share it.
#[derive(Clone, Default)]
pub struct Catalogs(BTreeMap<MountId, Arc<Catalog>>);

pub(crate) type CatalogRecord = (MountId, String, Vec<u8>);

impl Catalog {
    /// The value of a key.
    pub fn get(&self, key: &str) -> Option<Arc<[u8]>> {
        self.records.get(key).cloned()
    }

    /// The keys that begin with `prefix`, in order.
    pub fn keys(&self, prefix: &str) -> Vec<String> {
        let later = self.records.range::<str, _>((Included(prefix), Unbounded)).map(|(key, _)| key);
        later.take_while(|key| key.starts_with(prefix)).cloned().collect()
    }

    fn remove_all(&mut self, prefix: &str) {
        for key in self.keys(prefix) {
            self.bytes -= self.records.remove(&key).map_or(0, |value| key.len() + value.len());
        }
    }
}

impl Catalogs {
    /// The catalog of a mount, if it has any record.
    pub fn get(&self, mount: MountId) -> Option<&Catalog> {
        self.0.get(&mount).map(Arc::as_ref).filter(|catalog| !catalog.records.is_empty())
    }

    pub(crate) fn change(&mut self, mounts: &Mounts, change: &CatalogChange) -> Result<Reply, Failure> {
        let CatalogChange { mount, ref removed, ref added } = *change;
        let no_mount = || Failure::new(Status::NotFound, format!("mount {mount} has been removed"));
        let path = &mounts.get(mount).ok_or_else(no_mount)?.path;
        let added_bytes: usize = added.iter().map(|(key, value)| key.len() + value.len()).sum();
        if self.get(mount).map_or(0, |catalog| catalog.bytes) + added_bytes > CATALOG_BYTES_MAX {
            return Err(Failure::new(Status::NoSpace, format!("the catalog of {path} is full")));
        }
        if let Some(catalog) = self.0.get_mut(&mount) {
            removed.iter().for_each(|prefix| Arc::make_mut(catalog).remove_all(prefix));
        }
        added.iter().for_each(|(key, value)| self.add(mount, key, value));
        Ok(Reply::Done)
    }

    pub(crate) fn validate(&self, mounts: &Mounts) {
        for (mount, catalog) in &self.0 {
            assert!(mounts.get(*mount).is_some());
            assert_eq!(
                catalog.bytes,
                catalog.records.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>()
            );
        }
    }

    pub(crate) fn add(&mut self, mount: MountId, key: &str, value: &[u8]) {
        let catalog = Arc::make_mut(self.0.entry(mount).or_default());
        if !catalog.records.contains_key(key) {
            catalog.bytes += key.len() + value.len();
            catalog.records.insert(key.to_owned(), value.into());
        }
    }

    /// Takes over the catalog of a mount from `other`, without copying it.
    pub(crate) fn share(&mut self, other: &Self, mount: MountId) {
        self.0.extend(other.0.get(&mount).map(|catalog| (mount, Arc::clone(catalog))));
    }

    pub(crate) fn forget(&mut self, mount: MountId) {
        self.0.remove(&mount);
    }

    pub(crate) fn records(&self) -> impl Iterator<Item = CatalogRecord> {
        self.0.iter().flat_map(|(mount, catalog)| {
            catalog.records.iter().map(|(key, value)| (*mount, key.clone(), value.to_vec()))
        })
    }
}
