//! Recognizes the kernel's retries. After `ESTALE`, the kernel looks the path up again and repeats the system call
//! once. Repeated requests are not marked, so they are recognized by their thread id.

use super::messages::{Opcode, Request};
use crate::tree::{Attempt, NodeId};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// A thread's request counts as a retry only within this time after its `ESTALE`.
const RETRY_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct Retries {
    /// The last request of each thread that got `ESTALE`, by thread id.
    refusals: Mutex<HashMap<u32, Refusal>>,
    /// When this server took over the mount. It does not know which requests got `ESTALE` before then.
    taken_over_at: Option<Instant>,
}

/// A request that has got `ESTALE`.
struct Refusal {
    opcode: Opcode,
    node: NodeId,
    at: Instant,
    last_lookup: Lookup,
}

/// The result of a thread's latest lookup since it got `ESTALE`.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Lookup {
    NotYet,
    Found(NodeId),
    Failed,
}

impl Retries {
    pub(super) fn new(is_taken_over: bool) -> Self {
        Self { refusals: Mutex::default(), taken_over_at: is_taken_over.then(Instant::now) }
    }

    pub(super) fn note_refusal(&self, request: &Request) {
        let Request { opcode, node, thread, .. } = *request;
        self.refusals.lock().insert(thread, Refusal { opcode, node, at: Instant::now(), last_lookup: Lookup::NotYet });
    }

    /// Records a lookup that a thread makes while retrying after `ESTALE`. The retry counts as over only after two
    /// failed lookups in a row. That is because the kernel looks a vanished cached name up a second time before it
    /// creates the file or gives up.
    pub(super) fn note_lookup(&self, request: &Request, found: Option<NodeId>) {
        let mut refusals = self.refusals.lock();
        refusals.retain(|_, refusal| refusal.at.elapsed() < RETRY_TIMEOUT);
        let Some(refusal) = refusals.get_mut(&request.thread) else { return };
        match found {
            Some(node) => refusal.last_lookup = Lookup::Found(node),
            None if refusal.last_lookup == Lookup::Failed => drop(refusals.remove(&request.thread)),
            None => refusal.last_lookup = Lookup::Failed,
        }
    }

    /// Records a create, which ends any retry of its thread.
    pub(super) fn note_create(&self, request: &Request) {
        self.refusals.lock().remove(&request.thread);
    }

    /// Whether this request is part of a retry whose lookup has just found the request's node.
    pub(super) fn has_just_found(&self, request: &Request) -> bool {
        let refusals = self.refusals.lock();
        let refusal = refusals.get(&request.thread).filter(|refusal| refusal.at.elapsed() < RETRY_TIMEOUT);
        refusal.is_some_and(|refusal| refusal.last_lookup == Lookup::Found(request.node))
    }

    pub(super) fn attempt_of(&self, open: &Request) -> Attempt {
        let refusal = self.refusals.lock().remove(&open.thread).filter(|refusal| refusal.at.elapsed() < RETRY_TIMEOUT);
        let is_found = refusal.as_ref().is_some_and(|refusal| refusal.last_lookup == Lookup::Found(open.node));
        match refusal {
            Some(Refusal { opcode: Opcode::Open, .. }) if is_found => Attempt::AfterLookup,
            Some(Refusal { node, .. }) if is_found || node == open.node => Attempt::Last,
            None if self.taken_over_at.is_some_and(|at| at.elapsed() < RETRY_TIMEOUT) => Attempt::Unknown,
            _ => Attempt::First,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::messages::Body;

    const OLD: NodeId = NodeId(10);
    const NEW: NodeId = NodeId(11);

    fn request(opcode: Opcode, node: NodeId) -> Request {
        Request { opcode, unique: 2, node, uid: 0, gid: 0, thread: 7, body: Body::Copied(Vec::new()) }
    }

    fn attempt_after(lookups: &[Option<NodeId>]) -> Attempt {
        let retries = Retries::new(false);
        retries.note_refusal(&request(Opcode::Open, OLD));
        lookups.iter().for_each(|found| retries.note_lookup(&request(Opcode::Lookup, NodeId::ROOT), *found));
        retries.attempt_of(&request(Opcode::Open, NEW))
    }

    /// Regression: during a log rotation, the file name reappeared between the kernel's two lookups, and the open got a
    /// second `ESTALE`.
    #[test]
    fn a_repetition_goes_on_after_one_failed_lookup_but_not_after_two() {
        assert_eq!(attempt_after(&[Some(NEW)]), Attempt::AfterLookup);
        assert_eq!(attempt_after(&[None, Some(NEW)]), Attempt::AfterLookup);
        assert_eq!(attempt_after(&[None, None, Some(NEW)]), Attempt::First);
    }

    #[test]
    fn an_open_right_after_a_takeover_may_be_a_repetition() {
        let open = request(Opcode::Open, OLD);
        assert_eq!(Retries::new(true).attempt_of(&open), Attempt::Unknown);
        assert_eq!(Retries::new(false).attempt_of(&open), Attempt::First);
    }
}
