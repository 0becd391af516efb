//! `citius quota set`, `ls` and `rm`.

use crate::args::{GlobalArgs, QuotaCommand};
use crate::error::CliError;
use crate::output::{escape_unprintable, human_bytes, json_line, table};
use citius_client::Client;
use serde_json::json;
use std::io::{self, Write};

/// Runs a subcommand of `citius quota`.
pub(crate) fn run(client: &Client, global: &GlobalArgs, command: &QuotaCommand) -> Result<(), CliError> {
    match command {
        QuotaCommand::Set { path, bytes } => {
            client.set_quota(path, Some(*bytes))?;
            super::warn_of_mounts_below(global, &client.mounts()?, path, "quota");
            Ok(())
        }
        QuotaCommand::Rm { path } => Ok(client.set_quota(path, None)?),
        QuotaCommand::Ls => list(client, global),
    }
}

fn list(client: &Client, global: &GlobalArgs) -> Result<(), CliError> {
    let quotas = client.cache_rules()?.into_iter().filter_map(|rule| Some((rule.quota_bytes?, rule)));
    let mut out = io::stdout().lock();
    if global.json {
        for (quota, rule) in quotas {
            json_line(&mut out, &json!({ "path": rule.path, "quota_bytes": quota, "used_bytes": rule.used_bytes }))?;
        }
    } else {
        let rows = quotas.map(|(quota, rule)| {
            vec![escape_unprintable(&rule.path), human_bytes(rule.used_bytes), human_bytes(quota)]
        });
        write!(out, "{}", table(&["path", ">used", ">quota"], rows))?;
    }
    Ok(())
}
