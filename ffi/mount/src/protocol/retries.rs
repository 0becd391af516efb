//! The kernel repeats a system call once if a request fails with `ESTALE`, and looks its path up again for that. No
//! request says that it is such a repetition, so they are recognized by their thread.

use super::messages::{Opcode, Request};
use crate::tree::{Attempt, NodeId};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// A later request of a thread belongs to another system call.
const RETRY_TIMEOUT: Duration = Duration::from_secs(2);

/// By thread.
#[derive(Default)]
pub(crate) struct Retries(Mutex<HashMap<u32, Refusal>>);

/// A request that has got `ESTALE`.
struct Refusal {
    opcode: Opcode,
    node: NodeId,
    at: Instant,
    /// The result of the thread's last lookup since.
    found: Option<NodeId>,
}

impl Retries {
    pub(super) fn note_refusal(&self, request: &Request) {
        let refusal = Refusal { opcode: request.opcode, node: request.node, at: Instant::now(), found: None };
        self.0.lock().insert(request.thread, refusal);
    }

    /// After a lookup that fails, the kernel creates the file or gives up.
    pub(super) fn note_lookup(&self, request: &Request, found: Option<NodeId>) {
        let mut refusals = self.0.lock();
        refusals.retain(|thread, refusal| {
            refusal.at.elapsed() < RETRY_TIMEOUT && (found.is_some() || *thread != request.thread)
        });
        refusals.entry(request.thread).and_modify(|refusal| refusal.found = found);
    }

    /// Whether a repeated call has just looked the node of this request up.
    pub(super) fn has_just_found(&self, request: &Request) -> bool {
        let refusals = self.0.lock();
        let refusal = refusals.get(&request.thread).filter(|refusal| refusal.at.elapsed() < RETRY_TIMEOUT);
        refusal.is_some_and(|refusal| refusal.found == Some(request.node))
    }

    pub(super) fn attempt_of(&self, open: &Request) -> Attempt {
        let refusal = self.0.lock().remove(&open.thread).filter(|refusal| refusal.at.elapsed() < RETRY_TIMEOUT);
        match refusal {
            Some(Refusal { opcode: Opcode::Open, found, .. }) if found == Some(open.node) => Attempt::AfterLookup,
            Some(Refusal { node, found, .. }) if node == open.node || found == Some(open.node) => Attempt::Last,
            _ => Attempt::First,
        }
    }
}
