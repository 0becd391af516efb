#!/usr/bin/env bash
# hyper 1.12.0: `http1::Connection::without_shutdown` of a server returns `Ok` before the last response is sent, and drops the rest of it.
#
# If the service answers without waiting for the body of the request, the connection counts as done once the response is in hyper's write buffer. Only
# the shutdown waits for that buffer to drain. Over a transport that holds 1,024 bytes, the client got 1,024 of 100,099. The answer to a GET with
# `Connection: close` arrives whole.
#
# Expected: the same bytes as from awaiting the connection itself, with the transport left open. Tests on loopback miss it, because sockets there take megabytes.
set -euo pipefail
folder="$(mktemp -d)"
trap 'rm -rf "$folder"' EXIT
cd "$folder"
mkdir src
cat >Cargo.toml <<'END'
[package]
name = "probe"
edition = "2024"
[dependencies]
hyper = { version = "=1.12.0", features = ["server", "http1"] }
hyper-util = { version = "=0.1.21", features = ["tokio"] }
tokio = { version = "=1.54.1", features = ["rt", "io-util"] }
[workspace]
END
cat >src/main.rs <<'END'
use tokio::io::{AsyncReadExt, AsyncWriteExt};

async fn received(with_shutdown: bool) -> usize {
    let (mut client, server) = tokio::io::duplex(1024);
    client.write_all(b"POST / HTTP/1.1\r\nHost: localhost\r\nContent-Length: 5\r\nExpect: 100-continue\r\n\r\n").await.unwrap();
    let reader = tokio::spawn(async move { client.read_to_end(&mut Vec::new()).await.unwrap() });
    let service = hyper::service::service_fn(|_| async { hyper::Response::builder().body("x".repeat(100_000)) });
    let connection = hyper::server::conn::http1::Builder::new().serve_connection(hyper_util::rt::TokioIo::new(server), service);
    if with_shutdown { connection.await.unwrap() } else { drop(connection.without_shutdown().await.unwrap()) }
    reader.await.unwrap()
}

fn main() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    let [with, without] = [true, false].map(|with_shutdown| runtime.block_on(received(with_shutdown)));
    println!("hyper 1.12.0: the client got {with} bytes with the shutdown, and {without} without it");
    assert!(with > 100_000 && without == 1024);
}
END
cargo run --quiet
