//! `citius job`, and what the commands that submit jobs share.

use super::interrupt::Interrupt;
use super::pool::Summary;
use super::progress::Progress;
use crate::args::{GlobalArgs, JobCommand, JobFlags};
use crate::error::CliError;
use crate::output::{
    escape_unprintable, format_time, human_bytes, json_line, print_hint, print_summary, print_table, print_value,
    print_warnings,
};
use citius_api::cache::Report;
use citius_api::{Job, jobs};
use citius_client::{
    Client, Error, JobId, JobInfo, JobKind, JobSpec, JobState, NamespacePath, TtlAction, WaitObserver,
};
use std::cell::{Cell, RefCell};
use std::io::{Write, stdout};
use std::time::Duration;

/// The effect of Ctrl-C on a command that waits for its job.
pub(super) const CANCELLING: &str = "cancelling the job";

/// Runs a subcommand of `citius job`.
pub(crate) fn run(client: &Client, global: &GlobalArgs, command: &JobCommand) -> Result<(), CliError> {
    match command {
        JobCommand::Ls { active } => {
            let jobs: Vec<_> =
                jobs::list(client)?.into_iter().rev().filter(|job| !active || job.ended_ms.is_none()).collect();
            let header = [">job", "kind", "state", ">files", ">bytes", "submitted", "paths"];
            print_table(global, &jobs, &header, row)
        }
        JobCommand::Show { id } => {
            let job = Job::from(client.job(JobId(*id), Duration::ZERO)?);
            print_value(global, &job, |out| out.write_all(details(&job).as_bytes()))
        }
        JobCommand::Watch { id } => watch(client, global, JobId(*id)),
        JobCommand::Cancel { ids } => super::for_each(ids, |id| cancel(client, global, JobId(*id))),
    }
}

/// Submits a job. Unless it is detached, waits for it and prints its summary.
pub(super) fn submit(client: &Client, global: &GlobalArgs, flags: &JobFlags, spec: JobSpec) -> Result<(), CliError> {
    if flags.detach {
        return detach(client, global, spec);
    }
    let (_, verb) = verbs(spec.kind);
    finish(global, verb, run_attached(client, global, spec, &Interrupt::watch(CANCELLING)?)?)
}

/// As [`submit`], for several moves, which run one after the other and share a summary.
pub(super) fn submit_moves(
    client: &Client,
    global: &GlobalArgs,
    flags: &JobFlags,
    specs: &[JobSpec],
) -> Result<(), CliError> {
    let is_marker = |spec: &JobSpec| NamespacePath::copy_round(&spec.paths[0]) > 0;
    if flags.detach {
        if specs.len() > 1 && specs.iter().any(is_marker) {
            return Err(CliError::usage(
                "a success marker must wait for the other sources: move their directory, or leave out --detach",
            ));
        }
        return super::for_each(specs, |spec| detach(client, global, spec.clone()));
    }
    let interrupt = Interrupt::watch(CANCELLING)?;
    let mut summary = Summary::default();
    for spec in specs {
        if summary.failures.iter().any(CliError::is_unavailable) {
            summary.is_cut_short = true;
            break;
        }
        if summary.failed > 0 && is_marker(spec) {
            summary.add(Err(Error::marker_left_out(&spec.paths[0]).into()));
            continue;
        }
        match run_attached(client, global, spec.clone(), &interrupt) {
            Ok(report) => {
                print_warnings(global, &report.warnings);
                summary = summary.with(report);
            }
            Err(error) => summary.add(Err(error)),
        }
        interrupt.check()?;
    }
    summary.finish(global, verbs(JobKind::Move).1)
}

/// Submits a job and prints its number.
pub(super) fn detach(client: &Client, global: &GlobalArgs, spec: JobSpec) -> Result<(), CliError> {
    check_size(client, global, &spec, "`citius job cancel`");
    let id = jobs::submit(client, spec)?;
    if global.json {
        return Ok(json_line(&mut stdout(), &Job::from(client.job(id, Duration::ZERO)?))?);
    }
    print_hint(global, &format!("submitted job {id}; follow it with `citius job watch {id}`"));
    Ok(writeln!(stdout(), "{id}")?)
}

/// Submits a job and waits for it. An interrupt cancels it; any other end of this process does not.
pub(super) fn run_attached(
    client: &Client,
    global: &GlobalArgs,
    spec: JobSpec,
    interrupt: &Interrupt,
) -> Result<Report, CliError> {
    let progress = JobProgress::new(global, verbs(spec.kind).0);
    progress.room_bytes.set(Some(check_size(client, global, &spec, "Ctrl-C")));
    interrupt.check()?;
    let report = jobs::run(client, spec, &|job| {
        progress.show(client, global, job);
        interrupt.check().is_ok()
    });
    progress.bar.clear();
    interrupt.check()?;
    Ok(report?)
}

/// Waits for a job and prints its summary; with --json, the job whenever it has changed.
pub(super) fn watch(client: &Client, global: &GlobalArgs, id: JobId) -> Result<(), CliError> {
    let progress = JobProgress::new(global, "");
    let mut shown = None;
    let mut show = |job: &JobInfo| {
        progress.show(client, global, job);
        if global.json && shown.replace(job.clone()).as_ref() != Some(job) {
            json_line(&mut stdout(), &Job::from(job.clone()))?;
        }
        Ok::<_, CliError>(())
    };
    let ended = jobs::watch(client, id, &mut show).and_then(|job| show(&job).map(|()| job));
    progress.bar.clear();
    let job = ended?;
    let as_text = GlobalArgs { json: false, quiet: global.quiet || global.json, ..global.clone() };
    finish(&as_text, verbs(job.kind).1, jobs::report(client, job)?)
}

/// Prints the warnings and the summary of an operation on many files, and returns its errors.
pub(super) fn finish(global: &GlobalArgs, verb: &str, report: Report) -> Result<(), CliError> {
    print_warnings(global, &report.warnings);
    Summary::default().with(report).finish(global, verb)
}

fn cancel(client: &Client, global: &GlobalArgs, id: JobId) -> Result<(), CliError> {
    client.cancel_job(id)?;
    let job = jobs::watch(client, id, |_| Ok::<_, CliError>(()))?;
    let summary = match job.state {
        JobState::Cancelled => format!("job {id} is cancelled"),
        state => format!("job {id} had already {}", state.name()),
    };
    print_summary(global, &Job::from(job), &summary)
}

/// Shows the progress of a job, and why it waits.
struct JobProgress {
    bar: Progress,
    /// The last reason that was shown for the waits of the job.
    last_wait: RefCell<String>,
    /// The bytes beyond which a load gets a warning, once they are known.
    room_bytes: Cell<Option<u64>>,
}

impl JobProgress {
    fn new(global: &GlobalArgs, label: &str) -> Self {
        Self { bar: Progress::new(global, label), last_wait: RefCell::default(), room_bytes: Cell::new(None) }
    }

    fn show(&self, client: &Client, global: &GlobalArgs, job: &JobInfo) {
        let doing = match job.state {
            _ if job.lacks_worker => "waiting for a worker",
            JobState::Running => verbs(job.kind).0,
            state => state.name(),
        };
        self.bar.set(format!("job {}: {doing}", job.id), job.tally.bytes, job.found_bytes);
        let last = job.tally.log.lines().next_back().filter(|line| line.starts_with(WaitObserver::PREFIX));
        if let Some(line) = last
            && job.ended_ms.is_none()
            && self.last_wait.replace(line.to_owned()) != line
        {
            print_hint(global, &escape_unprintable(line));
        }
        if job.kind == JobKind::Load && job.found_bytes > 0 && job.ended_ms.is_none() {
            self.warn_if_too_large(client, global, job);
        }
    }

    /// Warns once, as soon as a load has found more than the cache holds.
    fn warn_if_too_large(&self, client: &Client, global: &GlobalArgs, job: &JobInfo) {
        let room_bytes = self.room_bytes.get().unwrap_or_else(|| capacity_bytes(client));
        let is_too_large = job.found_bytes > room_bytes;
        self.room_bytes.set(Some(if is_too_large { u64::MAX } else { room_bytes }));
        if is_too_large {
            let id = job.id;
            warn_of_size(global, job.found_bytes, room_bytes, &format!("`citius job cancel {id}`"));
        }
    }
}

/// The bytes that the workers can hold, or `u64::MAX` if it is unknown.
fn capacity_bytes(client: &Client) -> u64 {
    citius_api::status(client).ok().map(|cluster| cluster.room_bytes).filter(|bytes| *bytes > 0).unwrap_or(u64::MAX)
}

/// Warns of a load that cannot fit, before it is submitted. Returns the bytes beyond which it needs a warning later.
fn check_size(client: &Client, global: &GlobalArgs, spec: &JobSpec, way_to_end: &str) -> u64 {
    let room_bytes = if spec.kind == JobKind::Load && !global.quiet { capacity_bytes(client) } else { u64::MAX };
    if room_bytes < u64::MAX
        && let Some(found_bytes) = citius_api::cache::bytes_beyond(client, &spec.paths, room_bytes)
    {
        warn_of_size(global, found_bytes, room_bytes, way_to_end);
        return u64::MAX;
    }
    room_bytes
}

fn warn_of_size(global: &GlobalArgs, found_bytes: u64, room_bytes: u64, way_to_end: &str) {
    let (found, room) = (human_bytes(found_bytes), human_bytes(room_bytes));
    let warning = format!(
        "{found} or more do not fit into the cache of {room}, so the load will evict its own files: {way_to_end} ends it"
    );
    print_warnings(global, &[warning]);
}

/// The present and the past participle.
fn verbs(kind: JobKind) -> (&'static str, &'static str) {
    match kind {
        JobKind::Load => ("loading", "loaded"),
        JobKind::Free | JobKind::Expire(TtlAction::Free) => ("freeing", "freed"),
        JobKind::Persist => ("persisting", "persisted"),
        JobKind::Copy => ("copying", "copied"),
        JobKind::Move => ("moving", "moved"),
        JobKind::Expire(TtlAction::Delete) => ("deleting", "deleted"),
        JobKind::Recompute(_) => ("recomputing", "recomputed"),
    }
}

fn row(job: &Job) -> Vec<String> {
    let remark = if job.ended_ms.is_some() && !job.warnings.is_empty() { " with warnings" } else { "" };
    vec![
        job.id.to_string(),
        job.kind.into(),
        format!("{}{remark}", job.state),
        files(job),
        human_bytes(job.bytes),
        format_time(job.submitted_ms),
        escape_unprintable(&paths(job, 1)),
    ]
}

fn details(job: &Job) -> String {
    let mut lines = vec![
        ("paths", paths(job, job.paths.len())),
        ("state", job.state.to_owned()),
        ("submitted", format_time(job.submitted_ms)),
    ];
    lines.extend(job.ended_ms.map(|ms| ("ended", format_time(ms))));
    lines.push(("files", format!("{}, {} failed", files(job), job.failed)));
    lines.push(("bytes", format!("{} of {}", human_bytes(job.bytes), human_bytes(job.found_bytes.max(job.bytes)))));
    lines.push(("tasks", job.tasks.to_string()));
    lines.extend(job.workers.iter().map(|worker| ("worker", worker.clone())));
    lines.extend(job.retry_reason.iter().map(|reason| ("retries", format!("{}; the last: {reason}", job.retries))));
    lines.extend(job.warnings.iter().map(|warning| ("warning", warning.clone())));
    lines.extend(job.errors.iter().map(|error| ("error", error.clone())));
    lines.extend(job.log.lines().map(|line| ("log", line.to_owned())));
    let lines = lines.iter().map(|(name, value)| format!("  {name:<11}{}\n", escape_unprintable(value)));
    format!("job {}: {}\n{}", job.id, job.kind, lines.collect::<String>())
}

/// A plus marks a total that may still grow.
fn files(job: &Job) -> String {
    format!("{} of {}{}", job.files, job.found_files.max(job.files), if job.listed { "" } else { "+" })
}

fn paths(job: &Job, count: usize) -> String {
    let with_target =
        |(i, path): (usize, &String)| job.targets.get(i).map_or_else(|| path.clone(), |to| format!("{path} -> {to}"));
    let shown = job.paths.iter().take(count).enumerate().map(with_target).collect::<Vec<_>>().join(", ");
    match job.path_count.saturating_sub(count as u64) {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}
