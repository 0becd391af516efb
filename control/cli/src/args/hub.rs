//! Arguments of `citius hub`.

use clap::Subcommand;

#[derive(Subcommand, Debug)]
pub(crate) enum HubCommand {
    /// Print the variables that make huggingface_hub download through Citius.
    ///
    /// They have the URL of a worker's S3 endpoint, and a token that can only read mounts of the Hub. The token ends
    /// with your own token, or else with the access key of `citius s3 key`.
    #[command(before_help = "Examples:
  citius hub env
  citius hub env --key serving --json")]
    Env {
        /// Name of the access key.
        #[arg(long, value_name = "NAME")]
        key: Option<String>,
    },
    /// Move branches to their newest commits.
    ///
    /// Until then each branch stays at the commit of its first use. Files that have not changed stay cached.
    #[command(before_help = "Examples:
  citius hub update /hub/openai/whisper-tiny
  citius hub update /hub")]
    Update {
        /// Directory of a repository, or one above it in the same mount.
        #[arg(value_name = "PATH")]
        path: String,
    },
}
