//! `citius quota set`, `ls` and `rm`.

use super::pattern::{Matches, expand};
use crate::args::{GlobalArgs, QuotaCommand};
use crate::error::CliError;
use crate::output::{escape_unprintable, human_bytes, print_table, print_warnings};
use citius_api::{Quota, cache::uncovered_mounts};
use citius_client::Client;

/// Runs a subcommand of `citius quota`.
pub(crate) fn run(client: &Client, global: &GlobalArgs, command: &QuotaCommand) -> Result<(), CliError> {
    match command {
        QuotaCommand::Set { path, bytes } => super::for_each(&expand(client, global, [path], Matches::All)?, |path| {
            client.set_quota(path, Some(*bytes))?;
            print_warnings(global, &uncovered_mounts(&citius_api::mounts(client)?, path, "quota"));
            Ok(())
        }),
        QuotaCommand::Rm { path } => {
            let limited = || Ok(citius_api::quotas(client)?.into_iter().map(|quota| quota.path).collect());
            let paths = expand(client, global, [path], Matches::Among(&limited))?;
            super::for_each(&paths, |path| Ok(client.set_quota(path, None)?))
        }
        QuotaCommand::Ls => print_table(global, &citius_api::quotas(client)?, &["path", ">used", ">quota"], row),
    }
}

fn row(quota: &Quota) -> Vec<String> {
    vec![escape_unprintable(&quota.path), human_bytes(quota.used_bytes), human_bytes(quota.quota_bytes)]
}
