//! Loom model of how a client's thread goes to sleep and is woken by other threads.

use crate::stubs::{core, parking_lot, rustix, std};

include!(concat!(env!("OUT_DIR"), "/driver.rs"));

/// Two threads wake the driver (a client thread's event loop) at once. The second may find it already woken and skip
/// the eventfd signal, but the driver must still see the work of both.
#[test]
fn no_wake_up_is_lost() {
    crate::model(|| {
        let mut driver = Entered::new(Arc::default());
        let is_done = crate::wake_from_two_threads(&driver.waker());
        while !is_done() {
            driver.wait(None);
        }
    });
}
