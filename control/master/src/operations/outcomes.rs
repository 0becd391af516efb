//! Converts the replies of the log to the outcomes that clients get.

use citius_wire::{Failure, JobOutcome, Outcome};

use crate::callers::Principal;
use crate::service::Service;
use crate::state::Reply;

impl Service {
    /// Converts a reply of the replicated state machine to the result for the client. For a retried request, `reply` is
    /// the recorded reply of the first attempt.
    pub(super) fn outcome(&self, principal: &Principal, reply: Reply) -> Result<Outcome, Failure> {
        match reply {
            Reply::Done | Reply::Registered(_) | Reply::Intent(_) => Ok(Outcome::Done),
            Reply::Created { file, .. } => self.writes.outcome_of_logged_create(principal, file),
            Reply::Condition { mount, replaces } => {
                Ok(Outcome::Intent { replaces: replaces.map(|token| self.intents.latest_token(mount, token)) })
            }
            Reply::Job(job) => Ok(Outcome::Job(Box::new(JobOutcome::Submitted(job)))),
            Reply::Token(id) => Ok(self.access.issued_token(id)),
            Reply::Identified(id) => Ok(Outcome::Identified(id)),
            Reply::Persisted(file, false) => Ok(Outcome::Persisted { file }),
            Reply::Persisted(file, true) => Ok(Outcome::PersistedGuarded(file)),
            Reply::Lineage(id) => self.jobs.read_lineage(None, &citius_wire::LineageOperation::Get(id)),
            Reply::Mount(mount) => self.cluster.mount_info(mount).map(|info| Outcome::Mount(Box::new(info))),
        }
    }
}
