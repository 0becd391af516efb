//! Mounts, their traffic, and the results of checking them.

use citius_client::{MountCheckup, MountInfo, MountTraffic};
use serde::Serialize;
use std::collections::BTreeMap;
use utoipa::ToSchema;

/// An under-store at a path of the namespace.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Mount {
    /// Its id.
    pub id: u64,
    /// The mount point.
    pub path: String,
    /// The URI of the under-store, without user and password.
    pub uri: String,
    /// Its options, with secrets masked.
    pub options: BTreeMap<String, String>,
    /// True if writes are refused.
    pub read_only: bool,
    /// How long cached metadata is used; -1 for ever, -2 automatic.
    pub sync_interval_ms: i64,
    /// The requests to its under-store.
    pub under_store: Traffic,
    /// Its use, if it is a scratch directory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scratch: Option<ScratchUsage>,
    /// Why the master cannot open its under-store, if it is degraded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub degraded_reason: Option<String>,
    /// How its under-store fails its requests, if it does.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
}

/// The use of a scratch directory.
#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
pub struct ScratchUsage {
    /// The most bytes that its files may have together.
    pub size_bytes: u64,
    /// The bytes that they have. Each file counts as at least 4 KiB.
    pub used_bytes: u64,
    /// The number of its files.
    pub files: u64,
    /// The files that were evicted or lost since the leading master took over.
    pub evicted_files: u64,
}

impl From<citius_wire::ScratchUsage> for ScratchUsage {
    fn from(
        citius_wire::ScratchUsage { size_bytes, used_bytes, files, evicted_files }: citius_wire::ScratchUsage,
    ) -> Self {
        Self { size_bytes, used_bytes, files, evicted_files }
    }
}

/// Requests of all processes to an under-store, since each of them started.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Traffic {
    /// Requests for the content of files.
    pub read_requests: u64,
    /// Bytes read.
    pub read_bytes: u64,
    /// Requests for metadata, listings and writes.
    pub other_requests: u64,
    /// Bytes written.
    pub write_bytes: u64,
    /// Requests that were sent again.
    pub retries: u64,
    /// Retries that the mount's budget did not allow.
    pub retries_denied: u64,
    /// Second requests for slow reads.
    pub hedges: u64,
    /// Requests that the circuit breaker held back.
    pub barred: u64,
    /// Requests that a cache or another request made unnecessary.
    pub saved_requests: u64,
    /// Failed requests by kind.
    pub failures: BTreeMap<String, u64>,
    /// Response times by operation. Operations without requests are left out.
    pub latencies: BTreeMap<String, Latency>,
    /// Requests that may be in flight.
    pub concurrency_limit: u64,
    /// Requests in flight.
    pub in_flight: u64,
    /// The circuit breaker: `closed`, `half-open` or `open`.
    pub breaker: String,
    /// The error that opened it.
    pub breaker_reason: String,
}

/// Response times, rounded up to a power of two; null above two minutes.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Latency {
    /// Number of requests.
    pub requests: u64,
    /// The median.
    pub p50_us: Option<u64>,
    /// The 99th percentile.
    pub p99_us: Option<u64>,
}

/// The diagnosis of an under-store.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Checkup {
    /// Its URI, without secrets.
    pub uri: String,
    /// True if no step failed.
    pub works: bool,
    /// The steps in their order.
    pub steps: Vec<Step>,
    /// The features of the store.
    pub abilities: Vec<Ability>,
}

/// One step of a diagnosis.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Step {
    /// Its name.
    pub name: String,
    /// `passed`, `failed` or `skipped`.
    pub result: String,
    /// The observation, or the reason of a failure with advice.
    pub words: String,
    /// Its duration.
    pub took_us: u64,
}

/// One feature of an under-store.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct Ability {
    /// Its name.
    pub name: String,
    /// How far the store supports it.
    pub answer: String,
    /// True if it was tested, and not only declared.
    pub seen: bool,
}

impl From<MountInfo> for Mount {
    fn from(info: MountInfo) -> Self {
        Self {
            id: info.mount.0.into(),
            path: info.path,
            uri: info.uri,
            options: info.options.into_iter().collect(),
            read_only: info.read_only,
            sync_interval_ms: info.sync_interval_ms,
            under_store: (*info.traffic).into(),
            scratch: info.scratch.map(Into::into),
            degraded_reason: info.degraded_reason,
            failure: info.failure,
        }
    }
}

impl From<MountTraffic> for Traffic {
    fn from(traffic: MountTraffic) -> Self {
        let latencies = traffic.each_latency().filter(|(_, times)| times.count() > 0).map(|(operation, times)| {
            let p50_us = times.percentile_us(50);
            let p99_us = times.percentile_us(99);
            (operation.to_owned(), Latency { requests: times.count(), p50_us, p99_us })
        });
        Self {
            read_requests: traffic.read_requests,
            read_bytes: traffic.read_bytes,
            other_requests: traffic.other_requests,
            write_bytes: traffic.write_bytes,
            retries: traffic.retries,
            retries_denied: traffic.retries_denied,
            hedges: traffic.hedges,
            barred: traffic.barred,
            saved_requests: traffic.saved_requests,
            concurrency_limit: traffic.concurrency_limit,
            in_flight: traffic.in_flight,
            failures: traffic.each_failure().map(|(kind, count)| (kind.to_owned(), count)).collect(),
            latencies: latencies.collect(),
            breaker: traffic.breaker.name().to_owned(),
            breaker_reason: traffic.breaker_reason,
        }
    }
}

impl From<MountCheckup> for Checkup {
    fn from(checkup: MountCheckup) -> Self {
        let works = checkup.failure().is_none();
        let steps = checkup.steps.into_iter().map(|step| Step {
            name: step.name,
            result: step.result.name().to_owned(),
            words: step.words,
            took_us: step.took_us,
        });
        let abilities = checkup.abilities.into_iter().map(|ability| Ability {
            name: ability.name,
            answer: ability.answer,
            seen: ability.is_seen,
        });
        Self { uri: checkup.uri, works, steps: steps.collect(), abilities: abilities.collect() }
    }
}
