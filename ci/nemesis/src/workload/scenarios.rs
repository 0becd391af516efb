//! Scenarios in which up to three Rust clients share one directory. One scenario makes random calls; the others target
//! specific races.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;
use std::thread::{self, Scope, sleep};
use std::time::{Duration, Instant};

use citius_client::{CreateOptions, WriteType};

use super::content::Size;
use super::mounts::{HANDOVER, LOCK_FILE};
use super::session::{Session, Write};
use crate::cluster::{Mount, wait_until};
use crate::cue::Cue;
use crate::history::{Name, Operation, Outcome, SUCCESS, Seen};
use crate::interface::Interface::{self, Clients};
use crate::random::Random;

/// The most stat calls by one polling client during one write. Without a limit, the client would starve the cluster of
/// CPU while the write waits.
const WATCHES_MAX: usize = 300;
/// How long a program looks for `_SUCCESS` in the under-store.
const SUCCESS_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a test program or an S3 client keeps repeating its work in one scenario. It stops earlier if it has done
/// `ROUNDS_MAX` repetitions.
const ROUNDS_TIMEOUT: Duration = Duration::from_secs(4);
const ROUNDS_MAX: usize = 20;

/// The three clients of a scenario. The first runs on the calling thread.
pub(super) type Sessions<'a> = [Session<'a>; 3];

#[derive(Clone, Copy)]
pub(super) struct Scenario {
    /// The name of the scenario, with which the names of its directories begin.
    pub(super) name: &'static str,
    pub(super) interface: Interface,
    pub(super) run: fn(Sessions<'_>),
}

/// The scenarios with their weights.
pub(super) const SCENARIOS: [(usize, Scenario); 8] = [
    (30, Scenario { name: "mixed", interface: Clients, run: mixed }),
    (20, REWRITE),
    (15, SUPERSEDE),
    (10, RACE),
    (8, Scenario { name: "watch", interface: Clients, run: watch }),
    (3, AWAIT_SUCCESS),
    (3, Scenario { name: "conflict", interface: Clients, run: conflict }),
    (1, Scenario { name: "below", interface: Clients, run: below }),
];
pub(super) const RACE: Scenario = Scenario { name: "race", interface: Clients, run: race };
const REWRITE: Scenario = Scenario { name: "rewrite", interface: Clients, run: rewrite };
const SUPERSEDE: Scenario = Scenario { name: "supersede", interface: Clients, run: supersede };
const AWAIT_SUCCESS: Scenario = Scenario { name: "success", interface: Clients, run: success };

/// Returns the scenario for a cue, and the under-store to run it in. A cue is the fault injector's request for a
/// workload that suits its current fault.
pub(super) fn cued(cue: Cue) -> (Mount, Scenario) {
    match cue {
        Cue::Supersede => (Mount::Bucket, SUPERSEDE),
        Cue::Success => (Mount::Bucket, AWAIT_SUCCESS),
        Cue::Rewrite => (Mount::Bucket, REWRITE),
        // This scenario needs clients to cache metadata. That works in `CachedFolder` and in the bucket, and
        // `CachedFolder` is faster.
        Cue::Handover => (Mount::CachedFolder, HANDOVER),
        Cue::LockFile => (Mount::CachedFolder, LOCK_FILE),
    }
}

pub(super) fn rounds() -> impl Iterator<Item = usize> {
    let began = Instant::now();
    (0..ROUNDS_MAX).take_while(move |_| began.elapsed() < ROUNDS_TIMEOUT)
}

/// One to three clients run random operations concurrently. After each operation, the client checks all file names.
fn mixed(mut sessions: Sessions<'_>) {
    let clients = sessions[0].random.within(1..4);
    let names = sessions[0].random.within(2..4);
    thread::scope(|scope| {
        for session in sessions.into_iter().take(clients) {
            spawn(scope, session, move |mut session| {
                for _ in 0..session.random.within(10..25) {
                    any_operation(&mut session, names);
                    (0..names).for_each(|name| session.stat(name));
                }
            });
        }
    });
}

fn any_operation(session: &mut Session<'_>, names: usize) {
    let random = &mut session.random;
    let name = random.within(0..names);
    let overwrite = random.percent(65);
    let other = (name + random.within(1..names)) % names;
    let write = any_write(random, overwrite);
    match random.within(0..100) {
        0..30 => _ = session.write(name, write),
        30..40 => _ = session.rename(name, other, overwrite),
        40..48 => _ = session.delete(name),
        48..90 => session.read(name),
        _ => session.list(),
    }
}

/// A job replaces its output: `rm -r`, then new files in the same place.
fn rewrite([mut job, ..]: Sessions<'_>) {
    for round in 0..job.random.within(2..4) {
        if round > 0 {
            job.delete_tree();
        }
        for name in 0..job.random.within(1..4) {
            let write = any_write(&mut job.random, false);
            job.write(name, write);
            job.read(name);
        }
        job.list();
    }
}

/// A client writes files that are uploaded in the background. It then deletes, renames or overwrites them while the
/// uploads may still be running. Nothing changes the files after that, so any damage by a late upload stays visible.
fn supersede([mut client, ..]: Sessions<'_>) {
    for name in 0..2 {
        client.write(name, pending(Size::Small));
    }
    client.pause(Duration::from_millis(300));
    for name in 0..2 {
        let write = any_write(&mut client.random, true);
        match client.random.within(0..5) {
            0..2 => client.delete(name),
            2..4 => client.write(name, write),
            _ => client.rename(name, 2, true),
        };
        client.read(name);
    }
}

/// One client closes a new file while two others try to take its name, by an exclusive create and by a rename.
fn race([mut first, creator, mut renamer]: Sessions<'_>) {
    let temporary = any_write(&mut renamer.random, false);
    renamer.write(1, temporary);
    // Estimate how long the other clients take to look the name up, which is a few round trips to the store.
    let lookup = first.cluster.stores.proxy.delay_to_masters() * 3 + Duration::from_millis(20);
    let write = any_write(&mut first.random, false);
    let hold = first.random.millis(0..lookup.as_millis() as usize);
    let has_creator = first.random.percent(50);
    let has_renamer = !has_creator || first.random.percent(30);
    thread::scope(|scope| {
        first.write_with(0, write, || {
            if has_creator {
                spawn(scope, creator, |mut creator| {
                    let write = any_write(&mut creator.random, false);
                    creator.write(0, write);
                });
            }
            if has_renamer {
                spawn(scope, renamer, |renamer| _ = renamer.rename(1, 0, false));
            }
            sleep(hold);
        });
    });
    first.read(0);
}

/// Two clients watch a file that is overwritten with changing write types.
fn watch([mut writer, watchers @ ..]: Sessions<'_>) {
    let is_over = &AtomicBool::new(false);
    thread::scope(|scope| {
        let starts = watchers.map(|watcher| {
            let (start, starts) = mpsc::channel::<usize>();
            spawn(scope, watcher, move |watcher| {
                for mut left in starts {
                    watcher.watch(0, || {
                        left -= 1;
                        left > 0 && !is_over.load(Ordering::Relaxed)
                    });
                }
            });
            start
        });
        for round in 0..6 {
            let write = if round % 2 == 0 { pending(Size::Small) } else { any_write(&mut writer.random, true) };
            is_over.store(false, Ordering::Relaxed);
            writer.write_with(0, Write { overwrite: true, ..write }, || {
                starts.iter().for_each(|start| _ = start.send(WATCHES_MAX));
            });
            is_over.store(true, Ordering::Relaxed);
        }
    });
}

/// Another program waits for `_SUCCESS` in the under-store, and then reads the output there.
fn success([mut job, ..]: Sessions<'_>) {
    let size = job.random.pick(&[Size::Small, Size::Medium, Size::SeveralBlocks]);
    let files = [(0, Size::Small), (1, Size::Small), (2, size), (SUCCESS, Size::Small)];
    if !files.into_iter().all(|(name, size)| job.write(name, pending(size))) {
        return;
    }
    if wait_until(SUCCESS_TIMEOUT, || job.read_in_store(SUCCESS) != Outcome::Saw(Seen::Absent)).is_ok() {
        for name in [SUCCESS, 2, 1, 0] {
            job.record(Operation::StoreRead(name), || job.read_in_store(name));
        }
    }
}

/// A client writes a file that is uploaded in the background. Another program then creates the same name directly in
/// the under-store.
fn conflict([mut client, ..]: Sessions<'_>) {
    let name: Name = client.random.within(0..2);
    if client.write(name, pending(Size::Small)) && (name == 0 || client.rename(name, 0, false)) {
        client.create_in_store(0);
    }
}

/// Tries to create a child path of a file that is still being written. That must not leave a directory in the file's
/// place.
fn below([mut writer, ..]: Sessions<'_>) {
    let client = writer.client;
    let path = format!("{}/below", writer.directory.path_of(0));
    writer.write_with(0, pending(Size::Small), || {
        drop(client.create(&path, CreateOptions { parents: true, ..CreateOptions::default() }));
    });
}

fn pending(size: Size) -> Write {
    Write { write_type: WriteType::AsyncThrough, overwrite: false, size }
}

fn any_write(random: &mut Random, overwrite: bool) -> Write {
    let write_type = random.weighted(&[
        (4, WriteType::CacheThrough),
        (1, WriteType::Through),
        (4, WriteType::AsyncThrough),
        (1, WriteType::MustCache),
    ]);
    let size = random.weighted(&[(376, Size::Small), (23, Size::Medium), (1, Size::SeveralBlocks)]);
    Write { write_type, overwrite, size }
}

/// Runs `work` on a new thread, in the network namespace of the session's host.
fn spawn<'scope, 'a: 'scope>(
    scope: &'scope Scope<'scope, '_>,
    session: Session<'a>,
    work: impl FnOnce(Session<'a>) + Send + 'scope,
) {
    scope.spawn(move || {
        session.host.enter().expect("the host was entered before");
        work(session);
    });
}
