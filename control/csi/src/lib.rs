//! The CSI driver: directories of the namespace as volumes of Kubernetes.
//!
//! ```text
//!  provisioner ─▶ controller ─▶ masters                   a directory with a quota for each claim
//!  kubelet ─────▶ node ─▶ a FUSE mount for each pod's volume, all in this process ─▶ the memory of the node's worker
//!                  └─ a keeper in another pod holds the mounts, for the next driver
//! ```
//!
//! | file | contents |
//! |---|---|
//! | `grpc`, `messages` | the socket, and the calls of CSI and of the kubelet's plugin registration |
//! | `volume` | the attributes and options that users write |
//! | `controller` | creates and deletes volumes |
//! | `node` | decides whether a pod gets a volume |
//! | `mounts` | serves the mounts, and takes them over |
//! | `cluster` | clients, and their errors as those of gRPC |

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
