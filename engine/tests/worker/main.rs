//! Tests of a real worker in this process, with a small master and a client that sends single frames.
//!
//! By default the heartbeat interval is an hour, so only the tested request wakes a shard. An operation that is never
//! submitted, or a task that is never woken, then makes a test time out.

#![allow(clippy::unwrap_used)]

mod cluster;
mod disks;
mod executor;
mod hostile;
mod joins;
mod maps;
mod peer;
mod reads;
mod writes;
