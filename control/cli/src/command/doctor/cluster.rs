//! Diagnoses a running cluster. Counters cover the time since their processes started, so they only cause notes.

use super::finding::Finding;
use super::finding::Severity::{Error, Note, Warning};
use crate::output::{counted, human_bytes};
use citius_client::{ClusterInfo, MountInfo, WorkerInfo};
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
        cluster: Box<ClusterInfo>,
        /// Addresses of live workers to which this machine cannot connect.
        unreachable: Vec<String>,
    },
}

pub(super) fn diagnose(contact: &Contact) -> Vec<Finding> {
    let (cluster, unreachable) = match contact {
        Contact::NoCluster => {
            let fix = "start one with `citius local`, or name one with `--master HOST:PORT --token-file FILE`";
            return vec![Finding::new("cluster", "none runs in this home").problem(Note, "not checked", fix)];
        }
        Contact::Failed(error) => {
            let fix = "start the master, or correct `--master` and `--token-file`";
            return vec![Finding::new("cluster", "cannot be used").problem(Error, error, fix)];
        }
        Contact::Reached { cluster, unreachable } => (cluster, unreachable),
    };
    let live = || cluster.workers.iter().filter(|worker| worker.live);
    let (workers, mounts) = (counted(live().count() as u64, "worker"), counted(cluster.mounts.len() as u64, "mount"));
    let mut findings = vec![Finding::new("cluster", format!("master {}, {workers}, {mounts}", cluster.rpc_address))];
    let severity = if live().count() == 0 { Error } else { Warning };
    findings.extend(cluster.warnings.iter().map(|warning| Finding { severity, ..Finding::new("health", warning) }));
    findings.extend(unreachable.iter().map(|address| {
        let fix = "open its port in the firewall, or correct its `--data-listen` and `--advertise`";
        Finding::new("worker", address).problem(Error, "this machine cannot connect to it", fix)
    }));
    findings.extend(live().flat_map(worker));
    findings.extend(cluster.mounts.iter().flat_map(mount));
    findings
}

fn worker(worker: &WorkerInfo) -> Vec<Finding> {
    let (mut findings, counters) = (Vec::new(), &worker.counters);
    let fact = || Finding::new("worker", &worker.data_address);
    if worker.backing == Backing::Small.name() {
        findings.push(fact().problem(Warning, "it has no hugepages", "run `citius doctor` on its machine"));
    }
    if exceeds(counters.memory_pinned_bytes, UNEVICTABLE_PERCENT_MAX, counters.memory_capacity_bytes) {
        let consequence =
            format!("{} cannot be evicted, nearly all of its memory", human_bytes(counters.memory_pinned_bytes));
        let fix = "`citius persist /`, or unpin some of `citius pin --list`";
        findings.push(fact().problem(Warning, &consequence, fix));
    }
    if counters.evictions > 0 && counters.misses > counters.hits.saturating_add(counters.disk_hits).max(REQUESTS_MIN) {
        let fix = "restart it with more `--memory`, or with `--tier ssd=DIR:SIZE`";
        findings.push(fact().problem(Note, "it evicts blocks, and most reads have missed", fix));
    }
    findings
}

fn mount(mount: &MountInfo) -> Vec<Finding> {
    let (mut findings, traffic) = (Vec::new(), &mount.traffic);
    let fact = || Finding::new("mount", &mount.path);
    let path = shell_quoted(&mount.path);
    let requests = traffic.read_requests.saturating_add(traffic.other_requests);
    if requests >= REQUESTS_MIN && exceeds(traffic.retries, RETRIED_PERCENT_MAX, requests) {
        let consequence = format!("{} of {requests} requests were retries", traffic.retries);
        findings.push(fact().problem(Note, &consequence, format!("`citius mount check {path}`")));
    }
    let reads = traffic.each_latency().find(|(name, latency)| *name == "read" && latency.count() >= REQUESTS_MIN);
    if reads.is_some_and(|(_, latency)| latency.percentile_us(99).is_none_or(|us| us > READ_LATENCY_US_MAX)) {
        let fix = format!("`citius mount set {path} --option hedge=on`, or `citius load` files before they are needed");
        findings.push(fact().problem(Note, "one read in a hundred has waited for more than a second", fix));
    }
    findings
}

fn exceeds(part: u64, percent: u64, whole: u64) -> bool {
    u128::from(part) * 100 > u128::from(whole) * u128::from(percent)
}

/// Quotes a path, because people paste fixes into a shell.
fn shell_quoted(path: &str) -> String {
    format!("'{}'", path.replace('\'', r"'\''"))
}
