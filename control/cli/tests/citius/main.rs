//! Black-box tests of `citius` processes, through the command line and the client.

#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod async_through;
mod bad_input;
mod bucket;
mod cache_control;
mod cluster;
mod commands;
mod corruption;
mod crash;
mod docs;
mod doctor;
mod faults;
mod full_disk;
mod http_api;
mod hung_file_system;
mod jobs;
mod kept_memory;
mod kill_loop;
mod large;
mod load;
mod manual;
mod masters;
mod metrics;
mod mount_check;
mod outage;
mod quick_start;
mod s3;
mod semantics;
mod settings;
mod slow_log;
mod support;
mod systems;
mod tiers;
mod top;
mod tree;
