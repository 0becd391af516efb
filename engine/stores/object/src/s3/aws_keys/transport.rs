//! Sends the credential requests of the `reqsign` library through the mount's HTTP client, so that the mount's proxy,
//! certificates and retries apply.
//!
//! This module also builds the error messages. `reqsign`'s own errors do not always distinguish an outage from a
//! denial, and some quote the whole response, which may contain a token.

use std::{fmt, sync::Arc};

use bytes::Bytes;
use http::{Request, Response, header::AUTHORIZATION};
use object_store::client::HttpClient;
use parking_lot::Mutex;
use reqsign_aws_v4::Credential;
use reqsign_core::{Context, Error, HttpSend, ProvideCredential, crypto::CryptoProvider};
use ring::{digest, hmac};
use serde::Deserialize;

use citius_store_http::{BufferedResponse, CredentialError, ServiceClient, request_credentials};
use citius_understore::{Advice, Traffic};

/// The HTTP client for the services that issue AWS credentials.
#[derive(Clone)]
pub(in crate::s3) struct Transport {
    pub(in crate::s3) http: HttpClient,
    pub(in crate::s3) traffic: Traffic,
    pub(in crate::s3) advice: &'static Advice,
}

/// Sends the HTTP requests of one attempt to get credentials, and remembers why the last request failed.
pub(super) struct Exchange {
    transport: Transport,
    secret_path: Option<String>,
    /// The failure of the last request, if it failed.
    failure: Mutex<Option<CredentialError>>,
}

/// Creates a `reqsign` context that can sign requests, but has no access to files, commands or the environment.
pub(super) fn context() -> Context {
    Context::new().with_crypto(RingCrypto)
}

impl Transport {
    pub(super) fn exchange(&self) -> Exchange {
        Exchange { transport: self.clone(), secret_path: None, failure: Mutex::default() }
    }
}

impl Exchange {
    /// Sets a URL path for the requests that is kept hidden from `reqsign`. That library logs the URL of the container
    /// credential endpoint, and on ECS the full URL is enough to obtain the credentials.
    pub(super) fn with_secret_path(self, path: &str) -> Self {
        Self { secret_path: Some(path.to_owned()), ..self }
    }

    pub(super) async fn run(
        self,
        provider: &impl ProvideCredential<Credential = Credential>,
    ) -> Result<Credential, CredentialError> {
        self.run_in(context(), provider).await
    }

    pub(super) async fn run_in(
        self,
        context: Context,
        provider: &impl ProvideCredential<Credential = Credential>,
    ) -> Result<Credential, CredentialError> {
        let exchange = Arc::new(self);
        let reason = match provider.provide_credential(&context.with_http_send(Arc::clone(&exchange))).await {
            Ok(Some(keys)) if !keys.access_key_id.is_empty() && !keys.secret_access_key.is_empty() => return Ok(keys),
            Ok(_) => "the credential source returned no keys".to_owned(),
            // Omit the error's source chain, because a parse error quotes its input, which may contain secrets.
            Err(error) => error.to_string(),
        };
        Err(exchange.failure.lock().take().unwrap_or(CredentialError::Refused(reason)))
    }
}

impl fmt::Debug for Exchange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Exchange").finish_non_exhaustive()
    }
}

impl HttpSend for Exchange {
    async fn http_send(&self, request: Request<Bytes>) -> reqsign_core::Result<Response<Bytes>> {
        let uri = request.uri();
        let (Some(scheme), Some(authority), Some(path)) = (uri.scheme(), uri.authority(), uri.path_and_query()) else {
            return Err(Error::request_invalid("the URL is not absolute"));
        };
        let path = self.secret_path.as_deref().unwrap_or(path.as_str());
        let mut headers = Vec::new();
        for (name, value) in request.headers() {
            headers.push((name.as_str(), value.to_str()?));
        }
        let Transport { http, traffic, advice } = self.transport.clone();
        let server = ServiceClient::new(http, traffic, format!("{scheme}://{authority}"), advice, None);
        let sent = request_credentials(&server, request.method().clone(), path, &headers, request.body().clone()).await;
        *self.failure.lock() = match &sent {
            Ok(answer) if answer.status.is_success() => None,
            Ok(answer) => Some(redact(describe_failure(&server.endpoint, answer).into(), &request)),
            Err(error) => Some(error.clone()),
        };
        let answer = sent.map_err(|_| Error::unexpected("the request failed"))?;
        // Trim the body, because `reqsign` copies responses of the EC2 metadata service into headers and URLs, where a
        // newline is invalid.
        Ok(Response::builder().status(answer.status).body(answer.body.slice_ref(answer.body.trim_ascii()))?)
    }
}

/// Builds a message from an error response. STS sends XML, and the other credential services send JSON. A body that is
/// neither is left out.
fn describe_failure(endpoint: &str, answer: &BufferedResponse) -> String {
    let of_sts = quick_xml::de::from_reader::<_, ErrorAnswer>(&answer.body[..]).map(|refusal| refusal.error).ok();
    let ErrorFields { code, message } =
        of_sts.or_else(|| serde_json::from_slice(&answer.body).ok()).unwrap_or_default();
    let said = [endpoint, "answered HTTP", answer.status.as_str(), &code, &message];
    said.into_iter().filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ")
}

/// Redacts from `error` any secrets that it may quote from `request`: header tokens and values of the JSON body.
fn redact(error: CredentialError, request: &Request<Bytes>) -> CredentialError {
    let headers =
        request.headers().iter().filter(|(name, _)| *name == AUTHORIZATION || name.as_str().ends_with("token"));
    let tokens = headers.filter_map(|(_, value)| value.to_str().ok());
    let fields: serde_json::Map<_, _> = serde_json::from_slice(request.body()).unwrap_or_default();
    tokens.chain(fields.values().filter_map(serde_json::Value::as_str)).fold(error, CredentialError::redact)
}

/// An error answer of STS.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ErrorAnswer {
    error: ErrorFields,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct ErrorFields {
    #[serde(alias = "Code", alias = "error")]
    code: String,
    #[serde(alias = "Message")]
    message: String,
}

/// Computes digests for `reqsign` with the `ring` crate, which TLS uses too. SHA-1 is used only for SSO cache file
/// names.
#[derive(Debug)]
struct RingCrypto;

impl CryptoProvider for RingCrypto {
    fn sha1(&self, input: &[u8]) -> reqsign_core::Result<[u8; 20]> {
        Ok(to_array(digest::digest(&digest::SHA1_FOR_LEGACY_USE_ONLY, input)))
    }

    fn sha256(&self, input: &[u8]) -> reqsign_core::Result<[u8; 32]> {
        Ok(to_array(digest::digest(&digest::SHA256, input)))
    }

    fn hmac_sha1(&self, _: &[u8], _: &[u8]) -> reqsign_core::Result<[u8; 20]> {
        Err(Error::unexpected("Amazon's signatures do not use HMAC-SHA1"))
    }

    fn hmac_sha256(&self, key: &[u8], input: &[u8]) -> reqsign_core::Result<[u8; 32]> {
        Ok(to_array(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), input)))
    }
}

fn to_array<const N: usize>(digest: impl AsRef<[u8]>) -> [u8; N] {
    digest.as_ref().try_into().expect("the algorithm determines the length")
}
