//! A client: it looks for the leader, retries under the same serial, and records what it sees.

use std::sync::Arc;
use std::time::Duration;

use citius_raft::host::timeout;
use citius_state::Caller;
use citius_wire::{ClientId, Serial};

use crate::cluster::Cluster;
use crate::executor::{chance, event, now_us, random_index, sleep_ms};
use crate::linearizability::Call;
use crate::master;
use crate::model::{Operation, Outcome, PATHS};
use crate::network::{self, CLIENTS, Link};

/// The timeout of the first attempt, and its growth after each timeout. It is short, so that attempts overlap.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(250);

/// See the module.
pub(crate) struct Client {
    cluster: Arc<Cluster>,
    number: u8,
    /// The host that answered last.
    host: usize,
    pub(crate) calls: Vec<Call>,
}

impl Client {
    pub(crate) fn new(cluster: &Arc<Cluster>, number: u8) -> Client {
        Client { cluster: cluster.clone(), number, host: 0, calls: Vec::new() }
    }

    /// Writes, deletes or renames a random file.
    pub(crate) async fn change_something(&mut self) {
        let (name, overwrite) = (random_index(PATHS.len()), chance(70));
        if chance(55) {
            let file = u64::from(self.number) * 1_000_000 + self.serial().0;
            if self.call(Operation::Create { name, file, overwrite }).await == Outcome::Done {
                self.call(Operation::Complete { file }).await;
            }
        } else if chance(30) {
            self.call(Operation::Delete { name }).await;
        } else {
            let to = (name + 1 + random_index(PATHS.len() - 1)) % PATHS.len();
            self.call(Operation::Rename { from: name, to, overwrite }).await;
        }
    }

    /// Tries until a master gives a final answer.
    pub(crate) async fn call(&mut self, operation: Operation) -> Outcome {
        let (began_us, caller) = (now_us(), Caller { client: ClientId([self.number + 1; 16]), serial: self.serial() });
        let mut attempt_timeout = ATTEMPT_TIMEOUT;
        let outcome = loop {
            let cluster = self.cluster.clone();
            let attempt =
                network::call(cluster.clone(), Link { from: CLIENTS, to: self.host }, move |log| async move {
                    master::serve(&cluster, &log, caller, operation).await.ok_or_else(|| log.leader())
                });
            let mut leader = None;
            match timeout(attempt_timeout, attempt).await {
                Ok(Ok(Ok(outcome))) => break outcome,
                Ok(Ok(Err(hint))) => leader = hint.and_then(|address| address.parse().ok()),
                Ok(Err(_reset)) => {}
                Err(_timed_out) => attempt_timeout += ATTEMPT_TIMEOUT,
            }
            self.host = leader.unwrap_or((self.host + 1) % self.cluster.host_count());
            sleep_ms(10..250).await;
        };
        event("operation", format_args!("client {} at host {}: {operation:?} -> {outcome:?}", self.number, self.host));
        self.calls.push(Call { operation, outcome, began_us, ended_us: now_us() });
        outcome
    }

    fn serial(&self) -> Serial {
        Serial(self.calls.len() as u64 + 1)
    }
}
