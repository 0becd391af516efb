//! Fault injection for tests of corrupt memory. In debug builds only.
//!
//! `CITIUS_FAULT=flip:<n>` in the environment of a worker flips one bit in the `n`-th run of bytes, counted from 1,
//! that enters its memory tier. A run is a piece fetched from an under-store, or a block that came in frames. So
//! are the parts that the publisher takes from such a block before its seal. The bit is flipped after the checksums of
//! the run were computed and before it is read, as failing memory would do.
//! Blocks written through a map are sealed by the kernel, and are not counted.

use crate::io_queue::SpanMut;

/// Injects a configured fault into bytes whose checksums are computed. Does nothing in release builds.
#[cfg(not(debug_assertions))]
pub(crate) fn inject(_run: &mut [SpanMut]) {}

/// Injects a configured fault into bytes whose checksums are computed.
#[cfg(debug_assertions)]
pub(crate) fn inject(run: &mut [SpanMut]) {
    use std::sync::LazyLock;
    use std::sync::atomic::{AtomicU64, Ordering};

    static TARGET_RUN: LazyLock<Option<u64>> = LazyLock::new(|| parse(&std::env::var("CITIUS_FAULT").ok()?));
    static RUNS: AtomicU64 = AtomicU64::new(0);

    let Some(target) = *TARGET_RUN else { return };
    if RUNS.fetch_add(1, Ordering::Relaxed) + 1 == target
        && let Some(span) = run.iter_mut().find(|span| !span.is_empty())
    {
        tracing::warn!(run = target, "CITIUS_FAULT flips a bit");
        let at = span.len() / 2;
        span.bytes_mut()[at] ^= 0x10;
    }
}

#[cfg(debug_assertions)]
fn parse(text: &str) -> Option<u64> {
    let parsed = text.strip_prefix("flip:").and_then(|number| number.parse().ok());
    if parsed.is_none() {
        tracing::warn!(text, "invalid CITIUS_FAULT: expected flip:<n>");
    }
    parsed
}

#[cfg(all(test, debug_assertions))]
mod tests {
    use super::*;

    #[test]
    fn parses_only_flip() {
        assert_eq!(parse("flip:3"), Some(3));
        assert_eq!((parse("flip:"), parse("flip:x"), parse("3")), (None, None, None));
    }
}
