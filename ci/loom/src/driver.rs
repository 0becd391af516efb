//! The sleep and the wake-up of a client's thread.

use crate::stubs::{core, parking_lot, rustix, std};

include!(concat!(env!("OUT_DIR"), "/driver.rs"));

/// The second waker may find the driver woken already, and then does not signal the eventfd.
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
