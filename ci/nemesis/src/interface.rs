//! The ways in which the workload reaches the cluster.

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, clap::ValueEnum)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Interface {
    /// The Rust client
    Clients,
    /// Programs that use FUSE mounts (`citius fuse`)
    Mounts,
    /// Requests to the S3 endpoints of the workers
    Endpoints,
}

impl Interface {
    pub(crate) const ALL: [Self; 3] = [Self::Clients, Self::Mounts, Self::Endpoints];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Clients => "clients",
            Self::Mounts => "mounts",
            Self::Endpoints => "endpoints",
        }
    }
}
