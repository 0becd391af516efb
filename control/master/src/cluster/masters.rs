//! Lists, adds and removes masters, and computes the digests by which their states are compared. Most of these
//! operations need only the Raft log, so followers use this module too.

use citius_wire::{
    ClusterId, Failure, MASTERS_MAX, MasterHealth, MasterInfo, MastersOperation, MastersOutcome, NamespacePath,
    Outcome, StateDigest, Status, is_address, shell_operand,
};

use super::Masters;
use crate::failure;
use crate::leader::ServiceConfig;
use crate::raft::{Machine, Raft};
use crate::state::{Change, LOG_FORMAT, Recovery};
use crate::state_machine::StateMachine;
use crate::stores::table::HOME_ROOT;

/// A master that has been silent for longer counts as unreachable.
const SILENT_MS_MAX: u64 = 3000;

impl Masters {
    /// Executes an operation on the group of masters, such as adding or removing one, on the leader.
    pub(crate) async fn execute_masters_operation(&self, operation: &MastersOperation) -> Result<Outcome, Failure> {
        match operation {
            MastersOperation::Backup { id, offset } => return self.read_backup(*id, *offset).await,
            MastersOperation::FinishRecovery => drop(self.leader.propose(None, Change::FinishRecovery).await?),
            _ => {}
        }
        execute(self.leader.raft(), &self.leader.config, operation).await
    }
}

/// Executes an operation on the group of masters, such as listing, adding or removing them.
pub(crate) async fn execute(
    raft: &Raft<StateMachine>,
    config: &ServiceConfig,
    operation: &MastersOperation,
) -> Result<Outcome, Failure> {
    let changed = match operation {
        MastersOperation::Digest => {
            return Ok(Outcome::Masters(Box::new(MastersOutcome::Digest(digest(raft.clone()).await?))));
        }
        MastersOperation::Join { id, address, cluster } => {
            check_join(raft, *id, address, *cluster)?;
            raft.add_member(*id, address.clone()).await
        }
        MastersOperation::Remove { id } if raft.members().iter().any(|member| member.id == *id) => {
            check_removal(&health(raft), *id)?;
            raft.remove_member(*id).await
        }
        // Removing an unknown master succeeds, because the request may be a retry. A removal closes all connections, so
        // the reply to the first request is often lost.
        MastersOperation::Remove { .. } => raft.read_lease(),
        MastersOperation::Health => return Ok(Outcome::Masters(Box::new(MastersOutcome::Health(health(raft))))),
        MastersOperation::Probe(_) | MastersOperation::Backup { .. } => {
            return Err(Failure::invalid("only followers probe, and only the leader takes backups"));
        }
        // Nothing is left to do here: for `FinishRecovery`, the caller has already logged the end of the recovery.
        MastersOperation::List | MastersOperation::FinishRecovery => Ok(()),
    };
    changed.map_err(|error| failure::of_log(&error))?;
    let is_in_home = raft.with_state(|machine| {
        machine.state.tree().mount_of(&NamespacePath::root()).is_some_and(|root| root.uri == HOME_ROOT)
    });
    let home_root = is_in_home.then(|| config.home_root.clone());
    Ok(Outcome::Masters(Box::new(MastersOutcome::List { masters: infos(raft), home_root, log_format: LOG_FORMAT })))
}

/// All masters, as this one sees them.
pub(crate) fn infos(raft: &Raft<StateMachine>) -> Vec<MasterInfo> {
    health(raft).into_iter().map(|master| master.info).collect()
}

/// Returns all masters as this one sees them, with whether each is lagging or has a log error.
pub(crate) fn health(raft: &Raft<StateMachine>) -> Vec<MasterHealth> {
    let log = raft.metrics();
    let masters = raft.members().into_iter().map(|member| {
        let info = MasterInfo {
            lag_entries: member.matched_next_index.map(|matched| log.next_index.saturating_sub(matched)),
            is_reachable: log.leads.then(|| member.is_leader || member.silent_ms.is_some_and(|ms| ms <= SILENT_MS_MAX)),
            id: member.id,
            address: member.address,
            is_leader: member.is_leader,
            is_voter: member.is_voter,
        };
        MasterHealth { info, is_lagging: member.is_lagging, log_error: member.log_error }
    });
    masters.collect()
}

/// Whether a master helps to commit Raft entries: it is a voter, answers, does not lag, and has a working log.
pub(crate) fn is_in_quorum(master: &MasterHealth) -> bool {
    master.info.is_voter && problem_of(master).is_none()
}

fn problem_of(MasterHealth { info, is_lagging, log_error }: &MasterHealth) -> Option<String> {
    let address = &info.address;
    if let Some(why) = log_error {
        Some(format!("the log of the master at {address} has stopped: {why}. {}", crate::raft::STOPPED_LOG_ADVICE))
    } else if info.is_reachable == Some(false) {
        Some(format!(
            "the master at {address} does not answer; start it again, or remove it with `citius masters rm {}`",
            shell_operand(&address)
        ))
    } else {
        is_lagging.then(|| {
            format!(
                "the master at {address} lags behind the leader, so it cannot stand in for another; if its lag in \
                 `citius masters ls` does not shrink, check its disk and its network"
            )
        })
    }
}

/// Problems of the masters, for the warnings of the cluster.
pub(crate) fn warnings(masters: &[MasterHealth]) -> impl Iterator<Item = String> {
    let two = "there are two masters, so the cluster stops if either fails; add a third with `citius master --join`";
    masters.iter().filter_map(problem_of).chain((masters.len() == 2).then(|| two.to_owned()))
}

fn check_join(raft: &Raft<StateMachine>, id: u64, address: &str, cluster: Option<ClusterId>) -> Result<(), Failure> {
    let (known, others): (Vec<_>, Vec<_>) = infos(raft).into_iter().partition(|master| master.id == id);
    let is_former = |recovery: &Recovery| recovery.former_masters.iter().any(|(former, _)| *former == id);
    let refusal = if !is_address(address) {
        format!("{address:?} is not HOST:PORT: correct --advertise")
    } else if cluster.is_some() && cluster != raft.with_state(|machine| machine.state.identity().cluster()) {
        "its home belongs to another cluster: join with an empty home".to_owned()
    } else if raft.with_state(|machine| machine.state.identity().recovery().is_some_and(is_former)) {
        "its home is from before the recovery of the cluster: join with an empty home".to_owned()
    } else if others.iter().any(|other| other.address == address) {
        format!(
            "another master has the address {address}: if its home is lost, first run `citius masters rm {}`",
            shell_operand(&address)
        )
    } else if others.len() >= MASTERS_MAX {
        format!("there are {MASTERS_MAX} masters, which is the limit: remove one with `citius masters rm`")
    } else if let Some(twin) =
        known.iter().find(|twin| twin.address != address && !twin.is_leader && twin.is_reachable == Some(true))
    {
        // Refuse a second running master with the same id, because that id would vote twice. A master that has merely
        // changed its address soon stops answering at the old one.
        let message =
            format!("a master with this home still answers at {}: never start the copy of a home", twin.address);
        return Err(Failure::new(Status::Busy, message));
    } else {
        return Ok(());
    };
    Err(Failure::invalid(refusal))
}

/// Refuses a removal that would leave no quorum. The log refuses it too, but with a retryable error, so the client
/// would retry until its timeout.
fn check_removal(masters: &[MasterHealth], id: u64) -> Result<(), Failure> {
    let voters = || masters.iter().filter(|master| master.info.is_voter && master.info.id != id);
    let missing: Vec<_> = voters().filter(|master| !is_in_quorum(master)).map(|master| &*master.info.address).collect();
    if missing.is_empty() || 2 * missing.len() < voters().count() {
        return Ok(());
    }
    let message = format!(
        "the other masters would have no quorum without {}: first repair or remove the masters that lag, have failed or do \
         not answer; `citius masters ls` shows them",
        missing.join(", ")
    );
    Err(Failure::invalid(message))
}

async fn digest(raft: Raft<StateMachine>) -> Result<StateDigest, Failure> {
    let hashed = tokio::task::spawn_blocking(move || {
        let applied_index = raft.metrics().applied_next_index;
        let snapshot = raft.with_state(Machine::snapshot);
        if raft.metrics().applied_next_index != applied_index {
            return Err(Failure::new(Status::Busy, "the state is changing: try again"));
        }
        let mut hasher = blake3::Hasher::new();
        snapshot(&mut hasher).map_err(|error| Failure::new(Status::Internal, error.to_string()))?;
        Ok(StateDigest { applied_index, hash: hasher.finalize().into() })
    });
    hashed.await.map_err(|error| Failure::new(Status::Internal, error.to_string()))?
}
