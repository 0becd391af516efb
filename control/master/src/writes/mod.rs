//! Manages files from their creation until they are persisted in their under-store.
//!
//! - `writers` reports the files that are being written, and the machines of their writers.
//! - `writing` creates files, renews their writers' leases, and publishes them to the under-store.
//! - `write_leases` grants and recalls the leases that let a POSIX mount change a directory tree locally.
//! - `backlog` and `persist_plan` assign workers to the files that are persisted in the background.
//! - `conditions` handles unpersisted files whose path another program has written.
//! - `staged_attributes` sets a file's attributes before it becomes visible in a file-system under-store.
//! - `metadata` builds the metadata of a new object in a bucket.
//! - `markers` delays a `_SUCCESS` file until the earlier files of its directory are persisted.
//! - `copies` and `copy_plan` drain and remove workers, and re-replicate unpersisted files.

pub(crate) mod backlog;
mod conditions;
mod copies;
mod copy_plan;
mod markers;
mod metadata;
mod persist_plan;
mod staged_attributes;
pub(crate) mod write_leases;
mod writers;
pub(crate) mod writing;

use std::sync::Arc;

use crate::access::Access;
use crate::changes::Intents;
use crate::leader::Leader;
use crate::mounts::Mounts;
use crate::namespace::{Reader, Resolver};
use backlog::Persisting;
use copies::Copying;
use markers::WaitingMarkers;
use metadata::EndpointWrites;
use staged_attributes::StagedAttributes;
use writers::{ClientAddresses, CompletedWrites, DeadClients};

/// The leader's in-memory state about writes in progress. It is not replicated.
pub(crate) struct Writes {
    leader: Arc<Leader>,
    resolver: Arc<Resolver>,
    reader: Arc<Reader>,
    access: Arc<Access>,
    intents: Arc<Intents>,
    mounts: Arc<Mounts>,
    pub(crate) client_addresses: ClientAddresses,
    dead_clients: DeadClients,
    pub(crate) completed: CompletedWrites,
    endpoint_writes: EndpointWrites,
    staged_attributes: StagedAttributes,
    persisting: Persisting,
    waiting_markers: WaitingMarkers,
    copying: Copying,
}

impl Writes {
    pub(crate) fn new(
        leader: &Arc<Leader>,
        resolver: &Arc<Resolver>,
        reader: &Arc<Reader>,
        access: &Arc<Access>,
        intents: &Arc<Intents>,
        mounts: &Arc<Mounts>,
    ) -> Arc<Self> {
        Arc::new(Self {
            leader: Arc::clone(leader),
            resolver: Arc::clone(resolver),
            reader: Arc::clone(reader),
            access: Arc::clone(access),
            intents: Arc::clone(intents),
            mounts: Arc::clone(mounts),
            client_addresses: ClientAddresses::default(),
            dead_clients: DeadClients::default(),
            completed: CompletedWrites::default(),
            endpoint_writes: EndpointWrites::default(),
            staged_attributes: StagedAttributes::default(),
            persisting: Persisting::default(),
            waiting_markers: WaitingMarkers::default(),
            copying: Copying::default(),
        })
    }
}
