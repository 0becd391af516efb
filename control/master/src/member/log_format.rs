//! Raises the Raft log's format version once all masters support the new one. A master stops when it meets a command
//! that it cannot decode, so the leader must not log new kinds of commands during a rolling upgrade.

use std::time::Duration;

use citius_wire::{MastersOperation, MastersOutcome};
use futures::future::join_all;
use tokio::time::{sleep, timeout};

use super::Member;
use crate::leader::Leader;
use crate::state::{Change, LOG_FORMAT, State};

/// How often the other masters are asked which log format they support, and how long each may take to answer.
const ASK_INTERVAL: Duration = Duration::from_secs(2);

impl Member {
    /// Runs until the log has the newest format.
    pub(crate) async fn upgrade_log_format(&self) {
        while self.raft.with_state(|machine| machine.state.log_format()) < LOG_FORMAT {
            sleep(ASK_INTERVAL).await;
            if let Some(service) = self.service() {
                self.raise_log_format(&service.leader).await;
            }
        }
    }

    /// Switches the Raft log to the newest format version if all other masters report that they support it.
    pub(super) async fn raise_log_format(&self, leader: &Leader) {
        if leader.state(State::log_format) >= LOG_FORMAT {
            return;
        }
        let others: Vec<_> = self.raft.members().into_iter().filter(|member| !member.is_leader).collect();
        let asked = others.iter().map(|other| timeout(ASK_INTERVAL, self.ask(&other.address, MastersOperation::List)));
        let supports = |answer| matches!(answer, Ok(Some(MastersOutcome::List { log_format: LOG_FORMAT.., .. })));
        if join_all(asked.collect::<Vec<_>>()).await.into_iter().all(supports)
            && let Err(failure) = leader.propose(None, Change::SetLogFormat(LOG_FORMAT)).await
        {
            tracing::warn!(%failure, "cannot raise the format of the log; retrying");
        }
    }
}
