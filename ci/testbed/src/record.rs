//! Records which suite passed on which server. ci/record/under-stores.md is generated from these records and claims
//! nothing else.
//!
//! If `CITIUS_RECORD_DIR` names a folder, each suite writes one file per system there. tests/stores/page.rs generates the page
//! from them.

use std::{env, fs, path::PathBuf};

use serde::{Deserialize, Serialize};

use super::{Outcome, Report};

/// The environment variable with the folder for records.
pub const RECORD_DIR_VARIABLE: &str = "CITIUS_RECORD_DIR";

/// A test suite whose results are recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Suite {
    /// The conformance suite of under-stores.
    Contract,
    /// A user's typical day: mount, read, write, rename, delete, crash, unmount.
    Day,
    /// Logins with every kind of credentials; each login is followed by a write and a read.
    Login,
}

/// The result of a suite that passed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SuiteResult {
    /// The system, by the name that ci/record/under-stores.md uses.
    pub system: String,
    /// The suite that ran.
    pub suite: Suite,
    /// The server and its version.
    pub server: String,
    /// Number of points that passed; 1 for a suite without points.
    pub passed: usize,
    /// Points that were skipped, each with its reason.
    pub skipped: Vec<(String, String)>,
    /// Abilities of the store, as pairs of ability and answer. Only conformance results have these.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub abilities: Vec<(String, String)>,
    /// The kinds of credentials that were used. Only login results have these.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub credentials: Vec<String>,
}

impl SuiteResult {
    /// The result of a conformance run without failures.
    ///
    /// # Panics
    /// If a point failed.
    pub fn contract(system: &str, server: &str, report: &Report) -> Self {
        assert_eq!(report.failures().count(), 0, "{report}");
        let skipped = report.skipped().map(|point| match &point.outcome {
            Outcome::Skipped(why) => (point.name.to_owned(), (*why).to_owned()),
            _ => unreachable!("only skipped points remain"),
        });
        Self {
            system: system.to_owned(),
            suite: Suite::Contract,
            server: server.to_owned(),
            passed: report.passed(),
            skipped: skipped.collect(),
            abilities: report
                .abilities
                .iter()
                .map(|ability| (ability.name.to_owned(), ability.answer.to_string()))
                .collect(),
            credentials: Vec::new(),
        }
    }

    /// The result of a passed [`Suite::Day`].
    pub fn day(system: &str, server: &str) -> Self {
        Self::new(system, Suite::Day, server, 1)
    }

    fn new(system: &str, suite: Suite, server: &str, passed: usize) -> Self {
        let system = system.to_owned();
        let server = server.to_owned();
        let skipped = Vec::new();
        let abilities = Vec::new();
        let credentials = Vec::new();
        Self { system, suite, server, passed, skipped, abilities, credentials }
    }

    /// The result of logins with these kinds of credentials.
    pub fn login(system: &str, server: &str, credentials: Vec<String>) -> Self {
        let login = Self::new(system, Suite::Login, server, credentials.len());
        Self { credentials, ..login }
    }

    /// Writes the result into the record folder, if one is set.
    ///
    /// # Panics
    /// If the file cannot be written.
    pub fn save(&self) {
        let Some(folder) = env::var_os(RECORD_DIR_VARIABLE).map(PathBuf::from) else { return };
        let suite = serde_json::to_value(self.suite).expect("a suite serializes as a string");
        let file = format!("{}.{}.json", self.system, suite.as_str().expect("a suite serializes as a string"));
        let text = serde_json::to_string_pretty(self).expect("plain data");
        fs::create_dir_all(&folder).and_then(|()| fs::write(folder.join(file), text + "\n")).expect("write the record");
    }
}
