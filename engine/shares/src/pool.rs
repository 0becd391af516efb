//! A semaphore of which no user can take more than a fair share.

use citius_wire::{ADMIN_USER, Account, Failure, SharedLimit, Status, TokenId, Usage, User, UserRole};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use tokio::sync::Notify;

/// A semaphore for one limited resource of a process, counted in units such as slots or bytes. No user gets more than a
/// fair share. Clones refer to the same pool.
#[derive(Clone)]
pub struct SharedPool(Arc<Pool>);

struct Pool {
    limit: SharedLimit,
    size: u64,
    usage: Mutex<Usage>,
    /// One queue of waiters for each user, so that releasing units wakes only the first waiter of each user.
    lines: Mutex<BTreeMap<Account, Arc<tokio::sync::Mutex<()>>>>,
    released: Notify,
}

/// Units taken from a `SharedPool`. Dropping the permit gives them back.
#[must_use]
pub struct Permit {
    pool: Arc<Pool>,
    account: Account,
    amount: u64,
}

impl SharedPool {
    /// A pool of `size` units.
    pub fn new(limit: SharedLimit, size: u64) -> Self {
        Self(Arc::new(Pool { limit, size, usage: Mutex::default(), lines: Mutex::default(), released: Notify::new() }))
    }

    /// The capacity of the pool, in units.
    pub fn size(&self) -> u64 {
        self.0.size
    }

    /// The number of units that are held now.
    pub fn used(&self) -> u64 {
        self.0.usage.lock().total()
    }

    /// The units that each account holds now.
    pub fn usage(&self) -> Usage {
        self.0.usage.lock().clone()
    }

    /// Takes units for a user.
    ///
    /// # Errors
    /// As [`citius_wire::FairShare::check`].
    pub fn try_take(&self, user: &User, amount: u64) -> Result<Permit, Failure> {
        self.try_take_beside(0, user, amount)
    }

    /// Takes `amount` units for a user. `outside` is the number of units that are in use but not tracked by this pool;
    /// they count against its capacity too.
    ///
    /// # Errors
    /// As [`citius_wire::FairShare::check`].
    pub fn try_take_beside(&self, outside: u64, user: &User, amount: u64) -> Result<Permit, Failure> {
        let account = user.account();
        let mut usage = self.0.usage.lock();
        let mut share = usage.share(self.0.limit, self.0.size, account);
        share.used_by_all += outside;
        share.check(user, amount)?;
        usage.add(account, amount);
        Ok(Permit { pool: Arc::clone(&self.0), account, amount })
    }

    /// Takes a connection slot, on a server that knows which token a client used but not which user owns the token.
    /// Each token therefore counts as a separate user for the fair-share limit.
    ///
    /// # Errors
    /// `Busy`.
    pub fn try_connect(&self, token: Option<TokenId>) -> Result<Permit, Failure> {
        let holder = match token {
            Some(id) => User::new(&id.to_string(), UserRole::Reader),
            None => User::new(ADMIN_USER, UserRole::Administrator),
        };
        self.try_take(&holder, 1).map_err(|_| {
            let reached = match token {
                Some(id) => {
                    format!("the token {id} has {}, its share of this server's", self.usage().of(holder.account()))
                }
                None => "this server has reached its".to_owned(),
            };
            let advice = "which depends on its limit of open files: close some, or raise its `ulimit -n`";
            Failure::new(Status::Busy, format!("{reached} limit of {} connections, {advice}", self.0.size))
        })
    }

    /// Waits for one unit. The requests of one user are served in order.
    pub async fn take(&self, user: &User) -> Permit {
        let line = Arc::clone(self.0.lines.lock().entry(user.account()).or_default());
        let _first = line.lock().await;
        loop {
            let released = self.0.released.notified();
            if let Ok(permit) = self.try_take(user, 1) {
                return permit;
            }
            released.await;
        }
    }
}

impl Permit {
    /// The number of units that this permit holds.
    pub fn amount(&self) -> u64 {
        self.amount
    }

    /// Gives back all units beyond `amount`.
    pub fn shrink_to(&mut self, amount: u64) {
        let excess = self.amount.saturating_sub(amount);
        self.amount -= excess;
        self.pool.usage.lock().remove(self.account, excess);
        self.pool.released.notify_waiters();
    }

    /// Takes over the units of another permit of the same pool and user.
    pub fn merge(&mut self, mut other: Self) {
        debug_assert!(Arc::ptr_eq(&self.pool, &other.pool) && self.account == other.account);
        self.amount += std::mem::take(&mut other.amount);
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.shrink_to(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;
    use std::task::{Context, Waker};

    #[test]
    fn a_user_waits_for_own_permits_while_another_passes() {
        let pool = SharedPool::new(SharedLimit::S3Changes, 16);
        let [ada, bo] = ["ada", "bo"].map(|name| User::new(name, UserRole::Writer));
        let mut held = Vec::from_iter(std::iter::from_fn(|| pool.try_take(&ada, 1).ok()));
        assert_eq!(held.len(), 7);
        let context = &mut Context::from_waker(Waker::noop());
        let mut waiting = pin!(pool.take(&ada));
        assert!(waiting.as_mut().poll(context).is_pending());
        assert!(pin!(pool.take(&bo)).poll(context).is_ready());
        held.pop();
        assert!(waiting.poll(context).is_ready());
    }
}
