//! Decides how a popular block is replicated to many hosts. The worker that owns the block decides, so masters know
//! nothing about these copies. This module does no I/O.
//!
//! - `sources` chooses the worker from which each new copy is fetched.
//! - `demand` chooses the readers that the owner redirects to a copy.
//!
//! These decisions are only hints. If a copy fails to deliver, the copier or reader falls back to the owner.

mod demand;
mod sources;

pub(crate) use demand::Demand;
pub(crate) use sources::Sources;
