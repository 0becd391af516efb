//! Black-box tests of a master, as clients and workers see it: over real sockets on free ports, in this process.
#![allow(clippy::unwrap_used)]

mod attributes;
mod batches;
mod cache_control;
mod claims;
mod client;
mod frames;
mod http;
mod lists;
mod members;
mod mounts;
mod names;
mod ordering;
mod recovery;
mod rig;
mod secrets;
mod start;
mod stored;
mod sync;
mod workers;
mod writes;
