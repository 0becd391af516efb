//! Connects the executor of jobs, the loader of pins and the checker of hashes to a worker.

use super::hub_hashes::HashChecker;
use super::pins::PinLoader;
use crate::args::WorkerFlags;
use crate::error::CliError;
use crate::home::Home;
use citius_client::Endpoint;
use citius_client::raw::wire::WorkerId;
use citius_engine::Worker;
use citius_jobs::{Executor, ExecutorConfig};

/// Runs tasks and loads pins for the worker of this home, until the result is dropped. No command of a user sees the
/// files `secrets`.
pub(super) fn start(
    home: &Home,
    worker: &Worker,
    flags: &WorkerFlags,
    endpoint: &Endpoint,
    secrets: &[std::path::PathBuf],
) -> Result<(Executor, PinLoader, HashChecker), CliError> {
    let pins = PinLoader::start(worker.pins(), endpoint.clone())?;
    let hashes = HashChecker::start(worker.cached_files(), endpoint.clone())?;
    let executor = Executor::start(ExecutorConfig {
        endpoint: endpoint.clone(),
        worker: WorkerId(home.worker_id()?),
        abilities: flags.runners.iter().map(|runner| runner.name.clone()).collect(),
        recompute: super::runners::handler(home, flags, secrets)?,
    })?;
    Ok((executor, pins, hashes))
}
