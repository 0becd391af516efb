//! `citius s3`: prints the environment variables that S3 clients need, and manages access keys.

use super::s3_clients;
use crate::args::{GlobalArgs, KeyCommand, S3Client, S3Command};
use crate::error::CliError;
use crate::output::{eprint_line, json_line, print_hint, print_table, print_value, print_warnings};
use citius_client::raw::wire::shell_operand;
use citius_client::raw::wire::{AccessKey, Interface, ObjectChange, shell_word};
use citius_client::{Client, Status, wait};
use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;

const KEY_DEFAULT: &str = "default";
/// Variables that outrank those of `citius s3 env` in some client, or that belong to the key which it replaces. They are
/// unset and not replaced, because in Delta, Lance and polars `AWS_ENDPOINT_URL_S3` even beats an endpoint in the code.
const RIVAL_VARIABLES: [&str; 7] = [
    "AWS_ENDPOINT_URL_S3",
    "AWS_ENDPOINT",
    "AWS_S3_ENDPOINT",
    "AWS_IGNORE_CONFIGURED_ENDPOINT_URLS",
    "AWS_SESSION_TOKEN",
    "AWS_SECURITY_TOKEN",
    "AWS_CREDENTIAL_EXPIRATION",
];
/// Variables that give a job an identity at AWS.
const IDENTITY_VARIABLES: [&str; 5] = [
    "AWS_ACCESS_KEY_ID",
    "AWS_PROFILE",
    "AWS_WEB_IDENTITY_TOKEN_FILE",
    "AWS_CONTAINER_CREDENTIALS_RELATIVE_URI",
    "AWS_CONTAINER_CREDENTIALS_FULL_URI",
];

#[derive(serde::Serialize)]
struct ListedKey {
    name: String,
    id: String,
    role: &'static str,
}

pub(crate) fn run(client: &Client, global: &GlobalArgs, command: &S3Command) -> Result<(), CliError> {
    match command {
        S3Command::Env { key, client: None } => print_environment(client, global, key.as_deref()),
        S3Command::Env { key, client: Some(s3_client) } => print_settings(client, global, key.as_deref(), *s3_client),
        S3Command::Key(KeyCommand::Add { name, administrator }) => {
            let key = citius_s3::new_key(name.clone(), *administrator)?;
            change(client, ObjectChange::AddKey(key.clone()))?;
            print_variables(global, &key, &[])
        }
        S3Command::Key(KeyCommand::Rm { key }) => Ok(change(client, ObjectChange::RemoveKey(key.clone()))?),
        S3Command::Key(KeyCommand::Ls) => {
            let listed = |key: AccessKey| ListedKey {
                role: if key.is_administrator { "administrator" } else { "client" },
                name: key.name,
                id: key.id,
            };
            let keys: Vec<_> = wait(client.as_async().access_keys())??.into_iter().map(listed).collect();
            let row = |key: &ListedKey| vec![key.name.clone(), key.id.clone(), key.role.to_owned()];
            print_table(global, &keys, &["name", "id", "role"], row)
        }
    }
}

fn change(client: &Client, change: ObjectChange) -> Result<(), citius_client::Error> {
    wait(client.as_async().change_objects(change))?
}

/// Returns the S3 access key of this name. The default key is created on first use.
fn named_key(client: &Client, name: &str) -> Result<AccessKey, CliError> {
    if name == KEY_DEFAULT
        && let Err(error) = change(client, ObjectChange::AddKey(citius_s3::new_key(name.to_owned(), false)?))
        && error.status() != Status::AlreadyExists
    {
        return Err(error.into());
    }
    let key = wait(client.as_async().access_keys())??.into_iter().find(|key| key.name == name);
    key.ok_or_else(|| CliError::not_found(format!("no key is named {name:?}: make it with `citius s3 key add`")))
}

/// Returns the URL of an S3 endpoint, preferably on this host, and the named access key. Without a name, it returns the
/// caller's own key or else the default key.
pub(super) fn endpoint_and_key(client: &Client, name: Option<&str>) -> Result<(String, AccessKey), CliError> {
    let served = client.cluster()?.interfaces.into_iter().filter(|traffic| traffic.interface == Interface::S3);
    let own = format!("//{}:", crate::serve::host_name());
    let url = served.flat_map(|traffic| traffic.urls).min_by_key(|url| !url.contains(&own));
    let url = url.ok_or_else(|| CliError::unavailable("no worker serves S3: start one with --s3-listen HOST:PORT"))?;
    let own_key = citius_s3::key_of_user(&client.endpoint().token).filter(|_| name.is_none());
    let key = own_key.map_or_else(|| named_key(client, name.unwrap_or(KEY_DEFAULT)), Ok)?;
    Ok((url, key))
}

/// Like [`endpoint_and_key`], for a key that is printed for a job. No mode restricts the default key, so a cluster with
/// users gives it only by name.
fn endpoint_and_job_key(
    client: &Client,
    global: &GlobalArgs,
    name: Option<&str>,
) -> Result<(String, AccessKey), CliError> {
    if let Some(user) = global.act_for.as_deref().filter(|_| name.is_none()) {
        let id = client.endpoint().token.id();
        if !client.tokens()?.iter().any(|token| Some(token.id) == id && token.user == user) {
            return Err(CliError::usage(format!(
                "an S3 key cannot act for another user, so use a token of that user: `(umask 077; citius token add {} \
                 > user.token) && citius --token-file user.token s3 env`",
                shell_operand(&user)
            )));
        }
    }
    if name.is_none() && client.endpoint().token.id().is_none() && super::users::has_added_users(client)? {
        return Err(CliError::usage(
            "this cluster has users, and the default key would open all their files: pass the token of a user with \
             --token-file, or ask for that key with `--key default`",
        ));
    }
    endpoint_and_key(client, name)
}

fn print_environment(client: &Client, global: &GlobalArgs, name: Option<&str>) -> Result<(), CliError> {
    let (url, key) = endpoint_and_job_key(client, global, name)?;
    let mut variables = vec![
        ("AWS_ENDPOINT_URL", url.as_str()),
        // s5cmd reads only this one.
        ("S3_ENDPOINT_URL", url.as_str()),
        ("AWS_REGION", citius_s3::REGION),
        ("AWS_DEFAULT_REGION", citius_s3::REGION),
        // By default boto3 gives up within a second, before a worker has restarted.
        ("AWS_RETRY_MODE", "standard"),
        ("AWS_MAX_ATTEMPTS", "12"),
        // With these, Lance and Polars try for about half a minute, and not for 6 and 11 s.
        ("OBJECT_STORE_CLIENT_MAX_RETRIES", "15"),
        ("POLARS_CLOUD_MAX_RETRIES", "20"),
        ("POLARS_CLOUD_RETRY_TIMEOUT_MS", "60000"),
    ];
    // The `object_store` crate refuses plain HTTP without this variable. Polars, Delta and Lance use that crate.
    variables.extend(url.starts_with("http:").then_some(("AWS_ALLOW_HTTP", "true")));
    if url.starts_with("https:") {
        print_hint(
            global,
            "unless the endpoint has its own certificate, set AWS_CA_BUNDLE to a file from `citius tls ca`",
        );
    }
    if let Some(source) = replaced_identity(&key) {
        let warning = format!(
            "these variables replace the AWS identity from {source}, also for Glue, STS and all other services; \
             `citius s3 env --for CLIENT` prints settings that affect only S3"
        );
        print_warnings(global, &[warning]);
    }
    if !global.json {
        writeln!(std::io::stdout().lock(), "unset {}", RIVAL_VARIABLES.join(" "))?;
    }
    print_variables(global, &key, &variables)
}

/// Names the source of this shell's AWS identity, unless that is `key` already. The role of an EC2 instance is not
/// detected, because that takes a request.
fn replaced_identity(key: &AccessKey) -> Option<String> {
    let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
    if variable("AWS_ACCESS_KEY_ID").is_some_and(|id| id == *key.id) {
        return None;
    }
    if let Some(name) = IDENTITY_VARIABLES.into_iter().find(|name| variable(name).is_some()) {
        return Some(name.to_owned());
    }
    let files = [("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials"), ("AWS_CONFIG_FILE", ".aws/config")];
    let mut paths = files.into_iter().filter_map(|(name, usual)| match variable(name) {
        Some(path) => Some(path.into()),
        None => Some(Path::new(&variable("HOME")?).join(usual)),
    });
    paths.find(|path| path.is_file()).map(|path| path.display().to_string())
}

fn print_settings(
    client: &Client,
    global: &GlobalArgs,
    name: Option<&str>,
    s3_client: S3Client,
) -> Result<(), CliError> {
    let (url, key) = endpoint_and_job_key(client, global, name)?;
    let settings = s3_clients::settings(s3_client, &url, &key);
    let mut out = std::io::stdout().lock();
    if global.json {
        return Ok(json_line(&mut out, &BTreeMap::from_iter(settings))?);
    }
    if url.starts_with("https:") && !global.quiet {
        eprint_line!("unless the endpoint has its own certificate, the client must trust the one from `citius tls ca`");
    }
    Ok(write!(out, "{}", s3_clients::to_text(s3_client, &settings, || client.mounts())?)?)
}

fn print_variables(global: &GlobalArgs, key: &AccessKey, others: &[(&str, &str)]) -> Result<(), CliError> {
    let variables =
        [others, &[("AWS_ACCESS_KEY_ID", key.id.as_str()), ("AWS_SECRET_ACCESS_KEY", key.secret.expose())]].concat();
    print_exports(global, &variables)
}

pub(super) fn print_exports(global: &GlobalArgs, variables: &[(&str, &str)]) -> Result<(), CliError> {
    print_value(global, &BTreeMap::from_iter(variables.iter().copied()), |out| {
        variables.iter().try_for_each(|(name, value)| writeln!(out, "export {name}={}", shell_word(value)))
    })
}
