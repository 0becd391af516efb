//! Progress bar on standard error: bytes, throughput and remaining time.

use crate::args::GlobalArgs;
use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use std::io::IsTerminal;

const TEMPLATE: &str = "{msg} {wide_bar} {binary_bytes}/{binary_total_bytes}  {binary_bytes_per_sec}  {eta}";

/// A progress bar. It is hidden with --quiet and --json, and if standard error is not a terminal.
pub(crate) struct Progress(ProgressBar);

impl Progress {
    /// Creates a bar with a label such as `copying`. Its total grows while files are found.
    pub(crate) fn new(global: &GlobalArgs, label: &str) -> Self {
        Self::with_template(global, label, TEMPLATE)
    }

    /// Creates a bar that counts steps instead of bytes.
    pub(crate) fn of_steps(global: &GlobalArgs, label: &str) -> Self {
        Self::with_template(global, label, "{msg} {wide_bar} {pos}/{len}  {elapsed}")
    }

    fn with_template(global: &GlobalArgs, label: &str, template: &str) -> Self {
        let is_shown = !global.quiet && !global.json && std::io::stderr().is_terminal();
        let target = if is_shown { ProgressDrawTarget::stderr() } else { ProgressDrawTarget::hidden() };
        let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
        let bar = ProgressBar::with_draw_target(Some(0), target).with_style(style);
        bar.set_message(label.to_owned());
        Self(bar)
    }

    /// Replaces label, position and total.
    pub(crate) fn set(&self, label: String, bytes: u64, total_bytes: u64) {
        self.0.set_length(total_bytes);
        self.0.set_position(bytes);
        self.0.set_message(label);
    }

    /// Removes the bar.
    pub(crate) fn clear(&self) {
        self.0.finish_and_clear();
    }
}

impl citius_api::cache::Progress for Progress {
    fn add_total(&self, bytes: u64) {
        self.0.inc_length(bytes);
    }

    fn advance(&self, bytes: u64) {
        self.0.inc(bytes);
    }
}
