//! Makes room for a rerun. It writes all files of its record again, while those that have survived still take memory
//! and cannot be evicted. Once they are persisted they can, and the rerun needs no more room than the first run.

use crate::launch::check_attempt;
use citius_client::{Client, Error, Persistence, Walk, WalkEntry};
use citius_jobs::Attempt;
use citius_wire::{LineageInfo, LineageState, SUCCESS_MARKER};
use std::time::{Duration, Instant};

/// Blocks are spread by their hash, so a rerun wants this many times the size of its outputs.
const ROOM_FACTOR: u64 = 2;
/// If no file is persisted for this long, the rerun tries with the room that there is.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// If memory is short, persists surviving outputs: those of the record, and then those of other records.
pub(crate) fn make_room(attempt: &Attempt, record: &LineageInfo) -> Result<(), Error> {
    let client = &attempt.client;
    let mut lacking_bytes = record.bytes.saturating_mul(ROOM_FACTOR).saturating_sub(free_bytes(client)?);
    if lacking_bytes == 0 {
        return Ok(());
    }
    let others = client.lineages()?.into_iter().filter(|other| other.id != record.id);
    let others = others.filter(|other| !matches!(other.state, LineageState::Persisted | LineageState::Obsolete));
    let outputs =
        Vec::from_iter(record.spec.outputs.iter().cloned().chain(others.flat_map(|other| other.spec.outputs)));
    let mut queued = Vec::new();
    for WalkEntry { path, info, .. } in Walk::files(client, &outputs).flatten() {
        // A marker would wait for the lost files, and so for this run.
        let is_marker = citius_wire::split(&path).1 == SUCCESS_MARKER;
        if is_in_memory(info.persistence) && !is_marker && client.start_persist(&path).is_ok() {
            lacking_bytes = lacking_bytes.saturating_sub(info.length);
            queued.push(path);
        }
        if lacking_bytes == 0 {
            break;
        }
    }
    // `Client::persist` would also wait for the recomputation of a file that is lost meanwhile.
    for path in queued {
        let started = Instant::now();
        while client.stat(&path).is_ok_and(|info| is_in_memory(info.persistence)) {
            check_attempt(attempt)?;
            if started.elapsed() > PROGRESS_TIMEOUT {
                return Ok(());
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
    Ok(())
}

fn is_in_memory(persistence: Persistence) -> bool {
    matches!(persistence, Persistence::MemoryOnly | Persistence::Pending)
}

/// The bytes that can be written before the fullest worker has no memory left to evict.
fn free_bytes(client: &Client) -> Result<u64, Error> {
    let workers = client.cluster()?.workers;
    let free = workers.iter().filter(|worker| worker.live).map(|worker| &worker.counters).map(|counters| {
        counters.memory_capacity_bytes.saturating_sub(counters.memory_pinned_bytes + counters.memory_mapped_bytes)
    });
    Ok(free.clone().min().unwrap_or(0) * free.count() as u64)
}
