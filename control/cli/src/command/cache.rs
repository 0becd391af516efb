//! `citius load`, `free`, `pin` and `unpin`.

use super::pool::Summary;
use super::progress::Progress;
use crate::args::{FreeArgs, GlobalArgs, LoadArgs, PinArgs, UnpinArgs};
use crate::error::CliError;
use crate::output::{escape_unprintable, human_bytes, print_list, print_warnings, table};
use citius_api::Pin;
use citius_api::cache::{self, Report};
use citius_client::Client;

/// Loads files into memory.
pub(crate) fn load(client: &Client, global: &GlobalArgs, args: &LoadArgs) -> Result<(), CliError> {
    let progress = Progress::new(global, "loading");
    let report = cache::load(client, &args.paths, args.jobs, &progress);
    progress.clear();
    finish(global, "loaded", report)
}

/// Evicts the clean cached blocks of files.
pub(crate) fn free(client: &Client, global: &GlobalArgs, args: &FreeArgs) -> Result<(), CliError> {
    finish(global, "freed", cache::free(client, &args.paths)?)
}

/// Pins files and loads them, or lists the pins.
pub(crate) fn pin(client: &Client, global: &GlobalArgs, args: &PinArgs) -> Result<(), CliError> {
    if args.list {
        let row = |pin: &Pin| vec![escape_unprintable(&pin.path), human_bytes(pin.used_bytes)];
        return Ok(print_list(global, &citius_api::pins(client)?, |pins| {
            table(&["path", ">used"], pins.iter().map(row))
        })?);
    }
    let progress = Progress::new(global, "loading");
    let report = cache::pin(client, &args.paths, args.jobs, &progress);
    progress.clear();
    finish(global, "pinned", report?)
}

/// Removes pins.
pub(crate) fn unpin(client: &Client, args: &UnpinArgs) -> Result<(), CliError> {
    super::for_each(&cache::set_pinned(client, &args.paths, false)?, |result| Ok(result.clone()?))
}

fn finish(global: &GlobalArgs, verb: &str, report: Report) -> Result<(), CliError> {
    let Report { files, failed, bytes, warnings, errors, is_cut_short } = report;
    print_warnings(global, &warnings);
    let failures = errors.into_iter().map(CliError::from).collect();
    Summary { succeeded: files, failures, failed, is_cut_short }.finish(global, verb, bytes)
}
