//! Runs the logins of the library `reqsign`, which implements those of Amazon, Google, Azure and Alibaba.
//!
//! The library reaches variables, files, commands and the network only through a [`Sandbox`]. So a mount's options take
//! the place of variables, its proxy, certificates and retries apply, and no option can make the server run a command.
//!
//! The library's default chains are not used. If a configured login fails they try the next one, and the mount would
//! act as another identity. The makers' own crates were rejected too. Amazon's `aws-config` reads only the process's
//! variables, ignores `duration_seconds`, runs a `credential_process` in a shell, logs its errors and never kills it.
//!
//! This module also builds the error messages. The library's own do not always distinguish an outage from a denial, and
//! some quote the whole response, which may contain a token.

pub(crate) mod command;
mod crypto;

use std::{
    collections::HashMap,
    fmt,
    path::PathBuf,
    sync::{Arc, OnceLock},
    time::Duration,
};

use bytes::Bytes;
use chrono::{DateTime, Utc};
use http::{Method, Request, Response, StatusCode};
use object_store::{ClientOptions, client::HttpClient};
use parking_lot::Mutex;
use reqsign_core::{
    CommandExecute, CommandOutput, Context, Env, Error, FileRead, HttpSend, ProvideCredentialDyn, Sleep,
    time::Timestamp,
};
use serde_json::Value;

pub(crate) use self::crypto::RingCrypto;
use crate::{
    connect::{MountConfig, allows_http},
    key_file::read_text,
};
use citius_store_http::{BufferedResponse, CredentialError, ServiceClient, TrafficConnector, request_credentials};
use citius_understore::{Advice, Secret, Traffic};

/// The connect timeout without TLS, as for metadata servers. Such a server either answers at once or does not exist.
const NEAR_CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long to wait for a session of IMDSv2. In a container on a machine with hop limit 1, the answer never arrives.
/// Source: botocore, `IMDSFetcher._fetch_metadata_token`.
const METADATA_SESSION_TIMEOUT: Duration = Duration::from_secs(2);

const PFX_PASSWORD: &str = "AZURE_CLIENT_CERTIFICATE_PASSWORD";

/// The name for a URL that the library must not know, because it logs URLs.
pub(crate) const HIDDEN_URL: &str = "/secret";

/// A login of the library that results in a `C`.
pub(crate) type Provider<C> = dyn ProvideCredentialDyn<Credential = C>;

/// The commands that a login may run.
pub(crate) enum Commands {
    Forbidden,
    /// Any that the library chooses.
    Any,
    /// These words, in place of any that the library chooses.
    Only(Vec<Secret>),
}

/// The part of the machine that the logins of a mount can use. At first that is the network and the files.
pub(crate) struct Sandbox {
    pub(crate) variables: HashMap<&'static str, Secret>,
    /// The name and the text of a file that exists only here.
    pub(crate) virtual_file: Option<(&'static str, Secret)>,
    pub(crate) commands: Commands,
    /// The URL that [`HIDDEN_URL`] stands for.
    pub(crate) secret_url: Option<Secret>,
    connector: TrafficConnector,
    options: ClientOptions,
    advice: &'static Advice,
    /// The clients without and with TLS. Most logins need at most one.
    clients: [OnceLock<Result<(HttpClient, Traffic), String>>; 2],
}

/// One attempt to log in, which remembers why its last step has failed.
#[derive(Clone)]
struct Attempt {
    sandbox: Arc<Sandbox>,
    failure: Arc<Mutex<Option<CredentialError>>>,
}

/// The value of a variable of this process, unless it is empty.
pub(crate) fn env_var(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

pub(crate) fn to_utc(time: Timestamp) -> DateTime<Utc> {
    time.as_system_time().into()
}

impl Sandbox {
    pub(crate) fn new(mount: &MountConfig, advice: &'static Advice) -> Self {
        let (variables, virtual_file, secret_url, clients) = Default::default();
        let (connector, options) = (mount.governor.clone(), mount.client_options.clone());
        Self { variables, virtual_file, commands: Commands::Forbidden, secret_url, connector, options, advice, clients }
    }

    /// Lets the library see those of these variables that have a value.
    pub(crate) fn set(&mut self, variables: impl IntoIterator<Item = (&'static str, Option<impl Into<Secret>>)>) {
        self.variables.extend(variables.into_iter().filter_map(|(name, value)| Some((name, value?.into()))));
    }

    /// Lets the library see these variables of the process.
    pub(crate) fn inherit(&mut self, names: &[&'static str]) {
        self.set(names.iter().map(|name| (*name, env_var(name))));
    }

    pub(crate) async fn log_in<C: Send + Sync + Unpin + 'static>(
        self: &Arc<Self>,
        provider: &Provider<C>,
    ) -> Result<C, CredentialError> {
        let attempt = Attempt { sandbox: Arc::clone(self), failure: Arc::default() };
        let context = Context::new().with_crypto(RingCrypto).with_env(attempt.clone()).with_http_send(attempt.clone());
        let context =
            context.with_file_read(attempt.clone()).with_command_execute(attempt.clone()).with_sleep(attempt.clone());
        let reason = match provider.provide_credential_dyn(&context).await {
            Ok(Some(credential)) => return Ok(credential),
            Ok(None) => "the source returned no credentials".to_owned(),
            // Omit the error's source chain, because a parse error quotes its input, which may contain secrets.
            Err(error) => error.to_string(),
        };
        Err(attempt.failure.lock().take().unwrap_or(CredentialError::Refused(reason)))
    }

    fn client(&self, has_tls: bool) -> Result<(HttpClient, Traffic), String> {
        let connect = || {
            let near = || self.options.clone().with_allow_http(true).with_connect_timeout(NEAR_CONNECT_TIMEOUT);
            self.connector.with_own_counters().open(&if has_tls { self.options.clone() } else { near() })
        };
        self.clients[usize::from(has_tls)].get_or_init(connect).clone()
    }

    /// Returns the answer, and the name of its server.
    async fn send(&self, request: &Request<Bytes>) -> Result<(BufferedResponse, String), CredentialError> {
        let uri = match &self.secret_url {
            Some(url) if request.uri() == HIDDEN_URL => &url.expose().parse().unwrap_or_default(),
            _ => request.uri(),
        };
        let (Some(scheme), Some(authority)) = (uri.scheme_str(), uri.authority()) else {
            return Err("a URL of the credentials is not absolute".to_owned().into());
        };
        // Metadata servers have no TLS, but they get no POST.
        if scheme != "https" && request.method() == Method::POST && !allows_http(&self.options) {
            return Err("a token would be sent unencrypted; to allow that, set allow_http=true".to_owned().into());
        }
        let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        let path = Secret::new(format!("{}{query}", uri.path()));
        let headers = request.headers().iter();
        let headers: Vec<_> = headers.filter_map(|(name, value)| Some((name.as_str(), value.to_str().ok()?))).collect();
        let (http, traffic) = self.client(scheme == "https")?;
        let server = ServiceClient::new(http, traffic, format!("{scheme}://{authority}"), self.advice, None);
        let (method, body) = (request.method().clone(), request.body().clone());
        Ok((request_credentials(&server, method, path.expose(), &headers, body).await?, server.endpoint))
    }
}

impl Attempt {
    /// Remembers the outcome of a step. An outage stays the attempt's failure, whatever the library tries next.
    fn record<T>(&self, outcome: Result<T, CredentialError>) -> reqsign_core::Result<T> {
        let mut failure = self.failure.lock();
        if matches!(*failure, None | Some(CredentialError::Refused(_))) {
            *failure = outcome.as_ref().err().cloned();
        }
        outcome.map_err(|_| Error::unexpected("a step of the login has failed"))
    }
}

impl fmt::Debug for Attempt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Attempt").finish_non_exhaustive()
    }
}

impl Env for Attempt {
    fn var(&self, name: &str) -> Option<String> {
        self.sandbox.variables.get(name).map(|value| value.expose().to_owned())
    }

    fn vars(&self) -> HashMap<String, String> {
        self.sandbox.variables.iter().map(|(name, value)| ((*name).to_owned(), value.expose().to_owned())).collect()
    }

    fn home_dir(&self) -> Option<PathBuf> {
        env_var("HOME").map(PathBuf::from)
    }
}

impl Sleep for Attempt {
    async fn sleep(&self, duration: Duration) -> reqsign_core::Result<()> {
        tokio::time::sleep(duration).await;
        Ok(())
    }
}

impl FileRead for Attempt {
    async fn file_read(&self, path: &str) -> reqsign_core::Result<Vec<u8>> {
        if let Some((_, text)) = self.sandbox.virtual_file.as_ref().filter(|(name, _)| *name == path) {
            return Ok(text.expose().into());
        }
        // The library reads Azure's certificates only as PEM.
        if matches!(self.sandbox.commands, Commands::Any) && [".pfx", ".p12"].iter().any(|end| path.ends_with(end)) {
            let password = if env_var(PFX_PASSWORD).is_some() { &format!("env:{PFX_PASSWORD}") } else { "pass:" };
            let pem =
                command::run(&["openssl", "pkcs12", "-nodes", "-clcerts", "-in", path, "-passin", password]).await;
            let advice = format!("openssl must convert {path} with {PFX_PASSWORD}, or else name a PEM file");
            return self.record(pem.map_err(|reason| format!("{reason}; {advice}").into()));
        }
        let file = PathBuf::from(path);
        let read =
            tokio::task::spawn_blocking(move || read_text(&file)).await.unwrap_or_else(|end| Err(end.to_string()));
        let text = read.and_then(|text| text.ok_or_else(|| format!("{path} does not exist")));
        self.record(text.map(|text| text.as_bytes().to_vec()).map_err(Into::into))
    }
}

impl CommandExecute for Attempt {
    async fn command_execute(&self, program: &str, arguments: &[&str]) -> reqsign_core::Result<CommandOutput> {
        let output = match &self.sandbox.commands {
            Commands::Forbidden => Err("no command is run from a file that a mount option names".to_owned()),
            Commands::Any => command::run(&[&[program], arguments].concat()).await,
            Commands::Only(words) => command::run(&words.iter().map(Secret::expose).collect::<Vec<_>>()).await,
        };
        let stdout = self.record(output.map_err(Into::into))?;
        Ok(CommandOutput { status: 0, stdout, stderr: Vec::new() })
    }
}

impl HttpSend for Attempt {
    async fn http_send(&self, request: Request<Bytes>) -> reqsign_core::Result<Response<Bytes>> {
        let sent = Box::pin(self.sandbox.send(&request));
        // The only PUT of all logins asks a metadata server for a session. After a 404, the library may go on without one.
        let sent = if request.method() == Method::PUT {
            let Ok(sent) = tokio::time::timeout(METADATA_SESSION_TIMEOUT, sent).await else {
                return Ok(Response::builder().status(StatusCode::NOT_FOUND).body(Bytes::new())?);
            };
            sent
        } else {
            sent.await
        };
        let (answer, server) = self.record(sent)?;
        if !answer.status.is_success() {
            let _ = self.record::<()>(Err(redact(describe_failure(&server, &answer).into(), &request)));
        }
        // Trim the body, because the library copies responses of metadata servers into headers and URLs, where a
        // newline is invalid.
        Ok(Response::builder().status(answer.status).body(answer.body.slice_ref(answer.body.trim_ascii()))?)
    }
}

/// Builds a message from an error response. Amazon's STS sends XML, and the other services send JSON. A body that is
/// neither is left out.
fn describe_failure(server: &str, answer: &BufferedResponse) -> String {
    const FIELDS: [&str; 7] =
        ["/code", "/Code", "/error", "/message", "/Message", "/error_description", "/error/message"];
    let text = answer.text().unwrap_or_default();
    let json: Value = serde_json::from_str(text).unwrap_or_default();
    let of_json = FIELDS.into_iter().filter_map(|field| json.pointer(field)?.as_str());
    let of_xml = ["<Code>", "<Message>"].into_iter().filter_map(|tag| text.split(tag).nth(1)?.split('<').next());
    let said = [server, "answered HTTP", answer.status.as_str()].into_iter().chain(of_json).chain(of_xml);
    said.collect::<Vec<_>>().join(" ")
}

/// Removes the secrets that `error` may quote from the headers or the query of `request`, or from its body.
fn redact(error: CredentialError, request: &Request<Bytes>) -> CredentialError {
    const SECRET_ENDINGS: [&str; 5] = ["authorization", "token", "secret", "assertion", "identity-header"];
    let json: serde_json::Map<_, _> = serde_json::from_slice(request.body()).unwrap_or_default();
    let forms = [request.body(), request.uri().query().unwrap_or_default().as_bytes()];
    let form: Vec<_> = forms.into_iter().flat_map(url::form_urlencoded::parse).collect();
    let headers = request.headers().iter().filter_map(|(name, value)| Some((name.as_str(), value.to_str().ok()?)));
    let fields = headers
        .chain(json.iter().filter_map(|(name, value)| Some((name.as_str(), value.as_str()?))))
        .chain(form.iter().map(|(name, value)| (&**name, &**value)));
    fields
        .filter(|(name, _)| SECRET_ENDINGS.iter().any(|ending| name.to_ascii_lowercase().ends_with(ending)))
        .fold(error, |error, (_, value)| error.redact(value.trim_start_matches("Bearer ")))
}
