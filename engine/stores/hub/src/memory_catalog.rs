//! An in-memory key-value cache (catalog) for Hugging Face Hub metadata. It is used while a store is being validated,
//! before it is mounted.

use std::collections::BTreeMap;
use std::sync::Arc;

use async_trait::async_trait;
use citius_understore::{Catalog, Result};
use parking_lot::Mutex;

#[derive(Default)]
pub(crate) struct MemoryCatalog(Mutex<BTreeMap<String, Arc<[u8]>>>);

#[async_trait]
impl Catalog for MemoryCatalog {
    fn get(&self, key: &str) -> Option<Arc<[u8]>> {
        self.0.lock().get(key).cloned()
    }

    fn keys(&self, prefix: &str) -> Vec<String> {
        self.0.lock().keys().filter(|key| key.starts_with(prefix)).cloned().collect()
    }

    async fn change(&self, removed: Vec<String>, added: Vec<(String, Vec<u8>)>) -> Result<()> {
        let mut records = self.0.lock();
        records.retain(|key, _| !removed.iter().any(|prefix| key.starts_with(prefix)));
        for (key, value) in added {
            records.entry(key).or_insert_with(|| value.into());
        }
        Ok(())
    }
}
