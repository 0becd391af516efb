//! `citius profile`: the calls on a POSIX mount of this machine, by process. It needs no cluster and no token.

use super::activity::p99;
use super::screen::percent;
use super::{is_full_screen, terminal};
use crate::args::{GlobalArgs, ProfileArgs};
use crate::error::CliError;
use crate::output::{escape_unprintable, human_nanos, json_line, table};
use citius_api::CallTimes;
use citius_mount::{PROFILE_TIMEOUT, Profile, ProfileRow};
use serde::Serialize;
use serde_json::json;
use std::io::{self, Write};
use std::path::Path;

#[derive(Serialize)]
struct Row {
    pid: u32,
    program: String,
    call: String,
    #[serde(flatten)]
    times: CallTimes,
}

/// Shows the calls until the user quits, or `--count` intervals have passed.
pub(crate) fn run(global: &GlobalArgs, args: &ProfileArgs) -> Result<(), CliError> {
    let (directory, interval) = (args.directory.clone(), args.updates.interval);
    if interval >= PROFILE_TIMEOUT {
        return Err(CliError::usage(format!("--interval must be below {} s", PROFILE_TIMEOUT.as_secs())));
    }
    let first = take(&directory)?;
    let profiles = std::iter::repeat_with(move || {
        std::thread::sleep(interval);
        take(&directory)
    });
    if is_full_screen(global, &args.updates) {
        let page = |profile: Result<_, CliError>| profile.map_or_else(|error| error.message().to_owned(), render);
        // The mount counts for each thread that asks, and the screen asks from a new one.
        let directory = args.directory.clone();
        let start = std::iter::once_with(move || take(&directory));
        return terminal::show(render(first), start.chain(profiles).map(page));
    }
    let mut out = io::stdout().lock();
    for profile in profiles.take(args.updates.count.unwrap_or(usize::MAX)) {
        let profile = profile?;
        if global.json {
            json_line(&mut out, &json!({ "interval_us": profile.interval_us, "calls": rows(profile) }))?;
        } else {
            writeln!(out, "{}", render(profile))?;
        }
    }
    Ok(())
}

fn take(directory: &Path) -> Result<Profile, CliError> {
    Profile::take(directory).map_err(|error| {
        let directory = escape_unprintable(&directory.display().to_string());
        if error.kind() != io::ErrorKind::Unsupported {
            return CliError::failure(format!("cannot ask the mount at {directory}: {error}"));
        }
        CliError::usage(format!(
            "{directory} is not in a POSIX mount of this release of Citius: name a directory that `citius fuse` has mounted"
        ))
    })
}

fn rows(profile: Profile) -> Vec<Row> {
    let row = |ProfileRow { pid, program, call, latency, waits }| Row {
        pid,
        program,
        call,
        times: CallTimes::new(&latency, waits),
    };
    profile.rows.into_iter().map(row).collect()
}

/// Waits are shares of the interval, as in `citius top`.
fn render(profile: Profile) -> String {
    let interval_us = profile.interval_us as f64;
    let cells = |Row { pid, program, call, times }| {
        let mean = human_nanos(times.total_us as f64 * 1e3 / times.calls as f64);
        let rate = format!("{:.1}", times.calls as f64 * 1e6 / interval_us);
        let waits = [times.master_us, times.worker_us, times.store_us].map(|us| percent(Some(us as f64 / interval_us)));
        [pid.to_string(), escape_unprintable(&program), call, rate, mean, p99(&times)]
            .into_iter()
            .chain(waits)
            .collect()
    };
    let header = [">   pid", "program", "call", "> calls/s", ">    mean", ">     p99", ">master", ">worker", ">store"];
    table(&header, rows(profile).into_iter().map(cells))
}
