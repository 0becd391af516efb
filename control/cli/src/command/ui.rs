//! `citius ui`.

use crate::args::GlobalArgs;
use crate::error::CliError;
use crate::output::json_line;
use citius_client::Client;
use std::io::{self, Write};

/// Prints a link that opens the web UI with the rights of this command's token.
pub(crate) fn run(client: &Client, global: &GlobalArgs, path: Option<&str>) -> Result<(), CliError> {
    let path = path.map(|path| client.stat(path)).transpose()?.map(|info| info.path);
    let cluster = citius_api::status(client)?;
    let master = client.master();
    let (host, _) = master.rsplit_once(':').unwrap_or_default();
    let url = citius_api::sign_in_link(&cluster, &client.endpoint().token, host, path.as_deref())?;
    let mut out = io::stdout().lock();
    if global.json { json_line(&mut out, &serde_json::json!({ "url": url })) } else { writeln!(out, "{url}") }?;
    Ok(())
}
