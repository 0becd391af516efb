//! An authenticating proxy in front of a real store. It accepts credentials that the store does not know.
//!
//! An identity provider of a test issues keys and tokens, and registers each with the proxy as a [`Credential`]. The
//! proxy verifies the signature or token of each request as it arrived: version 4 signatures with their session token,
//! bearer tokens, or tokens that a service account signed. It then forwards the request with the store's own keys. It
//! rejects all other requests with the error of the emulated service.

use std::{fmt, io, sync::Arc};

use bytes::Bytes;
use chrono::Utc;
use http::{
    HeaderValue, Request, Response, StatusCode,
    header::{AUTHORIZATION, HOST, TRANSFER_ENCODING},
    request::Parts,
};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use object_store::client::HttpRequestBody;
use parking_lot::Mutex;

use super::{
    account::ServiceAccount,
    azurite::Azurite,
    emulator::{Dialect, Emulator, OSS_REGION, signed_headers},
    http::{rebase, send},
    http_server::{Body, HttpServer, bad_gateway, error_response, forwarded_body},
    s3_bucket::S3Bucket,
};
use citius_object_stores::signature::{AWS4, AccessKeys, OSS4, Scope, SharedKey};
use citius_store_http::Signer;
use citius_understore::Secret;

/// Bytes of one request's content.
const CONTENT_BYTES_MAX: usize = 32 << 20;
/// The region that requests for S3 must be signed for.
const S3_REGION: &str = "us-east-1";

/// A credential that the proxy accepts.
#[derive(Debug, Clone)]
pub struct Credential(CredentialKind);

#[derive(Debug, Clone)]
enum CredentialKind {
    Keys(AccessKeys),
    Token(Secret),
    Account(ServiceAccount),
}

impl Credential {
    /// Signatures with these keys. Temporary keys need their session token.
    pub fn keys(id: &str, secret: &str, token: Option<&str>) -> Self {
        let id = Secret::new(id);
        let secret = Secret::new(secret);
        Self(CredentialKind::Keys(AccessKeys { id, secret, token: token.map(Secret::new) }))
    }

    /// A bearer token.
    pub fn token(token: &str) -> Self {
        Self(CredentialKind::Token(Secret::new(token)))
    }

    /// Tokens that the service account signs itself.
    pub fn account(account: &ServiceAccount) -> Self {
        Self(CredentialKind::Account(account.clone()))
    }

    fn name(&self) -> &str {
        match &self.0 {
            CredentialKind::Keys(keys) => keys.id.expose(),
            CredentialKind::Token(token) => token.expose(),
            CredentialKind::Account(account) => account.key_id(),
        }
    }
}

/// A running proxy.
#[derive(Debug)]
pub struct AuthProxy {
    proxy: HttpServer,
    authenticator: Arc<Authenticator>,
}

impl AuthProxy {
    /// Starts a proxy in front of an S3 bucket.
    ///
    /// # Errors
    /// If no port can be bound or no thread can be started.
    pub fn for_s3(bucket: &S3Bucket) -> io::Result<Self> {
        let (id, secret) = bucket.keys();
        let keys = AccessKeys { id: Secret::new(id), secret: Secret::new(secret), token: None };
        Self::start(
            bucket.endpoint().to_owned(),
            UpstreamAuth::Signature(Scope { scheme: &AWS4, region: S3_REGION, root: "" }, keys),
        )
    }

    /// Starts a proxy in front of an emulator of Google Cloud Storage or Alibaba OSS.
    ///
    /// # Errors
    /// As [`AuthProxy::for_s3`].
    pub fn for_emulator(server: &Emulator) -> io::Result<Self> {
        let auth = match server.dialect() {
            Dialect::Gcs => UpstreamAuth::BearerToken(Secret::new(server.token())),
            Dialect::Oss => {
                let (id, secret) = server.keys();
                let keys = AccessKeys { id: Secret::new(id), secret: Secret::new(secret), token: None };
                UpstreamAuth::Signature(Scope { scheme: &OSS4, region: OSS_REGION, root: "" }, keys)
            }
        };
        Self::start(server.endpoint(), auth)
    }

    /// Starts a proxy in front of Azurite. The account stays the first component of each path.
    ///
    /// # Errors
    /// As [`AuthProxy::for_s3`].
    pub fn for_azurite(server: &Azurite) -> io::Result<Self> {
        let endpoint = server.endpoint();
        let root = endpoint.strip_suffix(server.account()).unwrap_or(&endpoint).trim_end_matches('/').to_owned();
        let key = SharedKey::new(server.account(), server.key())
            .ok_or_else(|| io::Error::other("the account key of Azurite is not base 64"))?;
        Self::start(root, UpstreamAuth::SharedKey(key))
    }

    fn start(upstream: String, auth: UpstreamAuth) -> io::Result<Self> {
        let authenticator =
            Arc::new(Authenticator { upstream, auth, credentials: Mutex::default(), used: Mutex::default() });
        let serving = Arc::clone(&authenticator);
        let proxy = HttpServer::start(move |request| {
            let authenticator = Arc::clone(&serving);
            async move { authenticator.answer(request).await }
        })?;
        Ok(Self { proxy, authenticator })
    }

    /// The URL that clients connect to.
    pub fn endpoint(&self) -> String {
        format!("http://{}", self.proxy.address)
    }

    /// Accepts this credential from now on.
    pub fn accept(&self, credential: Credential) {
        self.authenticator.credentials.lock().push(credential);
    }

    /// Rejects all credentials from now on, and forgets which were used.
    pub fn revoke_all(&self) {
        self.authenticator.credentials.lock().clear();
        self.authenticator.used.lock().clear();
    }

    /// Credentials that were used, each once, in the order of first use: key ids or tokens.
    pub fn used(&self) -> Vec<String> {
        self.authenticator.used.lock().clone()
    }
}

/// How the proxy authenticates itself to the store.
enum UpstreamAuth {
    Signature(Scope<'static>, AccessKeys),
    BearerToken(Secret),
    SharedKey(SharedKey),
}

struct Authenticator {
    upstream: String,
    auth: UpstreamAuth,
    credentials: Mutex<Vec<Credential>>,
    used: Mutex<Vec<String>>,
}

/// Written by hand because the keys must not be shown.
impl fmt::Debug for Authenticator {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Authenticator").field("upstream", &self.upstream).finish_non_exhaustive()
    }
}

impl Authenticator {
    async fn answer(&self, request: Request<Incoming>) -> Response<Body> {
        let (parts, body) = request.into_parts();
        // Reads the whole content first: an early response would break the connection while the client still sends.
        let content = Limited::new(body, CONTENT_BYTES_MAX).collect().await;
        let Some(name) = self.authenticate(&parts) else { return self.denied() };
        {
            let mut used = self.used.lock();
            if !used.contains(&name) {
                used.push(name);
            }
        }
        let answer = match content {
            Ok(content) => self.forward(parts, content.to_bytes()).await,
            Err(error) => Err(io::Error::other(error)),
        };
        answer.unwrap_or_else(|error| bad_gateway(&error))
    }

    /// The name of the credential that the request carries, if it is accepted.
    fn authenticate(&self, parts: &Parts) -> Option<String> {
        let header = |name| parts.headers.get(name).and_then(|value| value.to_str().ok());
        let authorization = header("authorization")?;
        let is_accepted = |credential: &&Credential| match (&credential.0, &self.auth) {
            (CredentialKind::Token(token), UpstreamAuth::BearerToken(_) | UpstreamAuth::SharedKey(_)) => {
                authorization.strip_prefix("Bearer ") == Some(token.expose())
            }
            (CredentialKind::Account(account), UpstreamAuth::BearerToken(_)) => {
                authorization.strip_prefix("Bearer ").is_some_and(|token| account.has_signed(token))
            }
            (CredentialKind::Keys(keys), UpstreamAuth::Signature(scope, _)) => {
                header(scope.scheme.token().as_str()) == keys.token.as_ref().map(Secret::expose)
                    && authorization
                        == scope.authorization(&parts.method, &parts.uri, &signed_headers(parts, authorization), keys)
            }
            _ => false,
        };
        self.credentials.lock().iter().find(is_accepted).map(|credential| credential.name().to_owned())
    }

    async fn forward(&self, parts: Parts, content: Bytes) -> io::Result<Response<Body>> {
        let mut request = Request::builder()
            .method(parts.method.clone())
            .uri(rebase(&parts.uri, &self.upstream)?)
            .body(HttpRequestBody::empty())
            .map_err(io::Error::other)?;
        *request.headers_mut() = parts.headers;
        for name in [AUTHORIZATION, HOST, TRANSFER_ENCODING] {
            request.headers_mut().remove(name);
        }
        match &self.auth {
            UpstreamAuth::Signature(scope, keys) => {
                request.headers_mut().remove(scope.scheme.token());
                scope.sign(&mut request, keys, None, Utc::now()).map_err(io::Error::other)?;
            }
            UpstreamAuth::BearerToken(token) => {
                let value = HeaderValue::from_str(&format!("Bearer {}", token.expose())).map_err(io::Error::other)?;
                request.headers_mut().insert(AUTHORIZATION, value);
            }
            UpstreamAuth::SharedKey(key) => key.sign(&mut request, &[]).await.map_err(io::Error::other)?,
        }
        Ok(send(request.map(|_| Full::new(content))).await?.map(forwarded_body))
    }

    /// The error that the emulated service returns for unknown credentials.
    fn denied(&self) -> Response<Body> {
        let (status, code) = match self.auth {
            UpstreamAuth::Signature(..) => (StatusCode::FORBIDDEN, "InvalidAccessKeyId"),
            UpstreamAuth::BearerToken(_) => (StatusCode::UNAUTHORIZED, "AuthenticationRequired"),
            UpstreamAuth::SharedKey(_) => (StatusCode::UNAUTHORIZED, "InvalidAuthenticationInfo"),
        };
        let mut response = error_response(status, code, "the proxy does not accept these credentials");
        response.headers_mut().insert("x-ms-error-code", HeaderValue::from_static(code));
        response
    }
}
