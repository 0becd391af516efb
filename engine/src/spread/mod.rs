//! Decides how a block spreads to many hosts. The block's owner decides, so masters know nothing about extra copies.
//! This module does no I/O.
//!
//! | file | decides |
//! |---|---|
//! | `sources` | which worker copies the block from which |
//! | `demand` | which of the owner's readers are sent to a copy |
//!
//! These decisions are only hints. If a copy fails to deliver, the copier or reader falls back to the owner.

mod demand;
mod sources;

pub(crate) use demand::Demand;
pub(crate) use sources::Sources;
