//! Signers of requests, and the sources of their access keys.
//!
//! A signer asks its source for keys before each request, and tells it when the store refuses them. Keys that were
//! changed at their source are therefore used without mounting again. After a change, all requests that were signed
//! with the old keys are sent again, each once.

use std::{sync::Arc, time::Instant};

use async_trait::async_trait;
use bytes::Bytes;
use chrono::Utc;
use http::header::AUTHORIZATION;
use object_store::client::HttpRequest;

use super::{
    client::Failure,
    google_login::GoogleLogin,
    v4::{AccessKeys, Scheme, Scope, secret_value},
};
use crate::settings::Settings;
use citius_store_http::{BufferedResponse, CredentialCache, CredentialError, CredentialSource, Signer};
use citius_understore::{Advice, Result, Secret};

/// A source of access keys.
#[async_trait]
pub(super) trait AccessKeySource: Send + Sync {
    async fn keys(&self) -> Result<Arc<AccessKeys>, CredentialError>;

    /// Called after the store has refused the keys. Returns whether the request should be sent again.
    async fn renew(&self) -> bool;

    /// The remaining lifetime of the latest keys, if they expire.
    fn lifetime_left(&self) -> Option<std::time::Duration> {
        None
    }
}

impl AccessKeys {
    /// Combines an id, a secret and a session token. The error is the index of the one that is missing.
    pub(super) fn of([id, secret, token]: [Option<&str>; 3]) -> Result<Option<Self>, usize> {
        let token = token.filter(|token| !token.is_empty()).map(Secret::new);
        match (id, secret) {
            (Some(id), Some(secret)) => Ok(Some(Self { id: id.into(), secret: secret.into(), token })),
            (None, None) => Ok(None),
            _ => Err(usize::from(secret.is_none())),
        }
    }

    /// The keys in the settings with these names: of the id, the secret and perhaps a session token.
    pub(super) fn in_settings(settings: &Settings, names: &[impl AsRef<str>]) -> Result<Option<Self>> {
        Self::of([0, 1, 2].map(|index| settings.get(names.get(index)?))).map_err(|missing| {
            let (given, missing) = (names[1 - missing].as_ref(), names[missing].as_ref());
            let mistake = if settings.option(given).is_some() {
                format!("it is not set, but the option {given} is")
            } else {
                let [set, unset] = [given, missing].map(str::to_ascii_uppercase);
                format!("the environment variable {set} is set, but {unset} is not")
            };
            settings.invalid(missing, format!("{mistake}; set both or neither"))
        })
    }
}

/// Access keys that never change.
#[async_trait]
impl AccessKeySource for Arc<AccessKeys> {
    async fn keys(&self) -> Result<Arc<AccessKeys>, CredentialError> {
        Ok(Self::clone(self))
    }

    async fn renew(&self) -> bool {
        false
    }
}

#[async_trait]
impl<G: CredentialSource<Credential = AccessKeys, Failure = CredentialError>> AccessKeySource for CredentialCache<G> {
    async fn keys(&self) -> Result<Arc<AccessKeys>, CredentialError> {
        self.credential().await
    }

    async fn renew(&self) -> bool {
        self.mark_rejected();
        true
    }

    fn lifetime_left(&self) -> Option<std::time::Duration> {
        Self::lifetime_left(self)
    }
}

/// Signs requests with AWS Signature Version 4 or one of its variants.
#[derive(Clone)]
pub(super) struct V4Signer {
    pub(super) source: Arc<dyn AccessKeySource>,
    pub(super) scheme: &'static Scheme,
    pub(super) region: String,
    /// See [`Scope::root`].
    pub(super) root: String,
    /// Whether signatures cover the content.
    pub(super) signs_content: bool,
    /// Name of the server in error messages.
    pub(super) endpoint: String,
    pub(super) advice: &'static Advice,
}

impl V4Signer {
    pub(super) async fn sign_for(&self, region: &str, request: &mut HttpRequest, content: &[Bytes]) -> Result<()> {
        let keys = self.keys().await?;
        let scope = Scope { scheme: self.scheme, region, root: &self.root };
        let signs_content = self.signs_content && !self.scheme.is_marked_unsigned(request.headers());
        scope.sign(request, &keys, signs_content.then_some(content), Utc::now())
    }

    async fn keys(&self) -> Result<Arc<AccessKeys>> {
        self.source.keys().await.map_err(|none| none.error(&self.endpoint, self.advice))
    }
}

#[async_trait]
impl Signer for V4Signer {
    async fn sign(&self, request: &mut HttpRequest, content: &[Bytes]) -> Result<()> {
        self.sign_for(&self.region, request, content).await
    }

    async fn find_keys(&self) -> Result<()> {
        self.keys().await.map(drop)
    }

    fn is_refused(&self, answer: &BufferedResponse) -> bool {
        Failure::of(answer).is_some_and(|failure| failure.is_credential_error())
    }

    async fn renew(&self, _signed: Instant) -> Result<bool> {
        Ok(self.source.renew().await)
    }
}

/// Sends OAuth 2.0 tokens of Google.
pub(super) struct BearerSigner {
    pub(super) tokens: CredentialCache<GoogleLogin>,
    /// Name of the server in error messages.
    pub(super) endpoint: String,
    pub(super) advice: &'static Advice,
}

impl BearerSigner {
    async fn token(&self) -> Result<Arc<Secret>> {
        self.tokens.credential().await.map_err(|none| none.error(&self.endpoint, self.advice))
    }
}

#[async_trait]
impl Signer for BearerSigner {
    async fn sign(&self, request: &mut HttpRequest, _content: &[Bytes]) -> Result<()> {
        let token = self.token().await?;
        // An emulator of the service may need no token.
        if !token.expose().is_empty() {
            let value = Secret::new(format!("Bearer {}", token.expose()));
            request.headers_mut().insert(AUTHORIZATION, secret_value(value.expose())?);
        }
        Ok(())
    }

    async fn find_keys(&self) -> Result<()> {
        self.token().await.map(drop)
    }

    fn is_refused(&self, answer: &BufferedResponse) -> bool {
        Failure::of(answer).is_some_and(|failure| failure.is_credential_error())
    }

    async fn renew(&self, _signed: Instant) -> Result<bool> {
        self.tokens.mark_rejected();
        Ok(self.tokens.source().can_renew())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

    use super::*;
    use citius_store_http::IssuedCredential;

    /// Returns different keys each time.
    #[derive(Default)]
    struct Counting(AtomicUsize);

    #[async_trait]
    impl CredentialSource for Counting {
        type Credential = AccessKeys;
        type Failure = CredentialError;

        async fn issue(&self) -> Result<IssuedCredential<AccessKeys>, CredentialError> {
            let id = Secret::new(self.0.fetch_add(1, Relaxed).to_string());
            Ok(IssuedCredential::until(AccessKeys { id, secret: Secret::new("s"), token: None }, None))
        }
    }

    /// The signer learns that sending the request again may succeed.
    #[tokio::test]
    async fn replaces_refused_temporary_keys() {
        let source = CredentialCache::new(Counting::default());
        assert_eq!(source.keys().await.unwrap().id.expose(), "0");
        assert!(source.renew().await);
        assert_eq!(source.keys().await.unwrap().id.expose(), "1");
    }
}
