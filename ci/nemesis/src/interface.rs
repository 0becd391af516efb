//! The ways in which the workload reaches the cluster.

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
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
}
