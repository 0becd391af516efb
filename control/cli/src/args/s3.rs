//! Arguments of the S3 endpoint and its commands.

use super::parse_duration;
use clap::{Args, Subcommand, ValueEnum};
use std::path::PathBuf;
use std::time::Duration;

#[derive(Args, Debug)]
pub(crate) struct S3Flags {
    /// Address to serve the S3 API on, or off [default: off for a worker; for `local` 127.0.0.1:7703, or a free port].
    #[arg(long, env = "CITIUS_S3_LISTEN", value_name = "HOST:PORT")]
    pub(crate) s3_listen: Option<String>,
    /// Certificate chain of the S3 endpoint, as PEM. With it and --s3-private-key, the endpoint serves HTTPS only.
    #[arg(long, env = "CITIUS_S3_CERTIFICATE", value_name = "FILE")]
    pub(crate) s3_certificate: Option<PathBuf>,
    /// Private key of that certificate, as PEM.
    #[arg(long, env = "CITIUS_S3_PRIVATE_KEY", value_name = "FILE")]
    pub(crate) s3_private_key: Option<PathBuf>,
    /// DNS name of the S3 endpoint, for clients that send requests to BUCKET.NAME. Can be repeated; localhost always
    /// works.
    #[arg(long, value_name = "NAME")]
    pub(crate) s3_domain: Vec<String>,
    /// Directory below / that everybody may read and list through this S3 endpoint, without a key. Can be repeated.
    #[arg(long, value_name = "BUCKET")]
    pub(crate) s3_public: Vec<String>,
    /// Let S3 clients create buckets as directories below /, and use the directories of the default root as buckets.
    ///
    /// Output for a real bucket that nobody has mounted can then end up in the root of Citius.
    #[arg(long, env = "CITIUS_S3_ROOT_BUCKETS")]
    pub(crate) s3_root_buckets: bool,
    /// How long a multipart upload may go without a new part before it is aborted. If workers have different values,
    /// the shortest applies.
    #[arg(long, env = "CITIUS_S3_UPLOAD_TIMEOUT", value_name = "DURATION", default_value = "168h", value_parser = parse_duration)]
    pub(crate) s3_upload_timeout: Duration,
}

#[derive(Subcommand, Debug)]
pub(crate) enum S3Command {
    /// Print the environment variables that point S3 clients at Citius.
    ///
    /// They contain the URL of an S3 endpoint, and an access key with its secret. That is the token of the caller's
    /// user, or, in a cluster without users, the key named `default`, which is created if it is missing. The variables
    /// replace the shell's identity for all services of AWS; --for prints settings that affect only S3.
    #[command(before_help = "Examples:
  citius s3 env
  citius s3 env --key trino --json
  citius s3 env --for duckdb")]
    Env {
        /// Name of the key.
        #[arg(long, value_name = "NAME")]
        key: Option<String>,
        /// Print the settings of one client instead.
        #[arg(long = "for", value_name = "CLIENT")]
        client: Option<S3Client>,
    },
    /// Make, list and revoke access keys.
    ///
    /// A key works at the endpoints of all workers.
    #[command(subcommand)]
    #[command(before_help = "Example:
  citius s3 key ls")]
    Key(KeyCommand),
}

#[derive(ValueEnum, Clone, Copy, Debug)]
pub(crate) enum S3Client {
    /// Python code that makes the client `s3`.
    Boto3,
    /// Python code that makes the `properties` of a catalog.
    Pyiceberg,
    /// An SQL statement that creates a secret.
    Duckdb,
    /// A shell function that runs s5cmd.
    S5cmd,
    /// Properties for Hadoop's core-site.xml.
    S3a,
    /// Properties of an Iceberg catalog that uses S3FileIO.
    S3fileio,
}

#[derive(Subcommand, Debug)]
pub(crate) enum KeyCommand {
    /// Create an S3 access key, and print its id and secret.
    ///
    /// The key can read and write all files, whatever their modes.
    #[command(before_help = "Example:
  citius s3 key add trino")]
    Add {
        /// Name of the new key.
        name: String,
        /// Also let the key change the CORS rules of buckets.
        #[arg(long)]
        administrator: bool,
    },
    /// List the keys.
    ///
    /// Their secrets are not shown; `citius s3 env --key NAME` prints one.
    #[command(before_help = "Example:
  citius s3 key ls")]
    Ls,
    /// Revoke a key.
    ///
    /// Within two seconds, all endpoints refuse it and the URLs that it has signed.
    #[command(before_help = "Example:
  citius s3 key rm trino")]
    Rm {
        /// Name or id of the key.
        key: String,
    },
}
