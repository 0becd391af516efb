//! Connects the executor of jobs to a worker.

use crate::args::WorkerFlags;
use crate::error::CliError;
use crate::home::Home;
use citius_client::raw::wire::WorkerId;
use citius_client::{Endpoint, Token};
use citius_jobs::{Executor, ExecutorConfig};

/// Runs tasks for the worker of this home, until the result is dropped.
pub(super) fn start(home: &Home, flags: &WorkerFlags, master: &str, token: &Token) -> Result<Executor, CliError> {
    let endpoint = Endpoint { master: master.to_owned(), token: token.clone() };
    Ok(Executor::start(ExecutorConfig {
        endpoint,
        worker: WorkerId(home.worker_id()?),
        abilities: flags.runners.iter().map(|runner| runner.name.clone()).collect(),
        recompute: Some(super::runners::handler(home, flags)?),
    })?)
}
