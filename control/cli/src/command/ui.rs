//! `citius ui`.

use crate::args::GlobalArgs;
use crate::error::CliError;
use crate::output::print_value;
use citius_api::Cluster;
use citius_client::{Client, Error, Token};

/// Prints a link that opens the web UI with the rights of this command's token.
pub(crate) fn run(client: &Client, global: &GlobalArgs, path: Option<&str>) -> Result<(), CliError> {
    let path = path.map(|path| client.stat(path)).transpose()?.map(|info| info.path);
    print_url(client, global, |cluster, token, host| citius_api::sign_in_link(cluster, token, host, path.as_deref()))
}

/// Prints a URL of the leader, which `make_url` makes of this command's token and the leader's host.
pub(super) fn print_url(
    client: &Client,
    global: &GlobalArgs,
    make_url: impl Fn(&Cluster, &Token, &str) -> Result<String, Error>,
) -> Result<(), CliError> {
    let cluster = citius_api::status(client)?;
    let master = client.master();
    let (host, _) = master.rsplit_once(':').unwrap_or_default();
    let url = make_url(&cluster, &client.endpoint().token, host)?;
    print_value(global, &serde_json::json!({ "url": url }), |out| writeln!(out, "{url}"))
}
