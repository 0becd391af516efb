//! Manages mounts, and monitors their under-stores.
//!
//! - `changes` adds, reconfigures and removes mounts.
//! - `access` tracks which workers can use each under-store, and whether they see the same local folders as this
//!   master.
//! - `health` judges from recent requests whether an under-store fails or is slow.
//! - `checkup` diagnoses an under-store.
//! - `events` receives change notifications from object stores, and `event_formats` parses them.

pub(crate) mod access;
mod changes;
pub(crate) mod checkup;
mod event_formats;
mod events;
mod health;
mod indexes;

use std::sync::Arc;

use tokio::sync::RwLock;

use crate::changes::Settings;
use crate::leader::Leader;
use crate::namespace::Resolver;
use access::StoreAccess;
use health::StoreHealth;

/// Changes mounts, and watches their under-stores.
pub(crate) struct Mounts {
    leader: Arc<Leader>,
    resolver: Arc<Resolver>,
    settings: Arc<Settings>,
    pub(crate) store_access: StoreAccess,
    pub(crate) health: StoreHealth,
    /// Keeps jobs from being submitted while a mount is added or removed. A mount change takes the write lock, and a
    /// job submission the read lock.
    pub(crate) changing: RwLock<()>,
}

impl Mounts {
    pub(crate) fn new(leader: &Arc<Leader>, resolver: &Arc<Resolver>, settings: &Arc<Settings>) -> Arc<Self> {
        Arc::new(Self {
            leader: Arc::clone(leader),
            resolver: Arc::clone(resolver),
            settings: Arc::clone(settings),
            store_access: leader.state(|state| StoreAccess::new(state.workers().ring())),
            health: StoreHealth::default(),
            changing: RwLock::default(),
        })
    }
}
