//! `citius cluster`.

use super::mount;
use crate::args::GlobalArgs;
use crate::error::CliError;
use crate::output::{counted, escape_unprintable, human_bytes, json_line, table};
use citius_client::{Client, ClusterInfo, MEMORY_TIER, WorkerInfo};
use citius_control::{backlog_json, device_json};
use serde_json::{Map, Value, json};
use std::io::{self, Write};

/// Prints the state of the cluster.
pub(crate) fn run(client: &Client, global: &GlobalArgs) -> Result<(), CliError> {
    let cluster = client.cluster()?;
    let mut out = io::stdout().lock();
    if global.json {
        json_line(&mut out, &to_json(&cluster))?;
    } else {
        print(&cluster, &mut out)?;
    }
    Ok(())
}

fn print(cluster: &ClusterInfo, out: &mut impl Write) -> io::Result<()> {
    writeln!(
        out,
        "cluster {}  release {}  ring epoch {}  uptime {} s",
        cluster.cluster,
        cluster.release,
        cluster.epoch,
        cluster.uptime_ms / 1000
    )?;
    writeln!(out, "master  {}  http://{}", cluster.rpc_address, cluster.http_address)?;
    let backlog = &cluster.backlog;
    let (bytes, limit) = (human_bytes(backlog.bytes), human_bytes(backlog.bytes_max));
    write!(out, "backlog {} to persist, {bytes} of at most {limit}", counted(backlog.files, "file"))?;
    match backlog.files {
        0 => writeln!(out)?,
        _ => writeln!(out, ", the oldest for {} s", backlog.oldest_age_ms / 1000)?,
    }
    for warning in &cluster.warnings {
        writeln!(out, "warning: {}", escape_unprintable(warning))?;
    }
    let workers = cluster.workers.iter().map(|worker| {
        let counters = &worker.counters;
        let hits = counters.hits + counters.disk_hits;
        let reads = hits + counters.misses;
        vec![
            worker.worker.to_string(),
            worker.data_address.clone(),
            if worker.live {
                "live".to_owned()
            } else {
                format!("dead, last seen {} s ago", worker.seen_ms_ago / 1000)
            },
            worker.shards.to_string(),
            worker.backing.clone(),
            format!("{} of {}", human_bytes(counters.memory_used_bytes), human_bytes(counters.memory_capacity_bytes)),
            if reads == 0 { "-".to_owned() } else { format!("{:.1}%", 100.0 * hits as f64 / reads as f64) },
        ]
    });
    writeln!(out)?;
    write!(
        out,
        "{}",
        table(&["worker", "address", "state", ">shards", "memory type", ">memory used", ">hit ratio"], workers)
    )?;
    print_devices(&cluster.workers, out)?;
    writeln!(out)?;
    write!(out, "{}", mount::as_table(&cluster.mounts))
}

/// Prints the devices of the live workers, if they have any. The warnings say why a device has failed.
fn print_devices(workers: &[WorkerInfo], out: &mut impl Write) -> io::Result<()> {
    let mut rows = Vec::new();
    for worker in workers.iter().filter(|worker| worker.live) {
        rows.extend(worker.devices.iter().map(|device| {
            vec![
                worker.worker.to_string(),
                escape_unprintable(&device.tier),
                escape_unprintable(&device.path),
                if device.failure.is_some() { "FAILED" } else { "ok" }.to_owned(),
                format!("{} of {}", human_bytes(device.used_bytes), human_bytes(device.capacity_bytes)),
                device.blocks.to_string(),
                human_bytes(device.read_bytes),
                human_bytes(device.written_bytes),
            ]
        }));
    }
    if rows.is_empty() {
        return Ok(());
    }
    write!(out, "\n{}", table(&["worker", "tier", "device", "state", ">used", ">blocks", ">read", ">written"], rows))
}

fn to_json(cluster: &ClusterInfo) -> Value {
    json!({
        "cluster": cluster.cluster.to_string(),
        "release": cluster.release,
        "epoch": cluster.epoch.0,
        "endpoints": { "rpc": cluster.rpc_address, "http": cluster.http_address },
        "uptime_ms": cluster.uptime_ms,
        "applied_index": cluster.applied_index,
        "inodes": cluster.inodes,
        "backlog": backlog_json(&cluster.backlog),
        "workers": cluster.workers.iter().map(worker_json).collect::<Vec<_>>(),
        "mounts": cluster.mounts.iter().map(mount::to_json).collect::<Vec<_>>(),
        "warnings": cluster.warnings,
    })
}

fn worker_json(worker: &WorkerInfo) -> Value {
    let counters: Map<String, Value> =
        worker.counters.each().map(|(name, value)| (name.to_owned(), Value::from(value))).collect();
    let mut tiers: Value = worker
        .tiers()
        .map(|tier| (tier.name, json!({ "capacity_bytes": tier.capacity_bytes, "used_bytes": tier.used_bytes })))
        .collect();
    tiers[MEMORY_TIER]["pinned_bytes"] = json!(worker.counters.memory_pinned_bytes);
    json!({
        "id": worker.worker.to_string(),
        "incarnation": worker.incarnation.0,
        "data": worker.data_address,
        "live": worker.live,
        "seen_ms_ago": worker.seen_ms_ago,
        "shards": worker.shards,
        "backing": worker.backing,
        "tiers": tiers,
        "devices": worker.devices.iter().map(device_json).collect::<Vec<_>>(),
        "counters": counters,
    })
}
