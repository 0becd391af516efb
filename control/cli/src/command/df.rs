//! `citius df`.

use crate::args::GlobalArgs;
use crate::error::CliError;
use crate::output::{escape_unprintable, human_bytes, print_table, table};
use citius_api::{PredictedHits, Problem, Sizing, Tier};
use citius_client::Client;
use std::io::{self, Write};

/// Prints the size and use of each tier, and the predicted hit ratios.
pub(crate) fn run(client: &Client, global: &GlobalArgs) -> Result<(), CliError> {
    let row = |tier: &Tier| {
        let (size, used) = (tier.capacity_bytes, tier.used_bytes);
        vec![
            escape_unprintable(&tier.name),
            human_bytes(size),
            human_bytes(used),
            human_bytes(size.saturating_sub(used)),
        ]
    };
    let cluster = citius_api::status(client)?;
    print_table(global, &cluster.tiers, &["tier", ">size", ">used", ">free"], row)?;
    if global.json || cluster.sizing.predictions.is_empty() {
        return Ok(());
    }
    let row = |&PredictedHits { factor, capacity_bytes, hit_ratio }: &PredictedHits| {
        vec![format!("{factor}x"), human_bytes(capacity_bytes), format!("{:.0}%", 100.0 * hit_ratio)]
    };
    let mut out = io::stdout().lock();
    write!(
        out,
        "\n{}",
        table(&["cache", ">size", ">predicted hit ratio"], cluster.sizing.predictions.iter().map(row))
    )?;
    Ok(print_shortage(&cluster.sizing, &mut out)?)
}

/// Says so if the cache is too small.
pub(super) fn print_shortage(sizing: &Sizing, out: &mut dyn Write) -> io::Result<()> {
    let Some(Problem { message, advice }) = &sizing.shortage else { return Ok(()) };
    writeln!(out, "note: {message}; {}", advice.as_deref().unwrap_or_default())
}
