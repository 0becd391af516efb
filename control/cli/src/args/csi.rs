//! Arguments of `citius csi`.

use super::{SpoolFlags, parse_duration};
use clap::Args;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Args, Debug)]
#[command(before_help = "Examples:
  citius csi --socket /csi/socket     creates and deletes volumes
  citius csi --node node1 --socket /var/lib/kubelet/plugins_registry/citius@localhost")]
pub(crate) struct CsiArgs {
    /// Unix socket to listen on. To register with the kubelet, it must be in the kubelet's plugins_registry folder, and
    /// its name must end with @localhost.
    #[arg(long, value_name = "PATH")]
    pub(crate) socket: PathBuf,
    /// Name by which volumes and storage classes choose this driver.
    #[arg(long, value_name = "NAME", default_value = "citius")]
    pub(crate) name: String,
    /// Name of the Kubernetes node for whose pods to mount volumes, which needs root. The mounts read straight from the
    /// memory of a worker whose --host-name is this name.
    #[arg(long, value_name = "NAME")]
    pub(crate) node: Option<String>,
    /// Folder in which the driver records its mounts. The mounts survive a restart of the driver if `citius keeper
    /// --standalone` runs with this folder as its home.
    #[arg(long, value_name = "DIR", default_value = "/run/citius-csi")]
    pub(crate) state_dir: PathBuf,
    /// Host folder for the Unix sockets of this node's worker. The worker's pod gets it as an inline volume.
    #[arg(long, value_name = "DIR", requires = "worker_account")]
    pub(crate) worker_dir: Option<PathBuf>,
    /// Service account of the worker's pod. Only pods with this account may mount --worker-dir.
    #[arg(long, value_name = "NAME@NAMESPACE.svc", requires = "worker_dir")]
    pub(crate) worker_account: Option<String>,
    /// How long a stopping driver waits for files that are being written. Unfinished writes then continue under the
    /// next driver process.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_duration)]
    pub(crate) stop_timeout: Duration,
    #[command(flatten)]
    pub(crate) spool: SpoolFlags,
}
