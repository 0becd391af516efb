//! The TLS flags of servers, and the arguments of `citius tls`.

use clap::{Args, Subcommand};
use std::path::PathBuf;

#[derive(Args, Debug)]
pub(crate) struct TlsFlags {
    /// Certificate chain for the web UI, the HTTP API and S3, as PEM [default: one from the cluster's own authority].
    #[arg(long, env = "CITIUS_TLS_CERT", value_name = "FILE")]
    pub(crate) tls_cert: Option<PathBuf>,
    /// Private key of --tls-cert, as PEM. Both files are read again each minute.
    #[arg(long, env = "CITIUS_TLS_KEY", value_name = "FILE")]
    pub(crate) tls_key: Option<PathBuf>,
}

#[derive(Subcommand, Debug)]
pub(crate) enum TlsCommand {
    /// Print the cluster's CA certificate, as PEM.
    ///
    /// Browsers, curl, Prometheus and S3 clients on other machines must trust this certificate. It is fetched from a
    /// master, which authenticates itself by proving that it knows your token.
    #[command(before_help = "Examples:
  citius tls ca > citius-ca.pem
  export AWS_CA_BUNDLE=$PWD/citius-ca.pem")]
    Ca,
}
