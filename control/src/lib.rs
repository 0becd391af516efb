//! The control plane of Citius: a master that presents many under-stores as one namespace.
//!
//! | module | content |
//! |---|---|
//! | `master` | the master process: configuration, start, shutdown |
//! | `host` | a master without threads, sockets and files, for the simulator |
//! | `member` | follows the log, creates a service for each term that it leads, connects masters, and hands over when it is cut off |
//! | `disaster` | makes a home from a backup, or from the log of one surviving master |
//! | `folders` | whether a copy between two paths of this machine would write into its source |
//! | `home` | small files beside the log |
//! | [`state`] | the replicated state: everything that cannot be fetched from an under-store again |
//! | [`raft`] | the durable, replicated log of commands that change the state |
//! | `metadata_cache` | the bounded cache of under-store metadata |
//! | `service` | the metadata service: executes the requests of clients and workers |
//! | `schedule` | background tasks: lease and heartbeat expiry, recovery, garbage collection |
//! | `audit` | the audit log |
//! | `rpc` | the server of the metadata RPC |
//! | `http` | the HTTP server: limits, health, metrics |
//! | `error` | errors that stop a master from starting |
//!
//! Dependencies: `master` uses all modules; `rpc`, `http` and `schedule` use `service`; `service` uses `raft`, `state` and
//! `metadata_cache`.

mod audit;
mod disaster;
mod error;
mod folders;
mod home;
#[doc(hidden)]
pub mod host;
mod http;
mod master;
mod member;
mod metadata_cache;
mod rpc;
mod schedule;
mod service;

pub use audit::AuditLog;
pub use citius_oidc::Provider;
/// The replicated log, in a crate of its own.
pub use citius_raft as raft;
/// The replicated state, in a crate of its own.
pub use citius_state as state;
pub use citius_understore::{FOLDERS, Registry, redact, with_lowercase_scheme};
pub use disaster::{BackupObject, RecoveredState, verify_backup};
pub use error::Error;
pub use folders::{is_copy_into_source, mounted_folder, real_path};
pub use http::{HttpApplication, HttpApplicationFactory, ListenAddresses};
pub use master::{Master, MasterConfig, RootSpec};
pub use service::check_under_store;
#[doc(hidden)]
pub use service::{FaultHook, FaultPoint};
