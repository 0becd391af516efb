//! Metadata leases (Gray and Cheriton, 1989), combined with a short session as in volume leases (Yin and others, 1999).
//!
//! A *lease* lets a client cache the entries of one directory, for seconds or minutes. The client polls the master for
//! *recalls*, which invalidate cached directories. Once it has applied a poll's recalls, its *session* is live until
//! [`SESSION_TERM`] after that poll was sent. The cache may be used only while the session is live. So an unresponsive
//! client delays a change by at most [`SESSION_TIMEOUT`].
//!
//! An idle client can stop polling without discarding its cache. It must poll again before it uses the cache.

use core::time::Duration;
use rkyv::{Archive, Deserialize, Serialize};

/// How long a client may use its metadata cache after it has sent a session renewal to the master.
pub const SESSION_TERM: Duration = Duration::from_millis(1000);
/// How long the master honours a session after it has received a renewal. This exceeds `SESSION_TERM`, because the
/// client's and the master's clock rates may differ by 15%.
pub const SESSION_TIMEOUT: Duration = Duration::from_millis(1150);
/// How long the master keeps a long poll open while it has no lease to recall. Three polls fit into `SESSION_TERM`.
pub const RECALL_POLL_INTERVAL: Duration = Duration::from_millis(300);

/// Identifies a session, which groups the leases of one client at one leader.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionId(pub u64);

/// A granted metadata lease. The client may cache the reply to a metadata read that it sent after the lease request.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseGrant {
    /// The session to which the lease belongs. The client's leases from all other sessions have ended.
    pub session: SessionId,
    /// How long the client may use the metadata that it caches under this lease, counted from when it sent its request.
    /// Where the master refuses a lease, a POSIX mount gets a grant with 0, which only tells it `age_ms`.
    pub valid_ms: u32,
    /// About how many names the directory has, if the master has cached its listing and the client may list it.
    /// Otherwise 0.
    pub listed_names: u32,
    /// Whether a short file in a listing may be a symbolic link that only a stat would reveal.
    pub may_hide_links: bool,
    /// How old that metadata may be already, if the sync interval of its mount is automatic. The client then uses it only
    /// for calls whose [`Freshness`](crate::Freshness) it meets.
    #[rkyv(with = crate::Added<201>)]
    pub age_ms: Option<u32>,
}

impl LeaseGrant {
    /// Whether the client may cache under this grant. Otherwise the grant only tells the age of an answer.
    pub fn is_lease(self) -> bool {
        self.valid_ms > 0
    }
}

/// The part of a [`Poll`](crate::Poll) that asks for recalls of metadata leases, which name the directories that the
/// client must drop from its cache.
#[derive(Archive, Serialize, Deserialize, Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecallPoll {
    /// The session.
    pub session: SessionId,
    /// The [`Recalls::count`] of the last reply whose cache invalidations the client has applied.
    pub acknowledged: u64,
    /// Whether this poll renews the session.
    pub is_renewal: bool,
}

/// The recalls that a client has not acknowledged.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Recalls {
    /// The number of recalls since the session began.
    pub count: u64,
    /// The directories to drop from the cache; `None` for all.
    pub directories: Option<Vec<String>>,
}
