//! Fuzzes the code that tells TLS from plain connections, runs handshakes and buffers records. The first byte of an
//! input selects what receives the rest: an RPC server, an HTTP server, a client or an established connection. Keys are
//! new for each connection, so no input can complete a handshake or forge a record.
#![no_main]

mod corpus;

use citius_rpc::{Stream, TlsMode};
use citius_tls::{Acceptor, HttpStream};
use citius_wire::{Protection, Token};
use std::sync::LazyLock;
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::{Builder, Runtime};
use tokio::sync::OnceCell;
use tokio::time::Instant;

/// The longest input. A socket buffers this much, so sending does not block without a reader.
const INPUT_BYTES_MAX: usize = 16 << 10;

static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| Builder::new_current_thread().enable_all().build().unwrap());
static ACCEPTOR: LazyLock<Acceptor> = LazyLock::new(|| {
    let mut acceptor = Acceptor::new(&Token([1; 32]), []);
    acceptor.mode = TlsMode::Always;
    acceptor
});

libfuzzer_sys::fuzz_target!(init: corpus::seed(RUNTIME.block_on(samples())), |input: &[u8]| {
    if let Some((receiver, bytes)) = input.split_first().filter(|_| input.len() <= INPUT_BYTES_MAX) {
        RUNTIME.block_on(receive(*receiver, bytes));
    }
});

async fn receive(receiver: u8, bytes: &[u8]) {
    let (mut peer, own) = connection().await;
    if receiver == 3 {
        return receive_records(peer, own, bytes).await;
    }
    send_last(&mut peer, bytes).await;
    match receiver % 3 {
        0 => assert!(matches!(accept_rpc(own).await, Err(_) | Ok((_, Protection::Missing)))),
        1 => assert!(matches!(ACCEPTOR.accept_http(own).await, Err(_) | Ok(HttpStream::Refused(_)))),
        _ => assert!(Stream::connect_tls(own).await.is_err()),
    }
}

/// Fuzzes an established TLS connection, which an attacker can get without credentials. Checks that the receiver reads
/// `bytes` unchanged if they are sent through TLS, and gets an error if they are written to the raw socket.
async fn receive_records(peer: TcpStream, own: TcpStream, bytes: &[u8]) {
    let (peer, own) = tokio::join!(Stream::connect_tls(peer), accept_rpc(own));
    let mut peer = peer.unwrap();
    let (mut own, _) = own.unwrap();
    let mut received = vec![0; bytes.len()];
    peer.write_all(bytes).await.unwrap();
    own.read_exact(&mut received).await.unwrap();
    assert_eq!(received, bytes);
    send_last(&mut peer.socket, bytes).await;
    assert!(own.read_u8().await.is_err());
}

async fn accept_rpc(socket: TcpStream) -> std::io::Result<(Stream<TcpStream>, Protection)> {
    ACCEPTOR.accept_rpc(socket, Instant::now() + Duration::from_secs(3600)).await
}

async fn send_last(socket: &mut TcpStream, bytes: &[u8]) {
    socket.write_all(bytes).await.unwrap();
    socket.shutdown().await.unwrap();
}

async fn connection() -> (TcpStream, TcpStream) {
    static LISTENER: OnceCell<TcpListener> = OnceCell::const_new();
    let listener = LISTENER.get_or_try_init(|| TcpListener::bind("127.0.0.1:0")).await.unwrap();
    let peer = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    let (own, _) = listener.accept().await.unwrap();
    for socket in [&peer, &own] {
        // Close with a reset, because connections in TIME_WAIT would use up the ports.
        socket.set_zero_linger().and_then(|()| socket.set_nodelay(true)).unwrap();
    }
    (peer, own)
}

/// Returns the seed inputs: a real ClientHello and the server's reply, for each kind of receiver under test.
async fn samples() -> Vec<Vec<u8>> {
    let mut hello = Vec::with_capacity(INPUT_BYTES_MAX);
    let mut answer = Vec::with_capacity(INPUT_BYTES_MAX);
    let (mut peer, own) = connection().await;
    tokio::select! {
        _ = Stream::connect_tls(own) => unreachable!("nobody answers"),
        read = peer.read_buf(&mut hello) => read.unwrap(),
    };
    let (mut peer, own) = connection().await;
    peer.write_all(&hello).await.unwrap();
    tokio::select! {
        _ = accept_rpc(own) => unreachable!("nobody answers"),
        read = peer.read_buf(&mut answer) => read.unwrap(),
    };
    (0..4).flat_map(|receiver| [&hello, &answer].map(|bytes| [&[receiver], &bytes[..]].concat())).collect()
}
