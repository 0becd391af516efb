//! Keeps the calls for many paths in flight together, so that their waits for a store overlap.

use citius_wire::NamespacePath;
use core::cell::Cell;
use core::iter::successors;
use futures::{StreamExt as _, future, stream};
use std::collections::HashSet;

/// The most calls in flight that carry no content, or little.
pub const CALLS_IN_FLIGHT_MAX: usize = 64;

/// Runs `call` for each item, `calls_max` at a time, and returns the results in the order of the items.
///
/// No call begins after a result for which `is_last` holds. Those in flight finish, and the other items get no result.
pub async fn in_parallel<T, R>(
    items: impl IntoIterator<Item = T>,
    calls_max: usize,
    is_last: impl Fn(&R) -> bool,
    call: impl AsyncFn(T) -> R,
) -> Vec<R> {
    let has_ended = Cell::new(false);
    let run = async |(index, item)| {
        let result = call(item).await;
        has_ended.set(has_ended.get() || is_last(&result));
        (index, result)
    };
    let begun = stream::iter(items).enumerate().take_while(|_| future::ready(!has_ended.get()));
    let mut results: Vec<(usize, R)> = begun.map(&run).buffer_unordered(calls_max.max(1)).collect().await;
    results.sort_unstable_by_key(|(index, _)| *index);
    results.into_iter().map(|(_, result)| result).collect()
}

/// As [`in_parallel`], for changes whose order matters if they meet. A change waits for all earlier ones if one of its
/// paths is at, above or below a path of theirs.
pub async fn change_in_parallel<'a, T, R, const PATHS: usize>(
    mut changes: &'a [T],
    paths_of: impl Fn(&'a T) -> [&'a str; PATHS],
    is_last: impl Fn(&R) -> bool,
    call: impl AsyncFn(&'a T) -> R,
) -> Vec<R> {
    let mut results = Vec::with_capacity(changes.len());
    while !changes.is_empty() {
        let (round, rest) = changes.split_at(count_independent(changes.iter().map(&paths_of)));
        let ended = in_parallel(round, CALLS_IN_FLIGHT_MAX, &is_last, &call).await;
        changes = if ended.iter().any(&is_last) { &[] } else { rest };
        results.extend(ended);
    }
    results
}

/// The number of leading changes that do not meet each other. An invalid path meets nothing, because its change fails.
fn count_independent<'a, const PATHS: usize>(changes: impl Iterator<Item = [&'a str; PATHS]>) -> usize {
    let upwards = |path: &NamespacePath| successors(Some(path.clone()), NamespacePath::parent);
    let (mut changed, mut at_or_above) = (HashSet::new(), HashSet::new());
    let is_independent = |texts: &[&str; PATHS]| {
        let paths: Vec<_> = texts.iter().flat_map(|text| NamespacePath::parse(text)).collect();
        let meets =
            paths.iter().any(|path| at_or_above.contains(path) || upwards(path).any(|up| changed.contains(&up)));
        at_or_above.extend(paths.iter().flat_map(upwards));
        changed.extend(paths);
        !meets
    };
    changes.take_while(is_independent).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use citius_rpc::yield_now;
    use futures::executor::block_on;

    #[test]
    fn calls_overlap_up_to_their_limit_and_none_begins_after_the_last() {
        let (running, running_max) = (Cell::new(0), Cell::new(0));
        let call = async |number: usize| {
            running.set(running.get() + 1);
            running_max.set(running_max.get().max(running.get()));
            for _ in 0..=number % 3 {
                yield_now().await;
            }
            running.set(running.get() - 1);
            number
        };
        let results = block_on(in_parallel(0..100, 4, |number| *number == 50, call));
        assert!((51..60).contains(&results.len()) && results.iter().copied().eq(0..results.len()), "{results:?}");
        assert_eq!((running.get(), running_max.get()), (0, 4));
    }

    #[test]
    fn a_change_waits_for_those_at_above_and_below_its_path() {
        let count = |paths: &[&str]| count_independent(paths.iter().map(|path| [*path]));
        assert_eq!(count(&["/a/x", "/a/y", "/ab", "invalid", "/a", "/c"]), 4);
        assert_eq!(count(&["/a", "/b", "/a/x/y"]), 2);
        assert_eq!(count(&["/a", "/a/"]), 1);
        assert_eq!(count_independent([["/b", "/c"], ["/a", "/b"]].into_iter()), 1);
    }
}
