//! The count of blocking calls to a folder that have timed out and not returned.

use crate::stubs::{core, std, tokio};

include!(concat!(env!("OUT_DIR"), "/calls.rs"));

/// A wrong count would shorten all later timeouts of the mount.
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
