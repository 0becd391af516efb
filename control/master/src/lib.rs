//! The control plane of Citius: a master that presents many under-stores as one namespace.
//!
//! | module | content |
//! |---|---|
//! | `master` | the master process: configuration, start, shutdown |
//! | `host` | a master without threads, sockets and files, for the simulator |
//! | `standby` | the service for reads in a worker, for clients that reach no master |
//! | `member` | takes part in the Raft group, starts a service when elected, and hands over leadership if cut off |
//! | `disaster` | rebuilds a master's state directory from a backup, or from the log of one surviving master |
//! | `folders` | whether a copy between two paths of this machine would write into its source |
//! | `home` | reads and writes the small files in the master's state directory |
//! | [`state`] | the replicated state: everything that cannot be fetched from an under-store again |
//! | [`raft`] | the durable, replicated log of commands that change the state |
//! | [`view`] | what is known of the under-stores, and how old that may be |
//! | `service` | the metadata service of one term, which holds the parts below |
//! | `operations` | executes the requests of clients and workers with these parts |
//! | `cluster` | masters, workers, backups and reports |
//! | `jobs` | jobs and lineage |
//! | `writes` | files that are being written, and the backlog of those that wait for their under-store |
//! | `mounts` | changes of mounts, and which workers can use them |
//! | `changes` | mkdir, delete, rename; attributes, pins, quotas and TTLs |
//! | `access` | the rights that operations need; users and tokens |
//! | `namespace` | resolves paths, and answers stats, opens and listings |
//! | `stored_attributes` | loads and stores the attributes that buckets keep |
//! | `leader` | proposes log entries during one term, and updates in-memory tables as they are applied |
//! | `stores`, `callers`, `path_locks` | the open under-stores; the senders of requests; locks on paths |
//! | `part` | the macro that declares a part of the service |
//! | `log` | gives a service its state: the replicated one, or the snapshot of a standby |
//! | `state_machine` | decodes commands and applies them to the state |
//! | `failure`, `fault`, `join` | errors as wire types; crash points for tests; a bounded join of futures |
//! | `schedule` | background tasks: lease and heartbeat expiry, recovery, garbage collection |
//! | `audit` | the audit log |
//! | `rpc` | the server of the metadata RPC |
//! | `http` | the HTTP server: limits, health, metrics |
//! | `error` | errors that stop a master from starting |
//!
//! Dependencies: `master` uses all modules, and `rpc`, `http` and `schedule` use `service` and `operations`. From
//! `cluster` to `leader`, each module uses only those below it in the table.

mod access;
mod audit;
mod callers;
mod changes;
mod cluster;
mod disaster;
mod error;
mod failure;
mod fault;
mod flusher;
mod folders;
mod home;
#[doc(hidden)]
pub mod host;
mod http;
mod jobs;
mod join;
mod leader;
mod log;
mod master;
mod member;
mod mounts;
mod namespace;
mod operations;
mod part;
mod path_locks;
mod rpc;
mod schedule;
mod service;
mod standby;
mod state_machine;
mod stored_attributes;
mod stores;
mod writes;

pub use audit::AuditLog;
pub use citius_oidc::Provider;
/// The replicated log, in a crate of its own.
pub use citius_raft as raft;
/// The replicated state, in a crate of its own.
pub use citius_state as state;
pub use citius_understore::{FOLDERS, Registry, redact, with_lowercase_scheme};
/// The view of the under-stores, in a crate of its own.
pub use citius_view as view;
pub use disaster::{BackupObject, ConvertedState, RecoveredState, verify_backup};
pub use error::Error;
#[doc(hidden)]
pub use fault::{FaultHook, FaultPoint};
pub use folders::{is_copy_into_source, mounted_folder, real_path};
pub use home::STORE_KEY_FILE;
pub use http::{HttpApplication, HttpApplicationFactory, ListenAddresses};
pub use master::{Master, MasterConfig, RootSpec};
pub use mounts::checkup::check_under_store;
pub use standby::Standby;
pub use stores::directories::SCRATCH;
pub use stores::table::store_spec;
