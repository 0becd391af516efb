//! Divides the local spool space fairly among its *holders*: the users of a mount, or the CSI volumes of a node.
//!
//! Quotas are computed by [`citius_wire::FairShare`], the rule that the cluster applies to its own users.

use citius_wire::LimitUse;
use core::cmp::Reverse;
use core::fmt;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The most users or volumes that a "spool is full" error lists.
const LISTED_HOLDERS_MAX: usize = 5;

/// The user or volume whose spool quota a draft uses.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Holder {
    /// A user without a quota, who may use all of the free space: root on a shared mount, or the user of a spool space
    /// that is not shared.
    Administrator,
    User(u32),
    Volume(Arc<str>),
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Administrator => f.write_str("its owner"),
            Self::User(uid) => write!(f, "uid {uid}"),
            Self::Volume(path) => write!(f, "volume {path}"),
        }
    }
}

/// Tracks the use of one spool resource (bytes or open files), in total and per user or volume.
#[derive(Default)]
pub(super) struct Usage {
    total: u64,
    /// The amount that each holder uses. Holders that use nothing have no entry.
    by_holder: BTreeMap<Holder, u64>,
}

impl Usage {
    /// Whether `holder` can use `amount` more within its fair share of `limit`. An `amount` of 0 always fits. So a user
    /// who is over quota can still overwrite spooled bytes, which takes no new space.
    pub(super) fn has_room(&self, holder: &Holder, amount: u64, limit: u64) -> bool {
        amount <= self.share(holder, limit).saturating_sub(self.held_by(holder))
    }

    /// Adds an amount if there is room for it, and returns whether there was.
    pub(super) fn try_add(&mut self, holder: &Holder, amount: u64, limit: u64) -> bool {
        let has_room = self.has_room(holder, amount, limit);
        if has_room {
            self.add(holder, amount);
        }
        has_room
    }

    pub(super) fn add(&mut self, holder: &Holder, amount: u64) {
        if amount > 0 {
            self.total += amount;
            *self.by_holder.entry(holder.clone()).or_default() += amount;
        }
    }

    pub(super) fn remove(&mut self, holder: &Holder, amount: u64) {
        let Some(held) = self.by_holder.get_mut(holder) else { return };
        self.total -= amount;
        *held -= amount;
        if *held == 0 {
            self.by_holder.remove(holder);
        }
    }

    /// Formats the usage and quota of `holder`, and the usage of the largest other consumers, for an error message.
    pub(super) fn describe(&self, holder: &Holder, limit: u64) -> String {
        let own = format!("{holder} uses {} and may use {}", self.held_by(holder), self.share(holder, limit));
        let others = self
            .largest_uses(|other| other != holder, limit)
            .into_iter()
            .map(|other| format!(", {} uses {}", other.user, other.used));
        [own].into_iter().chain(others).collect()
    }

    /// Reports the users or volumes that use the most, among those that pass the filter `is_chosen`.
    pub(super) fn largest_uses(&self, is_chosen: impl Fn(&Holder) -> bool, limit: u64) -> Vec<LimitUse> {
        let mut chosen: Vec<_> = self.by_holder.iter().filter(|(holder, _)| is_chosen(holder)).collect();
        chosen.sort_by_key(|(_, amount)| Reverse(**amount));
        let describe = |(holder, used): (&Holder, &u64)| LimitUse {
            user: holder.to_string(),
            limit: LimitUse::SPOOL.to_owned(),
            used: *used,
            allowance: self.share(holder, limit),
            size: limit,
        };
        chosen.into_iter().take(LISTED_HOLDERS_MAX).map(describe).collect()
    }

    fn held_by(&self, holder: &Holder) -> u64 {
        self.by_holder.get(holder).copied().unwrap_or(0)
    }

    fn share(&self, holder: &Holder, limit: u64) -> u64 {
        let others = self.total - self.held_by(holder);
        match holder {
            Holder::Administrator => limit.saturating_sub(others),
            Holder::User(_) | Holder::Volume(_) => citius_wire::unreserved(limit).saturating_sub(others) / 2,
        }
    }
}
