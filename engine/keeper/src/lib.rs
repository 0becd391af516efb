//! The *keeper*: a process that holds duplicates of the descriptors of its *owner*, and gives them to the owner's
//! successor. A worker keeps its memory this way, and the CSI driver its mounts.
//!
//! ```text
//!  owner --Hold, Release--> keeper --<home>/keeper.sock--> next owner
//! ```
//!
//! A keeper is usually a child of its owner, and ends when it has handed over. In a container a child ends with its
//! parent, so there the keeper is *standalone*: it has a container of its own, and serves one owner after the other. If
//! it is restarted, its owner gives it everything again. Nothing is lost unless both end at once.
//!
//! | file | purpose |
//! |---|---|
//! | `process` | the keeper |
//! | `protocol` | its messages |
//! | `link` | the owner's side |

mod link;
mod process;
mod protocol;

pub use link::{Descriptors, Link, take_over};
pub use process::{run_child, run_standalone};
pub use protocol::{DescriptorId, Format};
