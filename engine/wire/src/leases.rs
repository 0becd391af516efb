//! Metadata leases (Gray and Cheriton, 1989), under a short session as in volume leases (Yin and others, 1999).
//!
//! A *lease* lets a client cache the entries of one directory, for seconds or minutes. The client uses its cache only
//! while its *session* is live, which is for [`SESSION_TERM`] after it has sent a poll whose recalls it has carried
//! out. So a silent client delays a change by at most [`SESSION_TIMEOUT`], and an idle one sends nothing and keeps its
//! cache.

use core::time::Duration;
use rkyv::{Archive, Deserialize, Serialize};

/// How long a client uses its cache after it has sent a renewal.
pub const SESSION_TERM: Duration = Duration::from_millis(1000);
/// How long the master honours a session after it has received a renewal. This exceeds the term, because the rates of
/// the two clocks may differ by 15%.
pub const SESSION_TIMEOUT: Duration = Duration::from_millis(1150);
/// How long the master holds a poll that has no recall to deliver. Three polls fit into a term.
pub const RECALL_POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Identifies a session, which groups the leases of one client at one leader.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionId(pub u64);

/// A lease. It allows a client to cache the answer to a read that was sent after the lease request.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseGrant {
    /// The session to which the lease belongs. The client's leases from all other sessions have ended.
    pub session: SessionId,
    /// How long the answer may be used, from the sending of the request.
    pub valid_ms: u32,
}

/// Asks for the recalls of a session.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecallPoll {
    /// The session.
    pub session: SessionId,
    /// [`Recalls::count`] of the last reply that the client has carried out.
    pub acknowledged: u64,
    /// Whether this poll renews the session.
    pub is_renewal: bool,
    /// Whether the master may delay its reply for [`RECALL_POLL_INTERVAL`] while there are no recalls.
    pub can_wait: bool,
}

/// The recalls that a client has not acknowledged.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Recalls {
    /// The number of recalls since the session began.
    pub count: u64,
    /// The directories to drop from the cache; `None` for all.
    pub directories: Option<Vec<String>>,
}
