#!/usr/bin/env bash
# hyper 1.12.0: an HTTP/1 request whose future is dropped in the middle of its upload is still sent to its last byte, if its body is one buffer.
#
# The connection notices the cancellation and closes, but it has queued the whole buffer, and flushes its queue before the shutdown. Over a
# transport that holds 1,024 bytes, the server had read 1 byte when the request was dropped, and then got all 8 MiB.
#
# Expected: dropping the future closes the connection, and the server sees a truncated body. It matters for a timeout around a PUT: the caller
# takes the upload for cancelled, and the server stores the object later.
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
hyper = { version = "=1.12.0", features = ["client", "http1"] }
hyper-util = { version = "=0.1.21", features = ["tokio"] }
tokio = { version = "=1.54.1", features = ["rt", "io-util"] }
[workspace]
END
cat >src/main.rs <<'END'
use tokio::io::AsyncReadExt;

const BODY_BYTES: usize = 8 << 20;

async fn body_bytes_received() -> usize {
    let (client, mut server) = tokio::io::duplex(1024);
    let (mut sender, connection) = hyper::client::conn::http1::handshake(hyper_util::rt::TokioIo::new(client)).await.unwrap();
    tokio::spawn(connection);
    let response = sender.send_request(hyper::Request::put("/key").body("#".repeat(BODY_BYTES)).unwrap());
    server.read_u8().await.unwrap();
    drop((response, sender));
    let mut rest = Vec::new();
    server.read_to_end(&mut rest).await.unwrap();
    rest.iter().filter(|byte| **byte == b'#').count()
}

fn main() {
    let received = tokio::runtime::Builder::new_current_thread().build().unwrap().block_on(body_bytes_received());
    println!("hyper 1.12.0: after the request was dropped, the server got {received} of {BODY_BYTES} bytes of its body");
    assert_eq!(received, BODY_BYTES);
}
END
cargo run --quiet
