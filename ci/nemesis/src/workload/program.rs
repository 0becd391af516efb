//! Makes and records the system calls of one test program in one directory of a FUSE mount.
//!
//! The history records each system call, and also the logical appends and reads that consist of those calls.

use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering;
use std::time::Duration;

use citius_client::WriteType;
use rustix::io::Errno;

use super::format::{self, FILE, Tool};
use super::session::Session;
use crate::cluster::Fuse;
use crate::cue::Moment;
use crate::faults::RECOVERY_TIMEOUT;
use crate::history::{Entry, Operation, Outcome};
use crate::process::{Answer, Failure, LockKind, LockMode, OpenMode, Process, SystemCall};

pub(super) struct Program<'a> {
    pub(super) session: Session<'a>,
    /// The local path of the test directory, under this host's FUSE mount point.
    pub(super) directory: PathBuf,
    write_type: WriteType,
    process: Process,
}

/// An entry that a program has begun to add. [`Program::conclude`] records the outcome.
#[must_use]
pub(super) struct Addition {
    operation: Operation,
    began: Duration,
    pub(super) written: Answer,
}

impl<'a> Program<'a> {
    pub(super) fn start(session: Session<'a>) -> Self {
        let fuse = session.cluster.fuse(session.host);
        Self::start_on(session, fuse)
    }

    pub(super) fn start_on(session: Session<'a>, fuse: &Fuse) -> Self {
        let directory = fuse.path_of(&session.directory.path);
        let process = Process::start(RECOVERY_TIMEOUT).expect("the nemesis can start itself");
        Self { session, directory, write_type: fuse.write_type, process }
    }

    pub(super) fn make_directory(&mut self) -> Answer {
        self.call("mount: `mkdir`", &SystemCall::MakeDirectory(self.directory.clone()))
    }

    pub(super) fn open(&mut self, mode: OpenMode) -> Answer {
        let call = SystemCall::Open(self.directory.join(FILE), mode);
        match mode {
            OpenMode::CreateExclusively => self.call_unless("mount: `open` with `O_EXCL`", &call, |failure| {
                failure.is(Errno::EXIST).then_some(Outcome::Exists)
            }),
            _ => self.call("mount: `open`", &call),
        }
    }

    pub(super) fn sync(&mut self) -> Answer {
        self.call("mount: `fsync`", &SystemCall::Sync)
    }

    pub(super) fn close(&mut self) -> Answer {
        self.call("mount: `close`", &SystemCall::Close)
    }

    pub(super) fn lock(&mut self, kind: LockKind, mode: LockMode) -> Answer {
        let label = match kind {
            LockKind::Flock => "mount: `flock`",
            LockKind::Fcntl => "mount: `fcntl`",
        };
        self.call(label, &SystemCall::Lock(kind, mode))
    }

    /// Locks the open file and reads it. After the lock is granted, the read must return the newest version.
    pub(super) fn lock_and_read(&mut self, kind: LockKind, mode: LockMode, moment: Option<Moment>) -> Answer {
        let began = self.session.cluster.now();
        self.lock(kind, mode)?;
        if let Some(moment) = moment {
            self.pass(moment);
        }
        let text = self.call("mount: `read`", &SystemCall::Read)?;
        self.session.record_since(began, Operation::ReadEntries, format::parse(&text));
        Ok(text)
    }

    /// Opens, reads and closes the file. The caller must make sure that no other program on this host is writing the
    /// file. Otherwise the read would return changes that other hosts cannot see yet.
    pub(super) fn read_without_lock(&mut self) -> Answer {
        self.open(OpenMode::Read)?;
        // The read may fail with `ESTALE` if another host has replaced the opened version, or with `EIO` if the server
        // was also restarted.
        let text = self.call_unless("mount: `read`", &SystemCall::Read, |failure| {
            (failure.is(Errno::STALE) || failure.is(Errno::IO)).then(|| Outcome::Refused(failure.to_string()))
        });
        self.close().and(text)
    }

    /// Records the entries that `read` returns. If it fails, the history already has the failed system call.
    pub(super) fn observe(&mut self, read: impl FnOnce(&mut Self) -> Answer) {
        let began = self.session.cluster.now();
        if let Ok(text) = read(self) {
            self.session.record_since(began, Operation::ReadEntries, format::parse(&text));
        }
    }

    /// Adds a line to the open file. If `known` has the file's content, the file is rewritten with the new line at its
    /// end. Otherwise the line is appended.
    pub(super) fn write_line(&mut self, known: Option<&str>) -> Addition {
        let (entry, operation) = self.next_entry(known.map(|text| text.lines().count()));
        let began = self.session.cluster.now();
        let text = known.unwrap_or_default().to_owned() + &format::line(entry);
        Addition { operation, began, written: self.call("mount: `write`", &SystemCall::Write(text)) }
    }

    /// Runs a tool once to add `count` entries. They do not count as acknowledged yet.
    pub(super) fn begin_additions(&mut self, tool: Tool, count: usize) -> Vec<Addition> {
        let (entries, operations): (Vec<_>, Vec<_>) = (0..count).map(|_| self.next_entry(None)).unzip();
        let began = self.session.cluster.now();
        let written = self.run(tool, entries.into_iter().map(|entry| tool.add(entry) + "\n").collect());
        operations.into_iter().map(|operation| Addition { operation, began, written: written.clone() }).collect()
    }

    /// Records the outcome of `additions` in the history. Each counts as acknowledged if both its write and `published`
    /// succeeded. `published` is the result of the close, sync or unlock that commits the writes.
    pub(super) fn conclude(&self, additions: impl IntoIterator<Item = Addition>, published: &Answer) {
        for Addition { operation, began, written } in additions {
            let result = written.as_ref().and(published.as_ref());
            self.session.record_since(began, operation, result.map_or_else(failed, |_| Outcome::Done));
        }
    }

    /// Adds an entry with a tool, and returns whether the addition was acknowledged.
    pub(super) fn add_with(&mut self, tool: Tool) -> bool {
        let (entry, operation) = self.next_entry(None);
        let began = self.session.cluster.now();
        let answer = self.run(tool, tool.add(entry));
        let outcome = outcome_of(&answer, refusal_of_tool);
        self.session.record_since(began, operation, outcome);
        answer.is_ok()
    }

    pub(super) fn run(&mut self, tool: Tool, script: String) -> Answer {
        self.call_unless(tool.label(), &SystemCall::Run(self.directory.clone(), script), refusal_of_tool)
    }

    /// Runs a script in `directory` for the final audit. The call is not recorded, because it is not part of the
    /// workload.
    pub(super) fn inspect(&mut self, directory: &Path, script: &str) -> Answer {
        self.process.call(&SystemCall::Run(directory.to_owned(), script.to_owned()))
    }

    /// Reports that the program has reached the point `moment` in its work. If the fault injector is waiting for that
    /// point, blocks until the injector lets the program continue, and returns true.
    pub(super) fn pass(&self, moment: Moment) -> bool {
        self.session.cues.moments.pass(self.session.host, |awaited| *awaited == moment)
    }

    fn next_entry(&self, position: Option<usize>) -> (Entry, Operation) {
        let entry = self.session.directory.last_entry.fetch_add(1, Ordering::Relaxed) + 1;
        (entry, Operation::Add { entry, position, write_type: self.write_type })
    }

    fn call(&mut self, label: &'static str, call: &SystemCall) -> Answer {
        self.call_unless(label, call, |_| None)
    }

    /// Makes and records a system call. `refusal` recognises the errors that the call may get without any fault.
    fn call_unless(&mut self, label: &'static str, call: &SystemCall, refusal: Refusal) -> Answer {
        let began = self.session.cluster.now();
        let answer = self.process.call(call);
        self.session.record_since(began, Operation::SystemCall(label), outcome_of(&answer, refusal));
        answer
    }
}

type Refusal = fn(&Failure) -> Option<Outcome>;

/// Accepts "database is locked" as a normal refusal. Locks are not granted in order, so SQLite may time out without any
/// fault.
fn refusal_of_tool(failure: &Failure) -> Option<Outcome> {
    let message = failure.to_string();
    message.contains("database is locked").then_some(Outcome::Refused(message))
}

fn outcome_of(answer: &Answer, refusal: Refusal) -> Outcome {
    match answer {
        Ok(_) => Outcome::Done,
        Err(failure) => refusal(failure).unwrap_or_else(|| failed(failure)),
    }
}

fn failed(failure: &Failure) -> Outcome {
    if *failure == Failure::Hung { Outcome::Hung } else { Outcome::Unknown(failure.to_string()) }
}
