//! The result of a history.

use std::collections::BTreeMap;
use std::fmt;

/// The events of a history, and its first violation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// The violation that ended the history, if one did.
    pub violation: Option<Violation>,
    /// The number of events of each kind.
    pub events: BTreeMap<&'static str, u64>,
    /// A line for each event, if a trace was asked for.
    pub trace: Vec<String>,
    /// A hash of which task ran when.
    pub fingerprint: u64,
    /// The simulated duration.
    pub simulated_ms: u64,
    /// The time from the loss of the leader until another serves, in scenarios that are not random.
    pub failover_ms: Option<u64>,
}

/// A broken guarantee, with its details.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Violation {
    /// No order of the operations explains their results.
    NotLinearizable(String),
    /// Masters applied different commands, gave different replies, or ended with different states.
    Diverged(String),
    /// A master began to lead while the lease of an earlier leader lasted.
    TwoLeaders(String),
    /// A master panicked, failed, or could not start.
    Stopped(String),
    /// The cluster did not recover after the faults had ended.
    Stuck,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NotLinearizable(details) => write!(f, "the history is not linearizable: {details}"),
            Self::Diverged(details) => write!(f, "the masters diverged: {details}"),
            Self::TwoLeaders(details) => write!(f, "two masters served at once: {details}"),
            Self::Stopped(details) => write!(f, "a master stopped: {details}"),
            Self::Stuck => f.write_str("the cluster did not recover after the faults had ended"),
        }
    }
}
