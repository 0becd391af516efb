//! Decides whether an answer is too old. Each version of an object has another length, which tells when it was written.

use std::collections::BTreeMap;

use citius_client::Config;

use crate::Violation;

const SECOND_US: u64 = 1_000_000;
const SCAN_AGE_US_MAX: u64 = 30 * SECOND_US;
/// Ages are whole milliseconds, and two are added up.
const ROUNDING_US: u64 = 3_000;

/// A row of the table in docs/guarantees.md.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// Serves the store's own URIs, as the jar does.
    StandIn,
    /// The client inside an S3 endpoint.
    Endpoint,
    /// A library, with its default settings.
    Library,
}

impl Role {
    /// All roles.
    pub const ALL: [Self; 3] = [Self::Library, Self::StandIn, Self::Endpoint];

    /// The settings that give a client this role.
    pub fn config(self) -> Config {
        let mut config = Config::default();
        match self {
            Self::StandIn => config.consistency.asks_store = true,
            Self::Endpoint => config.interface = "s3",
            Self::Library => {}
        }
        config
    }
}

/// A write or a delete. Those of one key do not overlap, unless an outcome is unknown.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Version {
    /// `None` for a delete.
    pub(crate) length: Option<u64>,
    pub(crate) began_us: u64,
    /// `None` until the bucket has acknowledged it. Such a change may take effect at any later time.
    pub(crate) ended_us: Option<u64>,
}

/// A call's answer about one object.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Answer<'a> {
    pub(crate) key: &'a str,
    /// `None` if it is missing.
    pub(crate) length: Option<u64>,
    pub(crate) is_listing: bool,
    pub(crate) called_us: u64,
}

/// The answers that one program has got so far.
pub(crate) struct Observer {
    role: Role,
    pub(crate) scan_began_us: Option<u64>,
    /// When the write of the newest object that it has seen began.
    newest_us: u64,
    /// For each key, the index of the newest version that it has certainly seen.
    seen: BTreeMap<String, usize>,
}

impl Observer {
    pub(crate) fn new(role: Role) -> Self {
        Self { role, scan_began_us: None, newest_us: 0, seen: BTreeMap::new() }
    }

    /// Checks the answers of one call against the versions of their keys. Returns for how long the most outdated one had
    /// been outdated at the call.
    pub(crate) fn check<'a>(
        &mut self,
        answers: impl IntoIterator<Item = (Answer<'a>, &'a [Version])>,
    ) -> Result<u64, Violation> {
        // A listing is no snapshot, so its entries do not limit each other.
        let (mut newest_us, mut age_us) = (self.newest_us, 0);
        for (answer, versions) in answers {
            let (oldest, newest) = self.explain(answer, versions)?;
            age_us = age_us.max(answer.called_us.saturating_sub(replaced_us(versions, newest)));
            if answer.length.is_some() {
                newest_us = newest_us.max(versions[oldest].began_us);
            }
            let seen = self.seen.entry(answer.key.to_owned()).or_default();
            *seen = oldest.max(*seen);
        }
        self.newest_us = newest_us;
        Ok(age_us)
    }

    /// The oldest and the newest version that the answer may show. They differ only for a missing object.
    fn explain(&self, answer: Answer<'_>, versions: &[Version]) -> Result<(usize, usize), Violation> {
        let Answer { key, length, is_listing, called_us } = answer;
        let call = if is_listing { "listing" } else { "stat or open" };
        let sight = || format!("a {call} of a {:?} at {called_us} us shows {key} as {length:?}", self.role);
        let matching = || (0..versions.len()).filter(|index| versions[*index].length == length);
        let newest = matching().max_by_key(|index| replaced_us(versions, *index));
        let newest = newest.ok_or_else(|| Violation::NeverWritten(sight()))?;
        let since_us = self.since_us(answer);
        let is_fresh = |index: usize| replaced_us(versions, index).saturating_add(ROUNDING_US) >= since_us;
        if !is_fresh(newest) {
            let [age_ms, allowed_ms] = [replaced_us(versions, newest), since_us].map(|us| (called_us - us) / 1000);
            return Err(Violation::Stale(format!("{}, {age_ms} ms after its change, not {allowed_ms}", sight())));
        }
        let seen = self.seen.get(key).copied().unwrap_or(0);
        let is_in_order = |index: usize| index >= seen || versions[index].ended_us.is_none();
        match matching().find(|index| is_fresh(*index) && is_in_order(*index)) {
            Some(oldest) => Ok((oldest, newest)),
            None => Err(Violation::Stale(format!("{}, after the later {:?}", sight(), versions[seen].length))),
        }
    }

    /// The earliest state of the bucket that an answer may show.
    fn since_us(&self, Answer { length, is_listing, called_us, .. }: Answer<'_>) -> u64 {
        let second_ago_us = called_us.saturating_sub(SECOND_US);
        // Time does not run backward: a program that has seen a commit sees the files that were written before it.
        let scan_us = self.scan_began_us.map(|began_us| began_us.max(self.newest_us).min(called_us));
        let since_us = match (self.role, scan_us) {
            (Role::StandIn | Role::Endpoint, _) if length.is_none() && !is_listing => called_us,
            (Role::StandIn, None) => called_us,
            (Role::StandIn, Some(scan_us)) => scan_us.max(second_ago_us),
            (Role::Endpoint, _) if is_listing => called_us,
            (Role::Endpoint, _) | (Role::Library, None) => second_ago_us,
            (Role::Library, Some(scan_us)) => {
                scan_us.saturating_sub(SECOND_US).max(called_us.saturating_sub(SCAN_AGE_US_MAX))
            }
        };
        // An endpoint cannot tell programs apart.
        let is_ordered = is_listing || self.scan_began_us.is_none() && self.role != Role::Endpoint;
        if is_ordered { since_us.max(self.newest_us.min(called_us)) } else { since_us }
    }
}

/// The time from which on the bucket certainly no longer had this version.
fn replaced_us(versions: &[Version], index: usize) -> u64 {
    let next_us = || versions[index + 1..].iter().find_map(|later| later.ended_us);
    versions[index].ended_us.and_then(|_| next_us()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Changes that take 10 ms each, by the millisecond at which they end.
    fn versions(changes: &[(u64, Option<u64>)]) -> Vec<Version> {
        let version =
            |&(ms, length): &(u64, _)| Version { length, began_us: (ms - 10) * 1000, ended_us: Some(ms * 1000) };
        changes.iter().map(version).collect()
    }

    fn observer(role: Role, scan_began_ms: Option<u64>) -> Observer {
        Observer { scan_began_us: scan_began_ms.map(|ms| ms * 1000), ..Observer::new(role) }
    }

    fn stat(ms: u64, length: Option<u64>) -> Answer<'static> {
        Answer { key: "file", length, is_listing: false, called_us: ms * 1000 }
    }

    fn is_stale(observer: &mut Observer, answer: Answer<'_>, versions: &[Version]) -> bool {
        match observer.check([(answer, versions)]) {
            Ok(_) => false,
            Err(Violation::Stale(_)) => true,
            Err(other) => panic!("{other:?}"),
        }
    }

    #[test]
    fn each_cell_of_the_table_has_its_limit() {
        // The role, whether it scans, the old length, whether it lists, and how long the old answer may be given.
        let cells = [
            (Role::Library, false, Some(1), false, 1000),
            (Role::Library, false, None, false, 1000),
            (Role::Library, false, None, true, 1000),
            (Role::Library, true, None, false, 30_000),
            (Role::Endpoint, true, Some(1), false, 1000),
            (Role::Endpoint, true, None, false, 0),
            (Role::Endpoint, true, Some(1), true, 0),
            (Role::StandIn, false, Some(1), false, 0),
            (Role::StandIn, false, None, true, 0),
            (Role::StandIn, true, Some(1), false, 1000),
            (Role::StandIn, true, None, true, 1000),
            (Role::StandIn, true, None, false, 0),
        ];
        for cell @ (role, scans, old, is_listing, limit_ms) in cells {
            let history = versions(&[(100, old), (5000, Some(2))]);
            let verdicts = [0, 5].map(|more_ms| {
                let answer = Answer { is_listing, ..stat(5000 + limit_ms + more_ms, old) };
                is_stale(&mut observer(role, scans.then_some(4000)), answer, &history)
            });
            assert_eq!(verdicts, [false, true], "{cell:?}");
        }
    }

    #[test]
    fn a_scan_shows_nothing_from_before_its_beginning() {
        let history = versions(&[(100, Some(1)), (5000, None)]);
        assert!(is_stale(&mut observer(Role::StandIn, Some(5100)), stat(5200, Some(1)), &history));
        assert!(is_stale(&mut observer(Role::Library, Some(6100)), stat(6200, Some(1)), &history));
    }

    #[test]
    fn a_file_does_not_go_back_to_an_earlier_version() {
        let history = versions(&[(100, None), (5000, Some(1)), (5100, None), (5200, Some(2))]);
        let verdicts = |lengths: [Option<u64>; 3]| {
            let mut observer = observer(Role::Library, None);
            lengths.map(|length| is_stale(&mut observer, stat(5300, length), &history))
        };
        assert_eq!(verdicts([None, Some(1), None]), [false; 3]);
        assert_eq!(verdicts([Some(1), None, Some(1)]), [false, false, true]);
        assert_eq!(verdicts([Some(2), Some(1), None]), [false, true, true]);
    }

    #[test]
    fn a_scan_that_has_seen_a_commit_sees_the_files_before_it() {
        let data = versions(&[(100, None), (5000, Some(1))]);
        for (role, commit_ms) in [(Role::StandIn, 5100), (Role::Library, 6100)] {
            let (mut observer, commit) = (observer(role, Some(4000)), versions(&[(commit_ms, Some(1))]));
            let listing = Answer { is_listing: true, ..stat(commit_ms + 100, None) };
            assert!(!is_stale(&mut observer, listing, &data));
            assert!(!is_stale(&mut observer, Answer { key: "commit", ..stat(commit_ms + 100, Some(1)) }, &commit));
            assert!(is_stale(&mut observer, listing, &data));
        }
    }

    #[test]
    fn a_program_that_has_seen_a_marker_gets_no_file_from_before_it() {
        let (data, marker) = (versions(&[(100, Some(1)), (5000, Some(2))]), versions(&[(5100, Some(1))]));
        let mut observer = observer(Role::Library, None);
        assert!(!is_stale(&mut observer, stat(5200, Some(1)), &data));
        assert!(!is_stale(&mut observer, Answer { key: "marker", ..stat(5200, Some(1)) }, &marker));
        assert!(is_stale(&mut observer, stat(5200, Some(1)), &data));
    }

    #[test]
    fn a_change_with_an_unknown_outcome_may_show_late_or_never() {
        let mut history = versions(&[(100, Some(1)), (200, Some(2)), (5000, Some(3))]);
        history[1].ended_us = None;
        let mut observer = observer(Role::StandIn, None);
        let answers = [stat(4000, Some(1)), stat(6000, Some(3)), stat(7000, Some(2)), stat(8000, Some(1))];
        assert_eq!(answers.map(|answer| is_stale(&mut observer, answer, &history)), [false, false, false, true]);
        assert!(matches!(observer.check([(stat(9000, Some(4)), &history[..])]), Err(Violation::NeverWritten(_))));
    }
}
