//! Puts a warning into the record of a load if only a part of its files has stayed in the cache.
//!
//! Later blocks displace earlier ones, so only the task that ends last can count. Asking about each file takes as long
//! as loading a small one, so that task counts only if some task has written into the job's log that blocks have left
//! the cache.

use crate::attempt::Attempt;
use citius_client::{Cached, Error, EvictionMark, Walk};
use citius_wire::Tally;
use std::time::Duration;

const EVICTION_LINE: &str = "blocks have left the cache during this load\n";
const WARNING_START: &str = "not all files stayed in the cache";

/// Whether a warning of a job says how much of a load had stayed in the cache at its end.
pub fn is_shortfall(warning: &str) -> bool {
    warning.starts_with(WARNING_START)
}

/// Ends a task of a load, which took the mark `before` when it began.
pub(crate) fn record(attempt: &Attempt, before: Option<EvictionMark>) {
    // An earlier attempt may have been lost together with the blocks of its worker.
    if attempt.task.retries > 0 || attempt.client.has_evicted_since(before) {
        attempt.log(EVICTION_LINE);
    }
    let warning = count_if_last(attempt)
        .unwrap_or_else(|error| Some(format!("cannot check how much stayed in the cache: {error}")));
    if !attempt.should_stop() {
        attempt.add(&Tally { warnings: Vec::from_iter(warning), ..Tally::default() });
    }
}

fn count_if_last(attempt: &Attempt) -> Result<Option<String>, Error> {
    // Each task reports before it looks, so at least one sees the results of all.
    attempt.report();
    let job = attempt.client.job(attempt.id.job, Duration::ZERO)?;
    let is_last = job.is_listed && job.tally.files + job.tally.failed >= job.found_files;
    if !is_last || job.tally.is_cut_short || !job.tally.log.contains(EVICTION_LINE) {
        return Ok(None);
    }
    let files = Walk::files(&attempt.client, &attempt.job.paths).flatten().take_while(|_| !attempt.should_stop());
    Ok(warning(attempt.client.cached(files)?, &job.tally))
}

fn warning(cached: Cached, loaded: &Tally) -> Option<String> {
    (cached.bytes < loaded.bytes).then(|| {
        let percent = u128::from(cached.bytes) * 100 / u128::from(loaded.bytes);
        let complete = cached.files.min(loaded.files);
        format!(
            "{WARNING_START}: at the end it had {percent}% of the loaded bytes, and {complete} of {} files completely. \
             `citius du --cached PATH` shows what is cached now",
            loaded.files
        )
    })
}
