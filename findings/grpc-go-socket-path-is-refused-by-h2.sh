#!/usr/bin/env bash
# grpc-go 1.72.1 and h2 0.4.20, on which hyper and tonic are built: a Go client that names a Unix socket by its path cannot call a Rust
# server, unless the name of the socket has an @.
#
# With a dialer of its own, grpc-go sends the escaped path as the authority. RFC 3986 allows escapes in a host, but h2 accepts them only
# before an @, and resets the stream. The kubelet dials this way when it registers a plugin.
#
# Expected: the name of a socket does not matter.
set -euo pipefail
folder="$(mktemp -d)"
trap 'rm -rf "$folder"' EXIT
cd "$folder"
mkdir src
printf '%s\n' '[package]' 'name = "probe"' 'edition = "2024"' '[workspace]' '[dependencies]' 'h2 = "=0.4.20"' 'http = "=1.5.0"' \
    'tokio = { version = "=1.54.1", features = ["net", "rt"] }' >Cargo.toml
cat >src/main.rs <<'END'
fn main() {
    tokio::runtime::Builder::new_current_thread().enable_io().build().unwrap().block_on(async {
        let path = std::env::args().nth(1).unwrap();
        let listener = tokio::net::UnixListener::bind(&path).unwrap();
        let mut client = std::process::Command::new("./client").arg(path).spawn().unwrap();
        let mut connection = h2::server::handshake(listener.accept().await.unwrap().0).await.unwrap();
        while let Some(Ok((_, mut reply))) = connection.accept().await {
            let response = http::Response::builder().header("content-type", "application/grpc").header("grpc-status", "12");
            reply.send_response(response.header("grpc-message", "arrived").body(()).unwrap(), true).unwrap();
        }
        client.wait().unwrap();
    })
}
END
cat >client.go <<'END'
package main

import (
	"context"
	"fmt"
	"net"
	"os"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/types/known/emptypb"
)

func main() {
	unix := func(_ context.Context, path string) (net.Conn, error) { return net.Dial("unix", path) }
	server, _ := grpc.Dial(os.Args[1], grpc.WithInsecure(), grpc.WithContextDialer(unix))
	fmt.Println(server.Invoke(context.Background(), "/probe/Call", &emptypb.Empty{}, &emptypb.Empty{}))
}
END
printf 'module client\ngo 1.24\nrequire google.golang.org/grpc v1.72.1\n' >go.mod
GOMODCACHE="$folder/modules" CGO_ENABLED=0 go build -mod=mod -modcacherw -gcflags='all=-N -l -dwarf=false' client.go
CARGO_TARGET_DIR=target cargo build --quiet
timeout 60 target/debug/probe "$folder/plugin.sock" | grep PROTOCOL_ERROR
timeout 60 target/debug/probe "$folder/plugin@localhost" | grep arrived
