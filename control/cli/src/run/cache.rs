//! The cache that all runs of a user share, and its mounts.
//!
//! It has no keys of its own, and only read-only mounts. Each combination of identity, endpoint, region and bucket has a
//! mount, named by their digest. Mounts outlast a stop, because the blocks on disk belong to them. So they hold no keys:
//! a mount reads them through a link in `keys/`, which leads to the memory of a run that has used it.

use super::counters::COUNTERS;
use super::memory_file::MemoryFile;
use crate::args::{GlobalArgs, RunArgs};
use crate::error::CliError;
use crate::own_cache::{self, OwnCache};
use citius_client::{AsyncClient, Config, Endpoint, MountChange, MountOptions, Secret};
use citius_object_stores::SdkSettings;
use citius_object_stores::signature::AccessKeys;
use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};
use tokio::sync::{Mutex, OnceCell};

/// The folder in the home with the links to keys.
const KEYS: &str = "keys";
/// How long a read waits for a cache that hangs, before it goes to the bucket. s3fs gives up after 15 s.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// The variables that the cache inherits, besides those of Citius and for proxies. It outlives the run, so it gets no others.
const INHERITED: [&str; 5] = ["PATH", "TMPDIR", "XDG_RUNTIME_DIR", "SSL_CERT_FILE", "SSL_CERT_DIR"];

#[derive(Default)]
struct Mount {
    /// The keys that this run has given to the mount.
    keys: Option<(Arc<AccessKeys>, MemoryFile)>,
    /// A run tries each mount once.
    added: Option<Result<(), String>>,
}

pub(super) struct Cache {
    /// Keeps the cache from stopping when idle, and is ready once it has ended for another reason.
    ended: Shared<BoxFuture<'static, ()>>,
    pub(super) home: PathBuf,
    pub(super) endpoint: Endpoint,
    /// The client, and the bytes that the cache had fetched when it connected.
    client: OnceCell<(AsyncClient, Option<u64>)>,
    /// By name.
    mounts: Mutex<HashMap<String, Arc<Mutex<Mount>>>>,
}

impl Cache {
    /// Must be called on a tokio runtime.
    pub(super) fn find_or_start(global: &GlobalArgs, args: &RunArgs) -> Result<Self, CliError> {
        let home = own_cache::home(global, "run")?;
        let prepare = |command: &mut Command| {
            let is_inherited = |name: &str| {
                INHERITED.contains(&name)
                    || own_cache::INHERITED.contains(&name)
                    || name.to_ascii_lowercase().ends_with("_proxy")
            };
            let inherited = std::env::vars_os().filter(|(name, _)| name.to_str().is_some_and(is_inherited));
            command.env_clear().envs(inherited).env("AWS_EC2_METADATA_DISABLED", "true").current_dir("/");
            // A run that was killed has left its links, and another process may have its id by now.
            drop(fs::remove_dir_all(home.join(KEYS)));
            drop(fs::remove_dir_all(home.join(COUNTERS)));
        };
        let cache = OwnCache { home: &home, sizes: &args.sizes, idle_timeout: args.idle_timeout };
        let in_use = cache.find_or_start(global.timeout, prepare)?;
        // Keys go only to an address that a process of this account has named.
        let master = in_use.greeting.description.master.clone();
        let endpoint = Endpoint::new(master, Endpoint::token_from_file(&home.join("token"))?);
        let ended = in_use.into_end()?.boxed().shared();
        Ok(Self { ended, home, endpoint, client: OnceCell::new(), mounts: Mutex::default() })
    }

    /// Wrap each use of the cache in this. Its client would wait for a restart, which never comes at the same address.
    pub(super) async fn unless_ended<T>(&self, call: impl Future<Output = Result<T, String>>) -> Result<T, String> {
        tokio::select! {
            biased;
            () = self.ended.clone() => Err("the cache has stopped".to_owned()),
            result = Box::pin(call) => result,
        }
    }

    pub(super) async fn client(&self) -> Result<&AsyncClient, String> {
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
        let (client, before) = self.client.get()?;
        let counters = self.unless_ended(client.worker_counters().map(Ok)).await.ok()??;
        counters.fetched_bytes.checked_sub((*before)?)
    }

    /// Returns the path of a bucket's mount, and adds that if it is missing. The bucket must have accepted the keys.
    pub(super) async fn mount(
        &self,
        settings: &SdkSettings,
        keys: &Arc<AccessKeys>,
        region: &str,
        bucket: &str,
    ) -> Result<String, String> {
        // The id of temporary keys changes with each session.
        let identity = if keys.token.is_some() { settings.profile.as_str() } else { keys.id.expose() };
        let described = format!("{identity:?} {:?} {:?} {region} {bucket}", settings.endpoint, settings.ca_file);
        let name = blake3::keyed_hash(&self.endpoint.token.0, described.as_bytes()).to_hex()[..32].to_owned();
        let (path, link) = (format!("/{bucket}-{name}"), self.home.join(KEYS).join(&name));
        let mount = Arc::clone(self.mounts.lock().await.entry(name).or_default());
        let mut mount = mount.lock().await;
        // The link is gone if another run has replaced it, and has ended.
        if mount.keys.as_ref().is_none_or(|(given, _)| given != keys) || !link.exists() {
            let file = link_keys(&link, keys).map_err(|error| format!("cannot write {}: {error}", link.display()))?;
            mount.keys = Some((Arc::clone(keys), file));
        }
        let added = match mount.added.take() {
            Some(added) => added,
            None => Box::pin(self.add(&path, bucket, mount_options(settings, region, &link))).await,
        };
        mount.added.insert(added).clone().map(|()| path)
    }

    async fn add(&self, path: &str, bucket: &str, options: Vec<(String, Secret)>) -> Result<(), String> {
        let client = self.client().await?;
        let find = async || client.mounts().await.ok()?.into_iter().find(|mount| mount.path == path);
        let added = match find().await {
            Some(mount) if mount.degraded_reason.is_none() => return Ok(()),
            // It had no keys when the cache started.
            Some(_) => client.mount_set(path, MountChange { options, ..MountChange::default() }).await,
            None => {
                let options = MountOptions { options, read_only: true, ..MountOptions::default() };
                client.mount_add(path, &format!("s3://{bucket}"), options).await
            }
        };
        match added {
            // Another run may have been faster.
            Err(error) if find().await.is_none() => Err(format!("cannot mount s3://{bucket}: {error}")),
            _ => Ok(()),
        }
    }

    /// Removes the links to this process.
    pub(super) async fn withdraw_keys(&self) {
        for (name, mount) in &*self.mounts.lock().await {
            let link = self.home.join(KEYS).join(name);
            if let Some((_, file)) = &mount.lock().await.keys
                && fs::read_link(&link).is_ok_and(|target| target == file.path())
            {
                drop(fs::remove_file(link));
            }
        }
    }
}

/// Makes `link` lead to a credentials file with these keys, for as long as the result lives.
fn link_keys(link: &Path, AccessKeys { id, secret, token }: &AccessKeys) -> io::Result<MemoryFile> {
    let file = MemoryFile::new(&format!(
        "[default]\naws_access_key_id = {}\naws_secret_access_key = {}\naws_session_token = {}\n",
        id.expose(),
        secret.expose(),
        token.as_ref().map_or("", Secret::expose)
    ))?;
    let next = link.with_extension(std::process::id().to_string());
    fs::create_dir_all(link.parent().expect("it is in the home"))?;
    std::os::unix::fs::symlink(file.path(), &next)?;
    fs::rename(next, link).map(|()| file)
}

fn mount_options(settings: &SdkSettings, region: &str, keys_file: &Path) -> Vec<(String, Secret)> {
    let SdkSettings { endpoint, ca_file, .. } = settings;
    let is_plain = endpoint.as_ref().is_some_and(|url| url.starts_with("http:"));
    let ca_file = ca_file.as_ref().and_then(|file| std::path::absolute(file).ok());
    let options = [
        ("aws_profile", Some("default".into())),
        ("aws_shared_credentials_file", Some(keys_file.display().to_string().into())),
        ("aws_config_file", Some("/dev/null".into())),
        ("aws_region", Some(region.into())),
        ("aws_endpoint", endpoint.as_deref().map(Secret::from)),
        ("aws_allow_http", is_plain.then(|| "true".into())),
        ("ca_certificate_file", ca_file.map(|file| file.display().to_string().into())),
        // The bucket's index of owners and modes is of no use here.
        ("attributes", Some("masters".into())),
    ];
    options.into_iter().filter_map(|(name, value)| Some((name.to_owned(), value?))).collect()
}
