//! `/metrics`, in the Prometheus text format.
//!
//! All names begin with `citius_`. The values of labels are bounded: `worker` by the ring, `mount` by the mounts,
//! `kind` and `operation` by the protocol, `tier` and `device` by the flags of workers. Files and clients are never
//! labels.
//!
//! docs/reference/metrics.md is generated from this page.

use std::fmt::Write;

use citius_wire::{
    BacklogInfo, DeviceUsage, InterfaceTraffic, LATENCY_BUCKETS, Latency, LimitUse, MountInfo, MountTraffic,
    ScratchUsage, TierUsage, WorkerInfo,
};

use crate::callers::Viewer;
use crate::cluster::masters;
use crate::member::Member;
use crate::service::Service;
use crate::state::{Job, State};

/// The fields of [`Counters`](citius_wire::Counters) in their order, each with its type and help text.
const WORKER_FIELDS: &[(&str, &str, &str)] = &[
    ("memory_capacity_bytes", "gauge", "Size of the memory tier"),
    ("memory_used_bytes", "gauge", "Bytes of the memory tier in use"),
    ("memory_pinned_bytes", "gauge", "Bytes in memory that cannot be evicted"),
    ("memory_mapped_bytes", "gauge", "Bytes of evicted blocks that clients may still have mapped"),
    ("blocks", "gauge", "Blocks in memory"),
    ("connections", "gauge", "Open connections"),
    ("waiting_writers", "gauge", "Writers that wait for memory"),
    ("requests", "counter", "Requests answered"),
    ("failures", "counter", "Requests that failed"),
    ("hits", "counter", "Reads answered from memory"),
    ("disk_hits", "counter", "Reads that waited for a disk tier"),
    ("misses", "counter", "Reads that waited for an under-store"),
    ("read_bytes", "counter", "Bytes given to readers; mapping a block counts as reading it once"),
    ("written_bytes", "counter", "Bytes received from writers"),
    ("fetched_bytes", "counter", "Bytes fetched from under-stores"),
    ("moved_bytes", "counter", "Bytes fetched from other workers"),
    ("promoted_bytes", "counter", "Bytes moved from disk tiers to memory"),
    ("evictions", "counter", "Blocks evicted"),
    ("wrong_epochs", "counter", "Requests refused because the client had an old ring"),
    ("refetched_sectors", "counter", "Sectors fetched again because a reader found them corrupt"),
    ("maps", "counter", "Blocks mapped by clients"),
    ("read_ahead_requests", "counter", "Fetches that began before a reader had asked for their bytes"),
    ("unused_requests", "gauge", "Fetches of read-ahead whose block nobody has read"),
    ("unused_bytes", "gauge", "Bytes of read-ahead that nobody has read"),
    ("missed_bytes", "counter", "Bytes given to readers that were fetched for them, on demand or ahead"),
];

/// Renders all metrics.
pub(super) fn text(member: &Member) -> String {
    let mut metrics = MetricsPage::default();
    let up = u64::from(member.raft.stopped_by().is_none() && member.raft.leader().is_some());
    metrics.gauge("citius_master_up", "1 while this master leads or follows a leader", up);
    metrics.gauge(
        "citius_master_uptime_seconds",
        "Seconds since this master started",
        member.started.elapsed().as_secs(),
    );

    let rpc = member.rpc.totals();
    metrics.gauge("citius_master_rpc_connections", "Open connections", member.config.connections.used());
    metrics.counter("citius_master_rpc_accepted_total", "Connections accepted", rpc.accepted);
    metrics.counter(
        "citius_master_rpc_turned_away_total",
        "Connections rejected because the limit was reached",
        rpc.rejected,
    );
    metrics.counter(
        "citius_master_rpc_unauthenticated_total",
        "Connections without a valid token",
        rpc.unauthenticated,
    );
    metrics.counter(
        "citius_master_rpc_bad_frames_total",
        "Connections closed because of an invalid frame",
        rpc.bad_frames,
    );
    metrics.counter("citius_master_rpc_requests_total", "Requests received", rpc.requests);
    let help = "Requests that could not be answered from memory";
    metrics.counter("citius_master_rpc_requests_elsewhere_total", help, rpc.requests_deferred);
    let help = "Operations in the process of the master that reached --slow-threshold";
    metrics.counter("citius_master_slow_operations_total", help, citius_slow_log::count());

    let log = member.raft.metrics();
    metrics.counter("citius_master_log_entries_total", "Log entries written since the log was created", log.next_index);
    metrics.counter(
        "citius_master_log_applied_total",
        "Log entries applied since the log was created",
        log.applied_next_index,
    );
    metrics.counter("citius_master_log_syncs_total", "Syncs of the log since the master started", log.syncs);
    let stopped = u64::from(member.raft.stopped_by().is_some());
    metrics.gauge("citius_master_log_stopped", "1 while a full disk or another error has stopped the log", stopped);
    metrics.gauge("citius_master_log_bytes", "Size of the log files", log.log_bytes);
    metrics.gauge("citius_master_snapshot_bytes", "Size of the last snapshot", log.snapshot_bytes);

    metrics.gauge("citius_master_term", "The Raft term, which grows with every election", log.term);
    let service = member.service();
    metrics.gauge(
        "citius_master_leader",
        "1 on the leader, which alone has the metrics below",
        service.is_some().into(),
    );
    if let Some(service) = service {
        of_leader(&mut metrics, &service);
        metrics.users(&service.largest_uses());
    }
    metrics.text
}

fn of_leader(metrics: &mut MetricsPage, service: &Service) {
    let cluster = service.cluster.cluster_info(Viewer::SUPERUSER);
    let masters = masters::health(&service.leader.raft);
    let unreachable = masters.iter().filter(|master| master.info.is_reachable == Some(false)).count();
    metrics.gauge("citius_masters", "Masters of the cluster", masters.len() as u64);
    metrics.gauge("citius_masters_unreachable", "Masters that do not answer the leader", unreachable as u64);
    let lagging = masters.iter().filter(|master| master.is_lagging).count();
    metrics.gauge("citius_masters_lagging", "Masters that lack log entries older than 5 s", lagging as u64);

    let cache = service.cluster.cache_figures();
    metrics.counter("citius_master_cache_hits_total", "Lookups answered from the cache", cache.hits);
    metrics.counter("citius_master_cache_misses_total", "Lookups that were sent to an under-store", cache.misses);
    metrics.counter(
        "citius_master_cache_joined_total",
        "Lookups that shared the request of another lookup",
        cache.joined,
    );
    metrics.gauge("citius_master_cache_entries", "Entries in the cache", cache.entries);
    metrics.gauge(
        "citius_master_metadata_leases",
        "Leases of clients on directories",
        service.leader.lease_count() as u64,
    );

    let (intents, publications, remains) = service.leader.state(|state| {
        (state.intents().count() as u64, state.unsettled().count() as u64, state.orphaned_uploads().count() as u64)
    });
    metrics.gauge("citius_master_inodes", "Names in the replicated state", cluster.inodes);
    metrics.gauge("citius_master_intents", "Pending directory creations, deletes and renames", intents);
    metrics.gauge("citius_master_publications", "Files being published", publications);
    metrics.gauge("citius_master_remains", "Aborted writes that must be cleaned up in under-stores", remains);
    metrics.gauge("citius_master_tasks", "Tasks queued for workers", service.cluster.tasks_queued());
    metrics.gauge("citius_ring_epoch", "The epoch of the ring", cluster.epoch.0);
    let live = cluster.workers.iter().filter(|worker| worker.live).count() as u64;
    metrics.gauge("citius_workers_live", "Workers in the ring", live);

    metrics.interfaces(&cluster.interfaces);
    metrics.backlog(&cluster.backlog);
    let unsynced =
        service.writes.unsynced_journals().values().fold(0, |sum, journal| journal.unsynced_bytes.saturating_add(sum));
    metrics.gauge("citius_backlog_unsynced_bytes", "Acknowledged bytes that journals still lack", unsynced);
    service.leader.state(|state| metrics.backlog_by_mount(state));
    service.leader.state(|state| metrics.jobs(state));
    metrics.workers(&cluster.workers);
    let live_workers: Vec<_> = cluster.workers.iter().filter(|worker| worker.live).collect();
    metrics.tiers(&live_workers);
    metrics.devices(&live_workers);
    metrics.mounts(&cluster.mounts);
    metrics.events(service);
}

#[derive(Default)]
struct MetricsPage {
    text: String,
}

impl MetricsPage {
    fn backlog(&mut self, backlog: &BacklogInfo) {
        self.gauge("citius_backlog_files", "Files that wait to be persisted", backlog.files);
        self.gauge("citius_backlog_bytes", "Bytes that wait to be persisted", backlog.bytes);
        self.gauge(
            "citius_backlog_limit_bytes",
            "Size of the backlog of one mount at which its writers wait",
            backlog.bytes_max,
        );
        self.gauge("citius_backlog_oldest_age_seconds", "Age of the oldest file", backlog.oldest_age_ms / 1000);
        self.gauge("citius_backlog_failing_files", "Files whose last attempt failed", backlog.failing_files);
    }

    fn backlog_by_mount(&mut self, state: &State) {
        let name = "citius_mount_backlog_bytes";
        self.head(name, "Bytes that wait to be persisted in one mount", "gauge");
        for mount in state.mounts() {
            let (_, bytes) = state.backlog().size_of(mount.id);
            self.line(format_args!("{name}{{mount=\"{}\"}} {bytes}", escaped(mount.path.as_str())));
        }
    }

    fn events(&mut self, service: &Service) {
        let count = "citius_mount_events_total";
        let lag = "citius_mount_event_lag_seconds";
        self.head(count, "Change events of the under-store", "counter");
        for mounted in service.leader.stores.all() {
            self.line(format_args!(
                "{count}{{mount=\"{}\"}} {}",
                escaped(mounted.path.as_str()),
                mounted.events.lock().count
            ));
        }
        self.head(lag, "Time from the oldest change in the last event message until all clients could see it", "gauge");
        for mounted in service.leader.stores.all() {
            let seconds = mounted.events.lock().lag_ms as f64 / 1000.0;
            self.line(format_args!("{lag}{{mount=\"{}\"}} {seconds}", escaped(mounted.path.as_str())));
        }
    }

    fn interfaces(&mut self, interfaces: &[InterfaceTraffic]) {
        let mut counter = |name, help, count: fn(&InterfaceTraffic) -> u64| {
            self.head(name, help, "counter");
            for traffic in interfaces {
                self.line(format_args!("{name}{{interface=\"{}\"}} {}", traffic.interface.name(), count(traffic)));
            }
        };
        counter("citius_interface_requests_total", "Requests to S3 endpoints or POSIX mounts", |traffic| {
            traffic.requests
        });
        counter("citius_interface_failures_total", "Requests that failed, not by their sender's mistake", |traffic| {
            traffic.failures
        });
        counter("citius_interface_read_bytes_total", "Bytes sent to programs", |traffic| traffic.read_bytes);
        counter(
            "citius_interface_reread_bytes_total",
            "Bytes sent again from mapped blocks, unseen by workers",
            |traffic| traffic.reread_bytes,
        );
        counter("citius_interface_written_bytes_total", "Bytes received from programs", |traffic| {
            traffic.written_bytes
        });
    }

    fn jobs(&mut self, state: &State) {
        let totals = state.job_totals();
        let running = state.active_jobs().flat_map(Job::attempts).count();
        self.gauge("citius_jobs_active", "Jobs that have not ended", state.active_jobs().count() as u64);
        self.gauge("citius_jobs_running_tasks", "Tasks that workers are running", running as u64);
        self.counter("citius_jobs_submitted_total", "Jobs submitted", totals.submitted);
        self.counter("citius_jobs_failed_total", "Jobs that ended with a failure", totals.failed);
        self.counter("citius_jobs_cancelled_total", "Jobs cancelled", totals.cancelled);
        self.counter(
            "citius_jobs_broken_attempts_total",
            "Attempts at tasks that failed or lost their worker",
            totals.broken_attempts,
        );
        self.gauge("citius_master_ttls", "Paths with a TTL", state.ttl_count() as u64);
    }

    fn gauge(&mut self, name: &str, help: &str, value: u64) {
        self.head(name, help, "gauge");
        self.line(format_args!("{name} {value}"));
    }

    fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.head(name, help, "counter");
        self.line(format_args!("{name} {value}"));
    }

    fn workers(&mut self, workers: &[WorkerInfo]) {
        for (i, &(field, kind, help)) in WORKER_FIELDS.iter().enumerate() {
            let suffix = if kind == "counter" { "_total" } else { "" };
            let name = format!("citius_worker_{field}{suffix}");
            self.head(&name, help, kind);
            for worker in workers {
                let value = worker.counters.each().nth(i).map_or(0, |(_, value)| value);
                self.line(format_args!("{name}{{worker=\"{}\"}} {value}", worker.worker));
            }
        }
        self.head("citius_worker_live", "1 while a worker is in the ring", "gauge");
        for worker in workers {
            self.line(format_args!("citius_worker_live{{worker=\"{}\"}} {}", worker.worker, u8::from(worker.live)));
        }
    }

    fn tiers(&mut self, workers: &[&WorkerInfo]) {
        let mut by_tier = |name: &str, help: &str, read: fn(TierUsage<'_>) -> u64| {
            self.head(name, help, "gauge");
            for worker in workers {
                for tier in worker.tiers() {
                    let labels = format!("worker=\"{}\",tier=\"{}\"", worker.worker, escaped(tier.name));
                    self.line(format_args!("{name}{{{labels}}} {}", read(tier)));
                }
            }
        };
        by_tier("citius_tier_capacity_bytes", "Size of a tier, without failed devices", |tier| tier.capacity_bytes);
        by_tier("citius_tier_used_bytes", "Bytes in a tier", |tier| tier.used_bytes);
    }

    fn devices(&mut self, workers: &[&WorkerInfo]) {
        let mut by_device = |field: &str, help: &str, kind: &str, read: fn(&DeviceUsage) -> u64| {
            let name = format!("citius_device_{field}");
            self.head(&name, help, kind);
            for worker in workers {
                for device in &worker.devices {
                    let tier = escaped(&device.tier);
                    let path = escaped(&device.path);
                    let labels = format!("worker=\"{}\",tier=\"{tier}\",device=\"{path}\"", worker.worker);
                    self.line(format_args!("{name}{{{labels}}} {}", read(device)));
                }
            }
        };
        by_device("capacity_bytes", "Bytes that a device may hold", "gauge", |device| device.capacity_bytes);
        by_device("used_bytes", "Bytes on a device", "gauge", |device| device.used_bytes);
        by_device("blocks", "Blocks on a device", "gauge", |device| device.blocks);
        by_device("read_bytes_total", "Bytes read from a device", "counter", |device| device.read_bytes);
        by_device("written_bytes_total", "Bytes written to a device", "counter", |device| device.written_bytes);
        by_device("failed", "1 if a device was taken out of use", "gauge", |device| {
            u64::from(device.failure.is_some())
        });
    }

    fn mounts(&mut self, mounts: &[MountInfo]) {
        let counters = [
            ("read_requests", "Requests that read file content"),
            ("read_bytes", "Bytes read from an under-store"),
            ("other_requests", "All other requests: metadata, listings, writes"),
            ("write_bytes", "Bytes written to an under-store"),
            ("retries", "Requests retried after a failure"),
            ("retries_denied", "Retries that the retry budget did not allow"),
            ("hedges", "Hedged requests for slow reads"),
            ("barred_requests", "Requests not sent because the circuit breaker was open"),
            ("saved_requests", "Requests saved by a cache or by sharing another request"),
        ];
        let counts = |traffic: &MountTraffic| {
            [
                traffic.read_requests,
                traffic.read_bytes,
                traffic.other_requests,
                traffic.write_bytes,
                traffic.retries,
                traffic.retries_denied,
                traffic.hedges,
                traffic.barred,
                traffic.saved_requests,
            ]
        };
        for (i, (field, help)) in counters.into_iter().enumerate() {
            self.by_mount(&format!("citius_mount_{field}_total"), help, "counter", mounts, |traffic| {
                counts(traffic)[i]
            });
        }
        let limit = "Current limit of concurrent requests, summed over workers and master";
        self.by_mount("citius_mount_concurrency_limit", limit, "gauge", mounts, |traffic| traffic.concurrency_limit);
        self.by_mount("citius_mount_requests_in_flight", "Requests in flight", "gauge", mounts, |traffic| {
            traffic.in_flight
        });
        let breaker =
            "State of the circuit breaker: 0 closed, 1 half-open (one probe is sent), 2 open (no requests are sent)";
        self.by_mount("citius_mount_breaker", breaker, "gauge", mounts, |traffic| traffic.breaker as u64);
        self.scratch(mounts);
        self.failures(mounts);
        self.latencies(mounts);
    }

    /// One series for each mount.
    fn by_mount(
        &mut self,
        name: &str,
        help: &str,
        kind: &str,
        mounts: &[MountInfo],
        read: impl Fn(&MountTraffic) -> u64,
    ) {
        self.head(name, help, kind);
        for mount in mounts {
            self.line(format_args!("{name}{{mount=\"{}\"}} {}", escaped(&mount.path), read(&mount.traffic)));
        }
    }

    fn scratch(&mut self, mounts: &[MountInfo]) {
        let mut series = |name, help, kind, value: fn(ScratchUsage) -> u64| {
            self.head(name, help, kind);
            for (path, usage) in mounts.iter().filter_map(|mount| Some((escaped(&mount.path), mount.scratch?))) {
                self.line(format_args!("{name}{{mount=\"{path}\"}} {}", value(usage)));
            }
        };
        series("citius_scratch_size_bytes", "Size of a scratch directory", "gauge", |usage| usage.size_bytes);
        series("citius_scratch_used_bytes", "Bytes of its files", "gauge", |usage| usage.used_bytes);
        series("citius_scratch_files", "Number of its files", "gauge", |usage| usage.files);
        series("citius_scratch_evicted_files_total", "Files that it has evicted or lost", "counter", |usage| {
            usage.evicted_files
        });
    }

    fn failures(&mut self, mounts: &[MountInfo]) {
        let name = "citius_mount_failures_total";
        self.head(name, "Failed requests", "counter");
        for mount in mounts {
            let path = escaped(&mount.path);
            for (kind, count) in mount.traffic.each_failure() {
                self.line(format_args!("{name}{{mount=\"{path}\",kind=\"{kind}\"}} {count}"));
            }
        }
    }

    fn users(&mut self, uses: &[LimitUse]) {
        let mut series = |name, help, value: fn(&LimitUse) -> u64| {
            self.head(name, help, "gauge");
            for row in uses {
                self.line(format_args!(
                    "{name}{{user=\"{}\",limit=\"{}\"}} {}",
                    escaped(&row.user),
                    row.limit,
                    value(row)
                ));
            }
        };
        series("citius_user_usage", "Amount that each of the 20 largest users holds of a shared limit", |row| row.used);
        series("citius_user_allowance", "Amount that this user may hold of it now", |row| row.allowance);
    }

    fn latencies(&mut self, mounts: &[MountInfo]) {
        let name = "citius_mount_request_seconds";
        self.head(name, "Time from a request to the head of its response", "histogram");
        for mount in mounts {
            let path = escaped(&mount.path);
            // The series of an operation begins with its first request.
            for (operation, latency) in mount.traffic.each_latency().filter(|(_, latency)| latency.count() > 0) {
                let labels = format!("mount=\"{path}\",operation=\"{operation}\"");
                let mut cumulative = 0_u64;
                for bucket in 0..LATENCY_BUCKETS {
                    cumulative = cumulative.saturating_add(latency.buckets.get(bucket).copied().unwrap_or(0));
                    let bound = Latency::upper_bound_us(bucket).map(|us| (us as f64 / 1e6).to_string());
                    let bound = bound.as_deref().unwrap_or("+Inf");
                    self.line(format_args!("{name}_bucket{{{labels},le=\"{bound}\"}} {cumulative}"));
                }
                self.line(format_args!("{name}_sum{{{labels}}} {}", latency.sum_us as f64 / 1e6));
                self.line(format_args!("{name}_count{{{labels}}} {cumulative}"));
            }
        }
    }

    fn head(&mut self, name: &str, help: &str, kind: &str) {
        self.line(format_args!("# HELP {name} {help}"));
        self.line(format_args!("# TYPE {name} {kind}"));
    }

    fn line(&mut self, line: std::fmt::Arguments<'_>) {
        writeln!(self.text, "{line}").expect("writing to a string cannot fail");
    }
}

/// Escapes the value of a label: a mount path may contain any character.
fn escaped(value: &str) -> String {
    value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_counters_are_described_and_labels_are_escaped() {
        let known: Vec<&str> = citius_wire::Counters::default().each().map(|(name, _)| name).collect();
        assert_eq!(WORKER_FIELDS.iter().map(|(name, ..)| *name).collect::<Vec<_>>(), known);
        assert_eq!(escaped("a\"b\\c\nd"), "a\\\"b\\\\c\\nd");
    }
}
