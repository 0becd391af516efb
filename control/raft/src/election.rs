//! Failure detection, pre-votes and the leader's read lease, as a pure state machine.
//!
//! openraft decides who wins an election and what is committed, and that depends on no clock. This module decides when
//! a member may take part in an election, and when the leader may read without asking anybody (Ongaro's thesis,
//! sections 6.2, 6.4.1 and 9.6).
//!
//! ```text
//!  leader    --+-- heartbeat sent ------ LEASE -------|                 reads, once a majority has promised
//!               \
//!  follower  ----+-- received --------- PROMISE ----------|--- ticks ---| pre-vote, then election
//!                    votes for nobody, itself included
//! ```
//!
//! No other leader is elected during a lease, because every majority has a member that has promised:
//! - A member promises nothing while it casts a vote, nor after it has voted in a later term.
//! - A member that starts has forgotten its promises, so it acts as if it had just given one.
//! - The leader votes only after it has given up its term, which is final.
//! - The membership changes by one voter at a time, so the majorities before and after a change overlap.
//!
//! On a starved machine or link, each message and each sync may take seconds. Then the pauses between elections grow
//! until one fits, and the winner gets more time for its lease, the slower its election was.
//!
//! openraft's own timers are off. Its followers answer a heartbeat only after their pending fsync, so a slow disk ends
//! the lease; they vote at once after a restart; and a failover takes two leases.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant};

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt, SeedableRng};

use super::config::ROUND_TRIP_MAX;

/// The time between two ticks, and so between heartbeats. Timeouts count ticks, so they stretch when the machine
/// stalls.
const TICK_INTERVAL_MS: RangeInclusive<u64> = 80..=120;
/// How long a member refuses to vote after a heartbeat.
const PROMISE: Duration = Duration::from_millis(800);
/// How long the leader relies on a promise. The difference allows the rates of two clocks to differ by 14%.
pub(crate) const LEASE: Duration = Duration::from_millis(700);
/// Ticks without a heartbeat before a member campaigns.
const ELECTION_TICKS: RangeInclusive<u32> = 9..=12;
/// Ticks before the next campaign. Each election without a result doubles them, since slowness may be the reason.
const RETRY_TICKS: RangeInclusive<u32> = 3..=6;
const RETRY_DOUBLINGS_MAX: u32 = 5;
/// Ticks without a lease before the leader resigns.
const LEASELESS_TICKS_MAX: u32 = 30;
/// Those ticks do not count for so many round trips after an election: another one would be just as slow. Later the
/// leader makes way again, because the other members may have become fast.
const GRACE_ROUND_TRIPS: u32 = 20;
/// Ticks for which entries may wait without a commit before the leader resigns: a disk may hang.
const STALLED_TICKS_MAX: u32 = 300;
/// Ticks for which a removed leader goes on, so that it can confirm its removal.
const REMOVED_TICKS_MAX: u32 = 2;

/// The latest report of openraft about this member.
#[derive(Clone, Debug, Default)]
pub(crate) struct View {
    pub(crate) term: u64,
    pub(crate) is_leader: bool,
    /// Whether an entry of this term is applied, and with it everything that earlier leaders committed.
    pub(crate) has_applied_own_term: bool,
    /// The voters of the latest membership, committed or not.
    pub(crate) voters: Vec<u64>,
    /// Whether this member is a voter, or its removal is not yet committed.
    pub(crate) can_lead: bool,
    pub(crate) committed_next_index: u64,
    pub(crate) has_pending_entries: bool,
}

/// The action that a tick calls for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Action {
    SendHeartbeats {
        term: u64,
    },
    Campaign,
    /// This member has given up `term`; openraft and the followers must be told.
    Resign {
        term: u64,
    },
}

/// How long local reads are linearizable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Lease {
    None,
    Until(Instant),
    /// The lease of the only voter.
    Unlimited,
}

/// A leader's request for a promise.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Heartbeat {
    pub(crate) term: u64,
    pub(crate) leader: u64,
}

/// See the module.
pub(crate) struct Election {
    id: u64,
    view: View,
    /// The leaders of all earlier terms have resigned or may have been replaced.
    term: u64,
    /// The end of the promise that the previous process may have given.
    inherited_promise_end: Instant,
    /// The leader that has this member's promise, and the end of the promise.
    promise: Option<(u64, Instant)>,
    /// Votes that openraft is deciding or saving.
    votes_in_progress: u32,
    votes_since_leader: u32,
    ticks_until_campaign: u32,
    /// How long the pre-votes for this member's last election took.
    pre_vote_time: Duration,
    leading: Option<Leading>,
    random: Xoshiro256PlusPlus,
}

/// The state of the leader of [`Election::term`].
struct Leading {
    since: Instant,
    /// For each member, when the last heartbeat that it answered with a promise was sent.
    promised_at: BTreeMap<u64, Instant>,
    has_had_lease: bool,
    leaseless_ticks: u32,
    stalled_ticks: u32,
    removed_ticks: u32,
}

impl Election {
    pub(crate) fn new(id: u64, now: Instant, seed: u64) -> Election {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        Election {
            id,
            view: View::default(),
            term: 0,
            inherited_promise_end: now + PROMISE,
            promise: None,
            votes_in_progress: 0,
            votes_since_leader: 0,
            ticks_until_campaign: random.random_range(ELECTION_TICKS),
            pre_vote_time: Duration::ZERO,
            leading: None,
            random,
        }
    }

    pub(crate) fn term(&self) -> u64 {
        self.term
    }

    pub(crate) fn tick_interval(&mut self) -> Duration {
        Duration::from_millis(self.random.random_range(TICK_INTERVAL_MS))
    }

    /// Takes openraft's latest report. Returns whether this member has just begun to lead.
    pub(crate) fn observe(&mut self, view: View, now: Instant) -> bool {
        self.advance_term(view.term);
        if !view.is_leader {
            self.resign();
        }
        let is_elected =
            view.is_leader && view.term == self.term && self.votes_in_progress == 0 && self.leading.is_none();
        if is_elected {
            self.votes_since_leader = 0;
            self.ticks_until_campaign = self.random.random_range(ELECTION_TICKS);
            self.leading = Some(Leading {
                since: now,
                promised_at: BTreeMap::new(),
                has_had_lease: false,
                leaseless_ticks: 0,
                stalled_ticks: 0,
                removed_ticks: 0,
            });
        }
        if let Some(leading) = &mut self.leading
            && (!view.has_pending_entries || view.committed_next_index > self.view.committed_next_index)
        {
            leading.stalled_ticks = 0;
        }
        self.view = view;
        self.note_lease();
        is_elected
    }

    pub(crate) fn tick(&mut self, now: Instant) -> Option<Action> {
        let lease = self.lease();
        if let Some(leading) = &mut self.leading {
            let is_excused = lease > Lease::Until(now) || now < leading.since + GRACE_ROUND_TRIPS * self.pre_vote_time;
            leading.leaseless_ticks = if is_excused { 0 } else { leading.leaseless_ticks + 1 };
            leading.stalled_ticks += u32::from(lease != Lease::Unlimited);
            leading.removed_ticks += u32::from(!self.view.can_lead);
            if leading.leaseless_ticks <= LEASELESS_TICKS_MAX
                && leading.stalled_ticks <= STALLED_TICKS_MAX
                && leading.removed_ticks <= REMOVED_TICKS_MAX
            {
                return Some(Action::SendHeartbeats { term: self.term });
            }
            self.resign();
        }
        if self.view.is_leader {
            return (self.view.term < self.term).then_some(Action::Resign { term: self.view.term });
        }
        if self.votes_in_progress > 0 {
            return None;
        }
        self.ticks_until_campaign = self.ticks_until_campaign.saturating_sub(1);
        if self.ticks_until_campaign > 0 || !self.view.can_lead || !self.can_vote(now) {
            return None;
        }
        self.postpone_campaign(0);
        Some(Action::Campaign)
    }

    /// Learns that `term` has begun.
    pub(crate) fn advance_term(&mut self, term: u64) {
        if term > self.term {
            self.term = term;
            self.leading = None;
        }
    }

    /// Gives up the term that this member leads, if any, and returns it.
    pub(crate) fn resign(&mut self) -> Option<u64> {
        let term = self.leading_term()?;
        self.advance_term(term + 1);
        Some(term)
    }

    /// Returns whether this member gives its promise.
    pub(crate) fn on_heartbeat(&mut self, heartbeat: Heartbeat, now: Instant) -> bool {
        self.advance_term(heartbeat.term);
        if heartbeat.term < self.term || self.votes_in_progress > 0 {
            return false;
        }
        self.promise = Some((heartbeat.leader, now + PROMISE));
        self.votes_since_leader = 0;
        self.ticks_until_campaign = self.random.random_range(ELECTION_TICKS);
        true
    }

    /// `member` has answered `heartbeat` with a promise.
    pub(crate) fn on_promise(&mut self, member: u64, heartbeat: Heartbeat, sent_at: Instant) {
        if let Some(leading) = &mut self.leading
            && heartbeat.term == self.term
        {
            let promised_at = leading.promised_at.entry(member).or_insert(sent_at);
            *promised_at = sent_at.max(*promised_at);
            self.note_lease();
        }
    }

    /// The leader of `term` has resigned, which releases this member from its promise.
    pub(crate) fn on_resignation(&mut self, term: u64, is_successor: bool) {
        if term >= self.term {
            self.advance_term(term.saturating_add(1));
            self.promise = None;
            self.ticks_until_campaign = if is_successor { 0 } else { self.random.random_range(RETRY_TICKS) };
        }
    }

    /// Answers the pre-vote of a candidate whose log is up to date. After a yes, this member does not compete for a
    /// while.
    pub(crate) fn on_pre_vote(&mut self, now: Instant) -> bool {
        let is_granted = self.can_vote(now) && self.votes_in_progress == 0;
        if is_granted {
            self.postpone_campaign(0);
        }
        is_granted
    }

    /// A majority has granted the pre-votes that were asked for in `term`. Returns whether openraft may call an
    /// election now. If so, [`Election::end_vote`] must follow.
    pub(crate) fn begin_election(&mut self, term: u64, asked_at: Instant, now: Instant) -> bool {
        let can_begin = self.term == term && self.on_pre_vote(now) && self.begin_vote(now);
        if can_begin {
            self.pre_vote_time = (now - asked_at).min(ROUND_TRIP_MAX);
        }
        can_begin
    }

    /// Returns whether openraft may vote now, for this member or another. If so, [`Election::end_vote`] must follow.
    pub(crate) fn begin_vote(&mut self, now: Instant) -> bool {
        let can_vote = self.can_vote(now);
        self.votes_in_progress += u32::from(can_vote);
        can_vote
    }

    /// openraft has decided on a vote, and is now in `term`.
    pub(crate) fn end_vote(&mut self, term: u64) {
        self.votes_in_progress -= 1;
        self.advance_term(term);
        self.postpone_campaign(self.votes_since_leader);
        self.votes_since_leader = RETRY_DOUBLINGS_MAX.min(self.votes_since_leader + 1);
    }

    pub(crate) fn leading_term(&self) -> Option<u64> {
        self.leading.as_ref().map(|_| self.term)
    }

    /// The term in which this member takes requests. It outlasts short gaps between leases.
    pub(crate) fn serving_term(&self) -> Option<u64> {
        (self.leading.as_ref()?.has_had_lease && self.view.has_applied_own_term).then_some(self.term)
    }

    /// The longest lease that a majority of the voters supports.
    pub(crate) fn lease(&self) -> Lease {
        let mut leases: Vec<_> = self.view.voters.iter().map(|voter| self.lease_from(*voter)).collect();
        leases.sort_unstable_by(|a, b| b.cmp(a));
        leases.get(leases.len() / 2).copied().unwrap_or(Lease::None)
    }

    /// The leader, if it was heard recently.
    pub(crate) fn leader(&self, now: Instant) -> Option<u64> {
        let heard = self.promise.filter(|(_, end)| now < *end).map(|(leader, _)| leader);
        self.leading.as_ref().map(|_| self.id).or(heard)
    }

    /// Whether this member leads and holds a promise of `member`.
    pub(crate) fn is_followed_by(&self, member: u64, now: Instant) -> bool {
        self.lease_from(member) > Lease::Until(now)
    }

    /// On the leader, the time since `member` last answered, or since the election.
    pub(crate) fn silence_of(&self, member: u64, now: Instant) -> Option<Duration> {
        let leading = self.leading.as_ref()?;
        let heard_at = *leading.promised_at.get(&member).unwrap_or(&leading.since);
        Some(if member == self.id { Duration::ZERO } else { now - heard_at })
    }

    fn lease_from(&self, member: u64) -> Lease {
        match &self.leading {
            None => Lease::None,
            Some(_) if member == self.id => Lease::Unlimited,
            Some(leading) => leading.promised_at.get(&member).map_or(Lease::None, |at| Lease::Until(*at + LEASE)),
        }
    }

    fn note_lease(&mut self) {
        let has_lease = self.lease() != Lease::None;
        if let Some(leading) = &mut self.leading {
            leading.has_had_lease |= has_lease;
        }
    }

    fn can_vote(&self, now: Instant) -> bool {
        now >= self.inherited_promise_end && self.leader(now).is_none()
    }

    fn postpone_campaign(&mut self, doublings: u32) {
        self.ticks_until_campaign = self.ticks_until_campaign.max(self.random.random_range(RETRY_TICKS) << doublings);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEARTBEAT: Heartbeat = Heartbeat { term: 5, leader: 1 };
    const MOMENT: Duration = Duration::from_millis(1);

    /// A member in term 5, which member 1 leads, and the time of its start.
    fn member(id: u64, voters: &[u64]) -> (Election, Instant) {
        let now = Instant::now();
        let mut election = Election::new(id, now, 0);
        let view = View {
            term: 5,
            is_leader: id == 1,
            has_applied_own_term: true,
            voters: voters.to_vec(),
            can_lead: true,
            ..View::default()
        };
        election.observe(view, now);
        (election, now)
    }

    #[test]
    fn a_lease_needs_promises_of_a_majority_of_voters_in_this_term() {
        let (mut leader, now) = member(1, &[1, 2, 3, 4]);
        leader.on_promise(2, HEARTBEAT, now);
        leader.on_promise(9, HEARTBEAT, now);
        leader.on_promise(3, Heartbeat { term: 3, ..HEARTBEAT }, now);
        assert_eq!((leader.lease(), leader.serving_term()), (Lease::None, None));
        leader.on_promise(3, HEARTBEAT, now + MOMENT);
        assert_eq!((leader.lease(), leader.serving_term()), (Lease::Until(now + LEASE), Some(5)));
        assert!(!leader.begin_vote(now + PROMISE));
        assert_eq!(member(1, &[1]).0.lease(), Lease::Unlimited);
    }

    /// Even a resignation does not shorten the wait: it may be older than the forgotten promise.
    #[test]
    fn a_restarted_member_keeps_the_promise_that_it_may_have_given() {
        let (mut follower, start) = member(2, &[1, 2, 3]);
        follower.on_resignation(5, true);
        assert!(!follower.begin_vote(start + PROMISE - MOMENT));
        assert!(follower.begin_vote(start + PROMISE));
    }

    #[test]
    fn promises_and_votes_exclude_each_other() {
        let (mut follower, start) = member(2, &[1, 2, 3]);
        assert!(follower.on_heartbeat(HEARTBEAT, start + PROMISE));
        follower.on_resignation(4, true);
        let end = start + 2 * PROMISE;
        assert!(!follower.on_pre_vote(end - MOMENT) && !follower.begin_vote(end - MOMENT));
        assert!(follower.begin_vote(end));
        assert!(!follower.on_heartbeat(HEARTBEAT, end));
        follower.end_vote(6);
        assert!(!follower.on_heartbeat(HEARTBEAT, end));
        assert!(follower.on_heartbeat(Heartbeat { term: 6, leader: 3 }, end));
    }

    #[test]
    fn a_successor_campaigns_at_once() {
        let (mut follower, start) = member(2, &[1, 2, 3]);
        assert!(follower.on_heartbeat(HEARTBEAT, start + PROMISE));
        follower.on_resignation(5, true);
        assert_eq!(follower.tick(start + PROMISE), Some(Action::Campaign));
    }

    #[test]
    fn a_leader_without_a_lease_or_without_commits_resigns_for_good() {
        for (has_lease, ticks) in [(false, LEASELESS_TICKS_MAX), (true, STALLED_TICKS_MAX)] {
            let (mut leader, now) = member(1, &[1, 2, 3]);
            let view = View { has_pending_entries: true, ..leader.view.clone() };
            if has_lease {
                leader.on_promise(2, HEARTBEAT, now);
            }
            for _ in 0..ticks {
                leader.observe(view.clone(), now);
                assert_eq!(leader.tick(now), Some(Action::SendHeartbeats { term: 5 }));
            }
            assert_eq!(leader.tick(now), Some(Action::Resign { term: 5 }));
            leader.observe(view, now);
            leader.on_promise(2, HEARTBEAT, now);
            assert_eq!(leader.lease(), Lease::None);
        }
    }
}
