//! Black-box tests of a master, as clients and workers see it: over real sockets on free ports, in this process.
#![allow(clippy::unwrap_used)]

#[path = "master/attributes.rs"]
mod attributes;
#[path = "master/batches.rs"]
mod batches;
#[path = "master/cache_control.rs"]
mod cache_control;
#[path = "master/client.rs"]
mod client;
#[path = "master/frames.rs"]
mod frames;
#[path = "master/http.rs"]
mod http;
#[path = "master/lists.rs"]
mod lists;
#[path = "master/members.rs"]
mod members;
#[path = "master/mounts.rs"]
mod mounts;
#[path = "master/names.rs"]
mod names;
#[path = "master/ordering.rs"]
mod ordering;
#[path = "master/recovery.rs"]
mod recovery;
#[path = "master/rig.rs"]
mod rig;
#[path = "master/secrets.rs"]
mod secrets;
#[path = "master/start.rs"]
mod start;
#[path = "master/stored.rs"]
mod stored;
#[path = "master/sync.rs"]
mod sync;
#[path = "master/workers.rs"]
mod workers;
#[path = "master/writes.rs"]
mod writes;
