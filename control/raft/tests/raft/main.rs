//! Black-box tests of the replicated log: order, durability, snapshots, damaged files, crashes.
#![allow(clippy::unwrap_used, missing_docs)]

mod checking_machine;
mod cluster;
mod crash;
mod damage;
mod replication;
mod snapshots;
