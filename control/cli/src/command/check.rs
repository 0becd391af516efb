//! `citius mount check`: tests an under-store and shows what it supports.

use crate::args::{GlobalArgs, MountCheckArgs};
use crate::connect;
use crate::error::CliError;
use crate::hub_login::with_hub_login;
use crate::output::{escape_unprintable, print_value, table};
use crate::serve::mounts::{absolute_uri, parse_options};
use crate::under_stores::UNDER_STORES;
use citius_client::{CheckedStep, Config, MountCheckup, StepResult};
use citius_control::check_under_store;
use std::io::{self, Write};
use std::time::Duration;

/// Minimum timeout for a check by the master, which takes longer than other requests.
const CHECK_TIMEOUT_MIN: Duration = Duration::from_secs(300);

/// Checks the under-store and prints the results. Fails if a step failed.
pub(crate) fn run(global: &GlobalArgs, args: &MountCheckArgs) -> Result<(), CliError> {
    let checkup = if args.target.starts_with('/') { check_mount(global, args)? } else { check_uri(args)? };
    let as_json = citius_api::Checkup::from(checkup.clone());
    print_value(global, &as_json, |out| if global.quiet { Ok(()) } else { print(out, &checkup) })?;
    let Some(step) = checkup.failure() else { return Ok(()) };
    let message = format!("{}: {}: {}", checkup.uri, step.name, step.words);
    Err(step.status.map_or_else(|| CliError::failure(&message), |status| CliError::from_status(status, &message)))
}

/// Lets the master check a mount.
fn check_mount(global: &GlobalArgs, args: &MountCheckArgs) -> Result<MountCheckup, CliError> {
    if !args.options.is_empty() || args.read_only {
        return Err(CliError::usage(format!(
            "--option and --read-only cannot be used with the mount {0}, which has its own options: check its URI \
             instead, or file:{0} if it is a folder on this machine",
            args.target
        )));
    }
    let timeout = global.timeout.max(CHECK_TIMEOUT_MIN);
    let client = connect(global, Config { timeout, ..crate::command_config(global) })?;
    Ok(client.mount_check(&args.target, args.write)?)
}

/// Checks an under-store from this machine.
fn check_uri(args: &MountCheckArgs) -> Result<MountCheckup, CliError> {
    let uri = absolute_uri(&args.target)?;
    let options = with_hub_login(&uri, parse_options(&args.options)?);
    Ok(super::block_on(check_under_store(UNDER_STORES, &uri, &options, args.read_only, args.write))?)
}

fn print(out: &mut dyn Write, checkup: &MountCheckup) -> io::Result<()> {
    writeln!(out, "{}", escape_unprintable(&checkup.uri))?;
    write!(out, "{}", table(&["result", "step", ">time", "details"], checkup.steps.iter().map(row)))?;
    // The features of an under-store that does not work are irrelevant.
    if checkup.failure().is_none() && !checkup.abilities.is_empty() {
        writeln!(out)?;
        let abilities = checkup.abilities.iter().map(|ability| {
            let source = if ability.is_seen { "tested" } else { "declared" };
            vec![escape_unprintable(&ability.name), escape_unprintable(&ability.answer), source.to_owned()]
        });
        write!(out, "{}", table(&["feature", "support", "source"], abilities))?;
    }
    Ok(())
}

fn row(step: &CheckedStep) -> Vec<String> {
    // A step takes no time if the previous step included it.
    let time = if step.took_us == 0 { String::new() } else { format!("{:.1} ms", step.took_us as f64 / 1000.0) };
    let (result, time, details) = match step.result {
        StepResult::Passed => ("ok", time, escape_unprintable(&step.words)),
        // The details of a failed step are in the error message instead.
        StepResult::Failed => ("FAILED", time, String::new()),
        StepResult::Skipped => ("-", String::new(), escape_unprintable(&step.words)),
    };
    vec![result.to_owned(), step.name.clone(), time, details]
}
