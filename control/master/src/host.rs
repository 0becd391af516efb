//! A master for the simulator. The caller provides its disks, the transport for Raft messages, and its client
//! connections.
//!
//! It has the service, the background tasks and the connection handling of a [`Master`](crate::Master). It has no
//! threads and no HTTP, and lacks the tasks that connect to other masters by TCP: joining, handing over and retiring.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use citius_wire::HandshakeLimiter;
use futures::future::BoxFuture;
use tokio::sync::{oneshot, watch};

use crate::master::{bootstrap, root_spec, rpc_shared, service_config};
use crate::member::Member;
use crate::raft::Raft;
use crate::rpc::HelloSlot;
use crate::schedule::spawn_until_stopped;
use crate::{Error, MasterConfig, home, rpc};

pub use crate::rpc::Stream;
pub use crate::state_machine::{Interceptor, StateMachine};

/// A master that runs on disks and connections which its caller provides. Its background tasks stop when it is dropped.
pub struct HostedMaster {
    shared: Arc<rpc::Shared>,
    hello_slots: HandshakeLimiter<oneshot::Sender<()>>,
    _stop: watch::Sender<bool>,
}

impl HostedMaster {
    /// Starts a master on the current tokio runtime. `raft` must already be running, and `config.root` must name the
    /// under-store to mount at `/`.
    ///
    /// # Errors
    /// If this master is to create the cluster, and cannot.
    pub fn start(config: MasterConfig, raft: Raft<StateMachine>) -> BoxFuture<'static, Result<Self, Error>> {
        Box::pin(async move {
            let service_config = service_config(&config, String::new());
            let listen_file = config.home.join(home::LISTEN_FILE);
            let member = Member::new(raft, service_config, listen_file);
            let mut term = None;
            if let Some(service) = member.new_service() {
                bootstrap(&service, &config, root_spec(&config, "")?).await?;
                term = Some(member.begin(service).await);
            }
            let (stop, stopped) = watch::channel(false);
            let shared = Arc::new(rpc_shared(&config, &member, config.rpc_connections_max, stopped));
            spawn_until_stopped(&stop, async move { member.run(term).await });
            Ok(Self { hello_slots: HandshakeLimiter::new(shared.unauthenticated_max), shared, _stop: stop })
        })
    }

    /// Serves a connection of the metadata RPC until it ends.
    pub fn serve(&self, stream: impl Stream + 'static) -> BoxFuture<'static, io::Result<()>> {
        let shared = Arc::clone(&self.shared);
        let hello_slot = HelloSlot::take(&self.hello_slots);
        Box::pin(async move { rpc::serve(stream, &shared, hello_slot).await })
    }

    /// The number of requests that this master has received as the leader.
    pub fn requests(&self) -> u64 {
        self.shared.serving.counters.requests.load(Relaxed)
    }
}
