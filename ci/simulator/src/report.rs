//! The result of a history.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

/// The events of a history, and its first violation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The violation that ended the history, if one did.
    pub violation: Option<Violation>,
    /// The number of events of each kind.
    pub events: BTreeMap<String, u64>,
    /// A line for each event, if a trace was asked for.
    pub trace: Vec<String>,
    /// A hash of which task ran when.
    pub fingerprint: u64,
    /// The simulated duration.
    pub simulated_ms: u64,
    /// The figures of a scenario that is not random, by name.
    pub measurements: BTreeMap<String, u64>,
}

/// A broken guarantee, with its details.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Violation {
    /// A user has read content that was written as private.
    PrivateContentRead(String),
    /// A read has returned the target of a link as content.
    LinkReadAsFile(String),
    /// No order of the operations explains their results.
    NotLinearizable(String),
    /// Masters applied different commands, gave different replies, or ended with different states.
    Diverged(String),
    /// A master began to lead while the lease of an earlier leader lasted.
    TwoLeaders(String),
    /// A master sent a change to the under-store without the lease of the leader.
    Unfenced(String),
    /// Two exclusive creates of one path were acknowledged.
    TwoWinners(String),
    /// A file has wrong bytes, or cannot be read after the faults have ended.
    DataLost(String),
    /// A call of a mount has a result that POSIX or docs/mount.md does not allow.
    WrongAnswer(String),
    /// A program has replaced content that it has not seen, although it read the file later.
    LostUpdate(String),
    /// In the end the under-store does not hold exactly the persisted files of the namespace.
    StoreDiffers(String),
    /// A rule for changes in a store that others write too is broken. `mount/shared/rules.rs` has the rules.
    BrokenRule(String),
    /// A process panicked, failed, or could not start.
    Stopped(String),
    /// The cluster did not recover after the faults had ended.
    Stuck,
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::PrivateContentRead(details) => write!(f, "private content was read: {details}"),
            Self::LinkReadAsFile(details) => write!(f, "a link was read as a file: {details}"),
            Self::NotLinearizable(details) => write!(f, "the history is not linearizable: {details}"),
            Self::Diverged(details) => write!(f, "the masters diverged: {details}"),
            Self::TwoLeaders(details) => write!(f, "two masters served at once: {details}"),
            Self::Unfenced(details) => write!(f, "a master changed the under-store without a lease: {details}"),
            Self::TwoWinners(details) => write!(f, "an exclusive create has two winners: {details}"),
            Self::DataLost(details) => write!(f, "a file is lost: {details}"),
            Self::WrongAnswer(details) => write!(f, "a program got a wrong answer: {details}"),
            Self::LostUpdate(details) => write!(f, "an update is lost: {details}"),
            Self::StoreDiffers(details) => write!(f, "the under-store differs from the namespace: {details}"),
            Self::BrokenRule(details) => write!(f, "a rule of writes is broken: {details}"),
            Self::Stopped(details) => write!(f, "a process stopped: {details}"),
            Self::Stuck => f.write_str("the cluster did not recover after the faults had ended"),
        }
    }
}

impl Report {
    /// One line of JSON.
    pub fn to_json(&self) -> String {
        serde_json::to_string(self).expect("a report has only text and numbers")
    }
}
