//! `citius load`, `free`, `pin` and `unpin`.

use super::job;
use super::pattern::{Matches, expand};
use super::progress::Progress;
use crate::args::{FreeArgs, GlobalArgs, LoadArgs, PinArgs, TtlActionFlag, UnpinArgs};
use crate::error::CliError;
use crate::output::{escape_unprintable, human_bytes, print_table};
use citius_api::Pin;
use citius_api::cache;
use citius_client::{Client, JobKind, JobSpec};

/// Loads files into memory.
pub(crate) fn load(client: &Client, global: &GlobalArgs, args: &LoadArgs) -> Result<(), CliError> {
    let paths = expand(client, global, &args.paths, Matches::Outermost)?;
    let ttl = args.ttl.map(|duration| TtlActionFlag::Free.after(duration));
    let spec =
        JobSpec { parallelism: args.jobs, ttl, is_everywhere: args.everywhere, ..JobSpec::new(JobKind::Load, paths) };
    job::submit(client, global, &args.job, spec)
}

/// Evicts the clean cached blocks of files.
pub(crate) fn free(client: &Client, global: &GlobalArgs, args: &FreeArgs) -> Result<(), CliError> {
    let paths = expand(client, global, &args.paths, Matches::Outermost)?;
    job::submit(client, global, &args.job, JobSpec::new(JobKind::Free, paths))
}

/// Pins files and loads them, or lists the pins.
pub(crate) fn pin(client: &Client, global: &GlobalArgs, args: &PinArgs) -> Result<(), CliError> {
    if args.list {
        let row = |pin: &Pin| vec![escape_unprintable(&pin.path), human_bytes(pin.used_bytes)];
        return print_table(global, &citius_api::pins(client)?, &["path", ">used"], row);
    }
    let paths = expand(client, global, &args.paths, Matches::Outermost)?;
    let progress = Progress::new(global, "loading");
    let report = cache::pin(client, &paths, args.jobs, &progress);
    progress.clear();
    job::finish(global, "pinned", report?)
}

/// Removes pins.
pub(crate) fn unpin(client: &Client, global: &GlobalArgs, args: &UnpinArgs) -> Result<(), CliError> {
    let pinned = || Ok(citius_api::pins(client)?.into_iter().map(|pin| pin.path).collect());
    let results = cache::set_pinned(client, &expand(client, global, &args.paths, Matches::Among(&pinned))?, false)?;
    super::combine(results.len(), results.into_iter().map(|result| Ok(result?)))
}
