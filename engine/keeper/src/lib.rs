//! The *keeper* is a helper process that keeps file descriptors open while another process, its *owner*, restarts. A
//! worker preserves its cache memory this way, and the CSI driver its FUSE mounts.
//!
//! ```text
//!  owner --Hold, Release--> keeper --<home>/keeper.sock--> next owner
//! ```
//!
//! A keeper is usually a child of its owner, and ends when it has handed over. In a container a child ends with its
//! parent, so there the keeper is *standalone*: it has a container of its own, and serves one owner after the other. If
//! it is restarted, its owner gives it everything again. Nothing is lost unless both end at once.
//!
//! - `process` implements the keeper process.
//! - `protocol` defines the messages between owner and keeper.
//! - `link` implements the owner's side.

mod link;
mod process;
mod protocol;

pub use link::{Descriptors, Link, take_over};
pub use process::{run_child, run_standalone};
pub use protocol::{DescriptorId, Format};
