//! Tests the real TLS client against the real server side, including with proxies and attackers between them.

#![allow(clippy::unwrap_used)]

use citius_rpc::{Deadline, Dialer, Fault, Socket as _, Stream, TlsMode, Tokio};
use citius_tls::Acceptor;
use citius_wire::{ClientId, FrameBuffer, HELLO_FRAME_BYTES_MAX, ServerHandshake, Status, Target, Token, Welcome};
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::Instant;

const TOKEN: Token = Token([0xa5; 32]);
const TIMEOUT: Duration = Duration::from_secs(60);

/// Runs `serve` for each connection.
async fn listen<F>(serve: impl Fn(TcpStream) -> F + Send + Sync + 'static) -> SocketAddr
where
    F: Future<Output = io::Result<()>> + Send + 'static,
{
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(async move {
        loop {
            tokio::spawn(serve(listener.accept().await.unwrap().0));
        }
    });
    address
}

/// A server that echoes after the handshakes.
async fn server(mode: TlsMode) -> SocketAddr {
    listen(move |socket| async move {
        let mut acceptor = Acceptor::new(&TOKEN, []);
        acceptor.mode = mode;
        let (mut stream, protection) = acceptor.accept_rpc(socket, Instant::now() + TIMEOUT).await?;
        let mut handshake = ServerHandshake::new(&TOKEN, [2; 32]).over(protection);
        let mut input = FrameBuffer::new(HELLO_FRAME_BYTES_MAX);
        let mut output = Vec::new();
        loop {
            match handshake.advance(&mut input, &mut output) {
                Ok(None) => stream.write_all(&std::mem::take(&mut output)).await?,
                Ok(Some(client)) => break client.welcome(Welcome::default(), &[], &mut output),
                Err(failure) => {
                    handshake.refuse(&failure, &mut output);
                    return stream.write_all(&output).await;
                }
            }
            match stream.read(input.spare()).await? {
                0 => return Ok(()),
                count => input.filled(count),
            }
        }
        stream.write_all(&output).await?;
        let (mut reader, mut writer) = tokio::io::split(stream);
        tokio::io::copy(&mut reader, &mut writer).await.map(drop)
    })
    .await
}

async fn dial(address: SocketAddr, mode: TlsMode) -> Result<Stream<TcpStream>, Fault> {
    let mut dialer = Dialer::new(&Tokio, TOKEN, ClientId([1; 16]));
    dialer.tls = mode;
    let opened = dialer.open(|| TcpStream::connect(address), Target::Master, Deadline::on(&Tokio, TIMEOUT)).await;
    opened.map(|(stream, _)| stream)
}

#[tokio::test]
async fn a_connection_has_tls_if_either_side_insists() {
    let modes = [TlsMode::Off, TlsMode::Auto, TlsMode::Always];
    for (of_client, of_server) in modes.into_iter().flat_map(|one| modes.map(|other| (one, other))) {
        let stream = dial(server(of_server).await, of_client).await.unwrap();
        let is_expected = [of_client, of_server].contains(&TlsMode::Always);
        assert_eq!(stream.tls.is_some(), is_expected, "{of_client:?} {of_server:?}");
    }
}

/// A program at the address of a dead server could relay the handshake to a real server, and then take over the
/// connection. Such a relay works only if TLS is turned off.
#[tokio::test]
async fn a_relay_that_decrypts_is_refused() {
    let real = server(TlsMode::Off).await;
    for (mode, has_tls_to_server) in [TlsMode::Off, TlsMode::Auto, TlsMode::Always]
        .map(|mode| (mode, false))
        .into_iter()
        .chain([(TlsMode::Always, true)])
    {
        let relay = listen(move |socket| async move {
            let (mut victim, _) =
                Acceptor::new(&Token([0; 32]), []).accept_rpc(socket, Instant::now() + TIMEOUT).await?;
            let socket = TcpStream::connect(real).await?;
            let mut server = if has_tls_to_server { Stream::connect_tls(socket).await? } else { Stream::plain(socket) };
            copy_bidirectional(&mut victim, &mut server).await.map(drop)
        });
        let status = dial(relay.await, mode).await.err().map(|fault| fault.status());
        assert_eq!(status, (mode != TlsMode::Off).then_some(Status::Unauthenticated), "{mode:?}");
    }
}

#[tokio::test]
async fn a_forwarded_port_of_this_machine_carries_only_tls() {
    let real = server(TlsMode::Auto).await;
    let forwarded = listen(move |mut socket| async move {
        copy_bidirectional(&mut socket, &mut TcpStream::connect(real).await?).await.map(drop)
    });
    assert!(dial(forwarded.await, TlsMode::Auto).await.unwrap().tls.is_some());
}

#[tokio::test]
async fn a_client_does_not_fall_back_to_plain_text() {
    let real = server(TlsMode::Off).await;
    let only_plain = listen(move |mut socket| async move {
        let mut first = [0];
        if socket.peek(&mut first).await? == 1 && first == *b"C" {
            copy_bidirectional(&mut socket, &mut TcpStream::connect(real).await?).await?;
        } else {
            let mut refusal = Vec::new();
            let failure = citius_wire::Failure::new(citius_wire::Status::Protocol, "this is no frame");
            ServerHandshake::new(&TOKEN, [2; 32]).refuse(&failure, &mut refusal);
            socket.write_all(&refusal).await?;
            socket.read_to_end(&mut Vec::new()).await?;
        }
        Ok(())
    })
    .await;
    dial(only_plain, TlsMode::Off).await.unwrap();
    let fault = dial(only_plain, TlsMode::Always).await.unwrap_err();
    assert!(fault.to_string().contains("CITIUS_TLS=off"), "{fault}");
}

#[tokio::test]
async fn a_server_that_dies_in_the_handshake_is_no_reason_to_turn_tls_off() {
    let dying = listen(|socket| async move { socket.readable().await }).await;
    let fault = dial(dying, TlsMode::Always).await.unwrap_err();
    assert!(fault.status().is_retryable() && !fault.to_string().contains("CITIUS_TLS"), "{fault}");
}

#[tokio::test]
async fn a_forged_record_ends_the_connection() {
    let mut stream = dial(server(TlsMode::Always).await, TlsMode::Always).await.unwrap();
    stream.socket.write_all(&[&[0x17, 3, 3, 0, 32][..], &[7; 32]].concat()).await.unwrap();
    assert!(matches!(stream.read(&mut [0]).await, Ok(0) | Err(_)));
}

/// Bytes reported as sent must not stay in a TLS buffer, because no background task flushes it. Also, a blocked send
/// may be retried with fewer bytes, because several RPC channels share one connection.
#[tokio::test]
async fn every_byte_that_counts_as_sent_arrives_once_through_a_full_socket() {
    let mut stream = dial(server(TlsMode::Always).await, TlsMode::Always).await.unwrap();
    let bytes: Vec<u8> = (0..1_u32 << 20).map(|at| (at % 251) as u8).collect();
    let from = |sent: usize| &bytes[sent % 251..];
    let mut sent = 0;
    // Fill the socket's buffers. The server runs on this thread, so it reads nothing during this loop.
    while let Poll::Ready(count) =
        stream.poll_send(&mut Context::from_waker(Waker::noop()), &[IoSlice::new(from(sent))])
    {
        sent += count.unwrap();
    }
    let (mut reader, mut writer) = tokio::io::split(stream);
    let mut echo = vec![0; sent + 300_000];
    let write = async {
        writer.write_all(&from(sent)[..10]).await?;
        writer.write_all(&from(sent)[10..300_000]).await
    };
    let both = async { tokio::try_join!(write, reader.read_exact(&mut echo)) };
    tokio::time::timeout(TIMEOUT, both).await.unwrap().unwrap();
    assert!(echo.iter().enumerate().all(|(at, byte)| usize::from(*byte) == at % 251));
}
