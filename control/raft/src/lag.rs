//! Decides which followers lag, as a pure state machine.
//!
//! A follower lags if it lacks an entry that the leader has had for five seconds, whatever the reason: a slow link, a
//! slow disk, a disk that hangs. The number of missing entries says nothing, because a busy cluster always has many in
//! flight. Only the leader can detect the lag, so it notifies the follower.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

/// How many election ticks a follower may take to get an entry before it counts as lagging. Counting ticks instead of
/// elapsed time keeps a stall of the leader's own machine from counting as lag.
const LAG_TICKS: usize = 50;
/// How long a report stays valid unless it is repeated. There are two kinds: the leader tells a follower that it lags,
/// or a follower tells the leader that it cannot write its log.
const REPORT_LIFETIME: Duration = Duration::from_secs(2);

/// Tracks which followers lag behind the leader's log.
#[derive(Default)]
pub(crate) struct Lag {
    /// On the leader, the length of its log at each of the latest ticks.
    lengths: VecDeque<u64>,
    /// On the leader, the members that can no longer write their logs, each with its error and the time of its report.
    stopped: BTreeMap<u64, (String, Instant)>,
    /// Set when the leader tells this follower that it lags: the log index to reach, and the time at which the message
    /// arrived.
    notice: Option<(u64, Instant)>,
}

impl Lag {
    /// Advances by one tick. `leader_next_index` is the length of the log if this member is the leader.
    pub(crate) fn tick(&mut self, leader_next_index: Option<u64>, now: Instant) {
        self.stopped.retain(|_, (_, at)| now < *at + REPORT_LIFETIME);
        let Some(next_index) = leader_next_index else { return self.lengths.clear() };
        if self.lengths.len() == LAG_TICKS {
            self.lengths.pop_front();
        }
        self.lengths.push_back(next_index);
        self.notice = None;
    }

    /// On the leader, the number of entries that every follower should have by now.
    pub(crate) fn due_next_index(&self) -> u64 {
        if self.lengths.len() == LAG_TICKS { self.lengths[0] } else { 0 }
    }

    /// Records that `member` has answered a heartbeat, with the error that has stopped its log if there is one.
    pub(crate) fn on_answer(&mut self, member: u64, log_error: Option<String>, now: Instant) {
        match log_error {
            Some(why) => self.stopped.insert(member, (why, now)),
            None => self.stopped.remove(&member),
        };
    }

    pub(crate) fn log_error_of(&self, member: u64) -> Option<String> {
        self.stopped.get(&member).map(|(why, _)| why.clone())
    }

    /// Records the leader's notice that this member lags. All entries before `due_next_index` are committed.
    pub(crate) fn on_notice(&mut self, due_next_index: u64, now: Instant) {
        self.notice = Some((due_next_index, now));
    }

    /// Whether this member lags. After a leader's notice, it lags for at least `REPORT_LIFETIME`, and until it has
    /// applied the entries that the notice asked for. The election of another leader does not clear the notice, because
    /// that leader needs some time to detect the lag.
    pub(crate) fn is_lagging(&self, applied_next_index: u64, now: Instant) -> bool {
        self.notice.is_some_and(|(due, at)| applied_next_index < due || now < at + REPORT_LIFETIME)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_due_after_a_while_in_the_same_term() {
        let mut lag = Lag::default();
        let now = Instant::now();
        for next_index in 1..LAG_TICKS as u64 {
            lag.tick(Some(100 + next_index), now);
            assert_eq!(lag.due_next_index(), 0);
        }
        for due in [101, 102] {
            lag.tick(Some(500), now);
            assert_eq!(lag.due_next_index(), due);
        }
        lag.tick(None, now);
        lag.tick(Some(500), now);
        assert_eq!(lag.due_next_index(), 0);
    }

    #[test]
    fn a_follower_lags_until_it_has_applied_the_entries_and_the_notices_have_ended() {
        let mut lag = Lag::default();
        let now = Instant::now();
        assert!(!lag.is_lagging(0, now));
        lag.on_notice(7, now);
        assert!(lag.is_lagging(7, now) && lag.is_lagging(6, now + REPORT_LIFETIME));
        assert!(!lag.is_lagging(7, now + REPORT_LIFETIME));
    }
}
