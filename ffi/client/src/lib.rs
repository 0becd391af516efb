//! The Rust client of Citius.
//!
//! [`AsyncClient`] works with every async runtime. [`Client`] is the same client for code that has none: every call
//! blocks the calling thread, which may be any thread, until the call succeeds, fails or times out (see
//! [`Config::timeout`]).
//!
//! ```no_run
//! use citius_client::{Client, Config, CreateOptions, Endpoint};
//! use std::io::Write as _;
//!
//! # fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let client = Client::connect(Endpoint::from_home("/var/lib/citius".as_ref())?, Config::default())?;
//! let mut writer = client.create("/data/x", CreateOptions::default())?;
//! writer.write_all(b"hello")?;
//! writer.close()?; // the acknowledgement
//! let file = client.open("/data/x")?;
//! let mut buffer = [0; 5];
//! file.read_at(&mut buffer, 0)?;
//! # Ok(()) }
//! ```
//!
//! Each part imports only parts that are listed after it.
//!
//! | folder or file | contents |
//! |---|---|
//! | `blocking/` | [`Client`] and the other blocking types, interruption, [`ReadQueue`] and [`PathResolver`] |
//! | `queue/` | [`CommitQueue`]: the changes that write-back has acknowledged and not sent |
//! | `draft/` | [`Draft`]: an open file that can be changed anywhere, and is published as a whole |
//! | `transfer/` | copies; loads, persists, reads and writes of many files; calls in parallel |
//! | `admin/` | pins and quotas, jobs, lineage, masters, workers, users |
//! | `write/` | files being written |
//! | `namespace/` | stat, list, mkdir, delete, rename, mounts; the further calls of S3 and of a POSIX mount |
//! | `read/` | open files, their requests to the owners of blocks, read-ahead, and symbolic links |
//! | `lookup/` | gets metadata from the cache, or else from the master under a lease |
//! | `calls/` | requests to the master, retries, why a call waits, and the counting of calls |
//! | `client` | [`AsyncClient`], which holds the state of the following parts |
//! | `cluster/` | routes to workers, the session that renews claims, and fallback to a standby |
//! | `activity/` | the counts of calls and of traffic, for `citius top` |
//! | `metadata/` | the cache of metadata and its leases |
//! | `freshness/` | how old each answer may be: scans, and the reads that may have been outdated |
//! | `mapped/` | the memory that is shared with a local worker |
//! | `endpoint/` | address and token of the master, signing in, and the file of known masters |
//! | `config`, `wait_observer` | configuration and internal limits; [`WaitObserver`] |
//! | `exit` | [`ExitCheck`]: fails the exit of a program that has lost an unclosed file |
//! | `paths`, `error`, `stats` | the parsing of paths; the error type; the counters of a client |

mod activity;
mod admin;
mod blocking;
mod calls;
mod client;
mod cluster;
mod config;
mod draft;
mod endpoint;
mod error;
mod exit;
mod freshness;
mod lookup;
mod mapped;
mod metadata;
mod namespace;
mod paths;
mod queue;
mod read;
mod stats;
mod transfer;
mod wait_observer;
mod write;

pub use activity::LAST_REPORT_TIMEOUT;
pub use activity::meter::TrafficMeter;
pub use blocking::{
    BlockingDraft, Client, File, Listing, QueuedRead, ReadQueue, Walk, WalkEntry, WalkError, Writer, interruptible,
    is_interrupted, wait,
};
pub use blocking::{FILE_SYSTEM_TYPE, PathResolver, mounted_directories};
pub use calls::probe::Answering;
pub use citius_rpc::{TlsMode, process_id};
pub use client::{AsyncClient, connect_patiently};
pub use cluster::fallback::{WORKER_ADDRESS_DEFAULT, socket_directory};
pub use cluster::session::KeptClaim;
pub use config::{Config, Local};
pub use draft::{
    Draft, FILE_BYTES_MAX, FileVersion, LOG_CHECK_INTERVAL, LocalCopy, LogSchedule, OpenMode, SavedDraft, SpoolSpace,
    TrackedFile, open_if_there,
};
pub use endpoint::sign_in::Identity;
pub use endpoint::{Endpoint, Location, expand_home};
pub use error::{Error, none_if_missing};
pub use exit::ExitCheck;
pub use freshness::{Age, Asker, Loss, SharedReads};
pub use lookup::is_link;
pub use mapped::file_map::FileMap;
pub use mapped::view::{ReadBytes, View};
pub use metadata::watches::{Lease, Recall};
pub use namespace::listing::AsyncListing;
pub use namespace::posix::PathChange;
pub use namespace::{MountChange, MountOptions};
pub use paths::mount_of;
pub use queue::{CommitQueue, QUEUE_FILE, QueueEvent, QueueOwner, QueuedChange, QueuedFile, Reach, is_refusal};
pub use read::file::AsyncFile;
pub use read::residency::{BlockLocation, BlockResidence};
pub use stats::ClientStats;
pub use transfer::copy::CopyTarget;
pub use transfer::loader::LoadScope;
pub use transfer::modes::closed_mode;
pub use transfer::parallel::{CALLS_IN_FLIGHT_MAX, change_in_parallel, in_parallel};
pub use transfer::persist::Uploads;
pub use transfer::residency::{Cached, EvictionMark};
pub use wait_observer::WaitObserver;
pub use write::writer::{AsyncWriter, CreateOptions, Written};

/// Types of the wire protocol that appear in this crate's interface.
pub use citius_wire::{
    AUTOMATIC_SYNC_INTERVAL_MS, Acl, AclChange, AclEdit, AclEntry, AclTag, ActivityInfo, Attributes, BacklogInfo,
    CacheRuleInfo, CallKind, CheckedAbility, CheckedStep, ClusterInfo, Consistency, DeviceState, DeviceUsage,
    EntryKind, ExitCode, Expected, FileInfo, FileKey, JobId, JobInfo, JobKind, JobSpec, JobState, LimitUse, LineageId,
    LineageInfo, LineageSpec, LineageState, MEMORY_TIER, MasterHealth, MasterInfo, MountCheckup, MountInfo,
    MountTraffic, NamePatterns, NamespacePath, Operation, Outcome, PUT_BYTES_MAX, Permissions, Persistence, ReadType,
    ResidentBlock, RunInfo, SCRATCH_SIZE_OPTION, Secret, SharedLimit, StableId, StateDigest, Status, StepResult, Tally,
    TierUsage, Time, Token, TokenId, TokenInfo, Ttl, TtlAction, TtlInfo, User, UserRole, WorkerInfo, WorkerState,
    WorkerStatus, WriteTerms, WriteType, WriterInfo,
    units::{block_count, block_length, parse_size},
};

/// Single connections, the limits of this process and the planner of read-ahead, for servers and for tools that measure or probe them.
pub mod raw {
    pub use crate::blocking::raw::Connection;
    pub use crate::read::ahead::method::{BlockRead, ReadMethod};
    pub use crate::read::ahead::planner::{
        Conditions, FileRead, FileTask, Listed, Outlook, Plan, Planner, Stream, TreeListing,
    };
    pub use citius_rpc::{Address, Deadline, Fault, installed_memory, memory_budget, usable_memory};
    pub use citius_wire as wire;
}
