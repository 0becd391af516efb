//! Reads every name at the end of a run, through Citius and directly from the under-store.

use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::{Result, bail};
use citius_client::{FileInfo, Persistence};

use super::content::attributes_of;
use super::format::{self, FILE, Format};
use super::program::Program;
use super::session::{Directory, Session};
use crate::checker::may_be_lost;
use crate::cluster::{CLIENTS, Cluster, OPERATOR, wait_until};
use crate::cue::Cues;
use crate::history::{Call, History, NAMES, Operation, Outcome, Seen};
use crate::interface::Interface;
use crate::random::Random;

/// The time limit of a call during the audit, when all faults have ended.
const CALL_TIMEOUT: Duration = Duration::from_secs(20);
/// The upload backlog counts as stuck if it does not shrink for this long. Failed uploads are retried at most 30 s
/// apart.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(120);
const ATTEMPTS_MAX: usize = 3;
const THREADS: usize = 8;

/// Waits until all background uploads have finished or are stuck. The audit later reports stuck files as missing from
/// the under-store. Also waits for the publications of killed workers, which keep their paths locked for about 50 s.
pub(crate) fn await_backlog(cluster: &Cluster) -> Result<()> {
    let client = cluster.connect(CALL_TIMEOUT)?;
    let is_publishing = |warnings: &[String]| warnings.iter().any(|warning| warning.ends_with("being published"));
    let files =
        || client.cluster().map_or(u64::MAX, |info| info.backlog.files + u64::from(is_publishing(&info.warnings)));
    let mut left = files();
    while left > 0 && wait_until(BACKLOG_TIMEOUT, || files() < left).is_ok() {
        left = files();
    }
    Ok(())
}

/// Adds the final reads to the history of each directory.
pub(crate) fn audit(cluster: &Cluster, directories: &[Directory]) -> Result<()> {
    let client = cluster.connect(CALL_TIMEOUT)?;
    let next = AtomicUsize::new(0);
    let cues = &Cues::default();
    let work = || {
        while let Some(directory) = directories.get(next.fetch_add(1, Ordering::Relaxed)) {
            let session = Session { cluster, cues, directory, host: OPERATOR, client: &client, random: Random::new(0) };
            match (directory.interface, directory.format.get()) {
                (Interface::Mounts, Some(format)) => audit_list(Session { host: CLIENTS[0], ..session }, *format)?,
                (Interface::Mounts, None) => {}
                (Interface::Clients | Interface::Endpoints, _) => audit_names(&session)?,
            }
        }
        Ok(())
    };
    thread::scope(|scope| {
        let threads: Vec<_> = (0..THREADS).map(|_| scope.spawn(work)).collect();
        threads.into_iter().try_for_each(|thread| thread.join().expect("an audit does not panic"))
    })
}

/// Reads the append-only list to which the test programs have added entries. The list is read twice. The first read
/// goes through a FUSE mount, so that SQLite can roll back a failed transaction. The second goes directly to the
/// under-store. It is skipped if the under-store is a bucket and reading the list takes a tool such as SQLite or git.
fn audit_list(session: Session<'_>, format: Format) -> Result<()> {
    let stores = &session.cluster.stores;
    let path = &session.directory.path;
    let script = match format {
        Format::Lines => format!("if ls | grep -qx {FILE}; then cat {FILE}; fi"),
        Format::Of(tool) => tool.verify_and_list(),
    };
    let mut program = Program::start(session);
    let mounted = program.directory.clone();
    read_list(&mut program, Operation::FinalEntries, &mounted, &script);
    match (stores.file_of(path), format) {
        (Some(folder), _) => read_list(&mut program, Operation::FinalStoreEntries, &folder, &script),
        (None, Format::Lines) => {
            let began = program.session.cluster.now();
            let bytes = stores.read(&format!("{path}/{FILE}"))?.unwrap_or_default();
            let outcome = format::parse(&String::from_utf8_lossy(&bytes));
            program.session.record_since(began, Operation::FinalStoreEntries, outcome);
        }
        (None, Format::Of(_)) => {}
    }
    Ok(())
}

/// Reads the programs' append-only list with `script`, and records the result. If the list stays unreadable or fails
/// its integrity check, it counts as lost.
fn read_list(program: &mut Program<'_>, operation: Operation, directory: &Path, script: &str) {
    let began = program.session.cluster.now();
    let text = (0..ATTEMPTS_MAX).find_map(|_| {
        let answer = program.inspect(directory, script);
        answer.inspect_err(|failure| eprintln!("cannot read {}: {failure}", directory.display())).ok()
    });
    let outcome = text.map_or(Outcome::Saw(Seen::Lost(None)), |text| format::parse(&text));
    program.session.record_since(began, operation, outcome);
}

fn audit_names(session: &Session<'_>) -> Result<()> {
    let directory = session.directory;
    let history = directory.history();
    let entries = session.entries()?;
    let was_used = |name| {
        history.calls.iter().any(|call| match call.operation {
            Operation::Write { name: used, .. } | Operation::Rename { to: used, .. } => used == name,
            Operation::StoreCreate { name: used, .. } | Operation::Put { name: used, .. } => used == name,
            _ => false,
        })
    };
    for name in (0..NAMES.len()).filter(|name| was_used(*name)) {
        let seen = session.record(Operation::FinalRead(name), || final_read(session, &directory.path_of(name)));
        // If a `must-cache` file was never persisted, the under-store may still have the older file that it replaced.
        let is_in_memory =
            entries.iter().any(|entry| entry.path == NAMES[name] && entry.persistence != Persistence::Persisted);
        let is_exempt = match seen {
            Outcome::Saw(Seen::File(id)) => is_in_memory && may_be_lost(&history, id),
            Outcome::Saw(Seen::Lost(_)) => true,
            _ => false,
        };
        if !is_exempt
            && let Outcome::Refused(error) =
                session.record(Operation::FinalStoreRead(name), || session.read_in_store(name))
        {
            bail!("cannot read the under-store: {error}");
        }
    }
    for (name, entry) in
        entries.iter().filter_map(|entry| Some((NAMES.iter().position(|name| *name == entry.path)?, entry)))
    {
        if lacks_attributes(session, &history, entry) {
            eprintln!("{}/{} has {:?}", directory.path, entry.path, entry.attributes);
            session.record(Operation::FinalRead(name), || Outcome::Saw(Seen::WrongAttributes));
        }
    }
    for entry in entries.iter().filter(|entry| !NAMES.contains(&entry.path.as_str())) {
        let path = format!("{}/{}", directory.path, entry.path);
        session.record(Operation::FinalReadOfOther, || final_read(session, &path));
    }
    Ok(())
}

/// Whether a file that a Rust client wrote has lost the modification time or the mode that it was written with. The
/// mode 0600 is always accepted, because a failed write can leave its stricter mode behind.
fn lacks_attributes(session: &Session<'_>, history: &History, entry: &FileInfo) -> bool {
    let Seen::File(id) = session.identify(entry) else { return false };
    let has_written = |call: &Call| matches!(call.operation, Operation::Write { content, .. } if content == id);
    let written = attributes_of(entry.length);
    let shown = entry.attributes.as_deref().cloned().unwrap_or_default();
    history.calls.iter().any(has_written)
        && (shown.modified != written.modified || ![written.mode, Some(0o600)].contains(&shown.mode))
}

/// Reads a file after all faults have ended. If every attempt fails, the file counts as lost.
fn final_read(session: &Session<'_>, path: &str) -> Outcome {
    for _ in 0..ATTEMPTS_MAX {
        match session.read_path(path) {
            Outcome::Refused(error) => eprintln!("cannot read {path}: {error}"),
            outcome => return outcome,
        }
    }
    Outcome::Saw(Seen::Lost(None))
}
