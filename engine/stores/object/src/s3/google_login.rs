//! Google's application default credentials that exchange one token for another, which `object_store` cannot read.
//!
//! - `external_account`: workload identity federation. Google's token service takes the *subject token* of another
//!   identity provider, from a file, a URL or the keys of Amazon.
//! - `external_account_authorized_user`: a person's federated login with gcloud.
//! - `impersonated_service_account`: any other login gets the token of a service account.
//!
//! The file is read for each login, so it can be replaced. Sources: google-auth for Python (`identity_pool.py`,
//! `aws.py`, `impersonated_credentials.py`), and RFC 8693.

use std::path::{Path, PathBuf};

use async_trait::async_trait;
use base64::{Engine, prelude::BASE64_STANDARD};
use chrono::{DateTime, TimeDelta, Utc};
use http::{HeaderMap, HeaderName, Method, Uri};
use object_store::{
    ClientOptions,
    client::{HttpClient, HttpConnector},
    gcp::{GcpCredential, GoogleCloudStorageBuilder},
};
use percent_encoding::utf8_percent_encode;
use serde_json::{Value, json};
use url::{Position, Url, form_urlencoded};

use super::{
    gcs::ADVICE,
    v4::{AWS4_STS, AccessKeys, Scope, secret_value},
};
use crate::key_file::read_text;
use citius_store_http::{
    CredentialError, CredentialSource, IssuedCredential, STRICT, ServiceClient, TrafficConnector, read_token_file,
    request_credentials,
};
use citius_understore::{Secret, Traffic};

type Result<T> = std::result::Result<T, CredentialError>;

const SCOPE: &str = "https://www.googleapis.com/auth/cloud-platform";
const USER_TOKEN_URL: &str = "https://oauth2.googleapis.com/token";
/// Requested lifetime of a service account's token, unless the file gives one.
const LIFETIME_S: u64 = 3600;

/// The login that a file of application default credentials describes.
pub(super) struct GoogleLogin {
    file: PathBuf,
    connector: TrafficConnector,
    http: HttpClient,
    traffic: Traffic,
    /// Whether tokens may be sent without encryption.
    allows_http: bool,
}

struct Token {
    bearer: Secret,
    until: Option<DateTime<Utc>>,
}

impl GoogleLogin {
    /// Whether a file has one of the types of this module.
    pub(super) fn is_in(file: &Path) -> bool {
        const TYPES: [&str; 3] =
            ["external_account", "external_account_authorized_user", "impersonated_service_account"];
        read(file).is_ok_and(|login| TYPES.iter().any(|name| login["type"] == *name))
    }

    pub(super) fn new(
        file: PathBuf,
        connector: TrafficConnector,
        options: ClientOptions,
        allows_http: bool,
    ) -> object_store::Result<Self> {
        // The metadata servers that issue subject tokens have no TLS.
        connector.connect(&options.with_allow_http(true))?;
        let (http, traffic) = connector.last().expect("it has just connected");
        Ok(Self { file, connector, http, traffic, allows_http })
    }

    async fn log_in(&self, login: &Value) -> Result<Token> {
        let is_impersonated = login["type"] == "impersonated_service_account";
        let source = if is_impersonated { &login["source_credentials"] } else { login };
        let mut token = self.own_token(source).await?;
        if is_impersonated && source["service_account_impersonation_url"].is_string() {
            token = self.impersonate(source, &token).await?;
        }
        if is_impersonated || login["service_account_impersonation_url"].is_string() {
            token = self.impersonate(login, &token).await?;
        }
        Ok(token)
    }

    /// The token of a login, before any impersonation.
    async fn own_token(&self, login: &Value) -> Result<Token> {
        match field(login, "type")? {
            "external_account" => self.exchange(login).await,
            "external_account_authorized_user" => {
                let form = [("grant_type", "refresh_token"), ("refresh_token", field(login, "refresh_token")?)];
                self.grant(field(login, "token_url")?, &form, client_of(login)).await
            }
            "authorized_user" => {
                let mut form = vec![("grant_type", "refresh_token")];
                for name in ["client_id", "client_secret", "refresh_token"] {
                    form.push((name, field(login, name)?));
                }
                self.grant(login["token_uri"].as_str().unwrap_or(USER_TOKEN_URL), &form, None).await
            }
            "service_account" => {
                // The account signs its own token, so nothing is sent. The errors could quote its key.
                let unusable = |_| "source_credentials is not the key of a service account".to_owned();
                let builder = GoogleCloudStorageBuilder::new().with_http_connector(self.connector.clone());
                let built = builder.with_bucket_name("unused").with_service_account_key(login.to_string()).build();
                let token = built.map_err(unusable)?.credentials().get_credential().await.map_err(unusable)?;
                Ok(Token { bearer: Secret::new(token.bearer.clone()), until: None })
            }
            _ => Err("the type of the credentials is unknown".to_owned().into()),
        }
    }

    async fn exchange(&self, login: &Value) -> Result<Token> {
        let audience = field(login, "audience")?;
        let subject = self.subject_token(&login["credential_source"], audience).await?;
        let mut form = vec![
            ("grant_type", "urn:ietf:params:oauth:grant-type:token-exchange"),
            ("requested_token_type", "urn:ietf:params:oauth:token-type:access_token"),
            ("audience", audience),
            ("scope", SCOPE),
            ("subject_token_type", field(login, "subject_token_type")?),
            ("subject_token", subject.expose()),
        ];
        let client = client_of(login);
        let project = login["workforce_pool_user_project"].as_str().filter(|_| client.is_none());
        let options = project.map(|project| json!({ "userProject": project }).to_string());
        let options = options.map(|options| utf8_percent_encode(&options, STRICT).to_string());
        form.extend(options.as_deref().map(|options| ("options", options)));
        self.grant(field(login, "token_url")?, &form, client).await
    }

    async fn subject_token(&self, source: &Value, audience: &str) -> Result<Secret> {
        let text = if source["environment_id"] == "aws1" {
            return self.signed_identity_request(source, audience).await;
        } else if let Some(file) = source["file"].as_str() {
            Secret::new(read_token_file(Path::new(file)).await?.as_str())
        } else if let Some(url) = source["url"].as_str() {
            let headers = source["headers"].as_object().into_iter().flatten();
            let headers: Vec<_> = headers.filter_map(|(name, value)| Some((name.as_str(), value.as_str()?))).collect();
            self.send(Method::GET, url, &headers, String::new()).await?
        } else {
            let reason = "credential_source names no file, URL or keys of Amazon, and Citius runs no executable";
            return Err(reason.to_owned().into());
        };
        if source["format"]["type"] != "json" {
            return Ok(text);
        }
        Ok(Secret::new(field(&parse(&text), field(&source["format"], "subject_token_field_name")?)?))
    }

    /// The subject token of a workload at Amazon: a signed `GetCallerIdentity` request, which Google sends.
    async fn signed_identity_request(&self, source: &Value, audience: &str) -> Result<Secret> {
        let (region, keys) = self.amazon_identity(source).await?;
        let url = field(source, "regional_cred_verification_url")?.replace("{region}", &region);
        let uri: Uri = url.parse().map_err(|_| "regional_cred_verification_url is not a URL".to_owned())?;
        let now = Utc::now().format("%Y%m%dT%H%M%SZ").to_string();
        let mut headers = vec![("x-amz-date", now.as_str()), ("x-goog-cloud-target-resource", audience)];
        headers.extend(keys.token.as_ref().map(|token| ("x-amz-security-token", token.expose())));
        let mut signed = HeaderMap::new();
        for &(name, value) in &headers {
            signed.insert(HeaderName::from_static(name), secret_value(value).map_err(|error| error.to_string())?);
        }
        let scope = Scope { scheme: &AWS4_STS, region: &region, root: "" };
        let authorization = scope.authorization(&Method::POST, &uri, &signed, &keys);
        headers.extend([("Authorization", authorization.as_str()), ("host", uri.host().unwrap_or_default())]);
        let headers: Vec<_> = headers.iter().map(|(key, value)| json!({ "key": key, "value": value })).collect();
        let request = json!({ "url": url, "method": "POST", "headers": headers }).to_string();
        Ok(Secret::new(utf8_percent_encode(&request, STRICT).to_string()))
    }

    /// The region and the keys of this machine: from the environment, or else from the URLs of `source`.
    async fn amazon_identity(&self, source: &Value) -> Result<(String, AccessKeys)> {
        let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
        let secret = |name: &str| variable(name).map(Secret::new);
        let region = variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION"));
        let keys = secret("AWS_ACCESS_KEY_ID").zip(secret("AWS_SECRET_ACCESS_KEY"));
        let session = match source["imdsv2_session_token_url"].as_str().filter(|_| region.is_none() || keys.is_none()) {
            Some(url) => {
                let lifetime = [("x-aws-ec2-metadata-token-ttl-seconds", "300")];
                Some(self.send(Method::PUT, url, &lifetime, String::new()).await?)
            }
            None => None,
        };
        let session = session.as_ref().map(|token| ("x-aws-ec2-metadata-token", token.expose()));
        let region = match region {
            Some(region) => region,
            None => {
                let zone = self.send(Method::GET, field(source, "region_url")?, session.as_slice(), String::new());
                zone.await?.expose().trim_end_matches(char::is_alphabetic).to_owned()
            }
        };
        if let Some((id, key)) = keys {
            return Ok((region, AccessKeys { id, secret: key, token: secret("AWS_SESSION_TOKEN") }));
        }
        let roles = field(source, "url")?;
        let role = self.send(Method::GET, roles, session.as_slice(), String::new()).await?;
        let url = format!("{roles}/{}", role.expose());
        let keys = parse(&self.send(Method::GET, &url, session.as_slice(), String::new()).await?);
        let [id, secret, token] = ["AccessKeyId", "SecretAccessKey", "Token"].map(|name| field(&keys, name));
        let token = token.ok().map(Secret::new);
        Ok((region, AccessKeys { id: Secret::new(id?), secret: Secret::new(secret?), token }))
    }

    /// Asks a token endpoint of OAuth 2.0. `client` is the value of the `Authorization` header.
    async fn grant(&self, url: &str, form: &[(&str, &str)], client: Option<Secret>) -> Result<Token> {
        let mut headers = vec![("content-type", "application/x-www-form-urlencoded")];
        headers.extend(client.as_ref().map(|client| ("authorization", client.expose())));
        let body = form_urlencoded::Serializer::new(String::new()).extend_pairs(form).finish();
        let answer = self.post(url, &headers, body).await.map_err(|error| {
            let secrets = form.iter().filter(|(name, _)| name.ends_with("_token") || name.ends_with("_secret"));
            secrets.fold(error, |error, (_, secret)| error.redact(secret))
        })?;
        let lifetime = answer["expires_in"].as_i64().and_then(TimeDelta::try_seconds);
        let until = lifetime.and_then(|lifetime| Utc::now().checked_add_signed(lifetime));
        Ok(Token { bearer: Secret::new(field(&answer, "access_token")?), until })
    }

    async fn impersonate(&self, login: &Value, own: &Token) -> Result<Token> {
        let lifetime_s = login["service_account_impersonation"]["token_lifetime_seconds"].as_u64();
        let lifetime = format!("{}s", lifetime_s.unwrap_or(LIFETIME_S));
        let body = json!({ "delegates": login["delegates"], "scope": [SCOPE], "lifetime": lifetime }).to_string();
        let bearer = Secret::new(format!("Bearer {}", own.bearer.expose()));
        let headers = [("content-type", "application/json"), ("authorization", bearer.expose())];
        let answer = self.post(field(login, "service_account_impersonation_url")?, &headers, body).await;
        let answer = answer.map_err(|error| error.redact(own.bearer.expose()))?;
        let until = answer["expireTime"].as_str().and_then(|time| time.parse().ok());
        Ok(Token { bearer: Secret::new(field(&answer, "accessToken")?), until })
    }

    /// Sends a token to one of Google's services, and returns the answer.
    async fn post(&self, url: &str, headers: &[(&str, &str)], body: String) -> Result<Value> {
        if !self.allows_http && !url.starts_with("https://") {
            let reason = "a token would be sent unencrypted; to allow that, set google_allow_http=true";
            return Err(reason.to_owned().into());
        }
        Ok(parse(&self.send(Method::POST, url, headers, body).await?))
    }

    /// Returns the body of a successful answer. Errors show only the server of the URL, whose query may be secret.
    async fn send(&self, method: Method, url: &str, headers: &[(&str, &str)], body: String) -> Result<Secret> {
        let url = Url::parse(url).map_err(|error| format!("a URL of the credentials is wrong: {error}"))?;
        let origin = url.origin().ascii_serialization();
        let server = ServiceClient::new(self.http.clone(), self.traffic.clone(), origin, &ADVICE, None);
        let answer = request_credentials(&server, method, &url[Position::BeforePath..], headers, body.into()).await?;
        let text = Secret::new(String::from_utf8_lossy(&answer.body).trim());
        if answer.status.is_success() {
            return Ok(text);
        }
        let refusal = parse(&text);
        let words = [&refusal["error"], &refusal["error_description"], &refusal["error"]["message"]];
        let said = [server.endpoint.as_str(), "answered HTTP", answer.status.as_str()];
        let said: Vec<_> = said.into_iter().chain(words.into_iter().filter_map(Value::as_str)).collect();
        let secrets = headers.iter().filter(|(name, _)| name.eq_ignore_ascii_case("authorization"));
        let secrets = secrets.filter_map(|(_, value)| value.rsplit(' ').next());
        Err(secrets.fold(said.join(" ").into(), CredentialError::redact))
    }
}

#[async_trait]
impl CredentialSource for GoogleLogin {
    type Credential = GcpCredential;
    type Failure = CredentialError;

    async fn issue(&self) -> Result<IssuedCredential<GcpCredential>> {
        let file = self.file.clone();
        let login = tokio::task::spawn_blocking(move || read(&file)).await.map_err(|error| error.to_string())??;
        let advice = format!("check {}", self.file.display());
        let token = self.log_in(&login).await.map_err(|error| error.expect_service().with_advice(&advice))?;
        Ok(IssuedCredential::until(GcpCredential { bearer: token.bearer.expose().to_owned() }, token.until))
    }
}

fn read(file: &Path) -> Result<Value> {
    let text = read_text(file)?.ok_or_else(|| format!("{} does not exist", file.display()))?;
    Ok(serde_json::from_str(&text).unwrap_or_default())
}

/// Text that is no JSON has no fields. The parser's error is left out, because it could quote a secret.
fn parse(text: &Secret) -> Value {
    serde_json::from_str(text.expose()).unwrap_or_default()
}

fn field<'a>(document: &'a Value, name: &str) -> Result<&'a str> {
    let value = document[name].as_str().filter(|value| !value.is_empty());
    value.ok_or_else(|| format!("the field {name} is missing").into())
}

/// The `Authorization` header of a login that has an OAuth client.
fn client_of(login: &Value) -> Option<Secret> {
    let pair = format!("{}:{}", login["client_id"].as_str()?, login["client_secret"].as_str().unwrap_or_default());
    Some(Secret::new(format!("Basic {}", BASE64_STANDARD.encode(pair))))
}
