//! Shares a server's resources fairly among its users, by the rule of [`citius_wire::FairShare`].
//!
//! - `pool` limits the resources that requests and connections occupy for a while, such as slots and bytes.
//! - `pacer` limits the CPU time that one user's requests take.

mod pacer;
mod pool;

pub use pacer::Pacer;
pub use pool::{Permit, SharedPool};
