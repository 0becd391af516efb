//! The main job of Citius, shown on the real binary. `cargo test` runs these tests, so each takes seconds, and needs no
//! root, FUSE, io_uring or installed server. The tests in the folder above go into depth.

#![allow(clippy::unwrap_used, clippy::print_stdout)]

mod cache;
mod crashes;
mod folders;
mod golden;
mod misplaced;
mod rights;
mod s3;
mod semantics;
#[allow(dead_code, reason = "the tests in the folder above use all of it")]
#[path = "../support.rs"]
mod support;

use citius_client::{Client, CreateOptions, Error, WriteType};
use support::Process;
use tempfile::TempDir;

/// Starts `citius local` with a new folder at `/data`.
fn local_with_folder(flags: &[&str]) -> (Process, TempDir) {
    let data = tempfile::tempdir().unwrap();
    let mount = format!("--mount=/data={}", data.path().display());
    (Process::local(&[&[mount.as_str()], flags].concat()), data)
}

/// Lengths of a file that is sent with its close, and of one that is streamed.
const LENGTHS: [usize; 2] = [1000, 3 << 20];

fn write(client: &Client, path: &str, bytes: &[u8], write_type: WriteType) -> Result<(), Error> {
    client.write_file(path, bytes, CreateOptions { write_type, ..CreateOptions::default() }).map(drop)
}
