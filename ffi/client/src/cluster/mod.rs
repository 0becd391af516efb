//! How a client reaches its cluster: calls to the master, the routes to workers, and what happens while they do not
//! answer.

pub(crate) mod fallback;
pub(crate) mod liveness;
pub(crate) mod master;
pub(crate) mod masters_file;
pub(crate) mod probe;
pub(crate) mod retry;
pub(crate) mod routes;
pub(crate) mod session;
pub(crate) mod sign_in;
pub(crate) mod wait;
