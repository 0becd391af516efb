//! Manages mounts, and monitors their under-stores.
//!
//! - `changes` adds, reconfigures and removes mounts.
//! - `access` tracks which workers can use each under-store, and whether they see the same local folders as this
//!   master.
//! - `health` watches for under-stores that fail or are slow.
//! - `checkup` diagnoses an under-store.
//! - `events` receives change notifications from object stores, and `event_formats` parses them.

pub(crate) mod access;
mod changes;
pub(crate) mod checkup;
mod event_formats;
mod events;
mod health;
mod indexes;

use tokio::sync::RwLock;

use crate::changes::Settings;
use crate::leader::Leader;
use crate::namespace::Resolver;
use crate::part::part;
use access::StoreAccess;

part! {
    /// Changes mounts, and watches their under-stores.
    pub(crate) struct Mounts {
        uses { leader: Leader, resolver: Resolver, settings: Settings }
        pub(crate) store_access: StoreAccess = leader.state(|state| StoreAccess::new(state.workers().ring())),
        /// Keeps jobs from being submitted while a mount is added or removed. A mount change takes the write lock, and
        /// a job submission the read lock.
        pub(crate) changing: RwLock<()>,
    }
}
