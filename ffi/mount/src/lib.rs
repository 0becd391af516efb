//! The POSIX mount.
//!
//! ```text
//!  programs ─▶ kernel ─▶ /dev/fuse ─▶ server ─▶ Vfs ─▶ cluster
//!                           └─ the supervisor holds it and the saved nodes, and starts the next server when one ends
//! ```
//!
//! | folder or file | contents |
//! |---|---|
//! | `tree/` | [`Vfs`]: nodes, handles, directories and locks with the rules of POSIX. It needs no kernel |
//! | `protocol/` | [`Server`]: the kernel's requests as calls of the tree |
//! | `mount` | mounting and unmounting, with or without root |
//! | `supervisor` | the process that outlives the servers |
//! | `drafts_dir` | its folder, in which they save their drafts |
//! | `accounts` | users and groups of this host |
//! | `error` | the errors of calls, as errno numbers |

mod accounts;
mod drafts_dir;
mod error;
mod mount;
mod protocol;
mod supervisor;
mod tree;

pub use citius_client::SpoolSpace;
pub use error::Error;
pub use mount::{Callers, MountOptions, Session, check_access, device_number, is_mounted, mount, unmount};
pub use protocol::{Server, ServerConfig, can_die_in_recall, can_pass_through, flag_of_mounts};
pub use supervisor::{Supervisor, serve_supervised};
pub use tree::{
    Accounts, Attempt, BackingFiles, BackingId, Call, Close, CloseQuestion, Config, DirEntry, Entry, Handle,
    LOG_CHECK_INTERVAL, LeasedName, ListingCache, LogKind, Metadata, MetadataChange, NewNode, NodeId, OpenFlags,
    Opened, StatPurpose, Vfs, Write,
};
