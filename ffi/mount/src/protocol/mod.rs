//! The kernel's FUSE protocol over the [tree](crate::Vfs).
//!
//! | file | contents |
//! |---|---|
//! | `server` | reads requests, runs each as a task, and replies |
//! | `operations` | each request as a call of the `Vfs` |
//! | `messages` | the bytes of requests and replies |
//! | `passthrough` | the kernel's table of backing files |
//! | `recalls` | empties the kernel's caches when their leases end |
//! | `interrupts` | which signals end a call |
//! | `retries` | recognizes the opens that the kernel repeats after `ESTALE` |
//! | `descriptors` | whether a process closes its last descriptor of a file, or has it as its output |
//! | `logs` | publishes the logs that stay open |
//!
//! The protocol is our own code because no library can take over a live mount and also pass files through: fuser
//! insists on `INIT`, and fuse-backend-rs lacks passthrough.

mod descriptors;
mod interrupts;
mod logs;
mod messages;
mod operations;
mod passthrough;
mod recalls;
mod retries;
mod server;

pub(crate) use messages::Device;
pub use passthrough::{can_pass_through, flag_of_mounts};
pub use recalls::can_die_in_recall;
pub use server::{Server, ServerConfig};
