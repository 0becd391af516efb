//! A few facts of a store that must outlive the master's process.
//!
//! Most stores can be asked again at any time. A store with revisions cannot: its branch may have moved since, and
//! readers would get files of two revisions. So the masters keep its answers in their log.

use std::sync::Arc;

use async_trait::async_trait;

use crate::Result;

/// Durable records of one mount, by key. Only the store knows their meaning. They end with the mount.
#[async_trait]
pub trait Catalog: Send + Sync {
    /// The record with this key.
    fn get(&self, key: &str) -> Option<Arc<[u8]>>;

    /// The keys that begin with `prefix`, in byte order.
    fn keys(&self, prefix: &str) -> Vec<String>;

    /// Removes the records whose keys begin with one of `removed`, and then adds those of `added` whose keys are free,
    /// in one durable step. Of two callers that add the same key, the first wins.
    ///
    /// # Errors
    /// `NoSpace` if the catalog is full; then nothing has changed.
    async fn change(&self, removed: Vec<String>, added: Vec<(String, Vec<u8>)>) -> Result<()>;
}
