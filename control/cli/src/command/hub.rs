//! `citius hub`: prints the environment variables for huggingface_hub, and updates the branches of mounted
//! repositories.

use super::s3::{endpoint_and_key, print_exports};
use crate::args::{GlobalArgs, HubCommand};
use crate::error::CliError;
use crate::output::{print_hint, print_list, table};
use citius_client::raw::wire::shell_operand;
use citius_client::{Client, MountInfo};
use citius_hub::{COMMIT_ATTRIBUTE, URI_PREFIX, attribute};
use citius_s3::{HUB_PATH, hub_token};

#[derive(serde::Serialize)]
struct Updated {
    path: String,
    commit: String,
}

pub(crate) fn run(client: &Client, global: &GlobalArgs, command: &HubCommand) -> Result<(), CliError> {
    let mut mounts = client.mounts()?;
    mounts.retain(|mount| mount.uri.starts_with(URI_PREFIX));
    match command {
        _ if mounts.is_empty() => Err(CliError::not_found("the Hub is not mounted: run `citius mount add /hub hf://`")),
        HubCommand::Env { key } => print_environment(client, global, key.as_deref()),
        HubCommand::Update { path } => update(client, global, &mounts, path),
    }
}

fn print_environment(client: &Client, global: &GlobalArgs, key_name: Option<&str>) -> Result<(), CliError> {
    let (url, key) = endpoint_and_key(client, key_name)?;
    if url.starts_with("https:") {
        print_hint(
            global,
            "unless the endpoint has its own certificate, set SSL_CERT_FILE to a file from `citius tls ca`",
        );
    }
    let endpoint = format!("{url}{HUB_PATH}");
    let token = hub_token(&key.id, &key.secret);
    // Disable Xet, Hugging Face's own transfer protocol. With it, a client that has cached a listing from the real Hub
    // would download from the Hub directly, bypassing Citius.
    print_exports(global, &[("HF_ENDPOINT", &endpoint), ("HF_TOKEN", token.expose()), ("HF_HUB_DISABLE_XET", "1")])
}

fn update(client: &Client, global: &GlobalArgs, mounts: &[MountInfo], path: &str) -> Result<(), CliError> {
    let id = client.stat(path)?.mount;
    if mounts.iter().all(|mount| mount.mount != id) {
        return Err(CliError::usage(format!("{path} is in no mount of the Hub, such as {}", mounts[0].path)));
    }
    let mut updated = Vec::new();
    for path in client.update_revisions(path)? {
        let commit = attribute(&client.extended_attributes(&path)?, COMMIT_ATTRIBUTE).unwrap_or_default();
        updated.push(Updated { path, commit });
    }
    Ok(print_list(global, &updated, |updated| match updated {
        [] => "already up to date\n".to_owned(),
        _ => table(&["updated", "commit"], updated.iter().map(|row| vec![row.path.clone(), row.commit.clone()])),
    })?)
}

/// Adds advice to a not-found error if its path is in a mount of the Hugging Face Hub.
pub(super) fn explain_missing(client: &Client, error: CliError) -> CliError {
    let mounts = if error.is_not_found() { client.mounts().unwrap_or_default() } else { Vec::new() };
    let mut of_hub =
        mounts.iter().filter(|mount| mount.uri.starts_with(citius_hub::URI_PREFIX)).map(|mount| &mount.path);
    match of_hub.find(|path| error.message().starts_with(&format!("{}/", path.trim_end_matches('/')))) {
        Some(path) => error.with_advice(&format!(
            "check the name. The Hub also hides a private repository, unless the mount has a token for it: `citius \
             mount set {} --option hf_token=@FILE`",
            shell_operand(&path)
        )),
        None => error,
    }
}
