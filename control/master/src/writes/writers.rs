//! Reports the files that are being written and the machines of their writers, and aborts the writes of dead clients
//! and of revoked tokens.

use std::net::IpAddr;

use citius_wire::{
    ClientId, Failure, FileKey, NamespacePath, Outcome, TokenId, WRITERS_LISTED_MAX, WriterInfo, is_part_name,
};
use parking_lot::Mutex;

use super::Writes;
use crate::callers::Peer;
use crate::state::{AbortReason, Change};
use crate::view::BoundedLru;

const CLIENT_ADDRESSES_MAX: usize = 16_384;
const DEAD_CLIENTS_MAX: usize = 1024;
const COMPLETED_WRITES_MAX: usize = 32_768;

/// The clients that were most recently reported dead. They are remembered because their create requests may still be in
/// flight, and must be aborted when they finish.
pub(super) type DeadClients = Mutex<BoundedLru<ClientId, (), DEAD_CLIENTS_MAX>>;

/// The most recent writes that were closed without being persisted yet. A process that takes over from a dead client
/// must learn that such a write succeeded, even if the file has since been replaced or deleted and the replicated state
/// has forgotten it.
pub(crate) type CompletedWrites = Mutex<BoundedLru<FileKey, (), COMPLETED_WRITES_MAX>>;

/// The IP addresses and token ids of the clients that have connected most recently. They are not replicated.
#[derive(Default)]
pub(crate) struct ClientAddresses(Mutex<BoundedLru<ClientId, (IpAddr, Option<TokenId>), CLIENT_ADDRESSES_MAX>>);

impl ClientAddresses {
    pub(crate) fn record(&self, client: ClientId, peer: &Peer) {
        self.0.lock().put(client, (peer.address, peer.login.token));
    }

    pub(crate) fn get(&self, client: ClientId) -> Option<IpAddr> {
        self.0.lock().get(&client).map(|(address, _)| *address)
    }
}

impl Writes {
    /// Aborts the writes of a client that has died, including those whose creates are still in flight.
    pub(crate) async fn abort_writes_of(&self, client: ClientId) -> Result<Outcome, Failure> {
        self.dead_clients.lock().put(client, ());
        self.abort_current_writes_of(&[client]).await
    }

    /// Aborts the writes of the clients that use a revoked token. Otherwise workers would still publish them.
    pub(crate) async fn abort_writes_of_token(&self, revoked: TokenId) -> Result<Outcome, Failure> {
        let clients = Vec::from_iter(
            self.client_addresses
                .0
                .lock()
                .iter()
                .filter(|(_, (_, token))| *token == Some(revoked))
                .map(|(client, _)| *client),
        );
        self.abort_current_writes_of(&clients).await
    }

    /// Aborts the writes that a batch has just begun, if its client has died meanwhile. If the abort fails, the writes
    /// end when their leases expire. The caller still holds the path locks, so a restarted client that waits for them
    /// finds the paths free.
    pub(crate) async fn abort_late_creates(&self, client: ClientId, results: &[Result<Outcome, Failure>]) {
        let has_created = results.iter().any(|result| matches!(result, Ok(Outcome::Created(_))));
        if has_created && self.dead_clients.lock().contains(&client) {
            drop(Box::pin(self.abort_current_writes_of(&[client])).await);
        }
    }

    /// Aborts the open writes of these clients. Files that are already being published are left to their workers.
    async fn abort_current_writes_of(&self, clients: &[ClientId]) -> Result<Outcome, Failure> {
        self.leader.log_provisional(|_| true).await;
        let aborts = self.leader.state(|state| {
            let own = state
                .files()
                .leased()
                .filter(|file| state.tree().write_of(*file).is_some_and(|write| clients.contains(&write.client)));
            let abort = |file| {
                // With the reason `Restarted`, the path of an `O_EXCL` create stays reserved, so that the restarted
                // client can create the file again.
                let reason = if state.reservations().has(file) { AbortReason::Restarted } else { AbortReason::Writer };
                Change::Abort { file, reason }
            };
            own.map(|file| abort(file.key)).collect()
        });
        let mut failures = self.leader.propose_own(aborts).await.into_iter().filter_map(Result::err);
        failures.find(|failure| failure.status.is_retryable()).map_or(Ok(Outcome::Done), Err)
    }

    /// Lists the files that are being written at or below `top`, sorted by path. Returns at most `WRITERS_LISTED_MAX`.
    pub(crate) async fn writers(&self, top: &NamespacePath) -> Vec<WriterInfo> {
        self.leader.log_provisional(|new| new.path.is_under(top)).await;
        let mut writers: Vec<_> = self.leader.state(|state| {
            let below = state
                .files()
                .being_written()
                .filter_map(|file| Some((state.tree().path_of(file), file, state.tree().write_of(file)?.client)))
                .filter(|(path, ..)| path.relative_to(top).is_some() && !path.name().is_some_and(is_part_name));
            let infos = below.take(WRITERS_LISTED_MAX).map(|(path, file, client)| WriterInfo {
                path: path.to_string(),
                client,
                address: self.client_addresses.get(client).as_ref().map(IpAddr::to_string),
                write_type: file.write_type,
                started_ms: file.modified_ms,
                is_publishing: file.is_unsettled(),
            });
            infos.collect()
        });
        writers.sort_by(|one, other| one.path.cmp(&other.path));
        writers
    }
}
