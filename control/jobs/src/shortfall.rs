//! Adds a warning to a cache load job if only some of its files are still cached when it ends.
//!
//! Blocks that are loaded later can evict earlier ones, so only the job's last task can measure this. Checking a file
//! takes as long as loading a small one, so the check runs only if some task has reported evictions in the job's log.

use crate::attempt::Attempt;
use citius_client::{Cached, Error, EvictionMark, Walk};
use citius_wire::Tally;
use std::time::Duration;

const EVICTION_LINE: &str = "blocks have left the cache during this load\n";
const WARNING_START: &str = "not all files stayed in the cache";

/// Whether this is the warning that a load job's files did not all stay in the cache.
pub fn is_shortfall(warning: &str) -> bool {
    warning.starts_with(WARNING_START)
}

/// Runs at the end of a load task. Logs whether the cache has evicted blocks since `before`, a snapshot from the task's
/// start. If this is the job's last task, also warns if some files did not stay cached.
pub(crate) fn record(attempt: &Attempt, before: Option<EvictionMark>) {
    // A retried task is treated as if blocks had been evicted. The earlier attempt may have ended because its worker
    // died, and the blocks cached on that worker would then be gone.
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
    // Each task reports its own counts before it reads the job's totals. So even if tasks finish together, at least one
    // sees the complete totals.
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
