//! The contract of under-stores, and the code that all of them share.
//!
//! ```text
//!  control plane: stat, list, delete, rename, settle        worker: read, stage, publish
//!                 │                                                │  (shards: bridge, or file descriptors)
//!                 ▼                                                ▼
//!  Registry ───▶ UnderStore, the contract (store.rs) ◀── Bridge (shard threads ▶ tokio)
//!                 ▲          ▲                  ▲
//!             local/   citius-object-stores   citius-network-stores
//! ```
//! | file | contents |
//! |---|---|
//! | `store.rs` | [`UnderStore`]: the contract |
//! | `bucket.rs` | [`Bucket`]: the metadata of objects, and the attributes of their directories |
//! | `catalog.rs` | [`Catalog`]: the records that masters keep for a store with revisions |
//! | `staged.rs` | [`Staged`], [`StagedRecord`]: staged writes, and how they are settled after a crash |
//! | `fence.rs` | [`Fence`]: keeps a change from outliving the right to make it |
//! | `account.rs` | [`act_for`]: makes the changes of a folder with the rights of a user |
//! | `mount.rs` | [`MountSpec`]: a URI and its options |
//! | `registry.rs` | [`Registry`]: opens the store of a URI |
//! | `alias.rs`, `spelling.rs` | other programs' names for options; suggestions for misspelt names |
//! | `local/` | `file:`, a folder |
//! | `disk_claim.rs` | [`DiskClaim`]: folders, journals and tiers leave room for the log of a master |
//! | `mounted.rs` | `nfs://`, `glusterfs://`, `cephfs://`: finds the folder where this machine has mounted them |
//! | `read_only.rs` | wraps a store and refuses changes |
//! | `bridge.rs` | [`Bridge`]: fetches for threads that must not block |
//! | `budget.rs` | [`Budget`]: the bytes that a worker's transfers have in flight |
//! | `buffers.rs` | counts the buffers of uploads as a part of the worker's memory |
//! | `piece.rs` | [`Piece`]: bytes of a write, with the checksums that they got on arrival |
//! | `name_order.rs` | converts key order to name order in bounded memory |
//! | `traffic/` | [`Traffic`]: concurrency limit, retries, circuit breaker, bandwidth limit and counters of a mount |
//! | `outage.rs` | [`Outage`]: lets callers with an older answer stop waiting for a store that is away |
//! | `diagnose.rs` | [`diagnose`]: step-by-step check of a mount, for `citius mount check` |
//! | `path.rs`, `secret.rs`, `error.rs` | used by all of them |
//!
//! `ci/testbed` contains the conformance suite, and starts real servers for tests.

mod account;
pub mod alias;
mod bridge;
mod bucket;
mod budget;
mod buffers;
mod catalog;
mod diagnose;
mod disk_claim;
mod error;
mod fence;
mod local;
mod mount;
mod mounted;
pub mod name_order;
mod outage;
mod path;
mod piece;
mod read_only;
mod registry;
mod secret;
mod spelling;
mod staged;
mod store;
mod traffic;

pub use account::{act_for, current_user};
pub use bridge::{Bridge, FetchJob, QUEUED_MAX, Rejected};
pub use bucket::{
    ATTRIBUTES_BYTES_MAX, ATTRIBUTES_TREE, AttributeListing, AttributeObject, Bucket, CONTENT_HEADERS,
    CONTENT_TYPE_DEFAULT, DESCRIBES_COPY, ObjectMetadata, TAGS, USER_METADATA_PREFIX, content_type_of,
};
pub use budget::{Budget, PartInFlight, REMOTE_READ_BYTES_MAX, Reservation, SHARE_BYTES_MIN, UploadShare};
pub use buffers::{BufferMemory, BufferRoom};
pub use catalog::Catalog;
pub use citius_wire::{
    Acl, AclEntry, AclTag, AttributeChange, Attributes, LABEL_PROPERTY, Label, POSIX_PROPERTIES, SUCCESS_MARKER,
    Secret, Status, TAG_COUNT_PROPERTY as TAG_COUNT, read_key_list, read_settings, shell_word, store_location,
};
pub use diagnose::{Ability, Diagnosis, Evidence, Outcome, Probe, Step, declared, diagnose, diagnose_open};
pub use disk_claim::DiskClaim;
pub use error::{Advice, Error, Result, Source};
pub use fence::{Fence, Lease, catch_up_time, report_progress};
pub use local::{CallTimeouts, Folder, LocalDirectory, LocalStore, LocalVersion, Stability};
pub use mount::{MountSpec, with_lowercase_scheme};
pub use outage::Outage;
pub use path::{COMPONENT_BYTES_MAX, PATH_BYTES_MAX, STAGING, StorePath, check_component, is_reserved};
pub use piece::Piece;
pub use registry::{Backend, FOLDERS, Open, Registry};
pub use secret::{is_shown, redact};
pub use spelling::{did_you_mean, nearest};
pub use staged::{
    COPY, FileId, JOIN_PARTS, OrphanedWrite, PARTS_MAX, Part, REWRITE, Settled, Staged, StagedBody, StagedRecord,
    SweepReport, ordered_parts, staging_path, staging_path_beside, steady_now_ms,
};
pub use store::{
    Capabilities, Condition, ConditionCheck, ConditionalRequest, ConditionalWrite, Depth, Entry, EventQueue,
    KeptAttributes, Kind, LocalReads, LocalStat, MovedFile, PAGE_ENTRIES_MAX, Page, Pages, ReadSink, Refusal, Seen,
    SmallFile, Stat, TOKEN_BYTES_MAX, TreePages, UnderStore, VersionToken,
};
pub use traffic::{
    Call, Direction, Failure, Hedge, Hedging, Idempotency, Operation, RequestPermit, Traffic, TrafficError,
    TrafficSettings, Verdict, retry_while_contended, time_to_send,
};
