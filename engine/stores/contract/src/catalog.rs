//! Key-value records that an under-store adapter needs to keep across restarts of the master.
//!
//! Most stores can simply be queried again after a restart. A store with Git-like revisions cannot: the mounted branch
//! may point to a newer commit by then, and readers would get a mix of two revisions. So the masters keep such a
//! store's responses in the Raft log.

use std::sync::Arc;

use async_trait::async_trait;

use crate::{Result, VersionToken};

impl VersionToken {
    /// The key of the empty record that the master adds when the bytes of this version have failed their hash. The store
    /// must then give the file another version, of which it returns only verified bytes.
    pub fn suspect_key(&self) -> String {
        format!("suspect\0{}\0", String::from_utf8_lossy(self.as_bytes()))
    }
}

/// A durable key-value store for one mount. Only the under-store adapter interprets the records. They are deleted with
/// the mount.
#[async_trait]
pub trait Catalog: Send + Sync {
    /// The record with this key.
    fn get(&self, key: &str) -> Option<Arc<[u8]>>;

    /// The keys that begin with `prefix`, in byte order.
    fn keys(&self, prefix: &str) -> Vec<String>;

    /// Removes the records whose keys begin with a prefix in `removed`, and then inserts the records in `added` whose
    /// keys do not exist yet, in one durable step. If two callers add the same key, the first wins.
    ///
    /// # Errors
    /// `NoSpace` if the catalog is full; then nothing has changed.
    async fn change(&self, removed: Vec<String>, added: Vec<(String, Vec<u8>)>) -> Result<()>;
}
