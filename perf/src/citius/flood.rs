//! Idle and hostile clients of the HTTP port. None of them has a token.

use crate::cpu::{self, Cores};
use anyhow::{Result, ensure};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::runtime::Runtime;

const IDLE_CLIENTS: usize = 10_000;
const HOSTILE_CLIENTS: usize = 100;
const SLOW_BYTE_INTERVAL: Duration = Duration::from_millis(500);

/// The clients run until this is dropped.
pub(crate) struct Flood {
    _idle: Vec<std::net::TcpStream>,
    _runtime: Runtime,
}

impl Flood {
    /// Connects the idle clients, which keep their sockets whatever the server does, and then starts the hostile ones.
    pub(crate) fn start(address: SocketAddr, cores: Cores) -> Result<Self> {
        let limit = getrlimit(Resource::Nofile);
        setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit })?;
        ensure!(limit.maximum.is_none_or(|files| files > IDLE_CLIENTS as u64 + 1000), "raise `ulimit -Hn` above 11000");
        let idle = (0..IDLE_CLIENTS).map(|_| std::net::TcpStream::connect(address)).collect::<io::Result<_>>()?;
        // This request waits until the server has accepted all of them.
        let mut last = std::net::TcpStream::connect(address)?;
        last.write_all(b"GET /healthz HTTP/1.0\r\nHost: localhost\r\n\r\n")?;
        last.read_exact(&mut [0])?;
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        let runtime =
            builder.worker_threads(1).on_thread_start(move || drop(cpu::unpin(cores))).enable_all().build()?;
        for client in 0..HOSTILE_CLIENTS {
            runtime.spawn(async move {
                loop {
                    // Being refused is the expected result.
                    drop(misbehave(address, client).await);
                }
            });
        }
        Ok(Self { _idle: idle, _runtime: runtime })
    }
}

/// Repeats one of five kinds of requests as fast as it is answered, until the server closes the connection.
async fn misbehave(address: SocketAddr, client: usize) -> io::Result<()> {
    let get = |path: &str, header: &str| format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n{header}\r\n\r\n");
    let mut stream = TcpStream::connect(address).await?;
    let request = match client % 5 {
        0 => get("/api/v1/status", &format!("Authorization: Bearer {}", "0".repeat(96))),
        1 => get("/", "Accept: */*"),
        2 => get("/", &format!("Too-Long: {}", "x".repeat(32 << 10))),
        3 => "this is not HTTP\r\n\r\n".to_owned(),
        _ => loop {
            stream.write_all(b"G").await?;
            tokio::time::sleep(SLOW_BYTE_INTERVAL).await;
        },
    };
    let mut response = vec![0; 64 << 10];
    loop {
        stream.write_all(request.as_bytes()).await?;
        if stream.read(&mut response).await? == 0 {
            return Ok(());
        }
    }
}
