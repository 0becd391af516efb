//! Keeps logs off the fast disks, and temporary files off all disks.

use citius_cli::policy::{TierChoice, Victim};

#[derive(Debug)]
pub(crate) struct LogsLast;

impl TierChoice for LogsLast {
    fn choose(&self, victim: Victim<'_>, below: &[String]) -> Option<usize> {
        match victim.path.split('/').next() {
            Some("tmp") => None,
            Some("logs") => Some(below.len() - 1),
            _ => Some(0),
        }
    }
}
