//! A catalog is a set of key-value records that the Raft log keeps for a Git-like under-store, such as the commit to
//! which a branch pointed.

use crate::old_state::State;
use crate::old_state::command::Reply;
use citius_wire::{Failure, MountId, Status};
use rkyv::{Archive, Deserialize, Serialize};
use std::collections::BTreeMap;
use std::ops::Bound::{Included, Unbounded};
use std::sync::Arc;

const CATALOG_BYTES_MAX: usize = 64 << 20;

#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub(crate) struct CatalogChange {
    pub(crate) mount: MountId,
    pub(crate) removed: Vec<String>,
    pub(crate) added: Vec<(String, Vec<u8>)>,
}

#[derive(Clone, Default)]
pub(crate) struct Catalog {
    records: BTreeMap<String, Arc<[u8]>>,
    bytes: usize,
}

#[derive(Clone, Default)]
pub(crate) struct Catalogs(BTreeMap<MountId, Arc<Catalog>>);

pub(crate) type CatalogRecord = (MountId, String, Vec<u8>);

impl Catalog {
    pub(crate) fn keys(&self, prefix: &str) -> Vec<String> {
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
    pub(crate) fn add(&mut self, mount: MountId, key: &str, value: &[u8]) {
        let catalog = Arc::make_mut(self.0.entry(mount).or_default());
        if !catalog.records.contains_key(key) {
            catalog.bytes += key.len() + value.len();
            catalog.records.insert(key.to_owned(), value.into());
        }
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

impl State {
    pub(crate) fn catalog(&self, mount: MountId) -> Option<&Catalog> {
        self.catalogs.0.get(&mount).map(Arc::as_ref).filter(|catalog| !catalog.records.is_empty())
    }

    pub(crate) fn change_catalog(&mut self, change: &CatalogChange) -> Result<Reply, Failure> {
        let CatalogChange { mount, ref removed, ref added } = *change;
        let no_mount = || Failure::new(Status::NotFound, format!("mount {mount} has been removed"));
        let path = &self.mount(mount).ok_or_else(no_mount)?.path;
        let added_bytes: usize = added.iter().map(|(key, value)| key.len() + value.len()).sum();
        if self.catalog(mount).map_or(0, |catalog| catalog.bytes) + added_bytes > CATALOG_BYTES_MAX {
            return Err(Failure::new(Status::NoSpace, format!("the catalog of {path} is full")));
        }
        if let Some(catalog) = self.catalogs.0.get_mut(&mount) {
            removed.iter().for_each(|prefix| Arc::make_mut(catalog).remove_all(prefix));
        }
        added.iter().for_each(|(key, value)| self.catalogs.add(mount, key, value));
        Ok(Reply::Done)
    }
}
