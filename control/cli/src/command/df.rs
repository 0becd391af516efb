//! `citius df`.

use crate::args::GlobalArgs;
use crate::error::CliError;
use crate::output::{escape_unprintable, human_bytes, json_line, table};
use citius_client::Client;
use std::io::{self, Write};

/// Prints the size and use of each tier.
pub(crate) fn run(client: &Client, global: &GlobalArgs) -> Result<(), CliError> {
    let tiers = citius_api::status(client)?.tiers;
    let mut out = io::stdout().lock();
    if global.json {
        return Ok(tiers.iter().try_for_each(|tier| json_line(&mut out, tier))?);
    }
    let rows = tiers.iter().map(|tier| {
        let size = tier.capacity_bytes;
        let used = tier.used_bytes;
        vec![
            escape_unprintable(&tier.name),
            human_bytes(size),
            human_bytes(used),
            human_bytes(size.saturating_sub(used)),
        ]
    });
    Ok(write!(out, "{}", table(&["tier", ">size", ">used", ">free"], rows))?)
}
