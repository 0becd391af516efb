//! The CSI driver: directories of the namespace as volumes of Kubernetes.
//!
//! ```text
//!  provisioner ─▶ controller ─▶ masters                   a directory with a quota for each claim
//!  kubelet ─────▶ node ─▶ a FUSE mount for each pod's volume, all in this process ─▶ the memory of the node's worker
//!                  └─ a keeper in another pod holds the mounts, for the next driver
//! ```
//!
//! - `grpc` and `messages` implement the gRPC calls of CSI and of the kubelet's plugin registration.
//! - `volume` parses the volume attributes and mount options that users write.
//! - `controller` creates and deletes volumes.
//! - `node` decides whether a pod may mount a volume.
//! - `mounts` serves the FUSE mounts. A separate process, the *keeper*, holds them open while the driver restarts, and
//!   the new driver takes them back.
//! - `cluster` connects to Citius, and converts its errors to gRPC statuses.

mod cluster;
mod controller;
mod grpc;
mod messages;
mod mounts;
mod node;
mod volume;

pub use cluster::Cluster;
pub use grpc::Driver;
pub use node::NodeConfig;
