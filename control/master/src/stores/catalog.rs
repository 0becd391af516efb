//! Gives an under-store access to its *catalog*: key-value records that the masters keep for it in the Raft log. For
//! example, a Hugging Face mount records which commit it serves for each branch.

use std::sync::Arc;

use async_trait::async_trait;
use citius_understore::{Catalog, Error, Result};
use citius_wire::{MountId, Status};

use crate::log::Log;
use crate::state::{CatalogChange, Change, Command};

/// The key-value records that the Raft log keeps for one mount's under-store. Unlike namespace changes, updates go
/// straight to Raft, because they invalidate no client's cache and need no further work once logged.
pub(crate) struct LoggedCatalog {
    pub(super) log: Log,
    pub(super) mount: MountId,
}

impl LoggedCatalog {
    pub(super) fn has_records(&self) -> bool {
        self.log.state(|state| state.catalogs().get(self.mount).is_some())
    }
}

#[async_trait]
impl Catalog for LoggedCatalog {
    fn get(&self, key: &str) -> Option<Arc<[u8]>> {
        self.log.state(|state| state.catalogs().get(self.mount)?.get(key))
    }

    fn keys(&self, prefix: &str) -> Vec<String> {
        self.log.state(|state| state.catalogs().get(self.mount).map(|catalog| catalog.keys(prefix))).unwrap_or_default()
    }

    async fn change(&self, removed: Vec<String>, added: Vec<(String, Vec<u8>)>) -> Result<()> {
        let unavailable =
            |reason| Error::Unreachable { endpoint: "the log".to_owned(), reason, advice: "see `citius masters`" };
        let change = Change::Catalog(Box::new(CatalogChange { mount: self.mount, removed, added }));
        match self.log.propose(&Command { caller: None, change }).await {
            Ok(Ok(_)) => Ok(()),
            Ok(Err(failure)) if failure.status == Status::NoSpace => Err(Error::NoSpace { path: failure.message }),
            Ok(Err(failure)) => Err(unavailable(failure.message)),
            Err(error) => Err(unavailable(error.to_string())),
        }
    }
}
