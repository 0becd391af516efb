//! The driver's socket: gRPC over HTTP/2.

use crate::cluster::Cluster;
use crate::controller;
use crate::messages::{Capabilities, Capability, Choice, PluginInfo, Registration, RegistrationStatus};
use crate::node::{Node, NodeConfig};
use citius_rpc::boxed;
use core::time::Duration;
use hyper::body::Incoming;
use hyper_util::rt::{TokioExecutor, TokioIo};
use prost::Message;
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};
use tokio::net::{UnixListener, UnixStream};
use tonic::Status;

/// The enum value for both the plugin capability `CONTROLLER_SERVICE` and the controller capability
/// `CREATE_DELETE_VOLUME`.
const CAN_CREATE_VOLUMES: Choice = Choice { value: 1 };
/// The pause after a failed `accept`, such as when the process has too many open files.
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

type Request = http::Request<Incoming>;
type Response = http::Response<tonic::body::Body>;

/// The services of CSI on a Unix socket.
pub struct Driver {
    name: String,
    cluster: Arc<Cluster>,
    node: Option<Node>,
    listener: UnixListener,
    socket: PathBuf,
}

impl Driver {
    /// Binds the socket, and takes over the previous driver's FUSE mounts, even if no master is reachable. If `node` is
    /// `None`, the driver only creates and deletes volumes.
    ///
    /// # Errors
    /// If another driver runs, or the socket or the node's state cannot be created.
    #[boxed]
    pub async fn start(
        name: String,
        socket: &Path,
        cluster: Cluster,
        node: Option<NodeConfig>,
    ) -> io::Result<Arc<Self>> {
        if UnixStream::connect(socket).await.is_ok() {
            return Err(io::Error::other(format!("another driver listens on {}", socket.display())));
        }
        let cluster = Arc::new(cluster);
        let node = node.map(|config| Node::start(config, &cluster)).transpose()?;
        let listener = listen(socket).map_err(|error| io::Error::other(format!("{}: {error}", socket.display())))?;
        Ok(Arc::new(Self { name, cluster, node, listener, socket: socket.to_owned() }))
    }

    /// Accepts connections, and never returns.
    #[boxed]
    pub async fn run(self: Arc<Self>) {
        loop {
            let Ok((stream, _)) = self.listener.accept().await else {
                tokio::time::sleep(ACCEPT_RETRY_INTERVAL).await;
                continue;
            };
            let driver = Arc::clone(&self);
            // Each call runs in its own task, so it finishes even if its caller gives up.
            let service = hyper::service::service_fn(move |request| tokio::spawn(Arc::clone(&driver).answer(request)));
            let server = hyper::server::conn::http2::Builder::new(TokioExecutor::new());
            tokio::spawn(server.serve_connection(TokioIo::new(stream), service));
        }
    }

    /// Leaves the mounts to the next driver, so that the process can end. It waits up to `timeout` for files that are
    /// being written.
    ///
    /// The driver keeps answering calls meanwhile, because these files may be waiting for the node's worker, whose pod
    /// can neither stop nor start without the driver.
    #[boxed]
    pub async fn stop(self: Arc<Self>, timeout: Duration) {
        if let Some(node) = &self.node {
            tokio::select! {
                () = Arc::clone(&self).run() => {}
                () = node.mounts.retire(timeout) => {}
            }
        }
        // Remove the socket, so that the kubelet waits for the next driver. A failure is harmless, because that driver
        // replaces a leftover socket.
        drop(fs::remove_file(&self.socket));
    }

    async fn answer(self: Arc<Self>, request: Request) -> Response {
        let name = self.name.clone();
        let cluster = &*self.cluster;
        let method = request.uri().path().to_owned();
        match (&*method, &self.node) {
            ("/csi.v1.Identity/GetPluginInfo", _) => {
                reply(request, PluginInfo { name, version: env!("CARGO_PKG_VERSION").to_owned() }).await
            }
            ("/csi.v1.Identity/GetPluginCapabilities" | "/csi.v1.Controller/ControllerGetCapabilities", _) => {
                reply(request, Capabilities { all: vec![Capability { kind: Some(CAN_CREATE_VOLUMES) }] }).await
            }
            ("/csi.v1.Identity/Probe" | "/csi.v1.Node/NodeGetCapabilities", _) => reply(request, ()).await,
            ("/csi.v1.Controller/CreateVolume", _) => {
                call(request, |message| controller::create(cluster, message)).await
            }
            ("/csi.v1.Controller/DeleteVolume", _) => {
                call(request, |message| controller::delete(cluster, message)).await
            }
            ("/csi.v1.Controller/ValidateVolumeCapabilities", _) => {
                call(request, |message| controller::validate(cluster, message)).await
            }
            ("/csi.v1.Node/NodeGetInfo", Some(node)) => reply(request, node.info()).await,
            ("/csi.v1.Node/NodePublishVolume", Some(node)) => call(request, |message| node.publish(message)).await,
            ("/csi.v1.Node/NodeUnpublishVolume", Some(node)) => call(request, |message| node.unpublish(message)).await,
            ("/pluginregistration.Registration/GetInfo", Some(_)) => {
                reply(request, Registration { kind: "CSIPlugin".to_owned(), name, versions: vec!["1.0.0".to_owned()] })
                    .await
            }
            ("/pluginregistration.Registration/NotifyRegistrationStatus", _) => call(request, log_registration).await,
            _ => Status::unimplemented(method).into_http(),
        }
    }
}

/// Binds the socket so that only the driver's own account can connect, because any caller can act for any user.
fn listen(path: &Path) -> io::Result<UnixListener> {
    if path.symlink_metadata().is_ok_and(|metadata| metadata.file_type().is_socket()) {
        fs::remove_file(path)?;
    }
    let socket = tokio::net::UnixSocket::new_stream()?;
    socket.bind(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o600))?;
    socket.listen(crate::mounts::MOUNTS_MAX as u32)
}

/// Logs a refused registration. The kubelet retries by itself.
async fn log_registration(status: RegistrationStatus) -> Result<(), Status> {
    if !status.is_registered {
        tracing::error!("the kubelet has refused the driver: {}", status.error);
    }
    Ok(())
}

async fn reply(request: Request, result: impl Message + Clone + 'static) -> Response {
    call(request, |()| core::future::ready(Ok(result.clone()))).await
}

async fn call<In, Out, Answer>(request: Request, answer: impl Fn(In) -> Answer) -> Response
where
    In: Message + Default + 'static,
    Out: Message + 'static,
    Answer: Future<Output = Result<Out, Status>>,
{
    let service = tower::service_fn(|request: tonic::Request<In>| {
        let answer = Box::pin(answer(request.into_inner()));
        async { answer.await.map(tonic::Response::new) }
    });
    tonic::server::Grpc::new(tonic_prost::ProstCodec::default()).unary(service, request).await
}
