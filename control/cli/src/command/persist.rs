//! `citius persist`.

use super::interrupt::Interrupt;
use super::job;
use super::pattern::{Matches, expand};
use crate::args::{GlobalArgs, PersistArgs};
use crate::error::CliError;
use crate::output::{counted, escape_unprintable, human_bytes, print_summary};
use citius_client::raw::wire::{PATH_BYTES_MAX, without_file_scheme};
use citius_client::{Client, JobKind, JobSpec, Status};
use rustix::io::Errno;
use serde_json::json;
use std::time::Duration;

/// A mount answers with the id of its cluster, a space, and the path.
const LOCATION_ATTRIBUTE: &str = "user.citius.location";

/// Persists the files at and below the paths, and waits for them.
pub(crate) fn run(client: &Client, global: &GlobalArgs, args: &PersistArgs) -> Result<(), CliError> {
    let mut paths = Vec::new();
    let mut patterns = Vec::new();
    for argument in &args.paths {
        let in_mount = path_in_mount(client, argument, global.timeout)?;
        // Such a path may name something else in the namespace, so both are persisted.
        if in_mount.as_ref().is_none_or(|path| path != argument && client.stat(argument).is_ok()) {
            patterns.push(argument.clone());
        }
        paths.extend(in_mount);
    }
    paths.extend(expand(client, global, &patterns, Matches::Outermost)?);
    if args.job.detach {
        return job::detach(client, global, JobSpec::new(JobKind::Persist, paths));
    }
    // This tells the size of each path. Those that are persisted already need neither a job nor a worker.
    let started: Vec<_> = paths.iter().map(|path| (path, client.start_persist(path))).collect();
    let waiting = started.iter().filter(|(_, backlog)| backlog.as_ref().is_ok_and(|backlog| backlog.files > 0));
    let spec = JobSpec::new(JobKind::Persist, waiting.map(|(path, _)| String::clone(path)).collect());
    let errors = if spec.paths.is_empty() {
        Vec::new()
    } else {
        job::run_attached(client, global, spec, &Interrupt::watch(job::CANCELLING)?)?.errors
    };
    let has_failed = !errors.is_empty();
    let mut errors = errors.iter().cycle();
    let results = started.iter().map(|(path, backlog)| {
        let backlog = backlog.clone()?;
        // The job has an error for each path that it could not finish, in order.
        if backlog.files > 0
            && has_failed
            && client.start_persist(path).map(|left| left.files > 0 || left.stuck_queue.is_some())?
            && let Some(error) = errors.next()
        {
            return Err(error.clone().into());
        }
        if backlog.stuck_queue.is_some() {
            client.persist(path)?;
        }
        let (files, bytes) = (counted(backlog.files, "file"), human_bytes(backlog.bytes));
        let summary = format!("{} is persisted; waited for {files} ({bytes})", escape_unprintable(path));
        print_summary(global, &json!({ "path": path, "files": backlog.files, "bytes": backlog.bytes }), &summary)
    });
    super::combine(started.len(), results)
}

/// The path in the namespace of a file or directory in a POSIX mount of this machine; `None` for any other argument.
fn path_in_mount(client: &Client, argument: &str, timeout: Duration) -> Result<Option<String>, CliError> {
    let local = without_file_scheme(argument);
    let location = match read_location(local.to_owned(), timeout) {
        Ok(location) => location,
        Err(Errno::TIMEDOUT) => {
            let text = format!("the mount of {local} does not answer in time; `citius cluster` or its log says why");
            return Err(CliError::from_status(Status::TimedOut, text));
        }
        Err(_) => return Ok(None),
    };
    let Some((cluster, path)) = location.split_once(' ') else { return Ok(None) };
    if cluster != client.cluster()?.cluster.to_string() {
        return Err(CliError::usage(format!(
            "{local} is in a mount of the cluster {cluster}: name that one with --master"
        )));
    }
    Ok(Some(path.to_owned()))
}

/// Asks in a thread, because a system call has no time limit but that of the mount.
fn read_location(local: String, timeout: Duration) -> Result<String, Errno> {
    let (answer, answered) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        let mut location = vec![0; 2 * PATH_BYTES_MAX];
        let length = rustix::fs::getxattr(local, LOCATION_ATTRIBUTE, &mut location[..]);
        answer.send(length.map(|length| String::from_utf8_lossy(&location[..length]).into_owned()))
    });
    answered.recv_timeout(timeout).unwrap_or(Err(Errno::TIMEDOUT))
}
