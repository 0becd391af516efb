//! Tells a cluster that is away from one that is slow or refuses, for programs that can read without it.

use crate::client::{AsyncClient, ClientInner};
use crate::cluster::liveness::answers;
use crate::cluster::routes::Routes;
use crate::config::Config;
use crate::error::Error;
use citius_rpc::{Deadline, Usage, boxed};
use citius_wire::{Batch, Epoch, Operation, Outcome, Owner, Serial};
use core::time::Duration;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use std::sync::Arc;

/// How long the leader may take on a connection that the client may have already.
const FIRST_TIMEOUT: Duration = Duration::from_millis(400);
/// How long a new connection and its answer may take. It lets a search for the leader pass one silent master.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(1200);
/// The workers that are asked. If all of them are silent, the others probably are too.
const WORKERS_MAX: usize = 8;

/// The parts of a cluster that answer. A refusal is an answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answering {
    /// No leader. Workers were not asked.
    Nothing,
    /// The leader, but no worker.
    Masters,
    /// The leader and at least one worker.
    MastersAndWorkers,
}

impl AsyncClient {
    /// Finds out which parts of the cluster answer now. It retries nothing, involves no under-store, and takes 1.6 s at
    /// most if no leader answers.
    #[boxed]
    pub async fn probe(&self) -> Answering {
        let client = &*self.0;
        let mut routes = client.ask_for_ring(client.deadline_after(FIRST_TIMEOUT)).await;
        if routes.as_ref().is_err_and(Error::is_absence) {
            // A client that was once accepted takes a master that refuses its token for a stranger. A new one does not.
            let deadline = client.deadline_after(CONNECT_TIMEOUT);
            let ask_anew = async {
                let config = Config { stays_connected: false, ..client.config.clone() };
                Self::connect(self.endpoint(), config).await?.0.ask_for_ring(deadline).await
            };
            routes = deadline.timeout(ask_anew).await.unwrap_or(routes);
        }
        match routes {
            Err(error) if error.is_absence() => Answering::Nothing,
            Ok(routes) if !client.any_worker_answers(&routes).await => Answering::Masters,
            _ => Answering::MastersAndWorkers,
        }
    }
}

impl ClientInner {
    async fn ask_for_ring(&self, deadline: Deadline) -> Result<Arc<Routes>, Error> {
        let batch = Batch { first: Serial(0), operations: vec![Operation::Ring { epoch: Epoch(0) }] };
        let answer = deadline.limit(self.masters.send_once(&batch, deadline)).await;
        match answer.map_err(|fault| Error::from_fault(fault, self.masters.leader().name()))?.pop().transpose()? {
            Some(Outcome::Ring(ring)) => Ok(self.install_ring(*ring)),
            _ => Err(self.protocol_error("its reply does not hold a ring")),
        }
    }

    async fn any_worker_answers(&self, routes: &Routes) -> bool {
        let deadline = self.deadline_after(CONNECT_TIMEOUT);
        let connect = |member| routes.checkout(Owner { member, shard: 0 }, &self.peers, Usage::Exclusive, deadline);
        let members = 0..routes.ring().members.len().min(WORKERS_MAX);
        let attempts: FuturesUnordered<_> = members.map(|member| answers(connect(member), deadline)).collect();
        attempts.any(core::future::ready).await
    }
}
