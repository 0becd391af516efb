//! Makes HTTP connections close with a TCP reset, so that a request that was given up is not delivered later.
//!
//! By default the kernel goes on sending what a closed socket has queued, also after its process has died. With
//! `SO_LINGER` set to zero it drops that data. reqwest has no such option and hides its sockets, so a new connection is
//! found among the descriptors of the process by its local and remote addresses.

use std::{
    net::SocketAddr,
    os::fd::{BorrowedFd, RawFd},
    time::Duration,
};

use hyper_util::client::legacy::connect::{Connection, HttpInfo};
use rustix::{
    net::{SocketType, getpeername, getsockname, sockopt},
    process::{Resource, getrlimit},
};

/// The maximum number of descriptors to search, unless the process has a lower limit. This is the kernel's default for
/// `fs.nr_open`.
const DESCRIPTORS_MAX: u64 = 1 << 20;

/// Sets `SO_LINGER` to zero on the socket of a new connection. The socket is found by trying descriptor numbers in
/// ascending order, with one system call for each.
pub(crate) fn reset_on_close<C: Connection>(connection: C) -> C {
    let mut extras = http::Extensions::new();
    connection.connected().get_extras(&mut extras);
    // A connection that has no addresses is closed already.
    let Some(info) = extras.get::<HttpInfo>() else { return connection };
    let is_address =
        |found: Option<_>, wanted| found.and_then(|address| SocketAddr::try_from(address).ok()) == Some(wanted);
    let count = getrlimit(Resource::Nofile).current.map_or(DESCRIPTORS_MAX, |limit| limit.min(DESCRIPTORS_MAX));
    for number in 0..count as RawFd {
        // SAFETY: The descriptor may be closed or belong to other code, but then it is only queried, which changes
        // nothing. Only the socket whose local and remote addresses match is modified. It belongs to `connection`,
        // which keeps it open.
        #[allow(unsafe_code)]
        let socket = unsafe { BorrowedFd::borrow_raw(number) };
        if is_address(getsockname(socket).ok(), info.local_addr())
            && is_address(getpeername(socket).ok().flatten(), info.remote_addr())
            && sockopt::socket_type(socket) == Ok(SocketType::STREAM)
        {
            if let Err(error) = sockopt::set_socket_linger(socket, Some(Duration::ZERO)) {
                tracing::warn!(%error, "cannot make a connection end with a reset");
            }
            break;
        }
    }
    connection
}

#[cfg(test)]
mod tests {
    use tokio::{io::AsyncReadExt, net::TcpListener};

    /// Regression test: an upload that was abandoned during a network partition arrived 42 s later, and overwrote newer
    /// content.
    #[tokio::test]
    async fn the_connection_of_a_dropped_request_is_reset() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = crate::client_builder().no_proxy().build().unwrap();
        let put = client.put(format!("http://{}/key", listener.local_addr().unwrap())).body(vec![0; 64 << 20]).send();
        let first_byte = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.read_u8().await.unwrap();
            stream
        };
        let mut stream = tokio::select! {
            answer = put => panic!("nobody has answered: {answer:?}"),
            stream = first_byte => stream,
        };
        let _ = tokio::io::copy(&mut stream, &mut tokio::io::sink()).await;
        // Wait for `peer_addr` to fail, which proves a reset. After an orderly close it would keep succeeding.
        for _ in 0..6000 {
            if stream.peer_addr().is_err() {
                return;
            }
            tokio::time::sleep(std::time::Duration::from_millis(10)).await;
        }
        panic!("the connection was not reset");
    }
}
