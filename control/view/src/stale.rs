//! Serves readers from expired metadata while its under-store is away, as with HTTP's `stale-if-error` (RFC 5861).
//! A mount must ask for that, with its option `stale_if_error`.
//!
//! Only what existed is served: a name that was missing fails with the outage's error, since it may exist by now.
//! Clients must therefore not keep an expired listing, so no lease outlasts a stale answer. Changes never come here.

use citius_wire::{Cause, Failure, NamespacePath, Status};

use crate::{AgeLimit, Found, Habits, Since, Source, StoreWait, SyncInterval, Tolerance, View};

/// The error for a name that was missing before the outage. It is final, because programs look for optional files all
/// the time: Spark asks for `_spark_metadata` before each query, and would wait for its time limit.
fn unknown_while_away(path: &NamespacePath) -> Failure {
    let message = format!("the under-store is away, so it is unknown whether {path} exists by now; try again later");
    Failure::new(Status::UnderStore, message).caused_by(Cause::Store)
}

/// The limit for a request's answer while the store is away. `None` if that is the same as at other times.
pub(crate) fn since_while_away(source: &Source, tolerance: &Tolerance) -> Option<Since> {
    let interval_ms = Some(source.interval.as_ms()).filter(|ms| (1..u64::MAX).contains(ms) && !tolerance.is_binding)?;
    let stale = source.stale_if_error.filter(|stale| !stale.is_zero() && source.is_remote())?;
    let age_ms = interval_ms.saturating_add(stale.as_millis().try_into().unwrap_or(u64::MAX));
    Some(Tolerance::of_interval(SyncInterval::Millis(age_ms), tolerance.now_ms).since)
}

/// Whether a reader gets any answer within the mount's interval while the store is away. Each write of an `async-through`
/// mount begins with a lookup, and must not depend on the store.
fn outlasts_outage(tolerance: &Tolerance, reader: Habits) -> bool {
    tolerance.has_own_limit && reader.writes_behind
}

impl View {
    /// Whether a reader need not wait for a store that is away.
    pub(crate) fn can_do_without_store(
        &self,
        source: &Source,
        path: &NamespacePath,
        tolerance: &Tolerance,
        reader: Habits,
    ) -> bool {
        // A listing that has not expired says without the store that a name is missing.
        let has_stale_answer = |since: Since| {
            let known = self.cache.last_known(source.id, source.relative(path));
            known.is_some_and(|(found, at_ms)| since.accepts(at_ms) && !tolerance.accepts(&found, at_ms))
        };
        outlasts_outage(tolerance, reader) || since_while_away(source, tolerance).is_some_and(has_stale_answer)
    }

    /// The answer for a reader whose [fetch](Self::fetch) has found the store away, if the cache has one that will do.
    pub fn answer_while_away(
        &self,
        source: &Source,
        path: &NamespacePath,
        tolerance: &Tolerance,
        reader: Habits,
    ) -> Option<Result<Found, Failure>> {
        let (found, at_ms) = self.cache.last_known(source.id, source.relative(path))?;
        let of_mount = Tolerance::new(source.interval, AgeLimit::OfMount, tolerance.now_ms);
        if outlasts_outage(tolerance, reader) && of_mount.since.accepts(at_ms) {
            return Some(Ok(found));
        }
        let answer = if found == Found::Nothing { Err(unknown_while_away(path)) } else { Ok(found) };
        since_while_away(source, tolerance)?.accepts(at_ms).then_some(answer)
    }

    /// Returns the answer to a request to a store, or `None` if that is away.
    pub async fn ask<T: Send + 'static>(
        &self,
        source: &Source,
        request: impl Future<Output = Result<T, Failure>> + Send + 'static,
    ) -> Option<Result<T, Failure>> {
        let _wait = StoreWait::begin();
        source.outage.ask(&self.runtime, request).await
    }

    /// Returns the answer to a request about `path`, or `None` if the store is away and expired metadata must do.
    pub(crate) async fn ask_unless_away<T: Send + 'static>(
        &self,
        source: &Source,
        path: &NamespacePath,
        request: impl Future<Output = Result<T, Failure>> + Send + 'static,
    ) -> Option<Result<T, Failure>> {
        let answer = self.ask(source, request).await;
        if answer.is_none() {
            source.outage.note_stale_answer();
            self.host.recall(path).await;
        }
        answer
    }
}
