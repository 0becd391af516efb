//! Presents a directory of the namespace as a POSIX file system. It has close-to-open consistency between hosts, and
//! behaves like a local disk within one host. Changes to an open file are buffered in a *draft*, until they are
//! *published* to the cluster as a new version.
//!
//! Each module imports only from the rows below it, and from its own row without a circle.
//!
//! | modules | content |
//! |---|---|
//! | `names/`, `write_back/`, `files/` | the calls |
//! | `vfs` | the [`Vfs`], which owns the tables |
//! | `nodes/`, `tables/` | the files and directories that the kernel knows, and the other state |
//! | `saved/` | the copy of the nodes for a server restart |
//! | `metadata`, `handle`, `call`, `config`, `id` | arguments and results |
//!
//! The lock order is paths, then an open file, then advisory locks. No call waits while it has the node table locked.
//! The kernel checks permissions before a call, and the master during it.

mod call;
mod config;
mod files;
mod handle;
mod id;
mod metadata;
mod names;
mod nodes;
mod saved;
mod tables;
mod vfs;
mod write_back;

pub use call::{Call, NewNode, Write};
pub use citius_client::LOG_CHECK_INTERVAL;
pub use config::{Accounts, BackingId, Config, Kernel};
pub use files::closes::{Close, CloseQuestion};
pub use files::logs::LogKind;
pub use files::versions::StatPurpose;
pub use handle::{Attempt, Handle, OpenFlags, Opened};
pub use id::NodeId;
pub use metadata::{Entry, Metadata, MetadataChange};
pub use names::directories::{DirEntry, ListingCache};
pub use names::leases::LeasedName;
pub(crate) use nodes::node::Filling;
pub use vfs::Vfs;
