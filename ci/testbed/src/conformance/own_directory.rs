//! Runs the suite in a store that holds other data, such as a user's bucket.
//!
//! The suite gets its own mount of a new directory, so it cannot name any path outside. Only the creation and the
//! deletion of that directory go through the user's mount.

use std::sync::Arc;

use citius_understore::{Depth, MountSpec, Result, StorePath, UnderStore};

use super::fresh_id;
use crate::{check_patiently, open};

/// A new directory for one run of the suite.
#[derive(Debug)]
pub struct OwnDirectory {
    parent: Arc<dyn UnderStore>,
    name: StorePath,
    store: Arc<dyn UnderStore>,
}

impl OwnDirectory {
    /// Creates a directory with a new name at the top of a mount.
    ///
    /// # Errors
    /// If the mount does not work, or the directory cannot be created.
    pub async fn create(spec: &MountSpec) -> Result<Self> {
        let name = StorePath::parse(&format!("citius-conformance-{}", fresh_id()))?;
        let parent = open(spec)?;
        let store = open(&MountSpec { uri: format!("{}/{name}", spec.uri.trim_end_matches('/')), ..spec.clone() })?;
        check_patiently(&*parent).await?;
        parent.mkdir(&name).await?;
        let directory = Self { parent, name, store };
        if let Err(error) = check_patiently(&*directory.store).await {
            // The first error says more than a second one.
            let _ = directory.remove().await;
            return Err(error);
        }
        Ok(directory)
    }

    /// The mount of the directory.
    pub fn store(&self) -> Arc<dyn UnderStore> {
        Arc::clone(&self.store)
    }

    /// Aborts the unfinished uploads in the directory, and deletes it.
    ///
    /// # Errors
    /// If something may be left.
    pub async fn remove(self) -> Result<()> {
        let swept = self.store.sweep(&|_| true).await;
        self.parent.delete_dir(&self.name, Depth::Recursive).await?;
        swept.map(drop)
    }
}
