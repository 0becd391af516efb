//! The metadata service for one Raft term of the leader. It answers requests from the replicated state and the
//! under-stores.
//!
//! The service is only a container for its components. Each component depends only on those declared before it, and
//! `operations` uses them all.

use std::sync::Arc;

use crate::access::Access;
use crate::changes::{Intents, Settings};
use crate::cluster::{Cluster, Masters};
use crate::flusher::Flusher;
use crate::jobs::Jobs;
use crate::leader::Leader;
use crate::mounts::Mounts;
use crate::namespace::{Reader, Resolver};
use crate::view::DirectoryTimes;
use crate::writes::Writes;

/// The parts of the service, shared by the RPC server, the HTTP server and the background tasks.
pub(crate) struct Service {
    pub(crate) leader: Arc<Leader>,
    pub(crate) resolver: Arc<Resolver>,
    pub(crate) reader: Arc<Reader>,
    pub(crate) access: Arc<Access>,
    pub(crate) intents: Arc<Intents>,
    pub(crate) settings: Arc<Settings>,
    pub(crate) mounts: Arc<Mounts>,
    pub(crate) flusher: Arc<Flusher>,
    pub(crate) writes: Arc<Writes>,
    pub(crate) jobs: Arc<Jobs>,
    pub(crate) masters: Arc<Masters>,
    pub(crate) cluster: Arc<Cluster>,
    /// A second service, for the scratch directories. In that service itself, this is `None`.
    pub(crate) scratch: Option<Arc<Self>>,
}

impl Service {
    pub(crate) fn new(leader: Leader) -> Arc<Self> {
        // The main service and the scratch service share one table of directory modification times, because the main
        // service serves the root of a scratch directory and the scratch service its children.
        let times = Arc::default();
        let scratch = Self::assemble(leader.for_scratch(), &times, None);
        Self::assemble(leader, &times, Some(scratch))
    }

    fn assemble(leader: Leader, times: &Arc<DirectoryTimes>, scratch: Option<Arc<Self>>) -> Arc<Self> {
        let leader = Arc::new(leader);
        let resolver = Resolver::new(&leader, times);
        let reader = Reader::new(&leader, &resolver);
        let access = Access::new(&leader, &resolver, &reader);
        let intents = Intents::new(&leader, &resolver, &reader, &access);
        let settings = Settings::new(&leader, &resolver);
        let mounts = Mounts::new(&leader, &resolver, &settings);
        let flusher = Flusher::new(&leader, &resolver, &intents, &mounts);
        let writes = Writes::new(&leader, &resolver, &reader, &access, &intents, &mounts, &flusher);
        let jobs = Jobs::new(&leader, &resolver, &reader, &access, &intents, &settings, &mounts);
        let masters = Masters::new(&leader, &resolver);
        let cluster = Cluster::new(&leader, &resolver, &mounts, &flusher, &writes, &masters);
        Arc::new(Self {
            leader,
            resolver,
            reader,
            access,
            intents,
            settings,
            mounts,
            flusher,
            writes,
            jobs,
            masters,
            cluster,
            scratch,
        })
    }
}
