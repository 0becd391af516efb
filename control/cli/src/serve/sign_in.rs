//! The Unix socket on which local processes sign in by their uid. They send nothing: the server gets the peer's uid
//! from the kernel, and replies with a token.

use crate::error::CliError;
use citius_client::raw::wire::{Encoder, Failure, SignIn, SignedIn};
use citius_client::{AsyncClient, Config, Endpoint, Status};
use std::os::unix::fs::{FileTypeExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};
use tokio::io::AsyncWriteExt;
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinSet;

/// The most sign-ins that are handled at once. Each counts against the master's limit of concurrent handshakes.
const SIGN_INS_MAX: usize = 4;
/// The pause after a failed `accept`, such as when the process has too many open files.
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The listening socket for sign-ins. Dropping this value removes the socket file.
pub(super) struct SignInSocket {
    path: PathBuf,
    _tasks: JoinSet<()>,
}

pub(super) async fn start(path: Option<&Path>, endpoint: Endpoint) -> Result<Option<SignInSocket>, CliError> {
    let Some(path) = path else { return Ok(None) };
    let listener = Arc::new(listen(path).map_err(|error| {
        CliError::failure(format!("cannot listen on {}: {error}; choose another --sign-in-socket", path.display()))
    })?);
    // A full client is used because it discovers the other masters, which the worker's flags need not name.
    let client = AsyncClient::connect(endpoint, Config { interface: "socket", ..Config::without_leases() }).await?;
    let tasks = (0..SIGN_INS_MAX).map(|_| serve(Arc::clone(&listener), client.clone())).collect();
    Ok(Some(SignInSocket { path: path.to_owned(), _tasks: tasks }))
}

impl Drop for SignInSocket {
    fn drop(&mut self) {
        // A failure is ignored, because the next start replaces a leftover socket.
        drop(fs::remove_file(&self.path));
    }
}

fn listen(path: &Path) -> io::Result<UnixListener> {
    let is_socket = path.symlink_metadata().is_ok_and(|metadata| metadata.file_type().is_socket());
    if is_socket && std::os::unix::net::UnixStream::connect(path).is_err() {
        fs::remove_file(path)?;
    }
    let listener = UnixListener::bind(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o666))?;
    Ok(listener)
}

async fn serve(listener: Arc<UnixListener>, client: AsyncClient) {
    loop {
        let Ok((mut stream, _)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY_INTERVAL).await;
            continue;
        };
        let reply = sign_in(&stream, &client).await;
        let mut frame = Vec::new();
        Encoder::default().reply::<SignIn>(&mut frame, 0, &reply);
        // The reply fits into the socket's buffer, so the write fails only if the process has gone.
        drop(stream.write_all(&frame).await);
    }
}

async fn sign_in(stream: &UnixStream, client: &AsyncClient) -> Result<SignedIn, Failure> {
    let uid = stream.peer_cred().map_err(|error| Failure::new(Status::Internal, error.to_string()))?.uid();
    // A sign-in needs a user name, so the uid must have an account on this host. A numeric uid can own a file in
    // Citius, but nobody can sign in as one.
    let Ok(Ok(Some(account))) = tokio::task::spawn_blocking(move || nix::unistd::User::from_uid(uid.into())).await
    else {
        return Err(Failure::new(Status::Unauthenticated, format!("the worker finds no account with the uid {uid}")));
    };
    let request = SignIn::Account { name: account.name, host: super::host_name() };
    let signed_in = client.endpoint().forward_sign_in(&request, client.config()).await;
    signed_in.map_err(|error| Failure::new(error.status(), error.to_string()))
}
