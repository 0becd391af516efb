//! `citius workers ls`, `drain` and `rm`.

use crate::args::{GlobalArgs, WorkersCommand};
use crate::error::CliError;
use crate::output::{counted, eprint_line, escape_unprintable, human_bytes, print_list, print_summary, table};
use citius_client::{Client, WorkerState, WorkerStatus};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

const DRAIN_POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How often a drain says what it waits for.
const NOTICE_INTERVAL: Duration = Duration::from_secs(5);

/// Runs a subcommand of `citius workers`.
pub(crate) fn run(client: &Client, global: &GlobalArgs, command: &WorkersCommand) -> Result<(), CliError> {
    let workers = client.workers()?;
    let (worker, summary) = match command {
        WorkersCommand::Ls => {
            return Ok(print_list(global, &Vec::from_iter(workers.iter().map(as_json)), |_| as_table(&workers))?);
        }
        WorkersCommand::Drain { worker } => {
            (drain(client, global, find(workers, worker)?)?, "is drained and has stopped".to_owned())
        }
        WorkersCommand::Rm { worker } => {
            let worker = find(workers, worker)?;
            let summary = match worker.holdings.files {
                0 => "is removed".to_owned(),
                files => format!(
                    "is removed, with {} that no live worker has; `citius ls -lR` marks those that are lost",
                    counted(files, "file")
                ),
            };
            (worker, summary)
        }
    };
    client.remove_worker(&worker)?;
    print_summary(global, &as_json(&worker), &format!("worker {} {summary}", worker.member.worker))
}

/// Finds the worker whose id, address or host is `name`. Fails unless exactly one matches.
fn find(mut workers: Vec<WorkerStatus>, name: &str) -> Result<WorkerStatus, CliError> {
    workers.retain(|WorkerStatus { member, .. }| {
        member.data_address == name || member.host == name || member.worker.to_string() == name
    });
    if workers.len() > 1 {
        return Err(CliError::usage(format!(
            "{name} names {} workers: use an id from `citius workers ls`",
            workers.len()
        )));
    }
    let unknown =
        || CliError::not_found(format!("no worker has the id, address or host {name}: see `citius workers ls`"));
    workers.pop().ok_or_else(unknown)
}

/// Drains a worker, and waits until it has stopped.
fn drain(client: &Client, global: &GlobalArgs, listed: WorkerStatus) -> Result<WorkerStatus, CliError> {
    let id = listed.member.worker;
    let down = |what: &str| {
        CliError::unavailable(format!(
            "worker {id} {what}: start it and drain it again, or give it up with `citius workers rm {id}`"
        ))
    };
    if listed.state == WorkerState::Down {
        return Err(down("is not running"));
    }
    // Bytes served count as progress, because other workers read from the draining one while it hands over its cache.
    let mut served_bytes = None;
    let mut has_served_more = || {
        let worker = client.cluster()?.workers.into_iter().find(|worker| worker.worker == id);
        let bytes = worker.map(|worker| (worker.counters.read_bytes, worker.counters.peer_read_bytes));
        Ok::<_, CliError>(std::mem::replace(&mut served_bytes, bytes) != bytes)
    };
    let mut status = listed;
    let mut noticed = Instant::now();
    let mut busy = Instant::now();
    loop {
        status = client.drain_worker(&status)?;
        let files = counted(status.holdings.files, "file");
        let bytes = human_bytes(status.holdings.bytes);
        match status.state {
            WorkerState::Down if status.holdings.files == 0 => return Ok(status),
            WorkerState::Down => return Err(down(&format!("has stopped before {files} ({bytes}) were saved"))),
            _ if status.holdings.files + status.writes + status.journal.unsynced_bytes > 0 => busy = Instant::now(),
            _ if busy.elapsed() > global.timeout && has_served_more()? => busy = Instant::now(),
            _ if busy.elapsed() > global.timeout => {
                let text = format!("no file needs worker {id}, but it has not stopped by itself: stop its process");
                return Err(CliError::unavailable(text));
            }
            _ => {}
        }
        if noticed.elapsed() >= NOTICE_INTERVAL && !global.quiet && !global.json {
            let failure = status.holdings.failure.as_ref().map(|failure| format!("; retrying after: {failure}"));
            let writes = counted(status.writes, "open file");
            let failure = failure.unwrap_or_default();
            match status.holdings.files + status.writes {
                0 if status.journal.unsynced_bytes > 0 => eprint_line!("waiting for its journal to reach the disk"),
                0 => eprint_line!("handing the cache on to the other workers"),
                _ => eprint_line!("waiting for {files} ({bytes}) and {writes}{}", escape_unprintable(&failure)),
            }
            noticed = Instant::now();
        }
        std::thread::sleep(DRAIN_POLL_INTERVAL);
    }
}

fn state_name(state: WorkerState) -> &'static str {
    match state {
        WorkerState::Live => "live",
        WorkerState::Draining => "draining",
        WorkerState::Down => "down",
    }
}

fn as_json(WorkerStatus { member, state, journal, holdings, .. }: &WorkerStatus) -> Value {
    json!({
        "id": member.worker.to_string(),
        "address": member.data_address,
        "host": member.host,
        "zone": (!member.zone.is_empty()).then_some(&member.zone),
        "state": state_name(*state),
        "only_here_files": holdings.files,
        "only_here_bytes": holdings.bytes,
        "only_here_paths": holdings.paths,
        "unsynced_bytes": journal.unsynced_bytes,
        "error": journal.failure.as_ref().or(holdings.failure.as_ref()).map(|failure| &failure.message),
    })
}

fn as_table(workers: &[WorkerStatus]) -> String {
    let row = |WorkerStatus { member, state, journal, holdings, .. }: &WorkerStatus| {
        vec![
            member.worker.to_string(),
            escape_unprintable(&member.data_address),
            escape_unprintable(&member.host),
            if member.zone.is_empty() { "-".to_owned() } else { escape_unprintable(&member.zone) },
            state_name(*state).to_owned(),
            format!("{}, {}", counted(holdings.files, "file"), human_bytes(holdings.bytes)),
            human_bytes(journal.unsynced_bytes),
        ]
    };
    table(&["worker", "address", "host", "zone", "state", ">only here", ">unsynced"], workers.iter().map(row))
}
