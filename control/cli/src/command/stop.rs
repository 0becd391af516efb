//! `citius stop`.

use crate::args::GlobalArgs;
use crate::error::CliError;
use crate::local_socket::Connection;
use crate::output::print_summary;
use citius_client::{Client, Endpoint};
use serde_json::json;

/// Persists everything, and then stops the `citius local` of the home. A signal would give the stores only a fixed time.
pub(super) fn run(global: &GlobalArgs) -> Result<(), CliError> {
    let home = crate::home_dir(global)?;
    let connection = Connection::open(&home, global.timeout)?.ok_or_else(|| {
        CliError::unavailable(format!(
            "no `citius local` is running in {}: name its home with --home DIR; SIGTERM stops a master or a worker",
            home.display()
        ))
    })?;
    let running = connection.greeting.description.clone();
    if global.master.as_ref().is_some_and(|master| *master != running.master) {
        return Err(CliError::usage("`citius stop` stops the process of a home: use --home DIR without --master"));
    }
    if !connection.greeting.is_stopping {
        let client = Client::connect(Endpoint::from_home(&home)?, crate::command_config(global))?;
        let advice =
            format!("Citius keeps running: see `citius backlog ls`, or send SIGTERM to process {}", running.pid);
        client.persist("/").map_err(|error| CliError::from(error).with_advice(&advice))?;
    }
    connection.stop()?;
    let result = json!({ "pid": running.pid, "home": running.home, "stopped": true });
    print_summary(global, &result, "citius has stopped, and the under-stores have all changes")
}
