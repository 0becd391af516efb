//! The tables of `citius top` that say who makes the calls, and what they wait for.

use super::screen::{UNKNOWN, percent};
use crate::output::{escape_unprintable, human_bytes, human_nanos, table};
use citius_api::{Activity, ActivityRow, CallTimes};

/// The rows of each table. `--json` has more.
const ROWS_MAX: usize = 8;

/// The name comes last, because it can be long. Tables without rows are left out.
pub(super) fn render(activity: &Activity) -> String {
    let Activity { interval_ms, users, clients, mounts, directories } = activity;
    let per_second = |count: u64| count as f64 * 1000.0 / *interval_ms as f64;
    let cells = |ActivityRow { name, user, read_bytes, written_bytes, hit_ratio, times }: &ActivityRow| {
        vec![
            format!("{:.1}", per_second(times.calls)),
            human_bytes(per_second(*read_bytes) as u64),
            human_bytes(per_second(*written_bytes) as u64),
            percent(*hit_ratio),
            p99(times),
            longest_wait(times, interval_ms * 1000),
            escape_unprintable(&user.as_ref().map_or_else(|| name.clone(), |user| format!("{user}: {name}"))),
        ]
    };
    let tables = [("user", users), ("client", clients), ("mount", mounts), ("directory", directories)];
    let render = |(title, rows): (&str, &Vec<ActivityRow>)| {
        let header = ["> calls/s", ">  read/s", ">written/s", ">hits", ">     p99", "waits for  ", title];
        format!("\n{}", table(&header, rows.iter().take(ROWS_MAX).map(cells)))
    };
    tables.into_iter().filter(|(_, rows)| !rows.is_empty()).map(render).collect()
}

pub(super) fn p99(times: &CallTimes) -> String {
    times.p99_us.map_or(UNKNOWN.to_owned(), |us| human_nanos(us as f64 * 1e3))
}

/// Names the longest wait with its share of the interval. Calls that run in parallel can take that past 100%.
fn longest_wait(times: &CallTimes, interval_us: u64) -> String {
    match (times.master_us, "master").max((times.worker_us, "worker")).max((times.store_us, "store")) {
        (0, _) => UNKNOWN.to_owned(),
        (us, name) => format!("{name} {}", percent(Some(us as f64 / interval_us as f64))),
    }
}
