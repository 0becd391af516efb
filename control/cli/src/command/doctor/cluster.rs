//! Diagnoses a running cluster. Counters cover the time since their processes started, so they only cause notes.

use super::finding::Finding;
use super::finding::Severity::{Error, Note, Warning};
use crate::output::{counted, human_bytes};
use citius_api::{Cluster, HealthState, Mount, Problem, Worker};
use citius_client::raw::wire::shell_operand;
use citius_engine::tier::mem::Backing;

/// Fewer requests say nothing about a ratio.
const REQUESTS_MIN: u64 = 100;
const UNEVICTABLE_PERCENT_MAX: u64 = 90;
const RETRIED_PERCENT_MAX: u64 = 5;
/// Limit of the 99th percentile of the time to a read's first byte.
const READ_LATENCY_US_MAX: u64 = 2_000_000;

/// The result of asking a master.
pub(super) enum Contact {
    /// No master is named, and none runs in the home.
    NoCluster,
    Failed(String),
    Reached {
        cluster: Box<Cluster>,
        /// Addresses of live workers to which this machine cannot connect.
        unreachable: Vec<String>,
        /// Mount points that cannot be listed, with the errors.
        unlistable: Vec<(String, String)>,
    },
}

pub(super) fn diagnose(contact: &Contact) -> Vec<Finding> {
    let (cluster, unreachable, unlistable) = match contact {
        Contact::NoCluster => {
            let fix = "start one with `citius local`, or name one with `--master HOST:PORT --token-file FILE`";
            return vec![Finding::new("cluster", "none runs in this home").problem(Note, "not checked", fix)];
        }
        Contact::Failed(error) => {
            let fix = "start the master, or correct `--master` and `--token-file`";
            return vec![Finding::new("cluster", "cannot be used").problem(Error, error, fix)];
        }
        Contact::Reached { cluster, unreachable, unlistable } => (cluster, unreachable, unlistable),
    };
    let live = || cluster.workers.iter().filter(|worker| worker.live);
    let workers = counted(live().count() as u64, "worker");
    let mounts = counted(cluster.mounts.len() as u64, "mount");
    let mut findings = vec![Finding::new("cluster", format!("master {}, {workers}, {mounts}", cluster.endpoints.rpc))];
    let severity = if cluster.health.state == HealthState::Unavailable { Error } else { Warning };
    let finding = |check, severity, Problem { message, advice }: &Problem| Finding {
        check,
        severity,
        message: message.clone(),
        fix: advice.clone(),
    };
    findings.extend(cluster.health.problems.iter().map(|problem| finding("health", severity, problem)));
    findings.extend(cluster.sizing.shortage.iter().map(|problem| finding("cache-size", Note, problem)));
    findings.extend(unreachable.iter().map(|address| {
        let fix = "open its port in the firewall, or correct its `--data-listen` and `--advertise`";
        Finding::new("worker", address).problem(Error, "this machine cannot connect to it", fix)
    }));
    findings.extend(unlistable.iter().map(|(path, error)| {
        Finding::new("mount", path).problem(Error, error, format!("`citius mount check {}`", shell_operand(path)))
    }));
    findings.extend(live().flat_map(worker));
    findings.extend(cluster.mounts.iter().flat_map(mount));
    findings
}

fn worker(worker: &Worker) -> Vec<Finding> {
    let mut findings = Vec::new();
    let pinned_bytes = worker.counter("memory_pinned_bytes");
    let fact = || Finding::new("worker", &worker.data);
    if worker.backing == Backing::Small.name() {
        findings.push(fact().problem(Warning, "it has no hugepages", "run `citius doctor` on its machine"));
    }
    if exceeds(pinned_bytes, UNEVICTABLE_PERCENT_MAX, worker.counter("memory_capacity_bytes")) {
        let consequence = format!("{} cannot be evicted, nearly all of its memory", human_bytes(pinned_bytes));
        let fix = "`citius persist /`, or unpin some of `citius pin --list`";
        findings.push(fact().problem(Warning, &consequence, fix));
    }
    findings
}

fn mount(mount: &Mount) -> Vec<Finding> {
    let mut findings = Vec::new();
    let traffic = &mount.under_store;
    let fact = || Finding::new("mount", &mount.path);
    let requests = traffic.read_requests.saturating_add(traffic.other_requests);
    if requests >= REQUESTS_MIN && exceeds(traffic.retries, RETRIED_PERCENT_MAX, requests) {
        let consequence = format!("{} of {requests} requests were retries", traffic.retries);
        findings.push(fact().problem(
            Note,
            &consequence,
            format!("`citius mount check {}`", shell_operand(&mount.path)),
        ));
    }
    let reads = traffic.latencies.get("read").filter(|latency| latency.requests >= REQUESTS_MIN);
    if reads.is_some_and(|latency| latency.p99_us.is_none_or(|us| us > READ_LATENCY_US_MAX)) {
        let fix = format!(
            "`citius mount set {} --option hedge=on`, or `citius load` files before they are needed",
            shell_operand(&mount.path)
        );
        findings.push(fact().problem(Note, "one read in a hundred has waited for more than a second", fix));
    }
    findings
}

fn exceeds(part: u64, percent: u64, whole: u64) -> bool {
    u128::from(part) * 100 > u128::from(whole) * u128::from(percent)
}

#[cfg(test)]
mod tests {
    use super::*;
    use citius_api::Latency;
    use citius_client::MountTraffic;

    fn fixes(findings: Vec<Finding>) -> String {
        findings.into_iter().filter_map(|finding| finding.fix).collect()
    }

    #[test]
    fn a_worker_should_have_hugepages() {
        let advise = |backing: Backing| {
            fixes(worker(&Worker {
                id: "w".to_owned(),
                incarnation: 1,
                data: "host:1".to_owned(),
                live: true,
                seen_ms_ago: 0,
                shards: 1,
                backing: backing.name().to_owned(),
                tiers: [].into(),
                devices: Vec::new(),
                counters: [].into(),
            }))
        };
        assert_eq!(advise(Backing::Thp), "");
        assert!(advise(Backing::Small).contains("on its machine"));
    }

    #[test]
    fn mounts_are_judged_after_enough_requests_and_their_paths_are_quoted() {
        let advise = |requests, retries, p99_us| {
            let traffic = MountTraffic { read_requests: requests, retries, ..MountTraffic::default() };
            let latencies = [("read".to_owned(), Latency { requests, p50_us: None, p99_us })].into();
            fixes(mount(&Mount {
                id: 1,
                path: "/it's".to_owned(),
                uri: "s3://b".to_owned(),
                options: [].into(),
                read_only: false,
                sync_interval_ms: 0,
                under_store: citius_api::Traffic { latencies, ..traffic.into() },
                scratch: None,
                degraded_reason: None,
                failure: None,
            }))
        };
        assert_eq!(advise(REQUESTS_MIN - 1, 50, None), "");
        assert_eq!(advise(100, RETRIED_PERCENT_MAX, Some(READ_LATENCY_US_MAX)), "");
        assert_eq!(advise(100, RETRIED_PERCENT_MAX + 1, Some(1)), r"`citius mount check '/it'\''s'`");
        assert!(advise(100, 0, Some(READ_LATENCY_US_MAX + 1)).contains("hedge=on"));
    }
}
