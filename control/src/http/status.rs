//! `/api/v1/status`: the cluster as JSON. Field names are those of the wire types.

use citius_wire::{BacklogInfo, ClusterInfo, DeviceUsage, MountInfo, WorkerInfo};
use serde_json::{Map, Value, json};

/// Renders the cluster as JSON.
pub(super) fn json(cluster: &ClusterInfo) -> Value {
    json!({
        "cluster": cluster.cluster.to_string(),
        "release": cluster.release,
        "epoch": cluster.epoch.0,
        "rpc_address": cluster.rpc_address,
        "http_address": cluster.http_address,
        "uptime_ms": cluster.uptime_ms,
        "applied_index": cluster.applied_index,
        "inodes": cluster.inodes,
        "backlog": backlog_json(&cluster.backlog),
        "workers": cluster.workers.iter().map(worker).collect::<Vec<_>>(),
        "mounts": cluster.mounts.iter().map(mount).collect::<Vec<_>>(),
        "warnings": cluster.warnings,
    })
}

fn worker(worker: &WorkerInfo) -> Value {
    let counters: Map<String, Value> =
        worker.counters.each().map(|(name, value)| (name.to_owned(), value.into())).collect();
    json!({
        "worker": worker.worker.to_string(),
        // As text: a JavaScript number holds 53 bits.
        "incarnation": worker.incarnation.to_string(),
        "data_address": worker.data_address,
        "shards": worker.shards,
        "backing": worker.backing,
        "live": worker.live,
        "seen_ms_ago": worker.seen_ms_ago,
        "counters": counters,
        "devices": worker.devices.iter().map(device_json).collect::<Vec<_>>(),
    })
}

/// Renders the backlog, for the status page and for `citius cluster --json`.
pub fn backlog_json(backlog: &BacklogInfo) -> Value {
    json!({
        "files": backlog.files,
        "bytes": backlog.bytes,
        "bytes_max": backlog.bytes_max,
        "oldest_age_ms": backlog.oldest_age_ms,
        "failing_files": backlog.failing_files,
        "failure": backlog.failure.as_ref().map(|failure| &failure.message),
    })
}

/// Renders a device, for the status page and for `citius cluster --json`.
pub fn device_json(device: &DeviceUsage) -> Value {
    json!({
        "tier": device.tier,
        "path": device.path,
        "capacity_bytes": device.capacity_bytes,
        "used_bytes": device.used_bytes,
        "blocks": device.blocks,
        "read_bytes": device.read_bytes,
        "written_bytes": device.written_bytes,
        "failure": device.failure,
    })
}

fn mount(mount: &MountInfo) -> Value {
    let options: Map<String, Value> =
        mount.options.iter().map(|(name, value)| (name.clone(), value.clone().into())).collect();
    json!({
        "mount": mount.mount.0,
        "path": mount.path,
        "uri": mount.uri,
        "options": options,
        "read_only": mount.read_only,
        "sync_interval_ms": mount.sync_interval_ms,
        "read_requests": mount.traffic.read_requests,
        "read_bytes": mount.traffic.read_bytes,
        "other_requests": mount.traffic.other_requests,
        "write_bytes": mount.traffic.write_bytes,
        "retries": mount.traffic.retries,
        "failures": mount.traffic.failures_total(),
        "concurrency_limit": mount.traffic.concurrency_limit,
        "in_flight": mount.traffic.in_flight,
        "breaker": mount.traffic.breaker.name(),
        "breaker_reason": mount.traffic.breaker_reason,
    })
}
