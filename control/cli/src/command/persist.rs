//! `citius persist`.

use super::interrupt::Interrupt;
use super::job;
use super::pattern::{Matches, expand};
use crate::args::{GlobalArgs, PersistArgs};
use crate::error::CliError;
use crate::output::{counted, eprint_line, escape_unprintable, human_bytes, json_line};
use citius_client::{Client, JobKind, JobSpec};
use serde_json::json;

/// Persists the files at and below the paths, and waits for them.
pub(crate) fn run(client: &Client, global: &GlobalArgs, args: &PersistArgs) -> Result<(), CliError> {
    let paths = expand(client, global, &args.paths, Matches::Outermost)?;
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
    let (has_failed, mut errors) = (!errors.is_empty(), errors.iter().cycle());
    let results = started.iter().map(|(path, backlog)| {
        let backlog = backlog.clone()?;
        // The job has an error for each path that it could not finish, in order.
        if backlog.files > 0
            && has_failed
            && client.start_persist(path)?.files > 0
            && let Some(error) = errors.next()
        {
            return Err(error.clone().into());
        }
        if global.json {
            let result = json!({ "path": path, "files": backlog.files, "bytes": backlog.bytes });
            json_line(&mut std::io::stdout().lock(), &result)?;
        } else if !global.quiet {
            let (files, bytes) = (counted(backlog.files, "file"), human_bytes(backlog.bytes));
            eprint_line!("{} is persisted; waited for {files} ({bytes})", escape_unprintable(path));
        }
        Ok(())
    });
    super::combine(started.len(), results)
}
