//! Logs operations that take longer than a threshold.
//!
//! A [`Timer`] reads the clock twice, and formats and locks nothing unless its operation was slow. Only operations that
//! wait for a disk, a network or memory have one: requests that are answered from memory pay nothing.
//!
//! Like the log that they feed, the threshold and the rate limits belong to the process.

mod rate_limit;

use rate_limit::RateLimit;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

static THRESHOLD_MS: AtomicU64 = AtomicU64::new(u64::MAX);
static COUNT: AtomicU64 = AtomicU64::new(0);
/// One limit for each kind of operation, so that a flood of slow fetches does not hide one slow rename.
static LIMITS: Mutex<BTreeMap<&str, RateLimit>> = Mutex::new(BTreeMap::new());

/// Logs operations that take at least this long. Before the first call, none is logged.
pub fn set_threshold(threshold: Duration) {
    THRESHOLD_MS.store(millis(threshold), Relaxed);
}

/// The number of slow operations in this process, including those that the rate limit kept out of the log.
pub fn count() -> u64 {
    COUNT.load(Relaxed)
}

/// Times an operation until it is dropped, so failed and cancelled operations count too.
#[must_use = "the operation ends when the timer is dropped"]
pub struct Timer<Subject: Fn() -> String> {
    operation: &'static str,
    subject: Subject,
    started: Instant,
}

impl<Subject: Fn() -> String> Timer<Subject> {
    /// Starts to time an operation. `subject` describes what it works on, and must not reveal secrets.
    pub fn start(operation: &'static str, subject: Subject) -> Self {
        Self { operation, subject, started: Instant::now() }
    }
}

impl<Subject: Fn() -> String> Drop for Timer<Subject> {
    fn drop(&mut self) {
        let elapsed_ms = millis(self.started.elapsed());
        if elapsed_ms >= THRESHOLD_MS.load(Relaxed) {
            report(self.operation, elapsed_ms, &self.subject);
        }
    }
}

#[cold]
fn report(operation: &'static str, elapsed_ms: u64, subject: &dyn Fn() -> String) {
    COUNT.fetch_add(1, Relaxed);
    let mut limits = LIMITS.lock().unwrap_or_else(PoisonError::into_inner);
    let Some(suppressed) = limits.entry(operation).or_default().admit(Instant::now()) else { return };
    drop(limits);
    let suppressed = (suppressed > 0).then_some(suppressed);
    // The subject is quoted and escaped, so that a file name cannot forge a line.
    tracing::warn!(%operation, elapsed_ms, subject = ?subject(), suppressed, "slow operation");
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
