//! The POSIX mount: translates between the kernel's FUSE protocol and `citius_vfs`.
//!
//! ```text
//!  programs ─▶ kernel ─▶ /dev/fuse ─▶ server ─▶ Vfs ─▶ cluster
//!                           └─ the supervisor holds it and the saved nodes, and starts the next server when one ends
//! ```
//!
//! | file | contents |
//! |---|---|
//! | `mount` | mounting and unmounting, with or without root |
//! | `supervisor` | the process that outlives the servers |
//! | `drafts_dir` | its folder, in which they save their drafts |
//! | `server` | reads requests, runs each as a task, and replies |
//! | `operations` | each request as a call of the `Vfs` |
//! | `protocol` | the bytes of requests and replies |
//! | `passthrough` | the kernel's table of backing files |
//! | `recalls` | empties the kernel's caches when their leases end |
//! | `interrupts` | which signals end a call |
//! | `accounts` | users and groups of this host |
//!
//! The protocol is our own code because no library can take over a live mount and also pass files through: fuser insists on
//! `INIT`, and fuse-backend-rs lacks passthrough.

mod accounts;
mod drafts_dir;
mod interrupts;
mod mount;
mod operations;
mod passthrough;
mod protocol;
mod recalls;
mod server;
mod supervisor;

pub use citius_vfs::SpoolSpace;
pub use mount::{Callers, MountOptions, Session, check_access, is_mounted, mount, unmount};
pub use passthrough::{can_pass_through, passthrough_of_mounts};
pub use recalls::can_die_in_recall;
pub use server::{Server, ServerConfig};
pub use supervisor::{Supervisor, serve_supervised};
