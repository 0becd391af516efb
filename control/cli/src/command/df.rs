//! `citius df`.

use crate::args::GlobalArgs;
use crate::error::CliError;
use crate::output::{escape_unprintable, human_bytes, print_table};
use citius_api::Tier;
use citius_client::Client;

/// Prints the size and use of each tier.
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
    print_table(global, &citius_api::status(client)?.tiers, &["tier", ">size", ">used", ">free"], row)
}
