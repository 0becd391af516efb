//! `citius ttl`.

use super::pattern::{Matches, expand};
use crate::args::{GlobalArgs, TtlCommand};
use crate::error::CliError;
use crate::output::{escape_unprintable, format_time, print_table};
use citius_api::{Expiry, PathTtl, jobs};
use citius_client::Client;

/// Sets, lists or removes TTLs.
pub(crate) fn run(client: &Client, global: &GlobalArgs, command: &TtlCommand) -> Result<(), CliError> {
    match command {
        TtlCommand::Set { path, duration, action } => {
            let paths = expand(client, global, [path], Matches::Outermost)?;
            super::for_each(&paths, |path| Ok(client.set_ttl(path, Some(action.after(*duration)))?))
        }
        TtlCommand::Rm { paths } => {
            let expiring = || Ok(client.ttls()?.into_iter().map(|ttl| ttl.path).collect());
            let paths = expand(client, global, paths, Matches::Among(&expiring))?;
            super::for_each(&paths, |path| Ok(client.set_ttl(path, None)?))
        }
        TtlCommand::Ls => print_table(global, &jobs::ttls(client)?, &["path", "ends", "action"], row),
    }
}

fn row(ttl: &PathTtl) -> Vec<String> {
    let action = match ttl.action {
        Expiry::Free => "free",
        Expiry::Delete => "delete",
    };
    vec![escape_unprintable(&ttl.path), format_time(ttl.expires_ms), action.to_owned()]
}
