//! OpenStack Swift: its daemons, which Keystone uses too, and a server with version 1 logins (tempauth).

use std::{io, process::Command};

use bytes::Bytes;
use http::{Method, Request, StatusCode};
use tempfile::TempDir;

use super::{
    http::call,
    install::{Installed, install, scripts},
    ports::Ports,
    server::{Processes, Server},
    server_process::{Isolation, ServerProcess},
    setup,
};
use citius_understore::MountSpec;

const USER: &str = "citius:swift";
pub(super) const CONTAINER: &str = "citius-test";

/// The running daemons of a Swift. They need root.
#[derive(Debug)]
pub(super) struct Daemons {
    process: ServerProcess,
    start: Command,
    folder: TempDir,
    installed: Installed,
    ports: Ports<5>,
}

impl Daemons {
    /// Starts the daemons. The environment configures who issues their tokens.
    pub(super) async fn start(environment: &[(&str, String)]) -> io::Result<Self> {
        let installed = install("swift").await?;
        let folder = setup::temp_folder("swift")?;
        let ports = Ports::take()?;
        let mut start = Command::new(scripts().join("swift"));
        start.arg(folder.path()).args(ports.numbers().map(|port| port.to_string()));
        start.envs(environment.iter().map(|(name, value)| (name, value)));
        let process = ServerProcess::start(folder.path(), "swift", Isolation::PROCESSES, &start)?;
        Ok(Self { process, start, folder, installed, ports })
    }

    /// Waits until a logged-in user can create a container, which needs the account and container servers, and until a
    /// GET of a missing object returns 404, which needs the object server. `log_in` returns the account's URL and a
    /// token.
    pub(super) async fn wait(&mut self, log_in: impl AsyncFn() -> io::Result<(String, String)>) -> io::Result<()> {
        self.process
            .wait_until_ready(async || {
                let (account, token) = log_in().await?;
                let container = format!("{account}/{CONTAINER}");
                let ask = async |method: Method, url: &str| {
                    let ask = Request::builder().method(method).uri(url).header("x-auth-token", &token);
                    Ok::<_, io::Error>(call(ask.body(Bytes::new()).map_err(io::Error::other)?).await?.status())
                };
                let made = ask(Method::PUT, &container).await?;
                let found = ask(Method::GET, &format!("{container}/nothing")).await?;
                if made.is_success() && found == StatusCode::NOT_FOUND {
                    return Ok(());
                }
                Err(io::Error::other(format!("creating a container returned {made}, reading a missing object {found}")))
            })
            .await
    }

    /// Kills the daemons with SIGKILL and starts them again with the same ports and data.
    pub(super) fn restart(&mut self) -> io::Result<()> {
        self.process.kill();
        self.process = ServerProcess::start(self.folder.path(), "swift", Isolation::PROCESSES, &self.start)?;
        Ok(())
    }

    pub(super) fn stop(&mut self) -> io::Result<()> {
        self.process.stop()
    }

    /// A URL of the proxy server. `path` begins with a slash.
    pub(super) fn url(&self, path: &str) -> String {
        format!("http://127.0.0.1:{}{path}", self.ports[0])
    }

    pub(super) fn version(&self) -> &str {
        &self.installed.version
    }

    pub(super) fn process(&self) -> &ServerProcess {
        &self.process
    }
}

/// A running Swift with one container. Needs root.
#[derive(Debug)]
pub struct Swift {
    daemons: Daemons,
    key: String,
}

impl Swift {
    /// Starts the server with a new key.
    ///
    /// # Errors
    /// If it cannot be installed or does not become ready. The error shows the end of its log.
    pub async fn start() -> io::Result<Self> {
        let key = setup::random_key()?;
        let daemons = Daemons::start(&[("CITIUS_TEST_SWIFT_KEY", key.clone())]).await?;
        let mut swift = Self { daemons, key };
        swift.wait().await?;
        Ok(swift)
    }

    /// The login URL.
    pub fn auth_url(&self) -> String {
        self.daemons.url("/auth/v1.0")
    }

    /// User and key.
    pub fn keys(&self) -> (&'static str, &str) {
        (USER, &self.key)
    }

    /// The name of the container.
    pub fn container(&self) -> &'static str {
        CONTAINER
    }

    /// A mount of the container or of a prefix in it.
    pub fn mount(&self, prefix: &str) -> MountSpec {
        let (user, key) = self.keys();
        MountSpec::new(format!("swift://{}/{prefix}", self.container()))
            .option("swift_auth_url", self.auth_url())
            .option("swift_user", user)
            .option("swift_key", key)
            .option("swift_allow_http", "true")
    }

    /// The installed version.
    pub fn version(&self) -> &str {
        self.daemons.version()
    }

    /// Kills the server with SIGKILL and starts it again with the same ports, key and data. Earlier tokens become
    /// invalid.
    ///
    /// # Errors
    /// As [`Swift::start`].
    pub async fn restart(&mut self) -> io::Result<()> {
        self.daemons.restart()?;
        self.wait().await
    }

    /// Stops the server.
    ///
    /// # Errors
    /// If one of its processes is still running.
    pub fn stop(mut self) -> io::Result<()> {
        self.daemons.stop()
    }

    async fn wait(&mut self) -> io::Result<()> {
        let auth_url = self.auth_url();
        let key = &self.key;
        self.daemons
            .wait(async || {
                let login = Request::get(&auth_url).header("x-auth-user", USER).header("x-auth-key", key);
                let answer = call(login.body(Bytes::new()).map_err(io::Error::other)?).await?;
                let header = |name: &str| {
                    let value = answer.headers().get(name).and_then(|value| value.to_str().ok()).map(str::to_owned);
                    value.ok_or_else(|| io::Error::other(format!("the login returned {}", answer.status())))
                };
                Ok((header("x-storage-url")?, header("x-auth-token")?))
            })
            .await
    }
}

impl Server for Swift {
    fn processes(&self) -> Processes<'_> {
        Processes(vec![self.daemons.process()])
    }
}
