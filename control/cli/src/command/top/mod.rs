//! `citius top`. `screen` turns two states of the cluster into text, and `terminal` shows it.

mod screen;
mod terminal;

use crate::args::{GlobalArgs, TopArgs};
use crate::error::CliError;
use crate::output::{escape_unprintable, json_line};
use citius_api::{Cluster, Sample};
use citius_client::Client;
use serde_json::json;
use std::io::{self, IsTerminal, Write};
use std::time::Duration;

/// Older figures must not look current.
pub(super) const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// Shows the traffic of the cluster until the user quits, or `--count` intervals have passed.
pub(crate) fn run(client: Client, global: &GlobalArgs, args: &TopArgs) -> Result<(), CliError> {
    let first = citius_api::status(&client)?;
    let has_terminal = io::stdin().is_terminal()
        && io::stdout().is_terminal()
        && std::env::var("TERM").is_ok_and(|term| term != "dumb");
    if has_terminal && !global.json && args.count.is_none() {
        let first_page = screen::render(None, &first);
        let pages = intervals(client, first, args.interval).map(|interval| match interval {
            Ok((earlier, later)) => screen::render(Some(&earlier), &later),
            Err(error) => format!("no answer from the master; trying again\n{}", escape_unprintable(error.message())),
        });
        return terminal::show(first_page, pages);
    }
    let mut out = io::stdout().lock();
    for interval in intervals(client, first, args.interval).take(args.count.unwrap_or(usize::MAX)) {
        let (earlier, later) = interval?;
        if global.json {
            json_line(&mut out, &json!({ "sample": Sample::between(&earlier, &later), "cluster": later }))?;
        } else {
            writeln!(out, "{}", screen::render(Some(&earlier), &later))?;
        }
    }
    Ok(())
}

/// The states at the start and at the end of each interval.
fn intervals(
    client: Client,
    mut earlier: Cluster,
    length: Duration,
) -> impl Iterator<Item = Result<(Cluster, Cluster), CliError>> {
    std::iter::repeat_with(move || {
        std::thread::sleep(length);
        let later = citius_api::status(&client)?;
        Ok((std::mem::replace(&mut earlier, later.clone()), later))
    })
}
