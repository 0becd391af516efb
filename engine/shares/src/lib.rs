//! Divides a running server among its users. The rule is that of [`citius_wire::FairShare`].
//!
//! | file | content |
//! |---|---|
//! | `pool` | things that a request or a connection holds for a while: slots, turns, bytes |
//! | `pacer` | the time of the server's threads |

mod pacer;
mod pool;

pub use pacer::Pacer;
pub use pool::{Permit, SharedPool};
