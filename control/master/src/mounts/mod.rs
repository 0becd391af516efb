//! Mounts: their changes, and the health of their under-stores.
//!
//! | file | content |
//! |---|---|
//! | `changes` | adding, changing and removing mounts |
//! | `access` | which workers can use each under-store; whether they have the same folders as this master |
//! | `checkup` | diagnosis of an under-store |
//! | `events`, `event_formats` | the messages in which object stores tell of their changes |

pub(crate) mod access;
mod changes;
pub(crate) mod checkup;
mod event_formats;
mod events;

use std::sync::Arc;

use tokio::sync::RwLock;

use crate::changes::Settings;
use crate::leader::Leader;
use crate::namespace::Resolver;
use access::StoreAccess;

/// Changes mounts, and watches their under-stores.
pub(crate) struct Mounts {
    leader: Arc<Leader>,
    resolver: Arc<Resolver>,
    settings: Arc<Settings>,
    pub(crate) store_access: StoreAccess,
    /// Write-locked while a mount is added or removed, and read-locked while a job is logged.
    pub(crate) changing: RwLock<()>,
}

impl Mounts {
    pub(crate) fn new(leader: &Arc<Leader>, resolver: &Arc<Resolver>, settings: &Arc<Settings>) -> Arc<Self> {
        Arc::new(Self {
            leader: Arc::clone(leader),
            resolver: Arc::clone(resolver),
            settings: Arc::clone(settings),
            store_access: leader.state(|state| StoreAccess::new(state.ring())),
            changing: RwLock::default(),
        })
    }
}
