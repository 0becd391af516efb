//! The configuration of a process.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// One setting, with the source of its value.
#[derive(Clone, Debug, Serialize, Deserialize, ToSchema)]
pub struct Setting {
    /// The flag without its dashes, which is also the key in the configuration file.
    pub name: String,
    /// Its values, with secrets masked; empty if it is not set.
    pub values: Vec<String>,
    /// The source of the values.
    pub source: Source,
    /// The environment variable that can set it.
    pub variable: Option<String>,
    /// Its help text.
    pub description: String,
}

/// The source of a value. Earlier ones take precedence.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Source {
    /// The command line.
    Flag,
    /// An environment variable.
    Environment,
    /// The configuration file.
    File,
    /// None of these.
    Default,
}
