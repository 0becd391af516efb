//! Simulates programs on two FUSE mounts whose servers crash or are upgraded. The servers run the real file system
//! code.
//!
//! - `kernel` has the FUSE request queue, which outlives the servers, and the main loop of a server.
//! - `system_calls` translates system calls into FUSE requests, with the locking that Linux does.
//! - `log`, `counter`, `claims`, `tree` and `unpacking` are workloads. Each checks some guarantees of docs/mount.md.
//! - `shared` is a scenario of its own, in which others write to the store too.
//!
//! In a *calm* run, faults hit only the FUSE servers, so no call may fail. In other runs a call may fail with an error
//! that docs/mount.md lists, and may or may not take effect. If such a run uses write-back, its only workload is
//! `unpacking`, because an unresponsive write-back mount does not give the guarantees that the others check.

mod claims;
mod counter;
mod kernel;
mod log;
pub(crate) mod shared;
mod system_calls;
mod tree;
mod unpacking;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use citius_client::CreateOptions;
use futures::FutureExt;
use futures::future::{BoxFuture, join, join_all, join3};
use rustix::io::Errno;

pub(crate) use self::kernel::serve;
use self::kernel::{Kernel, kernel};
use crate::cluster::cluster;
use crate::executor::{chance, choose, event, fail, random, random_index, sleep_ms};
use crate::network::Machine;
use crate::scenario::{Size, form, wait_for, wait_until_quiet};
use crate::{Scenario, Violation, faults};

pub(crate) const HOSTS: usize = 2;
/// The object key prefix of the directory that the FUSE mounts expose.
pub(crate) const PREFIX: &str = "mounted/";
const PASSING_ERRORS: [Errno; 4] = [Errno::IO, Errno::TIMEDOUT, Errno::STALE, Errno::BUSY];

type Result<T> = std::result::Result<T, Errno>;
/// Maps each file's path in the mount to its content.
type Files = BTreeMap<String, String>;

/// A kind of program, with a check of the guarantees that it relies on.
trait Workload: Sync {
    /// How many programs run at the same time.
    fn programs(&self) -> usize;
    /// Runs one program from start to end.
    fn run(&self) -> BoxFuture<'_, Result<()>>;
    /// Checks the files that the under-store has in the end.
    fn check(&self, stored: &Files) -> std::result::Result<(), Violation>;
}

pub(crate) async fn run() {
    let is_calm = chance(50);
    let client = form(if is_calm { Size { masters: 1, workers: choose(&[1, 2]) } } else { Size::random() }).await;
    for directory in [log::DIRECTORY, claims::DIRECTORY].into_iter().chain(unpacking::DIRECTORIES) {
        client.0.mkdir(&format!("/{PREFIX}{directory}"), true).await.expect("no fault has begun");
    }
    for (path, content) in [(counter::PATH, "0"), (claims::SOURCE, claims::SOURCE)] {
        let path = format!("/{PREFIX}{path}");
        let write = client.0.write_file(&path, content.as_bytes(), CreateOptions::default());
        Box::pin(write).await.expect("no fault has begun");
    }
    let mut workloads: Vec<Box<dyn Workload + Send>> = Vec::new();
    if is_calm || !writes_back() {
        workloads.push(Box::new(log::Log::default()));
        workloads.push(Box::new(counter::Counter::new()));
        workloads.push(Box::new(claims::Claims::new(is_calm)));
        workloads.push(Box::new(tree::Trees::new(is_calm)));
    }
    if writes_back() {
        workloads.push(Box::new(unpacking::Unpacking::new(is_calm)));
    }
    run_under_faults(&workloads, is_calm).await;
    wait_for(|| (0..HOSTS).all(|host| kernel(host).is_idle()).then_some(())).await;
    for host in 0..HOSTS {
        // Repeat the sync until it succeeds. If a buffered change had to be rolled back, the next sync returns an
        // error.
        while kernel(host).sync_directory().await.is_err() {}
    }
    wait_until_quiet().await;
    let stored = stored_files();
    workloads.iter().try_for_each(|workload| workload.check(&stored)).unwrap_or_else(fail);
}

async fn run_under_faults(workloads: &[Box<dyn Workload + Send>], is_calm: bool) {
    let has_faults = &AtomicBool::new(true);
    let mut programs = Vec::new();
    for workload in workloads {
        programs.extend((0..workload.programs()).map(|_| repeat(&**workload, has_faults, is_calm).boxed()));
    }
    for host in 0..HOSTS {
        cluster().start(Machine::Mount(host));
        kernel(host).set_crash_percent(choose(&[2, 10]));
    }
    let faults = async {
        let of_cluster =
            if is_calm { sleep_ms(faults::PERIOD_MS..faults::PERIOD_MS + 1).boxed() } else { faults::inject().boxed() };
        join3(of_cluster, join_all((0..HOSTS).map(upgrade)), fall_silent(!is_calm && writes_back())).await;
        (0..HOSTS).for_each(|host| kernel(host).set_crash_percent(0));
        event("faults ended", format_args!("the programs end"));
        has_faults.store(false, Ordering::Relaxed);
    };
    join(join_all(programs), faults).await;
}

async fn repeat(workload: &(dyn Workload + Send), has_faults: &AtomicBool, is_calm: bool) {
    while has_faults.load(Ordering::Relaxed) {
        match workload.run().await {
            Ok(()) => {}
            Err(errno) if !is_calm && PASSING_ERRORS.contains(&errno) => {
                event("program failed", format_args!("{errno}"))
            }
            Err(errno) => fail(Violation::WrongAnswer(format!("no fault explains: {errno}"))),
        }
        pause().await;
    }
}

/// Restarts a mount's server between two calls, as an upgrade does. Gives up if the mount is never idle.
async fn upgrade(host: usize) {
    sleep_ms(0..faults::PERIOD_MS).await;
    for _ in 0..100 {
        if kernel(host).is_idle() {
            event("mount upgraded", format_args!("mount-{host}"));
            return kernel::restart(host).await;
        }
        sleep_ms(4..6).await;
    }
}

/// If `is_wanted`, pauses a random FUSE server for 4 to 12 seconds. The pause may outlast the server's write lease,
/// which is its right to buffer changes locally.
async fn fall_silent(is_wanted: bool) {
    if is_wanted {
        sleep_ms(0..faults::PERIOD_MS).await;
        faults::pause_for(Machine::Mount(random_index(HOSTS)), random(4_000..12_000)).await;
    }
}

fn writes_back() -> bool {
    cluster().options.scenario == Scenario::WriteBack
}

fn stored_files() -> Files {
    let store = cluster().store.lock();
    let files = store.bucket.objects.iter().filter(|(key, _)| !key.ends_with('/'));
    let text = |content: &[u8]| String::from_utf8_lossy(content).into_owned();
    files.filter_map(|(key, stored)| Some((key.strip_prefix(PREFIX)?.to_owned(), text(&stored.content)))).collect()
}

/// Picks a random host to run a program on, and returns its kernel.
fn any_host() -> &'static Kernel {
    kernel(random_index(HOSTS))
}

/// Sleeps for a random time, as if the program were doing something else.
async fn pause() {
    sleep_ms(0..choose(&[1, 30, 300])).await;
}
