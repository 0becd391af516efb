//! `citius masters ls`, `rm` and `verify`.

use super::backup;
use crate::args::{GlobalArgs, MastersCommand};
use crate::error::CliError;
use crate::output::{counted, escape_unprintable, print_hint, print_list, print_summary, table};
use citius_api::Master;
use citius_client::{Client, Status};
use std::time::{Duration, Instant};

const VERIFY_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Runs a subcommand of `citius masters`.
pub(crate) fn run(global: &GlobalArgs, command: &MastersCommand) -> Result<(), CliError> {
    let client = || crate::connect(global, crate::command_config(global));
    match command {
        MastersCommand::Ls => Ok(print_list(global, &citius_api::masters(&client()?)?, as_table)?),
        MastersCommand::Rm { member } => Ok(citius_api::remove_master(&client()?, member)?),
        MastersCommand::Verify => verify(&client()?, global),
        MastersCommand::Backup { location, allow_mounted } => {
            backup::take(&client()?, global, location, *allow_mounted)
        }
        MastersCommand::Restore { location, dry_run } => backup::restore(global, location, *dry_run),
        MastersCommand::Recover { dry_run } => backup::recover(global, *dry_run),
        MastersCommand::Rescue { journals, to } => backup::rescue(global, journals, to),
        MastersCommand::FinishRecovery => {
            client()?.finish_recovery()?;
            print_hint(global, "all tokens, users and S3 keys from before the recovery are accepted again");
            Ok(())
        }
    }
}

pub(super) fn as_table(masters: &[Master]) -> String {
    let row = |master: &Master| {
        let lag = master.lag_entries.map_or("-".to_owned(), |entries| entries.to_string());
        vec![master.id.clone(), escape_unprintable(&master.address), format!("{:?}", master.role).to_lowercase(), lag]
    };
    table(&["master", "address", "role", ">lag"], masters.iter().map(row))
}

fn verify(client: &Client, global: &GlobalArgs) -> Result<(), CliError> {
    let masters = client.masters()?;
    let deadline = Instant::now() + global.timeout;
    let digests = loop {
        match masters.iter().map(|master| client.state_digest(&master.address)).collect::<Result<Vec<_>, _>>() {
            Ok(all) if all.iter().all(|digest| digest.applied_index == all[0].applied_index) => break all,
            Err(error) if error.status() != Status::Busy => return Err(error.into()),
            _ if Instant::now() < deadline => std::thread::sleep(VERIFY_RETRY_INTERVAL),
            _ => {
                return Err(CliError::unavailable(
                    "the masters were never at the same log entry: try again when nothing is written",
                ));
            }
        }
    };
    let index = digests[0].applied_index;
    let hashes: Vec<_> = digests.iter().map(|digest| blake3::Hash::from(digest.hash).to_hex()).collect();
    if hashes.iter().any(|hash| *hash != hashes[0]) {
        let each: Vec<_> =
            masters.iter().zip(&hashes).map(|(master, hash)| format!("{} {hash:.8}", master.address)).collect();
        let message = format!(
            "the states differ after {index} log entries ({}). If all run the same release, remove the master that \
             differs, and let it join again with an empty home",
            each.join(", ")
        );
        return Err(CliError::from_status(Status::Corrupt, message));
    }
    let result = serde_json::json!({ "masters": masters.len(), "applied_index": index, "digest": hashes[0].as_str() });
    let count = counted(masters.len() as u64, "master");
    print_summary(global, &result, &format!("the state is the same on {count}, after {index} log entries"))
}
