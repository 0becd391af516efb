//! The calls that clients report: the heaviest users, clients, mounts and directories of the last seconds, and the
//! histograms of each interface. This module does no I/O, and takes the time as an argument.
//!
//! Each user has tables of their own, so nobody can push the rows of others out. With all tables full and all names
//! as long as allowed, they take about 30 MB.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use citius_wire::{
    Activity, ActivityInfo, ActivityReport, ActivityRow, CallKind, Latency, REPORTED_DIRECTORIES_MAX,
    REPORTED_NAME_BYTES_MAX,
};

/// The figures are those of the current period and of the one before.
const PERIOD_MS: u64 = 5000;
const USERS_MAX: usize = 256;
/// Limit for the clients of one user, and likewise for their mounts and directories.
const ROWS_MAX: usize = 32;
/// Limit for each table of an answer.
const LISTED_MAX: usize = 50;
/// The interfaces that get histograms of their own. Clients name their interface themselves, and labels must be few.
const INTERFACES: [&str; 10] = ["c", "cli", "fuse", "hadoop", "http", "java", "job", "python", "rust", "s3"];

type Table = BTreeMap<String, Activity>;

#[derive(Default)]
struct UserActivity {
    total: Activity,
    clients: Table,
    mounts: Table,
    directories: Table,
}

#[derive(Default)]
pub(crate) struct Activities {
    /// The number of the current period.
    period: u64,
    /// The users of the previous period, and of the current one.
    users: [BTreeMap<String, UserActivity>; 2],
    /// By interface and kind of call, since this master became the leader.
    latencies: BTreeMap<(&'static str, &'static str), Latency>,
}

/// The sender of a report.
pub(crate) struct Sender<'a> {
    pub(crate) user: &'a str,
    pub(crate) interface: &'a str,
}

impl Activities {
    /// Adds the directories of a report. `mount_of` gives the path of a directory's mount.
    pub(crate) fn record(
        &mut self,
        Sender { user, interface }: Sender<'_>,
        report: &ActivityReport,
        mount_of: impl Fn(&str) -> Option<String>,
        now_ms: u64,
    ) {
        self.advance(now_ms);
        let users = &mut self.users[1];
        let of_user = users.entry(user.to_owned()).or_default();
        let mut sum = Activity::default();
        for (directory, activity) in report.directories.iter().take(REPORTED_DIRECTORIES_MAX) {
            let directory = shortened(directory);
            sum.add(activity);
            add(&mut of_user.directories, directory, activity);
            mount_of(directory).inspect(|mount| add(&mut of_user.mounts, mount, activity));
        }
        of_user.total.add(&sum);
        add(&mut of_user.clients, &format!("{} ({})", shortened(&report.client), shortened(interface)), &sum);
        keep_heaviest(users, USERS_MAX, |user| user.total.load());
    }

    /// Adds to the histograms of an interface. `latencies` are in the order of [`CallKind::NAMES`].
    pub(crate) fn record_latencies(&mut self, interface: &str, latencies: &[Latency]) {
        let interface = INTERFACES.into_iter().find(|known| *known == interface).unwrap_or("other");
        for (call, latency) in CallKind::NAMES.into_iter().zip(latencies).filter(|(_, latency)| latency.count() > 0) {
            self.latencies.entry((interface, call)).or_default().add(latency);
        }
    }

    /// The histograms, by interface and kind of call.
    pub(crate) fn latencies(&self) -> BTreeMap<(&'static str, &'static str), Latency> {
        self.latencies.clone()
    }

    /// The rows of one user, or those of all.
    pub(crate) fn info(&mut self, only: Option<&str>, now_ms: u64) -> ActivityInfo {
        self.advance(now_ms);
        let visible = || self.users.iter().flatten().filter(|(user, _)| only.is_none_or(|only| only == *user));
        let of_users = |table: fn(&UserActivity) -> &Table, names_user: bool| {
            heaviest(visible().flat_map(|(user, tables)| {
                table(tables).iter().map(move |(name, activity)| (name, names_user.then_some(user), activity))
            }))
        };
        ActivityInfo {
            interval_ms: PERIOD_MS + now_ms % PERIOD_MS,
            users: heaviest(visible().map(|(user, tables)| (user, None, &tables.total))),
            clients: of_users(|user| &user.clients, true),
            mounts: of_users(|user| &user.mounts, false),
            directories: of_users(|user| &user.directories, true),
        }
    }

    fn advance(&mut self, now_ms: u64) {
        let period = self.period.max(now_ms / PERIOD_MS);
        for _ in 0..(period - std::mem::replace(&mut self.period, period)).min(2) {
            self.users[0] = std::mem::take(&mut self.users[1]);
        }
    }
}

fn shortened(name: &str) -> &str {
    &name[..name.floor_char_boundary(REPORTED_NAME_BYTES_MAX)]
}

fn add(table: &mut Table, name: &str, activity: &Activity) {
    table.entry(name.to_owned()).or_default().add(activity);
    keep_heaviest(table, ROWS_MAX, Activity::load);
}

/// Removes the lightest row of a table that has grown past its limit by one.
fn keep_heaviest<T>(table: &mut BTreeMap<String, T>, limit: usize, load: fn(&T) -> u64) {
    if table.len() > limit
        && let Some((name, _)) = table.iter().min_by_key(|(_, row)| load(row))
    {
        table.remove(&name.clone());
    }
}

/// Sums up the rows with the same name and user, and returns the heaviest.
fn heaviest<'a>(rows: impl Iterator<Item = (&'a String, Option<&'a String>, &'a Activity)>) -> Vec<ActivityRow> {
    let mut sums = BTreeMap::<_, Activity>::new();
    rows.for_each(|(name, user, activity)| sums.entry((name, user)).or_default().add(activity));
    let mut sums = Vec::from_iter(sums);
    sums.sort_by_cached_key(|(_, activity)| Reverse(activity.load()));
    let listed = sums.into_iter().take(LISTED_MAX);
    listed.map(|((name, user), activity)| ActivityRow { name: name.clone(), user: user.cloned(), activity }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(activities: &mut Activities, [user, client, directory]: [&str; 3], calls: u64, now_ms: u64) {
        let activity = Activity { latency: Latency { buckets: vec![calls], sum_us: 0 }, ..Activity::default() };
        let directories = vec![(directory.to_owned(), activity)];
        let report = ActivityReport { client: client.to_owned(), directories, latencies: Vec::new() };
        activities.record(Sender { user, interface: "c" }, &report, |_| Some("/m".to_owned()), now_ms);
    }

    fn calls(rows: &[ActivityRow]) -> Vec<(&str, u64)> {
        rows.iter().map(|row| (&*row.name, row.activity.latency.count())).collect()
    }

    #[test]
    fn a_user_sees_only_own_calls_and_old_ones_go() {
        let mut activities = Activities::default();
        report(&mut activities, ["ada", "a", "/m/a"], 1, 4000);
        report(&mut activities, ["ada", "a", "/m/a"], 2, 6000);
        report(&mut activities, ["bo", "b", "/m/b"], 10, 6000);
        let all = activities.info(None, 7000);
        assert_eq!((all.interval_ms, calls(&all.users)), (7000, vec![("bo", 10), ("ada", 3)]));
        assert_eq!(calls(&all.mounts), [("/m", 13)]);
        let own = activities.info(Some("ada"), 7000);
        let tables = [&own.users, &own.clients, &own.mounts, &own.directories].map(|rows| calls(rows));
        assert_eq!(tables, [[("ada", 3)], [("a (c)", 3)], [("/m", 3)], [("/m/a", 3)]]);
        assert_eq!(calls(&activities.info(Some("ada"), 10_000).users), [("ada", 2)]);
        assert_eq!(activities.info(None, 15_000).users, []);
    }

    #[test]
    fn a_flood_of_names_takes_bounded_memory_and_leaves_the_heavy_rows() {
        let mut activities = Activities::default();
        report(&mut activities, ["ada", "a", "/light"], 2, 0);
        for number in 0..1000 {
            let name = format!("/{number}{}", "é".repeat(1000));
            report(&mut activities, ["eve", &name, &name], 3, 0);
            report(&mut activities, [&number.to_string(), "x", "/x"], 1, 0);
            activities.record_latencies(&name, &vec![Latency { buckets: vec![1; 100], sum_us: 1 }; 100]);
            if number == 500 {
                report(&mut activities, ["eve", "hot", "/hot"], 9, 0);
            }
        }
        let (users, all) = (activities.users[1].len(), activities.info(None, 0));
        assert_eq!(
            (users, all.users.len(), activities.latencies().len()),
            (USERS_MAX, LISTED_MAX, CallKind::NAMES.len())
        );
        assert_eq!((calls(&all.users)[0], calls(&all.directories)[0]), (("eve", 3009), ("/hot", 9)));
        let of_eve = activities.info(Some("eve"), 0);
        assert_eq!((of_eve.clients.len(), of_eve.directories.len()), (ROWS_MAX, ROWS_MAX));
        assert!(of_eve.directories.iter().all(|row| row.name.len() <= REPORTED_NAME_BYTES_MAX));
        assert_eq!(calls(&activities.info(Some("ada"), 0).directories), [("/light", 2)]);
    }
}
