//! OpenStack Keystone, with a Swift that accepts its tokens.

use std::{io, process::Command};

use bytes::Bytes;
use http::{Method, Request, Response};
use serde_json::{Value, json};
use tempfile::TempDir;

use super::{
    http::{call, get},
    install::{Installed, install, scripts},
    ports::Ports,
    server::{Processes, Server},
    server_process::{Isolation, ServerProcess},
    setup,
    swift::{CONTAINER, Daemons},
};
use citius_understore::MountSpec;

/// The region of Swift in the service catalog.
const REGION: &str = "here";
const DAY_SECONDS: u32 = 24 * 60 * 60;

/// How long tokens are valid, and how long Swift caches them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tokens {
    /// Tokens are valid for a day. Swift validates them on every request, so a revocation takes effect at once.
    Revocable,
    /// Tokens are valid for this many seconds. Swift caches them for the same time, as in its default configuration.
    Expiring(u32),
}

/// A user with a password, for a project of the same domain.
#[derive(Debug, Clone)]
pub struct Login {
    /// The domain of the user and the project.
    pub domain: String,
    /// The name of the project.
    pub project: String,
    /// The name of the user.
    pub name: String,
    /// The password of the user.
    pub password: String,
}

/// A running Keystone and a running Swift, with one user who has access to Swift. Needs root.
#[derive(Debug)]
pub struct Keystone {
    process: ServerProcess,
    start: Command,
    folder: TempDir,
    installed: Installed,
    ports: Ports<1>,
    swift: Daemons,
    admin: Login,
    member: Login,
}

impl Keystone {
    /// Starts both servers with new passwords.
    ///
    /// # Errors
    /// If one cannot be installed or does not become ready. The error shows the end of its log.
    pub async fn start(tokens: Tokens) -> io::Result<Self> {
        let installed = install("keystone").await?;
        let folder = setup::temp_folder("keystone")?;
        let ports = Ports::take()?;
        let login = |domain: &str, name: &str| {
            let [domain, name] = [domain, name].map(str::to_owned);
            Ok::<_, io::Error>(Login { domain, project: name.clone(), name, password: setup::random_key()? })
        };
        let admin = login("Default", "admin")?;
        let member = login("Citius", "data")?;
        let (token_seconds, cache_seconds) = match tokens {
            Tokens::Revocable => (DAY_SECONDS, "-1".to_owned()),
            Tokens::Expiring(seconds) => (seconds, seconds.to_string()),
        };
        let mut start = Command::new(scripts().join("keystone"));
        start
            .arg(folder.path())
            .args([ports[0].to_string(), token_seconds.to_string()])
            .env("CITIUS_TEST_KEYSTONE_PASSWORD", &admin.password);
        let process = ServerProcess::start(folder.path(), "keystone", Isolation::PROCESSES, &start)?;
        let environment = [
            ("CITIUS_TEST_KEYSTONE_URL", url_of(&ports)),
            ("CITIUS_TEST_KEYSTONE_PASSWORD", admin.password.clone()),
            ("CITIUS_TEST_BELIEF_SECONDS", cache_seconds),
        ];
        let swift = Daemons::start(&environment).await?;
        let mut keystone = Self { process, start, folder, installed, ports, swift, admin, member };
        keystone.wait().await?;
        keystone.create_member_and_endpoint().await?;
        keystone.wait_for_swift().await?;
        Ok(keystone)
    }

    /// The login URL.
    pub fn auth_url(&self) -> String {
        url_of(&self.ports)
    }

    /// The administrator of Keystone, who has no access to Swift.
    pub fn admin(&self) -> &Login {
        &self.admin
    }

    /// The user whose account contains the container.
    pub fn member(&self) -> &Login {
        &self.member
    }

    /// The name of the container.
    pub fn container(&self) -> &'static str {
        CONTAINER
    }

    /// The region of Swift in the service catalog.
    pub fn region(&self) -> &'static str {
        REGION
    }

    /// A mount of the container or of a prefix in it, without login options.
    pub fn mount_without_login(&self, prefix: &str) -> MountSpec {
        MountSpec::new(format!("swift://{CONTAINER}/{prefix}")).option("swift_allow_http", "true")
    }

    /// A mount that logs in with the member's password.
    pub fn mount(&self, prefix: &str) -> MountSpec {
        let Login { domain, project, name, password } = &self.member;
        self.mount_without_login(prefix)
            .option("os_auth_url", self.auth_url())
            .option("os_username", name)
            .option("os_user_domain_name", domain)
            .option("os_password", password)
            .option("os_project_name", project)
            .option("os_project_domain_name", domain)
            .option("os_region_name", REGION)
    }

    /// The versions of both servers.
    pub fn version(&self) -> String {
        format!("{}, Swift {}", self.installed.version, self.swift.version())
    }

    /// Calls Keystone's own API as a user. `path` begins with `/`. Returns the JSON document of the response, or null.
    ///
    /// # Errors
    /// If the login fails or the call is rejected.
    pub async fn call_api(&self, login: &Login, method: Method, path: &str, body: &Value) -> io::Result<Value> {
        let login = self.log_in(login).await?;
        let token = login
            .headers()
            .get("x-subject-token")
            .ok_or_else(|| io::Error::other("the login response has no token"))?;
        let request = Request::builder().method(method).uri(format!("{}{path}", self.auth_url()));
        let request = request.header("x-auth-token", token).header("content-type", "application/json");
        let body = if body.is_null() { Bytes::new() } else { body.to_string().into() };
        let answer = call(request.body(body).map_err(io::Error::other)?).await?;
        let text = String::from_utf8_lossy(answer.body());
        if !answer.status().is_success() {
            return Err(io::Error::other(format!("{path} returned {}: {text}", answer.status())));
        }
        if text.is_empty() { Ok(Value::Null) } else { serde_json::from_str(&text).map_err(io::Error::other) }
    }

    /// Creates an object of the given kind as the administrator and returns its id. The name of the collection is the
    /// kind plus "s".
    ///
    /// # Errors
    /// As [`Keystone::call_api`].
    pub async fn create(&self, kind: &str, what: Value) -> io::Result<String> {
        let made = self.call_api(&self.admin, Method::POST, &collection(kind), &json!({ kind: what })).await?;
        id_of(&made[kind])
    }

    /// The id of the only object of a kind with this name.
    ///
    /// # Errors
    /// As [`Keystone::call_api`], and if there is none or more than one.
    pub async fn find(&self, kind: &str, name: &str) -> io::Result<String> {
        let path = format!("{}?name={name}", collection(kind));
        let found = self.call_api(&self.admin, Method::GET, &path, &Value::Null).await?;
        match found[format!("{kind}s")].as_array().map(Vec::as_slice) {
            Some([only]) => id_of(only),
            _ => Err(io::Error::other(format!("expected exactly one {kind} named {name}: {found}"))),
        }
    }

    /// Creates a user with access to Swift, in an existing domain. Creates its project if necessary.
    ///
    /// # Errors
    /// As [`Keystone::call_api`].
    pub async fn create_user(&self, login: &Login) -> io::Result<()> {
        let Login { domain, project, name, password } = login;
        let domain = self.find("domain", domain).await?;
        let project = match self.find("project", project).await {
            Ok(project) => project,
            Err(_) => self.create("project", json!({ "name": project, "domain_id": domain })).await?,
        };
        let user = json!({ "name": name, "domain_id": domain, "password": password });
        let user = self.create("user", user).await?;
        let role = self.find("role", "member").await?;
        let path = format!("/projects/{project}/users/{user}/roles/{role}");
        self.call_api(&self.admin, Method::PUT, &path, &Value::Null).await.map(drop)
    }

    /// Kills both servers with SIGKILL and starts them again with the same ports, users and data. Earlier tokens stay
    /// valid.
    ///
    /// # Errors
    /// As [`Keystone::start`].
    pub async fn restart(&mut self) -> io::Result<()> {
        self.process.kill();
        self.process = ServerProcess::start(self.folder.path(), "keystone", Isolation::PROCESSES, &self.start)?;
        self.swift.restart()?;
        self.wait().await?;
        self.wait_for_swift().await
    }

    /// Stops both servers.
    ///
    /// # Errors
    /// If one of their processes is still running.
    pub fn stop(mut self) -> io::Result<()> {
        self.swift.stop()?;
        self.process.stop()
    }

    async fn wait(&mut self) -> io::Result<()> {
        let url = self.auth_url();
        self.process
            .wait_until_ready(async || match get(&url).await?.status() {
                status if status.is_success() => Ok(()),
                status => Err(io::Error::other(format!("Keystone returned {status}"))),
            })
            .await
    }

    /// Creates the member and registers Swift in the service catalog.
    async fn create_member_and_endpoint(&self) -> io::Result<()> {
        self.create("domain", json!({ "name": self.member.domain })).await?;
        self.create_user(&self.member).await?;
        let service = self.create("service", json!({ "type": "object-store", "name": "swift" })).await?;
        let url = self.swift.url("/v1/AUTH_$(project_id)s");
        let endpoint = json!({ "service_id": service, "interface": "public", "region_id": REGION, "url": url });
        self.create("endpoint", endpoint).await.map(drop)
    }

    /// Logs in to the user's project and returns the response, which has the token in its headers.
    ///
    /// # Errors
    /// If the login is rejected.
    pub async fn log_in(&self, login: &Login) -> io::Result<Response<Bytes>> {
        log_in(&self.auth_url(), login).await
    }

    async fn wait_for_swift(&mut self) -> io::Result<()> {
        let auth_url = self.auth_url();
        let member = &self.member;
        let accounts = self.swift.url("/v1/AUTH_");
        self.swift
            .wait(async || {
                let login = log_in(&auth_url, member).await?;
                let document: Value = serde_json::from_slice(login.body()).map_err(io::Error::other)?;
                let account = format!("{accounts}{}", id_of(&document["token"]["project"])?);
                let token = login.headers().get("x-subject-token").and_then(|token| token.to_str().ok());
                Ok((account, token.ok_or_else(|| io::Error::other("the login response has no token"))?.to_owned()))
            })
            .await
    }
}

impl Server for Keystone {
    fn processes(&self) -> Processes<'_> {
        Processes(vec![&self.process, self.swift.process()])
    }
}

fn url_of(ports: &Ports<1>) -> String {
    format!("http://127.0.0.1:{}/v3", ports[0])
}

fn collection(kind: &str) -> String {
    format!("/{kind}s")
}

fn id_of(document: &Value) -> io::Result<String> {
    let id = document["id"].as_str().map(str::to_owned);
    id.ok_or_else(|| io::Error::other(format!("no id in {document}")))
}

async fn log_in(auth_url: &str, login: &Login) -> io::Result<Response<Bytes>> {
    let Login { domain, project, name, password } = login;
    let domain = json!({ "name": domain });
    let user = json!({ "name": name, "domain": domain, "password": password });
    let auth = json!({ "auth": {
        "identity": { "methods": ["password"], "password": { "user": user } },
        "scope": { "project": { "name": project, "domain": domain } },
    } });
    let request = Request::post(format!("{auth_url}/auth/tokens")).header("content-type", "application/json");
    let answer = call(request.body(auth.to_string().into()).map_err(io::Error::other)?).await?;
    match answer.status() {
        status if status.is_success() => Ok(answer),
        status => Err(io::Error::other(format!("the login of {name} returned {status}"))),
    }
}
