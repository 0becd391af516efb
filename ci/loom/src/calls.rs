//! Loom model of the counter of overdue calls: blocking calls to a local-folder under-store that have timed out but not
//! yet returned.

use crate::stubs::{core, std, tokio};

include!(concat!(env!("OUT_DIR"), "/calls.rs"));

/// If a finished call stayed counted as overdue, all later calls to that under-store would get shorter timeouts.
#[test]
fn a_call_that_has_returned_is_not_overdue() {
    crate::model(|| {
        let calls = Calls::new(CallTimeouts::default());
        let answer = futures::FutureExt::now_or_never(calls.make(Call::Short, || ()));
        assert!(matches!(answer, Some(Err(NoAnswer::TimedOut(_)))));
        tokio::task::LAST_SPAWNED.take().unwrap().join().unwrap();
        assert_eq!(calls.timeout(Call::Short), CallTimeouts::default().short);
    });
}
