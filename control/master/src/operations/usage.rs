//! Reports each user's consumption of the limited resources that all users share, such as connections and leases. The
//! numbers come from the parts of the service that manage those resources.

use std::cmp::Reverse;
use std::sync::Arc;

use citius_wire::{AccessOutcome, Account, Failure, LimitUse, Outcome, SharedLimit, Status, Usage, User, UserRole};

use crate::callers::{Principal, denied};
use crate::flusher::limits::BACKLOG_FILES_MAX;
use crate::service::Service;

/// How many of the largest users a report lists for each limit.
const REPORTED_USERS_MAX: usize = 20;

impl Service {
    /// Reports how much of each shared resource limit the user `name` consumes, or lists the largest consumers if no
    /// name is given. See [`citius_wire::AccessOperation::Usage`].
    pub(super) fn answer_usage(&self, principal: &Principal, name: Option<&str>) -> Result<Outcome, Failure> {
        if principal.user.role != UserRole::Administrator && name != Some(&principal.user.name) {
            return Err(denied("only administrators see what other users use".to_owned()));
        }
        let uses = match name {
            None => self.largest_uses(),
            Some(name) => {
                let missing =
                    || Failure::new(Status::NotFound, format!("there is no user {name:?}: see `citius user ls`"));
                let user = self.leader.state(|state| state.users().get(name).cloned()).ok_or_else(missing)?;
                let limits = SharedLimit::ALL.iter().filter(|_| !user.is_superuser());
                limits.filter_map(|limit| use_of(&user, *limit, &self.usages(*limit))).collect()
            }
        };
        Ok(Outcome::Access(Box::new(AccessOutcome::Usage(uses))))
    }

    /// Returns, for each shared resource limit, the users who consume the most of it.
    pub(crate) fn largest_uses(&self) -> Vec<LimitUse> {
        let has_users = self.leader.state(|state| state.users().has_added());
        let of_limit = |limit: &SharedLimit| {
            let usages = self.usages(*limit);
            let sums: Usage = usages.iter().flat_map(|(_, usage)| usage.users()).collect();
            let mut accounts = Vec::from_iter(sums.users());
            accounts.sort_by_key(|(_, used)| Reverse(*used));
            let user_of = |(account, _): &(Account, u64)| {
                self.leader.state(|state| state.users().of_account(*account).map(Arc::clone))
            };
            let users = accounts.iter().filter_map(user_of).take(REPORTED_USERS_MAX);
            Vec::from_iter(users.filter_map(|user| use_of(&user, *limit, &usages)))
        };
        let mut spools = self.cluster.interfaces.lock().spool_uses(self.leader.now_ms());
        spools.sort_by_key(|row| Reverse(row.used));
        spools.truncate(REPORTED_USERS_MAX);
        SharedLimit::ALL.iter().filter(|_| has_users).flat_map(of_limit).chain(spools).collect()
    }

    /// Returns the capacity and usage of a limited resource that all users share. There is one pair if the limit is
    /// cluster-wide, and otherwise one for each mount, worker or endpoint.
    fn usages(&self, limit: SharedLimit) -> Vec<(u64, Usage)> {
        let leader = &self.leader;
        let now_ms = leader.now_ms();
        let backlogs = |which: usize, size| {
            leader.state(|state| {
                let of_mounts =
                    state.mounts().iter().filter_map(|mount| Some(state.backlog().usage_of(mount.id)?[which].clone()));
                [Usage::default()].into_iter().chain(of_mounts).map(|usage| (size, usage)).collect()
            })
        };
        match limit {
            SharedLimit::BacklogFiles => backlogs(0, BACKLOG_FILES_MAX as u64),
            SharedLimit::BacklogBytes => backlogs(1, leader.config.backlog_bytes_max),
            SharedLimit::PinnedBytes => vec![self.cluster.pinned_bytes()],
            SharedLimit::Closes => vec![leader.usage_of_closes()],
            SharedLimit::Leases => vec![leader.leases.usage()],
            SharedLimit::Tokens => vec![leader.state(|state| state.users().token_usage(now_ms))],
            SharedLimit::Connections => vec![(leader.config.connections.size(), leader.config.connections.usage())],
            SharedLimit::Tasks | SharedLimit::LineageCommands => self.jobs.with_board(|board, state, now_ms| {
                let members = state.workers().ring().members.iter();
                members.map(|member| board.usage(state, limit, member.worker, now_ms)).collect()
            }),
            SharedLimit::S3Changes | SharedLimit::S3BufferBytes => self.cluster.interfaces.lock().usages(limit, now_ms),
            SharedLimit::HttpCalls => {
                Vec::from_iter(leader.config.http_calls.get().map(|calls| (calls.size(), calls.usage())))
            }
            _ => {
                leader.state(|state| Vec::from_iter(state.usage(limit).map(|(size, usage)| (size, usage.into_owned()))))
            }
        }
    }
}

/// Returns how much of a limited resource a user consumes. If the limit applies per mount, worker or endpoint, reports
/// the one where the user consumes the most.
fn use_of(user: &User, limit: SharedLimit, usages: &[(u64, Usage)]) -> Option<LimitUse> {
    let account = user.account();
    let share = usages.iter().map(|(size, usage)| usage.share(limit, *size, account)).max_by_key(|share| share.used)?;
    let allowance = share.allowance(user);
    Some(LimitUse {
        user: user.name.clone(),
        limit: limit.name().to_owned(),
        used: share.used,
        allowance,
        size: share.size,
    })
}
