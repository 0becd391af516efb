//! Times faults precisely. Like a breakpoint, a trap blocks a thread at a chosen event until the fault has begun.

use std::sync::mpsc::{self, Sender};
use std::time::Duration;

use parking_lot::Mutex;

use crate::cluster::Host;

/// The armed traps. Each has the condition that triggers it, and a channel to the waiting fault injector.
pub(crate) struct Traps<Condition>(Mutex<Vec<(Condition, Sender<Caught>)>>);

/// A thread that is held at an event. It continues when this is dropped.
pub(crate) struct Caught {
    /// The host for which the thread acts.
    pub(crate) host: Host,
    _release: Sender<()>,
}

impl<Condition> Default for Traps<Condition> {
    fn default() -> Self {
        Self(Mutex::default())
    }
}

impl<Condition> Traps<Condition> {
    /// Waits for the next event that meets the condition. The thread that reports the event stays blocked until the
    /// result is dropped.
    pub(crate) fn catch(&self, condition: Condition, timeout: Duration) -> Option<Caught> {
        let (sender, receiver) = mpsc::channel();
        self.0.lock().push((condition, sender));
        receiver.recv_timeout(timeout).ok()
    }

    /// Reports an event. If it triggers a trap, blocks until the fault injector releases this thread, and returns true.
    pub(crate) fn pass(&self, host: Host, meets: impl Fn(&Condition) -> bool) -> bool {
        let (release, released) = mpsc::channel();
        let mut is_caught = false;
        for (_, fault) in self.0.lock().extract_if(.., |(condition, _)| meets(condition)) {
            // If the fault injector has stopped waiting, the send fails and this trap does not block the thread.
            is_caught |= fault.send(Caught { host, _release: release.clone() }).is_ok();
        }
        drop(release);
        let _ = released.recv();
        is_caught
    }
}
