//! Runs the under-stores (an S3 server and local folders), and accesses them directly, bypassing Citius.

use std::fs::{self, File};
use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::Child;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use citius_client::{Client, MountOptions, Secret};
use rustix::process::{Pid, Signal, kill_process};

use super::disk::Disk;
use super::http::Request;
use super::network::STORE;
use super::proxy::Proxy;
use super::{START_TIMEOUT, state, wait_until};

const SERVER_PORT: u16 = 8333;
const PROXY_PORT: u16 = 9000;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// The S3 server's accounts. Citius signs its requests, and this test harness sends anonymous ones.
const IDENTITIES: &str = r#"{"identities": [
    {"name": "citius", "credentials": [{"accessKey": "citius", "secretKey": "secret"}], "actions": ["Admin", "Read", "Write", "List"]},
    {"name": "anonymous", "actions": ["Admin", "Read", "Write", "List"]}]}"#;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mount {
    Bucket,
    Folder,
    /// A local-folder under-store whose metadata the master caches, as it does for a bucket.
    CachedFolder,
}

impl Mount {
    pub(crate) const ALL: [Self; 3] = [Self::Bucket, Self::Folder, Self::CachedFolder];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Bucket => "bucket",
            Self::Folder => "folder",
            Self::CachedFolder => "cached-folder",
        }
    }
}

pub(crate) struct Stores {
    pub(crate) proxy: Arc<Proxy>,
    /// The file system that holds the local-folder under-stores.
    pub(crate) disk: Disk,
    server: Child,
}

impl Stores {
    pub(super) fn start(weed: &Path, logs: &Path) -> Result<Self> {
        let folder = state("seaweedfs");
        let log = File::create(logs.join("store.log"))?;
        fs::create_dir(&folder)?;
        fs::write(folder.join("identities.json"), IDENTITIES)?;
        // Give SeaweedFS a private /tmp, because it creates sockets with fixed names there.
        let mut command = STORE.command("mount -t tmpfs none /tmp");
        command.arg(weed).args([
            "-logtostderr",
            "server",
            "-dir=.",
            "-ip=127.0.0.1",
            "-ip.bind=0.0.0.0",
            "-filer",
            "-s3",
        ]);
        command.args(["-master.telemetry=false", "-master.electionTimeout=1s", "-master.volumeSizeLimitMB=1024"]);
        command.args(["-volume.max=50", "-s3.config=identities.json", "-s3.port.iceberg=0", "-s3.port.lance=0"]);
        let server = command.current_dir(folder).stdout(log.try_clone()?).stderr(log).spawn()?;

        let proxy = Arc::<Proxy>::default();
        let listen = || STORE.enter().and_then(|()| Ok(TcpListener::bind((STORE.address(), PROXY_PORT))?));
        let listener = thread::spawn(listen).join().map_err(|_| anyhow!("the proxy panicked"))??;
        let serving = Arc::clone(&proxy);
        let server_address = SocketAddr::from((Ipv4Addr::LOCALHOST, SERVER_PORT));
        thread::spawn(move || STORE.enter().map(|()| serving.serve(&listener, server_address)));

        let is_ok = |method, path| request(method, path, "", b"").is_ok_and(|(status, _)| status == 200);
        let has_bucket = || is_ok("HEAD", "/bucket") || is_ok("PUT", "/bucket");
        wait_until(START_TIMEOUT, || {
            has_bucket() && request("PUT", "/bucket/ready", "", b"x").is_ok_and(|(status, _)| status == 200)
        })
        .with_context(|| format!("SeaweedFS does not start: see store.log in {}", logs.display()))?;
        Ok(Self { proxy, disk: Disk::create("folders")?, server })
    }

    pub(super) fn mount(&self, client: &Client) -> Result<()> {
        let options = bucket_options();
        client.mount_add("/bucket", "s3://bucket", MountOptions { options, ..MountOptions::default() })?;
        for (mount, sync_interval_ms) in [(Mount::Folder, None), (Mount::CachedFolder, Some(30_000))] {
            let path = format!("/{}", mount.name());
            let folder = self.disk.path().join(mount.name());
            fs::create_dir(&folder)?;
            let options = MountOptions { sync_interval_ms, ..MountOptions::default() };
            client.mount_add(&path, &folder.to_string_lossy(), options)?;
        }
        Ok(())
    }

    /// Sends a signal to the S3 server.
    pub(crate) fn signal(&self, signal: Signal) -> Result<()> {
        Ok(kill_process(Pid::from_child(&self.server), signal)?)
    }

    /// Reads a file directly from its under-store, given its Citius path. Returns `None` if the store has no such file.
    pub(crate) fn read(&self, path: &str) -> Result<Option<Vec<u8>>> {
        let Some(file) = self.file_of(path) else {
            return match request("GET", path, "", b"")? {
                (200, bytes) => Ok(Some(bytes)),
                (404, _) => Ok(None),
                (status, _) => bail!("GET {path} returned {status}"),
            };
        };
        match fs::read(file) {
            Ok(bytes) => Ok(Some(bytes)),
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::IsADirectory) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Atomically creates a file directly in the under-store, bypassing Citius. Returns false if the name is taken.
    pub(crate) fn create(&self, path: &str, bytes: &[u8]) -> Result<bool> {
        let Some(file) = self.file_of(path) else {
            return match request("PUT", path, "If-None-Match: *\r\n", bytes)?.0 {
                200 => Ok(true),
                412 => Ok(false),
                status => bail!("PUT {path} returned {status}"),
            };
        };
        let temporary = self.disk.path().join(path.replace('/', "-"));
        let linked = fs::write(&temporary, bytes).and_then(|()| fs::hard_link(&temporary, file));
        fs::remove_file(temporary)?;
        match linked {
            Ok(()) => Ok(true),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Writes an object directly to the bucket. Each line of `headers` ends in CRLF.
    pub(crate) fn put_object(&self, path: &str, headers: &str, bytes: &[u8]) -> Result<()> {
        let (status, _) = request("PUT", path, headers, bytes)?;
        ensure!(status == 200, "PUT {path} returned {status}");
        Ok(())
    }

    /// Deletes an object directly in the bucket.
    pub(crate) fn delete_object(&self, path: &str) -> Result<()> {
        let (status, _) = request("DELETE", path, "", b"")?;
        ensure!(status == 204, "DELETE {path} returned {status}");
        Ok(())
    }

    /// Maps a Citius path to its file in a local-folder under-store. Returns `None` for a path in the S3 bucket, which
    /// needs no mapping: the mount is named after the bucket, so the Citius path is also the URL path.
    pub(crate) fn file_of(&self, path: &str) -> Option<PathBuf> {
        (!path.starts_with("/bucket/")).then(|| self.disk.path().join(&path[1..]))
    }
}

/// The options for a mount of the bucket, through the proxy.
pub(crate) fn bucket_options() -> Vec<(String, Secret)> {
    let endpoint = format!("http://{}:{PROXY_PORT}", STORE.address());
    let options = [
        ("aws_endpoint", endpoint.as_str()),
        ("aws_allow_http", "true"),
        ("aws_region", "us-east-1"),
        ("aws_access_key_id", "citius"),
        ("aws_secret_access_key", "secret"),
    ];
    options.map(|(name, value)| (name.to_owned(), value.into())).to_vec()
}

/// Sends one request to the S3 server itself, and returns the status and the body.
fn request(method: &str, target: &str, headers: &str, body: &[u8]) -> Result<(u16, Vec<u8>)> {
    let server = SocketAddr::from((STORE.address(), SERVER_PORT));
    let reply = Request { method, target, headers, body }.send(server, REQUEST_TIMEOUT)?;
    Ok((reply.status, reply.body))
}
