//! A client's *session*: one poll renews all that the client has claimed, and brings the leader's recalls.
//!
//! ```text
//!  claimed by its own operation ──▶ held ──another client needs it──▶ recalled
//!                                    │ ▲ Poll                           │ ▲ Poll
//!                                    ▼                                  ▼
//!                                  ended: given up by its own operation, or not renewed in time
//! ```
//!
//! A poll names its claims, so one that the client has forgotten expires although the client lives. Renewals are not
//! logged. A new leader therefore gives each claim its whole timeout again.

use crate::ids::{ClientId, FileKey, HoldId, WorkerId};
use crate::leases::{RecallPoll, Recalls};
use crate::status::Failure;
use crate::write_leases::WriteLeaseId;
use core::time::Duration;
use rkyv::{Archive, Deserialize, Serialize};

/// When a FUSE mount [announces](crate::Operation::AnnounceClose) that a program has closed a file, other clients that
/// open the file wait for up to this long. This gives the mount time to publish the last writes.
pub const CLOSE_NOTICE: Duration = Duration::from_secs(2);

/// Something that a client keeps only while it renews it.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Claim {
    /// The path of a write, for [`Created::lease_ms`](crate::Created::lease_ms). If the name is
    /// [reserved](crate::Claiming::Reserved), the claim outlasts a failure of the write.
    Write(FileKey),
    /// The advisory locks of a [holder on a file](crate::LockedFile), for [`LOCK_LEASE`](crate::LOCK_LEASE).
    Locks(ClientId, u64),
    /// The trees of a write lease, for [`WRITE_LEASE_TIMEOUT`](crate::WRITE_LEASE_TIMEOUT).
    Trees(WriteLeaseId),
    /// The path of a file whose close was announced, for [`CLOSE_NOTICE`].
    Close(String),
    /// An open file of a scratch directory, for [`HOLD_TIMEOUT`](crate::HOLD_TIMEOUT).
    Hold(HoldId),
}

/// The state of a claim.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub enum Standing {
    /// The claim is renewed, and no other client has asked for it.
    Held,
    /// The claim is renewed, but another client waits for its end.
    Recalled,
    /// The client no longer has the claim, for this reason.
    Ended(Failure),
}

/// The request of [`Operation::Poll`](crate::Operation::Poll). It is safe to repeat, but its calls then count
/// twice.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Poll {
    /// The part for metadata leases, if the client uses any.
    pub leases: Option<RecallPoll>,
    /// The claims to renew.
    pub claims: Vec<Claim>,
    /// The holds of scratch files that were closed.
    pub released: Vec<HoldId>,
    /// Whether the master may delay its reply for [`RECALL_POLL_INTERVAL`](crate::RECALL_POLL_INTERVAL) while it has
    /// nothing to recall.
    pub can_wait: bool,
    /// The news of the client.
    pub report: Report,
}

/// The events at a client since its last report.
#[derive(Archive, Serialize, Deserialize, Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The workers that its reads have passed by, because they do not answer it.
    pub hung_workers: Vec<WorkerId>,
    /// Its calls.
    pub activity: Option<Box<crate::ActivityReport>>,
    /// The requests that it has answered, if it is an S3 endpoint or a POSIX mount.
    pub traffic: Option<Box<crate::InterfaceTraffic>>,
    /// All stuck queues of a POSIX mount. They are reported every second, and once more when there are none left.
    pub stuck_queues: Option<Vec<crate::StuckQueue>>,
}

/// The answer to a [`Poll`].
#[derive(Archive, Serialize, Deserialize, Clone, Debug, PartialEq, Eq)]
pub struct Polled {
    /// The recalled metadata leases. `None` if the poll had no part for them, or all of them have ended.
    pub recalls: Option<Recalls>,
    /// The state of each claim of the poll, in the same order.
    pub standings: Vec<Standing>,
}
