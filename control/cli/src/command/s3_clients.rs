//! `citius s3 env --for`: the settings that point one client at the endpoint, and leave the other services of AWS to the
//! job's own identity.

use crate::args::S3Client;
use citius_client::raw::wire::{AccessKey, shell_word};
use citius_client::{Error, MountInfo};
use citius_s3::{REGION, real_name};
use std::collections::BTreeSet;

/// With its default of five quick attempts, boto3 gives up before a worker has restarted.
const BOTO3_CONFIG: &str =
    r#"botocore.config.Config(s3={"addressing_style": "path"}, retries={"mode": "standard", "max_attempts": 10})"#;

/// Returns the client's own names for its settings, with their values.
pub(super) fn settings<'a>(client: S3Client, url: &'a str, key: &'a AccessKey) -> Vec<(&'static str, &'a str)> {
    let (id, secret) = (key.id.as_str(), key.secret.expose());
    let (scheme, address) = url.split_once("://").unwrap_or(("http", url));
    let uses_tls = if scheme == "https" { "true" } else { "false" };
    match client {
        S3Client::Boto3 => vec![
            ("endpoint_url", url),
            ("region_name", REGION),
            ("aws_access_key_id", id),
            ("aws_secret_access_key", secret),
        ],
        S3Client::Pyiceberg => vec![
            ("s3.endpoint", url),
            ("s3.region", REGION),
            ("s3.access-key-id", id),
            ("s3.secret-access-key", secret),
        ],
        S3Client::Duckdb => vec![
            ("ENDPOINT", address),
            ("USE_SSL", uses_tls),
            ("URL_STYLE", "path"),
            ("REGION", REGION),
            ("KEY_ID", id),
            ("SECRET", secret),
            ("SESSION_TOKEN", ""),
        ],
        S3Client::S5cmd => vec![
            ("S3_ENDPOINT_URL", url),
            ("AWS_REGION", REGION),
            ("AWS_ACCESS_KEY_ID", id),
            ("AWS_SECRET_ACCESS_KEY", secret),
            ("AWS_SESSION_TOKEN", ""),
        ],
        S3Client::S3a => vec![
            ("fs.s3a.endpoint", url),
            ("fs.s3a.endpoint.region", REGION),
            ("fs.s3a.path.style.access", "true"),
            ("fs.s3a.aws.credentials.provider", "org.apache.hadoop.fs.s3a.SimpleAWSCredentialsProvider"),
            ("fs.s3a.access.key", id),
            ("fs.s3a.secret.key", secret),
        ],
        // Its only region is `client.region`, which Glue would use too. The endpoint accepts any region.
        S3Client::S3fileio => vec![
            ("io-impl", "org.apache.iceberg.aws.s3.S3FileIO"),
            ("s3.endpoint", url),
            ("s3.path-style-access", "true"),
            ("s3.access-key-id", id),
            ("s3.secret-access-key", secret),
        ],
    }
}

/// Writes settings in the language of their client. Only DuckDB calls `mounts`, which costs a request.
pub(super) fn to_text(
    client: S3Client,
    settings: &[(&str, &str)],
    mounts: impl FnOnce() -> Result<Vec<MountInfo>, Error>,
) -> Result<String, Error> {
    let lines = |line: fn(&str, &str) -> String| String::from_iter(settings.iter().map(|it| line(it.0, it.1)));
    Ok(match client {
        S3Client::Boto3 => {
            let arguments = lines(|name, value| format!("    {name}={value:?},\n"));
            format!(
                "import boto3, botocore.config\ns3 = boto3.client(\n    \"s3\",\n{arguments}    config={BOTO3_CONFIG},\n)\n"
            )
        }
        S3Client::Pyiceberg => {
            format!("properties = {{\n{}}}\n", lines(|name, value| format!("    {name:?}: {value:?},\n")))
        }
        S3Client::Duckdb => {
            let options = lines(|name, value| format!(",\n    {name} '{}'", value.replace('\'', "''")));
            let scopes = scopes(&mounts()?);
            format!("CREATE OR REPLACE SECRET citius (\n    TYPE s3,\n    SCOPE ({scopes}){options}\n);\n")
        }
        S3Client::S5cmd => {
            let variables = lines(|name, value| format!("    {name}={} \\\n", shell_word(value)));
            format!("s5cmd() {{\n{variables}    command s5cmd \"$@\"\n}}\n")
        }
        S3Client::S3a => {
            lines(|name, value| format!("<property><name>{name}</name><value>{value}</value></property>\n"))
        }
        S3Client::S3fileio => lines(|name, value| format!("{name}={value}\n")),
    })
}

/// DuckDB 1.5 takes the secret with the longest scope that matches, and among equals an older one may win. So each bucket
/// gets a scope of its own, with the slash that makes it longer than the usual `s3://BUCKET`.
fn scopes(mounts: &[MountInfo]) -> String {
    let names = mounts.iter().flat_map(|mount| [real_name(&mount.uri), mount.path.split('/').nth(1)]).flatten();
    let buckets = BTreeSet::from_iter(names.filter(|name| !name.is_empty()));
    let own = buckets.into_iter().map(|name| format!(", 's3://{}/'", name.replace('\'', "''")));
    format!("'s3://', 's3a://', 's3n://'{}", String::from_iter(own))
}

#[cfg(test)]
mod tests {
    use super::*;
    use citius_client::Status;
    use citius_client::raw::wire::MountId;
    use clap::ValueEnum;

    fn mount((path, uri): (&str, &str)) -> MountInfo {
        MountInfo {
            mount: MountId(1),
            path: path.to_owned(),
            uri: uri.to_owned(),
            options: Vec::new(),
            read_only: false,
            sync_interval_ms: 0,
            traffic: Box::default(),
            attributed_paths: 0,
            holds_back: false,
            is_default_root: false,
            failure: None,
            inherits_permissions: true,
            scratch: None,
            degraded_reason: None,
        }
    }

    #[test]
    fn each_real_name_and_top_directory_gets_one_scope() {
        let mounts = [("/", "/folder"), ("/lake/raw", "s3://b/p"), ("/b", "s3://b"), ("/it's", "hdfs://node/x")];
        assert_eq!(scopes(&mounts.map(mount)), "'s3://', 's3a://', 's3n://', 's3://b/', 's3://it''s/', 's3://lake/'");
    }

    #[test]
    fn only_duckdb_needs_the_mounts() {
        for client in S3Client::value_variants() {
            let text = to_text(*client, &[], || Err(Error::new(Status::PermissionDenied, "no mounts")));
            assert_eq!(text.is_err(), matches!(client, S3Client::Duckdb));
        }
    }
}
