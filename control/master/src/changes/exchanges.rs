//! Exchanges (swaps) two paths by three renames through a temporary name, while both paths stay locked. The `exchanges`
//! module of `citius_state` defines the steps.
//!
//! An exchange costs one Raft log entry more than its three renames.

use std::sync::Arc;
use std::time::Duration;

use citius_understore::current_user;
use citius_wire::{Failure, NamespacePath, Status, User};

use super::Intents;
use super::intents::Actor;
use crate::callers::Links;
use crate::fault::FaultPoint;
use crate::namespace::batch_cache::BatchCache;
use crate::path_locks::{LockGuard, LockRequest, LockScope};
use crate::state::{Caller, Change, Exchange, ExchangeChange, IntentId, Reply, State};
use crate::stored_attributes::Use;
use crate::view::AgeLimit;

/// How often an interrupted exchange of two paths tries to continue. A rename that it has already logged is retried
/// separately, with its own backoff.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

impl Intents {
    pub(crate) async fn prepare_exchange(&self, user: &User, paths: [&String; 2]) -> Result<Change, Failure> {
        let [one, other] = [NamespacePath::parse(paths[0])?, NamespacePath::parse(paths[1])?];
        for path in [&one, &other] {
            self.resolver.resolve_existing(path).await?.mounted.check_writable(path)?;
        }
        self.access.keep_permissions(user, &one, &other).await?;
        self.access.keep_permissions(user, &other, &one).await?;
        Ok(Change::Exchange(Box::new(ExchangeChange::Begin(paths.map(String::clone)))))
    }

    /// Carries out an exchange of two paths that was just logged. If one of its renames must wait, the exchange
    /// continues in a background task, which keeps the path locks.
    pub(crate) async fn execute_exchange(
        self: &Arc<Self>,
        id: IntentId,
        caller: Caller,
        guard: Arc<LockGuard>,
    ) -> Result<(), Failure> {
        if let Err(failure) = self.advance_exchange(id, &guard, Start::Begin).await {
            self.leader.runtime.spawn(Arc::clone(self).finish_exchange(id, guard));
            return Err(failure);
        }
        self.leader
            .state(|state| state.sessions().answer(caller)?.cloned().unwrap_or_else(|| Err(interrupted())).map(drop))
    }

    /// Resumes the path exchanges that the previous leader left unfinished. Call this before any request can lock their
    /// paths.
    pub(crate) fn resume_exchanges(self: &Arc<Self>) {
        for Exchange { id, paths, .. } in
            self.leader.state(|state| state.intents().exchanges().cloned().collect::<Vec<_>>())
        {
            let paths = paths.iter().flat_map(|path| NamespacePath::parse(path));
            let requests: Vec<_> = paths.map(|path| LockRequest { path, scope: LockScope::Rename }).collect();
            let guard = self.resolver.locks.lock_if_free(&requests);
            let intents = Arc::clone(self);
            self.leader.runtime.spawn(async move {
                let guard = match guard {
                    Some(guard) => guard,
                    None => intents.resolver.locks.lock(&requests).await,
                };
                intents.finish_exchange(id, Arc::new(guard)).await;
            });
        }
    }

    async fn finish_exchange(self: Arc<Self>, id: IntentId, guard: Arc<LockGuard>) {
        while !self.leader.has_ended() && self.advance_exchange(id, &guard, Start::GiveUp).await.is_err() {
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Performs the remaining renames of an exchange. Returns an error if a rename has to be retried later.
    async fn advance_exchange(
        self: &Arc<Self>,
        id: IntentId,
        guard: &Arc<LockGuard>,
        start: Start,
    ) -> Result<(), Failure> {
        while let Some(exchange) = self.leader.state(|state| state.intents().exchange(id).cloned()) {
            let is_pending = |state: &State| state.intents().iter().any(|intent| exchange.is_next(&intent.action));
            // The next rename may start if it is not logged yet and the exchange is still at the same step. Both facts
            // are read under one lock, because a rename that finishes changes both.
            let is_due =
                || self.leader.state(|state| !is_pending(state) && state.intents().exchange(id) == Some(&exchange));
            if !is_due() {
                return Err(interrupted());
            }
            let renamed = match start {
                Start::GiveUp if exchange.is_at_start() => Err(interrupted()),
                _ => self.rename_next(&exchange, guard).await,
            };
            match renamed {
                Ok(()) => {}
                // After a retryable error, keep retrying only if the exchange cannot be rolled back. Waiting risks a
                // deadlock: the write that blocks the rename may need one of the exchange's path locks to finish.
                Err(failure) if !is_due() || (failure.status.is_retryable() && !exchange.can_be_undone()) => {
                    return Err(failure);
                }
                Err(failure) => {
                    self.leader.propose(None, Change::Exchange(Box::new(ExchangeChange::Refuse(id, failure)))).await?;
                }
            }
        }
        Ok(())
    }

    async fn rename_next(self: &Arc<Self>, exchange: &Exchange, guard: &Arc<LockGuard>) -> Result<(), Failure> {
        let [from, to] = exchange.next_rename().map(NamespacePath::parse);
        let [from, to] = [from?, to?];
        // Lock the temporary name, because a background upload may be persisting the file under that name. This lock
        // request skips the queue: changes queued for the parent directory are themselves waiting for this exchange.
        let aside = [LockRequest { path: NamespacePath::parse(&exchange.aside)?, scope: LockScope::Rename }];
        let _aside = self.resolver.wait_for_locks(&from, self.resolver.locks.lock_ahead(&aside)).await?;
        self.resolver.stored.load(&[from.as_str(), to.as_str()], Use::Contents).await?;
        let rename = self
            .prepare_rename(
                &from,
                &to,
                false,
                Links::Seen,
                AgeLimit::Zero,
                &BatchCache::new(1, self.leader.key_prefix()),
            )
            .await?;
        self.leader.crashes_at(FaultPoint::ChangesPrepared);
        let Reply::Intent(intent) = self.leader.propose(None, rename).await? else { unreachable!("it is an intent") };
        let user = current_user();
        let actor = Actor { user: user.as_deref(), ..Actor::default() };
        self.execute_intents(vec![(intent, actor)], Arc::clone(guard)).await.remove(0)
    }
}

/// Whether to run or to abandon an exchange of two paths if none of its renames has happened yet.
#[derive(Clone, Copy)]
enum Start {
    Begin,
    /// Abandons the exchange. Its caller has seen it fail, and other programs may have changed the paths since.
    GiveUp,
}

fn interrupted() -> Failure {
    Failure::new(Status::Unavailable, "the exchange was interrupted: try again")
}
