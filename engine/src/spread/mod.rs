//! How a block reaches many hosts. Its owner decides, so no master knows of extra copies. Pure.
//!
//! | file | decides |
//! |---|---|
//! | `sources` | which worker copies the block from which |
//! | `demand` | which of the owner's readers are sent to a copy |
//!
//! All of it is advice: a copier or a reader that is let down turns to the owner.

mod demand;
mod sources;

pub(crate) use demand::Demand;
pub(crate) use sources::Sources;
