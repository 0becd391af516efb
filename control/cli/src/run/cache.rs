//! The user's own cache: an ephemeral `citius local` in a private home, which all runs of that user share.
//!
//! It is never the cluster of `--home`, which may have other users. It has no S3 endpoint, no keys of its own and only
//! read-only mounts, and the keys of those mounts are gone when it stops. Each combination of keys, endpoint, region and
//! bucket has its own mount, named by their digest.

use crate::args::{GlobalArgs, RunArgs};
use crate::error::CliError;
use crate::local_socket::Connection;
use crate::serve::background::wait_until_ready;
use citius_client::{AsyncClient, Config, Endpoint, MountOptions, Secret};
use citius_object_stores::SdkSettings;
use std::collections::HashMap;
use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Mutex, OnceCell};

/// The pause while another run starts the cache, or while it stops.
const RETRY_INTERVAL: Duration = Duration::from_millis(20);
/// How long a read waits for the cache before it goes to the bucket.
const READ_TIMEOUT: Duration = Duration::from_secs(20);
/// The variables that the cache inherits, besides those for proxies. It outlives the run, so it gets no others.
const INHERITED: [&str; 8] = [
    "PATH",
    "TMPDIR",
    "XDG_RUNTIME_DIR",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
    "CITIUS_LOG",
    "CITIUS_IO_ENGINE",
    "CITIUS_HUGEPAGE_POOL",
];

/// The path of a mount, or why there is none.
type Mounted = Result<String, String>;

pub(super) struct Cache {
    /// Keeps the cache from stopping.
    in_use: Connection,
    endpoint: Endpoint,
    /// The client, and the bytes that the cache had fetched when it connected.
    client: OnceCell<(AsyncClient, Option<u64>)>,
    /// By region and bucket.
    mounts: Mutex<HashMap<String, Arc<OnceCell<Mounted>>>>,
}

impl Cache {
    pub(super) fn find_or_start(global: &GlobalArgs, args: &RunArgs) -> Result<Self, CliError> {
        let home = home()?;
        if global.home.is_some() && std::env::var_os("CITIUS_HOME").is_none() {
            let home = home.display();
            return Err(CliError::usage(format!("a run takes no --home: its cache is {home}, or in XDG_CACHE_HOME")));
        }
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&home);
        created.map_err(|error| CliError::failure(format!("cannot create {}: {error}", home.display())))?;
        let deadline = Instant::now() + global.timeout;
        let in_use = loop {
            let found = match Connection::open(&home, global.timeout)? {
                Some(running) => Ok(running),
                None => start(&home, args, global.timeout),
            };
            match found {
                Ok(running) if !running.greeting.is_stopping => break running,
                Ok(_) if Instant::now() > deadline => {
                    return Err(CliError::unavailable(format!("the cache in {} is still stopping", home.display())));
                }
                Err(error) if !error.is_unavailable() || Instant::now() > deadline => return Err(error),
                _ => std::thread::sleep(RETRY_INTERVAL),
            }
        };
        // Keys go only to an address that a process of this account has named.
        let master = in_use.greeting.description.master.clone();
        let endpoint = Endpoint::new(master, Endpoint::token_from_file(&home.join("token"))?);
        Ok(Self { in_use, endpoint, client: OnceCell::new(), mounts: Mutex::default() })
    }

    pub(super) async fn client(&self) -> Result<&AsyncClient, String> {
        if self.in_use.has_ended() {
            return Err("the cache has stopped".to_owned());
        }
        let connect = async || {
            let runtime = citius_s3::CLIENT_RUNTIME;
            let config = Config {
                interface: "cli",
                runtime,
                timeout: READ_TIMEOUT,
                transfer_timeout: READ_TIMEOUT,
                ..Config::default()
            };
            let client =
                AsyncClient::connect(self.endpoint.clone(), config).await.map_err(|error| error.to_string())?;
            let fetched = client.worker_counters().await.map(|counters| counters.fetched_bytes);
            Ok::<_, String>((client, fetched))
        };
        Ok(&self.client.get_or_try_init(connect).await?.0)
    }

    /// The bytes that the cache has fetched since this run's first read, also for other runs.
    pub(super) async fn fetched_bytes(&self) -> Option<u64> {
        let (client, before) = self.client.get().filter(|_| !self.in_use.has_ended())?;
        client.worker_counters().await?.fetched_bytes.checked_sub((*before)?)
    }

    /// Returns the path of a bucket's mount, and adds that if it is missing. A run tries each bucket once.
    pub(super) async fn mount(&self, settings: &SdkSettings, region: &str, bucket: &str) -> Mounted {
        let known = Arc::clone(self.mounts.lock().await.entry(format!("{region}/{bucket}")).or_default());
        let add = async || {
            let options = mount_options(settings, region);
            let mut digest = blake3::Hasher::new_keyed(&self.endpoint.token.0);
            for (name, value) in &options {
                digest.update(name.as_bytes()).update(b"=").update(value.expose().as_bytes()).update(b"\0");
            }
            let path = format!("/{bucket}-{}", &digest.finalize().to_hex()[..32]);
            let client = self.client().await?;
            let exists = async || client.mounts().await.is_ok_and(|all| all.iter().any(|mount| mount.path == path));
            let options = MountOptions { options, read_only: true, ..MountOptions::default() };
            if !exists().await
                && let Err(error) = client.mount_add(&path, &format!("s3://{bucket}"), options).await
                // Another run may have been faster.
                && !exists().await
            {
                return Err(format!("cannot mount s3://{bucket}: {error}"));
            }
            Ok(path)
        };
        known.get_or_init(|| Box::pin(add())).await.clone()
    }
}

fn mount_options(settings: &SdkSettings, region: &str) -> Vec<(String, Secret)> {
    let SdkSettings { keys, endpoint, ca_file, .. } = settings;
    let is_plain = endpoint.as_ref().is_some_and(|url| url.starts_with("http:"));
    let ca_file = ca_file.as_ref().and_then(|file| std::path::absolute(file).ok());
    let options = [
        ("aws_access_key_id", Some(keys.id.clone())),
        ("aws_secret_access_key", Some(keys.secret.clone())),
        ("aws_session_token", keys.token.clone()),
        ("aws_region", Some(region.into())),
        ("aws_endpoint", endpoint.as_deref().map(Secret::from)),
        ("aws_allow_http", is_plain.then(|| "true".into())),
        ("ca_certificate_file", ca_file.map(|file| file.display().to_string().into())),
        // The bucket's index of owners and modes is of no use here.
        ("attributes", Some("masters".into())),
    ];
    options.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
}

fn home() -> Result<PathBuf, CliError> {
    let chosen = std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from).filter(|dir| dir.is_absolute());
    let caches = chosen.or_else(|| Some(std::env::home_dir()?.join(".cache")));
    let caches = caches.ok_or_else(|| CliError::usage("cannot find a directory for the cache: set XDG_CACHE_HOME"))?;
    Ok(std::path::absolute(caches.join("citius/run"))?)
}

/// Fails as unavailable if another process has the home.
fn start(home: &Path, args: &RunArgs, timeout: Duration) -> Result<Connection, CliError> {
    let is_inherited = |name: &str| INHERITED.contains(&name) || name.to_ascii_lowercase().ends_with("_proxy");
    let mut child = Command::new(std::env::current_exe()?)
        .args(["local", "--detached", "--ephemeral", "--quiet", "--listen=127.0.0.1:0", "--s3-listen=off", "--home"])
        .arg(home)
        .arg(format!("--idle-timeout={}ms", args.idle_timeout.as_millis()))
        .args(args.memory.map(|bytes| format!("--memory={bytes}B")))
        .env_clear()
        .envs(std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_inherited)))
        .env("AWS_EC2_METADATA_DISABLED", "true")
        .current_dir("/")
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()?;
    if let Some(ready) = wait_until_ready(&mut child, home, timeout)? {
        return Ok(ready);
    }
    let ended = child.wait_with_output()?;
    let reason = String::from_utf8_lossy(&ended.stderr);
    let message = format!("cannot start the cache: {}", reason.trim().trim_start_matches("error: "));
    Err(CliError::with_code(ended.status.code().filter(|code| *code != 0).unwrap_or(1) as u8, message))
}
