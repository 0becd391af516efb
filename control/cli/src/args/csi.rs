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
    /// Unix socket to listen on. For the kubelet it must be in its folder plugins_registry, and end with @localhost.
    #[arg(long, value_name = "PATH")]
    pub(crate) socket: PathBuf,
    /// Name by which volumes and storage classes choose this driver.
    #[arg(long, value_name = "NAME", default_value = "citius")]
    pub(crate) name: String,
    /// Mount volumes for the pods of this node, which needs root. A worker with the same --host-name shares its memory
    /// with them.
    #[arg(long, value_name = "NAME")]
    pub(crate) node: Option<String>,
    /// Folder for the list of mounts. They outlive this process if `citius keeper --standalone` runs with it as its
    /// home.
    #[arg(long, value_name = "DIR", default_value = "/run/citius-csi")]
    pub(crate) state_dir: PathBuf,
    /// Folder that the pod of this node's worker gets as an inline volume, for its sockets.
    #[arg(long, value_name = "DIR", requires = "worker_account")]
    pub(crate) worker_dir: Option<PathBuf>,
    /// Service account of that pod.
    #[arg(long, value_name = "NAME@NAMESPACE.svc", requires = "worker_dir")]
    pub(crate) worker_account: Option<String>,
    /// How long a stopping driver waits for files that are being written. Their writers then go on with the next one.
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = parse_duration)]
    pub(crate) stop_timeout: Duration,
    #[command(flatten)]
    pub(crate) spool: SpoolFlags,
}
