//! Scenarios in which up to three programs share one directory through the FUSE mounts of their hosts.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use citius_client::CreateOptions;
use rustix::process::Signal;

use super::format::{FILE, Format, SYNC_DIRECTORY, Tool};
use super::program::Program;
use super::scenarios::{Scenario, Sessions, rounds};
use crate::cue::Moment;
use crate::interface::Interface::Mounts;
use crate::process::{Answer, Failure, LockKind, LockMode, OpenMode};
use crate::random::Random;

/// A program appends fewer than this many lines before it makes them visible to other hosts. Each line is one `write`
/// call.
const BURST_MAX: usize = 100;
/// The most times that a program tries to create a lock file that another program holds.
const ATTEMPTS_MAX: usize = 500;
/// How long a program keeps its new file open after it has triggered a fault. If the fault restarts the FUSE server,
/// the new server then has to take over an open file.
const HOLD_TIME: Duration = Duration::from_millis(1200);
/// The range of times for which the server of a write-back FUSE mount is paused. The server holds a write lease, which
/// lets it change a directory tree without asking the master. The lease expires during some of these pauses, but not
/// during all.
const PAUSE_MS: std::ops::Range<usize> = 3000..9000;

/// The scenarios with their weights.
pub(super) const SCENARIOS: [(usize, Scenario); 7] = [
    (14, Scenario { name: "append", interface: Mounts, run: append }),
    (12, Scenario { name: "counter", interface: Mounts, run: counter }),
    (1, HANDOVER),
    (3, LOCK_FILE),
    (3, Scenario { name: "sqlite", interface: Mounts, run: sqlite }),
    (1, Scenario { name: "git", interface: Mounts, run: git }),
    (4, Scenario { name: "unpack", interface: Mounts, run: unpack }),
];
pub(super) const HANDOVER: Scenario = Scenario { name: "handover", interface: Mounts, run: handover };
pub(super) const LOCK_FILE: Scenario = Scenario { name: "lock-file", interface: Mounts, run: lock_file };

/// Programs append lines to a log, and read the log.
fn append(sessions: Sessions<'_>) {
    let Some(programs) = start(sessions, Format::Lines) else { return };
    let hosts: Vec<_> = programs.iter().map(|program| program.session.host).collect();
    in_parallel(programs, |program| {
        let is_alone = hosts.iter().filter(|host| **host == program.session.host).count() == 1;
        for _ in rounds() {
            if append_lines(program).is_ok() && is_alone {
                for _ in 0..program.session.random.within(1..4) {
                    program.observe(Program::read_without_lock);
                }
            }
        }
    });
}

fn append_lines(program: &mut Program<'_>) -> Answer {
    program.open(OpenMode::Append)?;
    loop {
        let lines: Vec<_> =
            (0..program.session.random.within(1..BURST_MAX)).map(|_| program.write_line(None)).collect();
        program.pass(Moment::Written);
        let is_last = program.session.random.percent(70);
        let published = if is_last { program.close() } else { program.sync() };
        program.conclude(lines, &published);
        match published {
            _ if is_last => return published,
            Ok(_) => {}
            Err(_) => return program.close().and(published),
        }
    }
}

/// Programs increment a counter under a lock. Its value is its number of lines, so each increment leaves a trace.
fn counter(sessions: Sessions<'_>) {
    let Some(mut programs) = start(sessions, Format::Lines) else { return };
    let creator = &mut programs[0];
    let kind = creator.session.random.pick(&[LockKind::Flock, LockKind::Fcntl]);
    if creator.open(OpenMode::Append).is_err() || creator.sync().and(creator.close()).is_err() {
        return;
    }
    in_parallel(programs, |program| {
        for _ in rounds() {
            let _ = count(program, kind);
        }
    });
}

/// Opens the counter file, locks it a few times, and closes it. Sometimes the last lock is released only by the close.
fn count(program: &mut Program<'_>, kind: LockKind) -> Answer {
    program.open(OpenMode::Update)?;
    let used = (0..program.session.random.within(1..4)).try_for_each(|_| {
        if program.session.random.percent(60) {
            return increment(program, kind, None).map(drop);
        }
        program.lock_and_read(kind, LockMode::Shared, None)?;
        program.lock(kind, LockMode::Unlocked).map(drop)
    });
    let has_last_lock = used.is_ok() && program.session.random.percent(25);
    let known = has_last_lock.then(|| program.lock_and_read(kind, LockMode::Exclusive, None).ok()).flatten();
    let line = known.map(|known| program.write_line(Some(&known)));
    let closed = program.close();
    program.conclude(line, &closed);
    closed
}

fn increment(program: &mut Program<'_>, kind: LockKind, moment: Option<Moment>) -> Answer {
    let known = program.lock_and_read(kind, LockMode::Exclusive, moment)?;
    let line = program.write_line(Some(&known));
    program.pass(Moment::Written);
    let unlocked = program.lock(kind, LockMode::Unlocked);
    program.conclude([line], &unlocked);
    unlocked
}

/// Tests that taking a lock refreshes stale data. One host opens the counter file from cached metadata, and locks it
/// just after another host has changed it.
fn handover([first, second, _]: Sessions<'_>) {
    // Create the file with the Rust client, not through the FUSE mount. The test needs the mount to cache this
    // directory's metadata, and a mount that has just changed the directory might not cache it.
    let path = format!("{}/{FILE}", first.directory.path);
    let created = first.client.create(&path, CreateOptions { parents: true, ..CreateOptions::default() });
    if created.and_then(|writer| writer.close()).is_err() {
        return;
    }
    let _ = first.directory.format.set(Format::Lines);
    let [mut first, mut second] = [first, second].map(Program::start);
    let kind = first.session.random.pick(&[LockKind::Flock, LockKind::Fcntl]);
    if first.open(OpenMode::Update).is_err() {
        return;
    }
    let line = first.lock_and_read(kind, LockMode::Exclusive, None).ok().map(|known| first.write_line(Some(&known)));
    let opened = second.open(OpenMode::Update);
    let unlocked = first.lock(kind, LockMode::Unlocked);
    first.conclude(line, &unlocked);
    if opened.is_ok() {
        if unlocked.is_ok() {
            let _ = increment(&mut second, kind, Some(Moment::LockHandedOver));
        }
        let _ = second.close();
    }
    let _ = first.close();
}

/// Programs try to create one file with `O_EXCL`, until the winner has written its line and has closed the file.
fn lock_file(sessions: Sessions<'_>) {
    let Some(programs) = start(sessions, Format::Lines) else { return };
    let is_closed = AtomicBool::new(false);
    in_parallel(programs, |program| {
        let mut attempts = (0..ATTEMPTS_MAX).take_while(|_| !is_closed.load(Ordering::Relaxed));
        let until = Instant::now() + HOLD_TIME * 4;
        let has_won = attempts.any(|_| Instant::now() < until && program.open(OpenMode::CreateExclusively).is_ok());
        if has_won {
            let line = program.write_line(Some(""));
            if program.pass(Moment::CreatedExclusively) {
                sleep(HOLD_TIME);
            }
            let closed = program.close();
            program.conclude([line], &closed);
            is_closed.store(true, Ordering::Relaxed);
        }
    });
}

/// Programs insert rows into one database at once, and select them.
fn sqlite(sessions: Sessions<'_>) {
    let Some(programs) = start(sessions, Format::Of(Tool::Sqlite)) else { return };
    in_parallel(programs, |program| {
        for _ in rounds() {
            program.add_with(Tool::Sqlite);
            program.observe(|program| program.run(Tool::Sqlite, Tool::Sqlite.list()));
        }
    });
}

/// Hosts commit to one repository in turn. They stop at a failure, which may leave a lock file of git behind.
fn git(sessions: Sessions<'_>) {
    let Some(programs) = start(sessions, Format::Of(Tool::Git)) else { return };
    for mut program in programs {
        if !program.add_with(Tool::Git) {
            return;
        }
    }
}

/// A program creates files through its own write-back FUSE mount. The mount's server is paused or killed at random, and
/// in the end a power loss is simulated. Meanwhile, the other hosts read the files and create their own in the same
/// directory.
fn unpack([own, second, third]: Sessions<'_>) {
    let name = own.directory.path.rsplit('/').next().unwrap_or_default();
    let Ok(fuse) = own.cluster.start_write_back(own.host, name) else { return };
    let mut writer = Program::start_on(own, &fuse);
    if writer.make_directory().and_then(|_| writer.run(Tool::Files, Tool::Files.create())).is_err() {
        return;
    }
    let _ = writer.session.directory.format.set(Format::Of(Tool::Files));
    let mut others = [second, third].map(Program::start);
    let mut look = |random: &mut Random| {
        let other = &mut others[random.within(0..2)];
        other.observe(|other| other.run(Tool::Files, Tool::Files.list()));
        let _ = other.run(Tool::Files, format!("date >other-{}", other.session.host));
    };
    let mut unsynced = Vec::new();
    for _ in rounds() {
        let count = writer.session.random.within(1..12);
        unsynced.extend(writer.begin_additions(Tool::Files, count));
        if unsynced.last().is_some_and(|addition| addition.written.is_err()) {
            break;
        }
        match writer.session.random.within(0..8) {
            0 if fuse.signal_server(Signal::STOP).is_ok() => {
                let pause = writer.session.random.millis(PAUSE_MS);
                thread::scope(|scope| {
                    scope.spawn(|| look(&mut writer.session.random));
                    sleep(pause);
                    let _ = fuse.signal_server(Signal::CONT);
                });
            }
            1 => drop(fuse.signal_server(Signal::KILL)),
            2 => look(&mut writer.session.random),
            3 | 4 => {
                let synced = writer.run(Tool::Files, SYNC_DIRECTORY.to_owned());
                writer.conclude(unsynced.drain(..), &synced);
            }
            _ => sleep(writer.session.random.millis(0..1200)),
        }
    }
    drop(fuse);
    writer.conclude(unsynced, &Err(Failure::Other("its host has lost power before an fsync".to_owned())));
    look(&mut writer.session.random);
}

/// Starts two or three programs, and makes their directory. A third one often shares the host of the first.
fn start(mut sessions: Sessions<'_>, format: Format) -> Option<Vec<Program<'_>>> {
    if sessions[0].random.percent(50) {
        sessions[2].host = sessions[0].host;
    }
    let count = sessions[0].random.within(2..4);
    let mut programs: Vec<_> = sessions.into_iter().take(count).map(Program::start).collect();
    let first = &mut programs[0];
    first.make_directory().ok()?;
    if let Format::Of(tool) = format {
        first.run(tool, tool.create()).ok()?;
    }
    let _ = first.session.directory.format.set(format);
    Some(programs)
}

fn in_parallel(programs: Vec<Program<'_>>, work: impl Fn(&mut Program<'_>) + Sync) {
    let work = &work;
    thread::scope(|scope| {
        for mut program in programs {
            scope.spawn(move || work(&mut program));
        }
    });
}
