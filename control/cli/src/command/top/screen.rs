//! The text of `citius top`. With usual names it fits 80 columns.

use crate::output::{counted, escape_unprintable, format_time, human_bytes, table};
use citius_api::{Cluster, HealthState, Interface, Sample, Tier, Traffic};

const BAR_CELLS: usize = 30;
pub(super) const UNKNOWN: &str = "-";

/// Without an earlier state, rates are unknown.
pub(super) fn render(earlier: Option<&Cluster>, now: &Cluster) -> String {
    let parts = [summary(now), workers(earlier, now)].into_iter().chain(interfaces(earlier, now));
    Vec::from_iter(parts.chain([mounts(earlier, now)])).join("\n")
}

fn summary(now: &Cluster) -> String {
    let health = match now.health.state {
        HealthState::Healthy => "healthy",
        HealthState::Degraded => "DEGRADED",
        HealthState::Unavailable => "UNAVAILABLE",
    };
    let mut lines = vec![format!("citius {}  {health}  {} UTC", now.endpoints.rpc, format_time(now.time_ms))];
    for problem in &now.health.problems {
        lines.push(format!("! {}", problem.message));
        lines.extend(problem.advice.iter().map(|advice| format!("  {advice}")));
    }
    lines.push(String::new());
    lines.extend(
        now.tiers.iter().map(|Tier { name, used_bytes, capacity_bytes }| bar(name, *used_bytes, *capacity_bytes)),
    );
    let backlog = &now.backlog;
    let bytes = human_bytes(backlog.bytes);
    let limit = human_bytes(backlog.bytes_max);
    lines.push(format!("backlog {bytes} (at most {limit} for each mount), {}", counted(backlog.files, "file")));
    lines.iter().map(|line| escape_unprintable(line) + "\n").collect()
}

fn bar(name: &str, used: u64, capacity: u64) -> String {
    let cells = (used.min(capacity) as f64 / capacity.max(1) as f64 * BAR_CELLS as f64).ceil() as usize;
    format!("{name:<8}[{:<BAR_CELLS$}] {} of {}", "|".repeat(cells), human_bytes(used), human_bytes(capacity))
}

/// The sum first, then the busiest worker.
fn workers(earlier: Option<&Cluster>, now: &Cluster) -> String {
    let start = earlier.unwrap_or(now);
    let live = now.workers.iter().filter(|worker| worker.live);
    let mut samples: Vec<_> =
        live.map(|worker| (worker.data.as_str(), Sample::of_worker(start, now, &worker.id))).collect();
    samples.sort_by(|(_, a), (_, b)| b.requests_per_s.total_cmp(&a.requests_per_s));
    // Only the sum has what interfaces read again from their mapped blocks.
    if samples.len() > 1 || now.interfaces.iter().any(|interface| interface.reread_bytes > 0) {
        samples.insert(0, ("all", Sample::between(start, now)));
    }
    let rows = samples.into_iter().map(|(name, sample)| {
        let known = |rate| earlier.and(Some(rate));
        vec![
            escape_unprintable(name),
            number(known(sample.requests_per_s)),
            bytes(known(sample.read_bytes_per_s)),
            bytes(known(sample.written_bytes_per_s)),
            bytes(known(sample.fetched_bytes_per_s)),
            percent(sample.hit_ratio),
            human_bytes(sample.used_bytes),
        ]
    });
    // Headings are as wide as the widest value, so that columns stay in place.
    table(&["worker", ">requests/s", ">  read/s", ">written/s", ">fetched/s", ">hits", ">  cached"], rows)
}

fn mounts(earlier: Option<&Cluster>, now: &Cluster) -> String {
    let rows = now.mounts.iter().map(|mount| {
        let rate = |count: fn(&Traffic) -> u64| {
            let before = earlier?.mounts.iter().find(|before| before.id == mount.id)?;
            per_second((earlier?, count(&before.under_store)), (now, count(&mount.under_store)))
        };
        vec![
            escape_unprintable(&mount.path),
            number(rate(|traffic| traffic.read_requests + traffic.other_requests)),
            bytes(rate(|traffic| traffic.read_bytes)),
            bytes(rate(|traffic| traffic.write_bytes)),
            number(rate(|traffic| traffic.failures.values().sum())),
            mount.under_store.in_flight.to_string(),
        ]
    });
    table(&["under-store of", ">requests/s", ">  read/s", ">written/s", ">failures/s", ">in flight"], rows)
}

/// Only those that have been used.
fn interfaces(earlier: Option<&Cluster>, now: &Cluster) -> Option<String> {
    let row = |interface: &Interface| {
        let rate = |count: fn(&Interface) -> u64| {
            let before = earlier?.interfaces.iter().find(|before| before.name == interface.name)?;
            per_second((earlier?, count(before)), (now, count(interface)))
        };
        vec![
            interface.name.clone(),
            number(rate(|traffic| traffic.requests)),
            bytes(rate(|traffic| traffic.read_bytes)),
            bytes(rate(|traffic| traffic.written_bytes)),
            number(rate(|traffic| traffic.failures)),
        ]
    };
    let rows: Vec<_> = now.interfaces.iter().filter(|interface| interface.requests > 0).map(row).collect();
    (!rows.is_empty()).then(|| table(&["interface", ">requests/s", ">  read/s", ">written/s", ">failures/s"], rows))
}

/// `None` if the counter has begun again, because its process has restarted.
fn per_second((earlier, before): (&Cluster, u64), (now, count): (&Cluster, u64)) -> Option<f64> {
    Some(count.checked_sub(before)? as f64 * 1000.0 / now.time_ms.saturating_sub(earlier.time_ms).max(1) as f64)
}

fn number(rate: Option<f64>) -> String {
    rate.map_or(UNKNOWN.to_owned(), |rate| format!("{rate:.1}"))
}

pub(super) fn percent(ratio: Option<f64>) -> String {
    ratio.map_or(UNKNOWN.to_owned(), |ratio| format!("{:.0}%", ratio * 100.0))
}

fn bytes(rate: Option<f64>) -> String {
    rate.map_or(UNKNOWN.to_owned(), |rate| human_bytes(rate as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bars_show_any_use_and_never_overflow() {
        let cells = |(used, capacity)| bar("mem", used, capacity).matches('|').count();
        assert_eq!([(0, 0), (0, 9), (1, 1000), (5, 10), (11, 10)].map(cells), [0, 0, 1, BAR_CELLS / 2, BAR_CELLS]);
    }
}
