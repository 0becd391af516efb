//! Runs each simulation in its own forked process.
#![allow(unsafe_code)]

use std::io::{Read, Write};

use crate::{Options, Report, Violation, simulate};

/// As [`simulate`], in a copy of this process.
///
/// # Panics
/// If this process has several threads, or cannot be copied.
pub fn simulate_in_fork(seed: u64, options: Options) -> Report {
    // openraft's first histogram computes 25 MiB of tables, which takes as long as a whole simulation. Compute them
    // before the fork, so that all children share them.
    base2histogram::LogScale::get(base2histogram::LogScale::DEFAULT_WIDTH);
    assert_eq!(std::fs::read_dir("/proc/self/task").expect("/proc is mounted").count(), 1, "only one thread may fork");
    let (mut from_child, mut to_parent) = std::io::pipe().expect("a pipe can be created");
    // SAFETY: no other thread exists that could hold a lock.
    let child = unsafe { libc::fork() };
    assert!(child >= 0, "cannot fork: {}", std::io::Error::last_os_error());
    if child == 0 {
        let sent = to_parent.write_all(simulate(seed, options).to_json().as_bytes());
        std::process::exit(sent.is_err().into());
    }
    drop(to_parent);
    let mut json = Vec::new();
    let mut status = 0;
    from_child.read_to_end(&mut json).expect("a pipe can be read");
    // SAFETY: `status` is valid for a write.
    unsafe { libc::waitpid(child, &raw mut status, 0) };
    serde_json::from_slice(&json).unwrap_or_else(|_| {
        let why = format!("its process has ended with the wait status {status:#x}");
        Report { violation: Some(Violation::Stopped(why)), ..Report::default() }
    })
}
