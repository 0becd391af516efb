//! Runs many futures concurrently, with a bound on how many wait.

use std::future::Future;
use std::pin::Pin;
use std::task::Poll;

use futures::stream::{FuturesUnordered, StreamExt};
use futures::{FutureExt, poll};

/// Runs `count` futures, created one by one by `start`, and returns their results in order. While `waiting_max` futures
/// are pending, no further one is started.
///
/// Each future is polled once right after its creation. Many complete there, because the state or a local under-store
/// answers at once. Only pending futures move into the `FuturesUnordered`, which costs more than such an answer.
pub(crate) async fn join_bounded<F: Future>(
    count: usize,
    waiting_max: usize,
    start: impl Fn(usize) -> F,
) -> Vec<F::Output> {
    assert!(waiting_max > 0, "at least one future must be allowed to wait");
    let mut results: Vec<Option<F::Output>> = Vec::new();
    results.resize_with(count, || None);
    let mut waiting = FuturesUnordered::new();
    // The allocation of a future that completed at once is used for the next.
    let mut spare: Option<Pin<Box<F>>> = None;
    for i in 0..count {
        let mut future = match spare.take() {
            Some(mut completed) => {
                completed.set(start(i));
                completed
            }
            None => Box::pin(start(i)),
        };
        match poll!(&mut future) {
            Poll::Ready(result) => (results[i], spare) = (Some(result), Some(future)),
            Poll::Pending => waiting.push(future.map(move |result| (i, result))),
        }
        while waiting.len() >= waiting_max
            && let Some((i, result)) = waiting.next().await
        {
            results[i] = Some(result);
        }
    }
    while let Some((i, result)) = waiting.next().await {
        results[i] = Some(result);
    }
    results.into_iter().map(|result| result.expect("every future has completed")).collect()
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    /// Results keep the order of the futures whatever order they complete in, and at most `waiting_max` are pending.
    #[tokio::test]
    async fn keeps_result_order_and_bounds_pending_futures() {
        const WAITING_MAX: usize = 4;
        let now = AtomicUsize::new(0);
        let most = AtomicUsize::new(0);
        let one = |i: usize| {
            let now = &now;
            let most = &most;
            async move {
                most.fetch_max(now.fetch_add(1, Relaxed) + 1, Relaxed);
                // Every third future completes at once. Of the others, later ones complete before earlier ones.
                for _ in 0..if i.is_multiple_of(3) { 0 } else { 9 - i % 9 } {
                    tokio::task::yield_now().await;
                }
                now.fetch_sub(1, Relaxed);
                i
            }
        };
        assert_eq!(join_bounded(100, WAITING_MAX, one).await, (0..100).collect::<Vec<_>>());
        // The pending futures, including the one that was just started.
        assert_eq!(most.load(Relaxed), WAITING_MAX);
        assert!(join_bounded(0, 1, one).await.is_empty());
    }
}
