//! The Rust client of Citius.
//!
//! It needs no async runtime: every call blocks the calling thread, which may be any thread, until the call succeeds,
//! fails or times out (see [`Config::timeout`]).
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
//! | file | contents |
//! |---|---|
//! | `client` | [`Client`], the state that its parts share, calls to the master |
//! | `config`, `endpoint` | configuration and internal limits; address and token of the master |
//! | `namespace`, `listing` | stat, mkdir, delete, rename, mounts, batches; directory listings, page by page |
//! | `cache_rules` | pins and quotas |
//! | `jobs` | jobs and TTLs |
//! | `lineage` | commands whose outputs are recomputed when they are lost |
//! | `file`, `version` | an open file; one version of it, with the capability to read it |
//! | `file_map` | a whole file as one piece of memory |
//! | `mapped_reads`, `mapping`, `copy`, `blocks`, `view` | reads through shared memory: when to map, the mapping, copying out of it, the cache of mapped blocks, zero-copy views |
//! | `access_pattern` | chooses how to read a block that is not mapped |
//! | `readahead` | maps blocks ahead of sequential readers |
//! | `recall` | unmaps blocks when their worker needs the memory |
//! | `dispatch`, `shard_requests` | sends requests to the owners of blocks, pipelined and with retries; the requests |
//! | `read_queue`, `job_pool` | asynchronous reads; the bounded queue and its threads |
//! | `loader` | loads many files into worker memory from one thread |
//! | `small_reads` | reads many small files with a few round trips |
//! | `routes`, `peer` | hash rings and which workers are local; connection pools |
//! | `writer`, `block_writer`, `publisher`, `lease` | a file being written; one block of it; publication in the under-store; lease renewal |
//! | `connection`, `stream`, `checksum` | one connection; its socket; checksum verification of received data |
//! | `retry`, `deadline`, `wait` | whether to retry, and until when; why a call waits |
//! | `stale_versions` | versions that workers reported as gone from their under-store |
//! | `error`, `stats` | the error type; the counters of a client |
//!
//! Only `mapping` contains unsafe code.

mod access_pattern;
mod block_writer;
mod blocks;
mod cache_rules;
mod checksum;
mod client;
mod config;
mod connection;
mod copy;
mod deadline;
mod dispatch;
mod endpoint;
mod error;
mod file;
mod file_map;
mod job_pool;
mod jobs;
mod lease;
mod lineage;
mod listing;
mod loader;
mod mapped_reads;
mod mapping;
mod masters;
mod namespace;
mod peer;
mod persist;
mod publisher;
mod read_queue;
mod readahead;
mod recall;
mod replication;
mod retry;
mod routes;
mod shard_requests;
mod small_reads;
mod stale_versions;
mod stats;
mod stream;
mod version;
mod view;
mod wait;
mod walk;
mod workers;
mod writer;

pub use client::Client;
pub use config::{Config, Local};
pub use endpoint::{Endpoint, Location};
pub use error::Error;
pub use file::{BlockLocation, BlockResidence, File};
pub use file_map::FileMap;
pub use listing::Listing;
pub use namespace::MountOptions;
pub use read_queue::{QueuedRead, ReadQueue};
pub use stats::ClientStats;
pub use view::{View, Views};
pub use wait::WaitObserver;
pub use walk::{Walk, WalkEntry, WalkError};
pub use writer::{CreateOptions, Writer, Written};

/// Types of the wire protocol that appear in this crate's interface.
pub use citius_wire::{
    Attributes, BacklogInfo, CacheRuleInfo, CheckedAbility, CheckedStep, ClusterInfo, DeviceUsage, EntryKind, ExitCode,
    FileInfo, FileKey, JobId, JobInfo, JobKind, JobSpec, JobState, LineageId, LineageInfo, LineageSpec, LineageState,
    MEMORY_TIER, MasterHealth, MasterInfo, MountCheckup, MountInfo, MountTraffic, NamespacePath, Operation, Outcome,
    PUT_BYTES_MAX, Persistence, ReadType, ResidentBlock, RunInfo, Secret, StateDigest, Status, StepResult, Tally,
    TierUsage, Token, Ttl, TtlAction, TtlInfo, WorkerInfo, WorkerState, WorkerStatus, WriteType, WriterInfo,
    units::{block_count, block_length},
};

/// Single connections, for tools that measure or probe a worker or the master.
pub mod raw {
    pub use crate::connection::{Connection, Fault};
    pub use crate::deadline::Deadline;
    pub use crate::stream::Address;
    pub use citius_wire as wire;
}
