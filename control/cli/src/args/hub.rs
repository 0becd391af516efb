//! Arguments of `citius hub`.

use clap::Subcommand;

#[derive(Subcommand, Debug)]
pub(crate) enum HubCommand {
    /// Print the environment variables that make huggingface_hub download through Citius.
    ///
    /// They contain the URL of a worker's S3 endpoint, and a token that can only read mounts of the Hugging Face Hub.
    /// That token is valid as long as the credential it derives from: your own token, or an access key of `citius s3
    /// key`.
    #[command(before_help = "Examples:
  citius hub env
  citius hub env --key serving --json")]
    Env {
        /// Name of the access key.
        #[arg(long, value_name = "NAME")]
        key: Option<String>,
    },
    /// Update the branches of mounted Hub repositories to their newest commits.
    ///
    /// Without an update, a branch stays at the commit that it had when it was first used. Unchanged files stay cached.
    #[command(before_help = "Examples:
  citius hub update /hub/openai/whisper-tiny
  citius hub update /hub")]
    Update {
        /// Directory of a repository, or one above it in the same mount.
        path: String,
    },
}
