//! The masters of a cluster.

use citius_client::{MasterHealth, MasterInfo};
use serde::Serialize;
use utoipa::ToSchema;

/// A process that holds the log and the namespace.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Master {
    /// Its id, which belongs to its home.
    pub id: String,
    /// `HOST:PORT` for clients, workers and other masters.
    pub address: String,
    /// Its part in the cluster.
    pub role: MasterRole,
    /// Entries of the log that it has not received yet, if that is known.
    pub lag_entries: Option<u64>,
}

/// The part of a master, as the leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum MasterRole {
    /// It serves all requests.
    Leader,
    /// It holds a copy of the state, and can take over.
    Follower,
    /// It is catching up, and does not vote yet.
    Joining,
    /// It does not answer.
    Unreachable,
    /// It lacks entries of the log that are older than five seconds.
    Lagging,
    /// An error has stopped its log, such as a full disk.
    Failed,
}

impl From<MasterHealth> for Master {
    fn from(MasterHealth { info, is_lagging, log_error }: MasterHealth) -> Self {
        let role = match info {
            MasterInfo { is_leader: true, .. } => MasterRole::Leader,
            _ if log_error.is_some() => MasterRole::Failed,
            MasterInfo { is_reachable: Some(false), .. } => MasterRole::Unreachable,
            MasterInfo { is_voter: true, .. } if is_lagging => MasterRole::Lagging,
            MasterInfo { is_voter: true, .. } => MasterRole::Follower,
            _ => MasterRole::Joining,
        };
        Self { id: format!("{:016x}", info.id), address: info.address, role, lag_entries: info.lag_entries }
    }
}
