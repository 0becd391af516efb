//! A second cluster on the same store. It has one master and one worker, and neither fails.

use std::sync::{Arc, OnceLock};

use citius_control::host::{HostedMaster, StateMachine};
use citius_raft::Config;
use citius_raft::host::{FOUNDER_ID, Stores};
use citius_state::State;
use futures::FutureExt;
use futures::future::BoxFuture;

use crate::blocks::Journal;
use crate::cluster::cluster;
use crate::file_disk::FileDisk;
use crate::log_disk::LogDisk;
use crate::master::{Log, master_config};
use crate::network::Machine;
use crate::socket::Connection;
use crate::worker::Worker;

static MASTER: OnceLock<HostedMaster> = OnceLock::new();
static WORKER: OnceLock<Arc<Worker>> = OnceLock::new();

/// Returns when the worker has registered.
pub(crate) async fn start() {
    let master = cluster().start(Machine::OtherMaster).run(async {
        let stores = Stores::new(FOUNDER_ID, LogDisk::new(false), Box::new(FileDisk::default()));
        let config = Config { address: Machine::OtherMaster.address(), ..Config::default() };
        let machine = StateMachine { state: State::new(), interceptor: None };
        let log = Log::start(stores, config, machine).await.expect("the disks are empty");
        let master = HostedMaster::start(master_config(), log).await.expect("the store answers");
        assert!(MASTER.set(master).is_ok(), "the cluster starts once");
    });
    master.await;
    let worker = cluster().start(Machine::OtherWorker).run(async {
        let worker = Worker::start(Machine::OtherWorker, Journal::default()).await.expect("the master answers");
        assert!(WORKER.set(worker).is_ok(), "the cluster starts once");
    });
    worker.await;
}

/// The task that serves a connection to one of the two machines; `None` if it does not listen yet.
pub(crate) fn serve(machine: Machine, connection: Connection) -> Option<BoxFuture<'static, ()>> {
    Some(match machine {
        Machine::OtherMaster => MASTER.get()?.serve(connection).map(drop).boxed(),
        _ => WORKER.get()?.clone().serve(connection).boxed(),
    })
}
