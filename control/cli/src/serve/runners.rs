//! Connects the runners of lineage records to a worker.

use crate::args::{SuperviseArgs, WorkerFlags};
use crate::error::CliError;
use crate::home::Home;
use citius_api::Setting;
use citius_client::LineageId;
use citius_jobs::Handler;
use citius_lineage::Host;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

/// The folder in a home with the working directories of commands.
const RUNS_DIR: &str = "runs";
/// The settings that name a file which no command of a user may read.
const SECRET_SETTINGS: [&str; 5] = ["audit-log", "config", "s3-private-key", "tls-key", "token-file"];

/// The files that those settings name.
pub(super) fn secret_files(settings: &[Setting]) -> Vec<PathBuf> {
    let named = settings.iter().filter(|setting| SECRET_SETTINGS.contains(&setting.name.as_str()));
    named.flat_map(|setting| &setting.values).map(PathBuf::from).collect()
}

/// Returns the function that runs `recompute` jobs.
pub(super) fn handler(home: &Home, flags: &WorkerFlags, secrets: &[PathBuf]) -> Result<Handler, CliError> {
    let folder = std::path::absolute(home.state().join(RUNS_DIR))?;
    if folder.exists()
        && let Err(error) = std::fs::remove_dir_all(&folder)
    {
        tracing::warn!(%error, folder = %folder.display(), "cannot remove the working directories of earlier commands");
    }
    let devices = flags.tiers.iter().flat_map(|tier| &tier.devices).map(|device| device.path.as_path());
    let named = secrets.iter().map(PathBuf::as_path).chain([home.dir()]).chain(flags.journal.as_deref());
    let private = named.chain(devices).map(Path::to_owned).collect();
    let host = Host { runners: flags.runners.clone(), folder, private, supervisor };
    Ok(Arc::new(move |attempt, record| host.run(attempt, LineageId(record))))
}

fn supervisor() -> Command {
    // This path works also after an upgrade has replaced the binary.
    let mut command = Command::new("/proc/self/exe");
    command.arg0("citius").args(["supervise", "--"]);
    command
}

/// Runs `citius supervise`, and exits with the code of its program.
pub(crate) fn supervise(args: &SuperviseArgs) -> Result<(), CliError> {
    let (program, arguments) = args.command.split_first().expect("the argument is required");
    match citius_lineage::supervise(program, arguments) {
        Ok(code) => std::process::exit(code),
        Err(error) => Err(CliError::failure(format!("cannot run {program}: {error}"))),
    }
}
