//! Sources of temporary credentials, and their errors.
//!
//! [`request_credentials`] and [`read_token_file`] are for sources that use HTTP. [`ObjectStoreCredentials`] is the
//! source for credentials that `object_store` provides.

use std::{
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use async_trait::async_trait;
use bytes::Bytes;
use http::{Method, StatusCode};
use object_store::{
    CredentialProvider,
    client::{HttpError, HttpErrorKind},
};
use parking_lot::{Mutex, RwLock};
use zeroize::Zeroizing;

use super::{
    BufferedResponse, CredentialCache, CredentialSource, IssuedCredential, Request, ServiceClient, chain,
    credential_cache::RENEWAL_INTERVAL_MIN,
};
use citius_understore::{Advice, Error, Idempotency, Operation, Result, read_settings};

/// Minimum remaining lifetime of credentials from `object_store`. It renews those that expire sooner, and does not
/// return their expiry.
const LIFETIME_MIN: Duration = Duration::from_secs(240);

/// Reasons why there are no credentials.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CredentialError {
    /// There is no source, or it refuses. Someone must change the configuration.
    Refused(String),
    /// The source does not answer at present.
    Unavailable {
        /// The source.
        endpoint: String,
        /// The error.
        reason: String,
    },
    /// The source does not answer, and may not exist at all. For example, only cloud machines have a metadata server.
    NoService {
        /// The source.
        endpoint: String,
        /// The error.
        reason: String,
    },
}

impl CredentialError {
    /// Adds advice to the message, if the error is one that a person has to fix.
    pub fn with_advice(self, advice: &str) -> Self {
        match self {
            Self::Refused(reason) => Self::Refused(format!("{reason}; {advice}")),
            away => away,
        }
    }

    /// Removes a token that was sent to the source, because a refusal may quote it.
    pub fn redact(self, token: &str) -> Self {
        match self {
            Self::Refused(reason) if !token.is_empty() => Self::Refused(reason.replace(token, "***")),
            other => other,
        }
    }

    /// Converts `NoService` to `Unavailable`. Use this for a credential source that is known to exist.
    pub fn expect_service(self) -> Self {
        self.resolve_missing_service(true)
    }

    /// Resolves `NoService`. If the source has issued credentials before (`has_given`), it exists, and the error
    /// becomes `Unavailable`. Otherwise the error becomes `Refused`.
    fn resolve_missing_service(self, has_given: bool) -> Self {
        match self {
            Self::NoService { endpoint, reason } if has_given => Self::Unavailable { endpoint, reason },
            Self::NoService { endpoint, reason } => Self::Refused(format!("{endpoint} does not answer: {reason}")),
            other => other,
        }
    }

    /// Converts this to the error of a request to `server` that needs the credentials.
    pub fn error(self, server: &str, advice: &Advice) -> Error {
        match self {
            Self::Refused(reason) => {
                Error::MissingKeys { endpoint: server.to_owned(), reason, advice: advice.missing_keys }
            }
            Self::Unavailable { endpoint, reason } | Self::NoService { endpoint, reason } => {
                let advice = "it gives the keys for signing requests: check that it runs, and the network";
                Error::Unreachable { endpoint, reason, advice }
            }
        }
    }
}

/// A plain message becomes `Refused`, which is the most common kind of failure.
impl From<String> for CredentialError {
    fn from(reason: String) -> Self {
        Self::Refused(reason)
    }
}

impl<G: CredentialSource<Failure = CredentialError>> CredentialCache<G> {
    /// Returns a credential like [`Self::get`]. A source that does not answer counts as unavailable only if it has
    /// issued a credential before.
    pub async fn credential(&self) -> Result<Arc<G::Credential>, CredentialError> {
        self.get().await.map_err(|none| none.resolve_missing_service(self.issued_at().is_some()))
    }
}

/// Credentials from `object_store`, which renews them before they expire. If a store refuses them earlier, the provider
/// is created again.
pub struct ObjectStoreCredentials<C> {
    provider: RwLock<Provider<C>>,
    make: Make<C>,
    renewed: Mutex<Option<Instant>>,
}

type Provider<C> = Arc<dyn CredentialProvider<Credential = C>>;
type Make<C> = Box<dyn Fn() -> object_store::Result<Provider<C>> + Send + Sync>;

impl<C: Send + Sync + 'static> ObjectStoreCredentials<C> {
    /// Creates a cache for a provider. `make` creates the provider again.
    pub fn new(
        provider: Provider<C>,
        make: impl Fn() -> object_store::Result<Provider<C>> + Send + Sync + 'static,
    ) -> CredentialCache<Self> {
        CredentialCache::new(Self { provider: RwLock::new(provider), make: Box::new(make), renewed: Mutex::default() })
    }

    fn recreate(&self) -> bool {
        let mut renewed = self.renewed.lock();
        if renewed.is_some_and(|at| at.elapsed() < RENEWAL_INTERVAL_MIN) {
            return true;
        }
        match (self.make)() {
            Ok(provider) => {
                *self.provider.write() = provider;
                *renewed = Some(Instant::now());
                true
            }
            Err(error) => {
                tracing::warn!(
                    error = chain(&error),
                    "a store refused the credentials, and their source cannot be opened again"
                );
                false
            }
        }
    }
}

#[async_trait]
impl<C: Send + Sync + 'static> CredentialSource for ObjectStoreCredentials<C> {
    type Credential = C;
    type Failure = CredentialError;

    /// Returns the provider's current credential. If it has none, it is created again, because its file may have been
    /// replaced.
    async fn issue(&self) -> Result<IssuedCredential<C>, CredentialError> {
        let provider = Arc::clone(&self.provider.read());
        let mut given = provider.get_credential().await;
        if given.is_err() && self.recreate() {
            let other = Arc::clone(&self.provider.read());
            if !Arc::ptr_eq(&other, &provider) {
                given = other.get_credential().await;
            }
        }
        let credential = given.map_err(|error| to_credential_error(&error))?;
        // The provider has a cache of its own, so it can be asked at any time.
        Ok(IssuedCredential { credential, lifetime: Some(LIFETIME_MIN), margin: LIFETIME_MIN })
    }
}

impl<C: Send + Sync + 'static> CredentialCache<ObjectStoreCredentials<C>> {
    /// Called after a store refused the credential. Returns whether there may be another one now.
    pub fn renew(&self) -> bool {
        let is_recreated = self.source().recreate();
        if is_recreated {
            self.mark_rejected();
        }
        is_recreated
    }
}

/// Converts the error of an `object_store` provider.
fn to_credential_error(error: &object_store::Error) -> CredentialError {
    let causes = std::iter::successors(Some(error as &dyn std::error::Error), |error| error.source());
    let connection = causes.filter_map(|cause| cause.downcast_ref::<HttpError>()).next();
    match connection.map(HttpError::kind) {
        Some(HttpErrorKind::Connect | HttpErrorKind::Timeout | HttpErrorKind::Interrupted | HttpErrorKind::Request) => {
            CredentialError::NoService { endpoint: "the token service".to_owned(), reason: chain(error) }
        }
        _ => CredentialError::Refused(chain(error)),
    }
}

/// Sends a request to a credential source and returns its response, whatever the status. Server errors and too many
/// requests are returned as [`CredentialError::Unavailable`].
pub async fn request_credentials(
    server: &ServiceClient,
    method: Method,
    path: &str,
    headers: &[(&str, &str)],
    body: Bytes,
) -> Result<BufferedResponse, CredentialError> {
    let content = if body.is_empty() { Vec::new() } else { vec![body] };
    let request = Request {
        method,
        url: format!("{}{path}", server.endpoint),
        headers,
        content,
        copies: 0,
        shown: "the credential source",
        operation: Operation::Stat,
        idempotency: Idempotency::Idempotent,
    };
    let away = |reason| CredentialError::Unavailable { endpoint: server.endpoint.clone(), reason };
    let answer = server.send(&request).await.map_err(|error| match error {
        Error::Unreachable { reason, .. } => CredentialError::NoService { endpoint: server.endpoint.clone(), reason },
        transient if transient.is_transient() => away(transient.to_string()),
        other => CredentialError::Refused(other.to_string()),
    })?;
    match answer.status {
        StatusCode::TOO_MANY_REQUESTS => Err(away(format!("HTTP {}", answer.status))),
        status if status.is_server_error() => Err(away(format!("HTTP {status}"))),
        _ => Ok(answer),
    }
}

/// Reads the token that authenticates requests to a credential source, from a file that another program renews.
pub async fn read_token_file(file: &Path) -> Result<Zeroizing<String>, CredentialError> {
    let path = file.to_owned();
    let read = tokio::task::spawn_blocking(move || std::fs::File::open(path).and_then(read_settings)).await;
    let read = read.unwrap_or_else(|interrupted| Err(interrupted.into()));
    let text = Zeroizing::new(read.map_err(|error| format!("the token file {}: {error}", file.display()))?);
    match text.trim() {
        "" => Err(CredentialError::Refused(format!("the token file {} is empty", file.display()))),
        token => Ok(Zeroizing::new(token.to_owned())),
    }
}

#[cfg(test)]
mod tests {
    use object_store::{StaticCredentialProvider, gcp::GcpCredential};

    use super::*;

    fn provider(bearer: &str) -> Provider<GcpCredential> {
        Arc::new(StaticCredentialProvider::new(GcpCredential { bearer: bearer.to_owned() }))
    }

    /// If a token is refused before it expires, or the file of a service account was replaced, the provider is created
    /// again, once for all refused requests. If that fails, the old provider stays.
    #[tokio::test]
    async fn provider_is_created_again_after_a_refusal() {
        let made = Arc::new(Mutex::new(0));
        let count = Arc::clone(&made);
        let source = ObjectStoreCredentials::new(provider("0"), move || {
            let mut made = count.lock();
            *made += 1;
            match *made {
                1 => Err(object_store::Error::NotImplemented { operation: "now".into(), implementer: "nobody".into() }),
                number => Ok(provider(&number.to_string())),
            }
        });
        let id = async || source.credential().await.unwrap().bearer.clone();
        assert_eq!(id().await, "0");
        assert!(!source.renew());
        assert_eq!(id().await, "0");
        for _ in 0..3 {
            assert!(source.renew());
            assert_eq!(id().await, "2");
        }
        assert_eq!(*made.lock(), 2);
    }

    /// Returns a token once.
    #[derive(Debug, Default)]
    struct Fleeting(Mutex<Option<Arc<GcpCredential>>>);

    #[async_trait]
    impl CredentialProvider for Fleeting {
        type Credential = GcpCredential;

        async fn get_credential(&self) -> object_store::Result<Arc<GcpCredential>> {
            let none = || object_store::Error::NotImplemented { operation: "now".into(), implementer: "nobody".into() };
            self.0.lock().take().ok_or_else(none)
        }
    }

    /// Regression test: `object_store` requests new tokens minutes before the old ones expire. If it got none, requests
    /// failed although the old token was still valid.
    #[tokio::test(start_paused = true)]
    async fn old_token_is_used_until_it_expires() {
        let token = Arc::new(GcpCredential { bearer: "good".to_owned() });
        let source = ObjectStoreCredentials::new(Arc::new(Fleeting(Mutex::new(Some(token)))), || {
            Ok(Arc::new(Fleeting::default()))
        });
        for _ in 0..4 {
            assert_eq!(source.credential().await.unwrap().bearer, "good");
            tokio::time::sleep(Duration::from_secs(59)).await;
        }
        tokio::time::sleep(Duration::from_secs(10)).await;
        assert!(source.credential().await.is_err(), "the token may have expired");
    }
}
