//! Loom model of the queue through which other threads send messages to a shard (an event-loop thread of a worker).

use crate::stubs::{core, eventfd::wait_and_clear, std};

include!(concat!(env!("OUT_DIR"), "/inbox.rs"));

#[test]
fn every_message_arrives() {
    for count in 1..=2 {
        crate::model(move || {
            let inbox = Inbox::new(crate::executor::new_eventfd().unwrap());
            for message in 0..count {
                let inbox = Arc::clone(&inbox);
                loom::thread::spawn(move || inbox.send(message).unwrap());
            }
            let mut received = Vec::new();
            while received.len() < count {
                wait_and_clear();
                received.extend(inbox.take());
            }
            received.sort_unstable();
            assert_eq!(received, Vec::from_iter(0..count));
        });
    }
}
