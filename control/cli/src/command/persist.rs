//! `citius persist`.

use crate::args::{GlobalArgs, PersistArgs};
use crate::error::CliError;
use crate::output::{counted, eprint_line, escape_unprintable, human_bytes, json_line};
use citius_client::Client;
use serde_json::json;

/// Persists the files at and below the paths, and waits for them.
pub(crate) fn run(client: &Client, global: &GlobalArgs, args: &PersistArgs) -> Result<(), CliError> {
    // All are started first, so that they are persisted side by side.
    let started: Vec<_> = args.paths.iter().map(|path| (path, client.start_persist(path))).collect();
    super::for_each(&started, |(path, backlog)| {
        let backlog = backlog.clone()?;
        if backlog.files > 0 {
            client.persist(path)?;
        }
        if global.json {
            let result = json!({ "path": path, "files": backlog.files, "bytes": backlog.bytes });
            json_line(&mut std::io::stdout().lock(), &result)?;
        } else if !global.quiet {
            let (files, bytes) = (counted(backlog.files, "file"), human_bytes(backlog.bytes));
            eprint_line!("{} is persisted; waited for {files} ({bytes})", escape_unprintable(path));
        }
        Ok(())
    })
}
