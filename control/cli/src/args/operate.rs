//! Arguments for operators: the slow-operation log, diagnosis, and files for the shell.

use super::parse_duration;
use clap::Args;
use clap_complete::Shell;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Args, Debug)]
pub(crate) struct LogFlags {
    /// Log operations that take at least this long, at most 10 of each kind per minute.
    #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse_duration)]
    pub(crate) slow_threshold: Duration,
}

#[derive(Args, Debug)]
#[command(before_help = "Examples:
  citius doctor
  citius doctor --quiet --strict")]
pub(crate) struct DoctorArgs {
    /// Exit with code 1 on warnings too.
    #[arg(long)]
    pub(crate) strict: bool,
}

#[derive(Args, Debug)]
#[command(before_help = "Examples:
  source <(citius completion bash)
  citius completion fish > ~/.config/fish/completions/citius.fish")]
pub(crate) struct CompletionArgs {
    /// Shell to complete commands in.
    pub(crate) shell: Shell,
}

#[derive(Args, Debug)]
#[command(before_help = "Examples:
  citius man ~/.local/share/man/man1
  citius man --markdown | less")]
pub(crate) struct ManArgs {
    /// Local folder for the pages.
    #[arg(value_name = "DIR", required_unless_present = "markdown")]
    pub(crate) dir: Option<PathBuf>,
    /// Print all pages as one Markdown document instead.
    #[arg(long, conflicts_with = "dir")]
    pub(crate) markdown: bool,
}

#[derive(Args, Debug)]
#[command(before_help = "Examples:
  citius top
  citius top --count 1 --interval 10s
  citius top --json | jq .sample.hit_ratio")]
pub(crate) struct TopArgs {
    #[command(flatten)]
    pub(crate) updates: UpdateFlags,
}

#[derive(Args, Debug)]
#[command(before_help = "Examples:
  citius profile /mnt/citius
  citius profile /mnt/citius --count 1 --interval 10s")]
pub(crate) struct ProfileArgs {
    /// Local directory of the mount, or any directory in it.
    #[arg(value_name = "DIR")]
    pub(crate) directory: PathBuf,
    #[command(flatten)]
    pub(crate) updates: UpdateFlags,
}

#[derive(Args, Debug)]
pub(crate) struct UpdateFlags {
    /// Time between two updates, at least 1s.
    #[arg(long, short, value_name = "DURATION", default_value = "2s", value_parser = parse_interval)]
    pub(crate) interval: Duration,
    /// Print this many updates and exit.
    #[arg(long, short = 'n', value_name = "N")]
    pub(crate) count: Option<usize>,
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    match parse_duration(text)? {
        interval if interval.as_secs() > 0 => Ok(interval),
        _ => Err("must be at least 1s, because workers report once a second".to_owned()),
    }
}
