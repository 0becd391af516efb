//! The process of a master: the real log, state and service, and the checks of each of their steps.

use std::sync::Arc;

use citius_control::host::{HostedMaster, Interceptor, StateMachine};
use citius_control::{MasterConfig, RootSpec};
use citius_raft::host::Stores;
use citius_raft::{Config, Position, Raft};
use citius_state::{Applied, Change, Command, State};
use citius_wire::{Failure, Serial};

use crate::cluster::{TOKEN, cluster};
use crate::executor::{event, fail};
use crate::network::{Machine, SimulatedTransport};
use crate::{Bug, Scenario, Violation, store};

/// These are shorter than the defaults, so that writers and workers expire within a history.
const WRITER_LEASE_MS: u32 = 3000;
const HEARTBEAT_MS: u32 = 500;
const HEARTBEATS_MISSED_MAX: u32 = 4;
/// The default of a master with enough file descriptors.
const CONNECTIONS_MAX: usize = 16_384;

pub(crate) type Log = Raft<StateMachine>;

/// A step of the state.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct AppliedCommand {
    at: Position,
    command: Command,
    answer: Result<Applied, Failure>,
}

/// Runs until the log stops.
pub(crate) async fn run(host: usize, stores: Stores) -> Result<(), citius_control::Error> {
    let config = Config {
        address: Machine::Master(host).address(),
        transport: Some(Arc::new(SimulatedTransport { host })),
        snapshot_log_bytes: cluster().snapshot_log_bytes,
        snapshot_piece_bytes: 700,
        ..Config::default()
    };
    let machine = StateMachine { state: State::new(), interceptor: Some(Box::new(StepChecker { host })) };
    let log = Log::start(stores, config, machine).await?;
    let mut leadership = log.leadership();
    leadership.mark_changed();
    cluster().hosts.lock()[host].log = Some(log.clone());
    let master = HostedMaster::start(master_config(), log).await?;
    cluster().hosts.lock()[host].master = Some(master);
    while leadership.changed().await.is_ok() {
        let Some(term) = *leadership.borrow_and_update() else { continue };
        event("leader", format_args!("master-{host} in term {term}"));
        // The planted stale read must be found by the results of clients.
        if !cluster().has_broken_clocks && !cluster().has_bug(Bug::StaleRead) {
            check_no_lease_before(term);
        }
    }
    Ok(())
}

pub(crate) fn master_config() -> MasterConfig {
    // No file can be made in this home. The master only warns that it cannot record its address.
    let mut config = MasterConfig::new("/dev/null", TOKEN);
    let sync_interval_ms = Some(cluster().sync_interval_ms);
    config.root = Some(RootSpec { uri: store::uri().to_owned(), options: Vec::new(), sync_interval_ms });
    config.under_stores = store::REGISTRY;
    config.rpc_connections_max = CONNECTIONS_MAX;
    if cluster().options.scenario.has_random_faults() {
        config.lease_ms = WRITER_LEASE_MS;
        config.heartbeat_ms = HEARTBEAT_MS;
        config.heartbeats_missed_max = HEARTBEATS_MISSED_MAX;
    }
    config
}

fn check_no_lease_before(term: u64) {
    for (process, log) in cluster().masters() {
        let is_earlier = log.leadership().borrow().is_some_and(|other| other < term);
        if is_earlier && process.enter(|| log.read_lease().is_ok()) {
            fail(Violation::TwoLeaders(format!("term {term} began during the lease of member {}", log.id())));
        }
    }
}

/// Compares each step of a master with the same step of all others.
struct StepChecker {
    host: usize,
}

impl Interceptor for StepChecker {
    fn apply(&self, state: &mut State, at: Position, mut command: Command) -> Result<Applied, Failure> {
        if let Some(caller) = &mut command.caller
            && cluster().has_bug(Bug::DroppedDeduplication)
        {
            caller.client.0.reverse();
            caller.serial = Serial(at.index << 32 | u64::from(at.slot));
        }
        if let Change::Create(create) = &mut command.change
            && cluster().has_bug(Bug::ExclusiveGap)
        {
            create.holder = None;
        }
        let step = AppliedCommand { at, answer: state.apply(&command, at.time_ms), command };
        let mut applied = cluster().applied.lock();
        if applied
            .range(..(at.index, at.slot))
            .next_back()
            .is_some_and(|(_, previous)| previous.at.time_ms > at.time_ms)
        {
            fail(Violation::Diverged(format!("the time of the log goes back at {at:?}")));
        }
        let first = applied.entry((at.index, at.slot)).or_insert_with(|| {
            let reply = step.answer.as_ref().map(|applied| &applied.reply);
            event(
                "command applied",
                format_args!("master-{} at {}: {:?} -> {reply:?}", self.host, at.index, step.command.change),
            );
            // It takes time in proportion to the size of the state.
            if cluster().options.scenario != Scenario::Scale {
                state.validate();
            }
            step.clone()
        });
        if *first != step {
            fail(Violation::Diverged(format!("master-{} applied {step:?} instead of {first:?}", self.host)));
        }
        step.answer
    }

    fn on_restored(&self, state: &State) {
        let kind = if cluster().master(self.host).is_some() { "snapshot installed" } else { "snapshot loaded" };
        event(kind, format_args!("master-{}", self.host));
        state.validate();
    }
}
