//! The state of a client's connections to its cluster, and the tasks that keep it up to date.
//!
//! | file | content |
//! |---|---|
//! | `routes` | the rings, and the connections to their workers |
//! | `liveness` | tells a worker that hangs from one that waits |
//! | `fallback` | sends reads to a standby while no master answers |
//! | `session` | the poll that renews claims and leases, and takes reports |

pub(crate) mod fallback;
pub(crate) mod liveness;
pub(crate) mod routes;
pub(crate) mod session;
