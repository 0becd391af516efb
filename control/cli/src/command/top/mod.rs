//! `citius top`. `screen` turns two states of the cluster into text, `activity` adds the calls of programs, and
//! `terminal` shows it. `profile` does the same for one POSIX mount.

mod activity;
pub(super) mod profile;
mod screen;
mod terminal;

use crate::args::{GlobalArgs, UpdateFlags};
use crate::error::CliError;
use crate::output::{escape_unprintable, json_line};
use citius_api::{Activity, Cluster, Sample};
use citius_client::Client;
use serde_json::json;
use std::io::{self, IsTerminal, Write};
use std::time::Duration;

/// Older figures must not look current.
pub(super) const STATUS_TIMEOUT: Duration = Duration::from_secs(5);

/// Shows the traffic of the cluster until the user quits, or `--count` intervals have passed.
pub(crate) fn run(client: Client, global: &GlobalArgs, args: &UpdateFlags) -> Result<(), CliError> {
    let first = citius_api::status(&client)?;
    if is_full_screen(global, args) {
        let first_page = screen::render(None, &first);
        let pages = intervals(client, first, args.interval).map(|interval| match interval {
            Ok(interval) => render(&interval),
            Err(error) => format!("no answer from the master; trying again\n{}", escape_unprintable(error.message())),
        });
        return terminal::show(first_page, pages);
    }
    let mut out = io::stdout().lock();
    for interval in intervals(client, first, args.interval).take(args.count.unwrap_or(usize::MAX)) {
        let interval = interval?;
        if global.json {
            let Interval { earlier, later, activity } = interval;
            let sample = Sample::between(&earlier, &later);
            json_line(&mut out, &json!({ "sample": sample, "cluster": later, "activity": activity }))?;
        } else {
            writeln!(out, "{}", render(&interval))?;
        }
    }
    Ok(())
}

fn is_full_screen(global: &GlobalArgs, args: &UpdateFlags) -> bool {
    let has_terminal = io::stdin().is_terminal()
        && io::stdout().is_terminal()
        && std::env::var("TERM").is_ok_and(|term| term != "dumb");
    has_terminal && !global.json && args.count.is_none()
}

/// The states at the start and at the end of an interval, and the calls before its end.
struct Interval {
    earlier: Cluster,
    later: Cluster,
    activity: Activity,
}

fn render(Interval { earlier, later, activity }: &Interval) -> String {
    screen::render(Some(earlier), later) + &activity::render(activity)
}

fn intervals(
    client: Client,
    mut earlier: Cluster,
    length: Duration,
) -> impl Iterator<Item = Result<Interval, CliError>> {
    std::iter::repeat_with(move || {
        std::thread::sleep(length);
        let later = citius_api::status(&client)?;
        // The state is worth showing without the calls, which neither an older master nor one without a quorum tells.
        let activity = client.activity().map(Activity::from).unwrap_or_default();
        Ok(Interval { earlier: std::mem::replace(&mut earlier, later.clone()), later, activity })
    })
}
