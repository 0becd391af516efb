//! The account's key, fetched with the login of `az`.
//!
//! Unless its `auth_mode` is `login`, `az` signs with this key, so its user needs no role for blob data. A mount begins
//! with the token, which has fewer rights, and fetches the key once the token lacks one. Source: azure-cli,
//! `validate_client_parameters`.

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use parking_lot::Mutex;
use tokio::time::Instant;
use zeroize::Zeroizing;

use super::sign::SharedKey;
use crate::login::command;
use citius_store_http::{BufferedResponse, CredentialCache, CredentialError, CredentialSource, IssuedCredential};

const ERROR_CODE: &str = "x-ms-error-code";
/// How long the token stays in use after the key was not given, or not accepted.
const RETRY_INTERVAL: Duration = Duration::from_secs(300);

/// The key of an account, which is in use while the cache has it.
pub(super) struct AccountKey {
    pub(super) cache: CredentialCache<Account>,
    failed_at: Mutex<Option<Instant>>,
}

/// The name of an account. It has only letters, digits and hyphens, because `az` takes other characters as syntax.
pub(super) struct Account(String);

impl AccountKey {
    pub(super) fn new(account: &str) -> Self {
        Self { cache: CredentialCache::new(Account(account.to_owned())), failed_at: Mutex::default() }
    }

    /// Fetches the key if `answer` says that the token lacks a right. Returns whether the key is now in use.
    pub(super) async fn fetch_after(&self, answer: &BufferedResponse) -> bool {
        let has_failed = self.failed_at.lock().is_some_and(|at| at.elapsed() < RETRY_INTERVAL);
        if has_failed || answer.header(ERROR_CODE) != Some("AuthorizationPermissionMismatch") {
            return false;
        }
        let Err(error) = self.cache.get().await else { return true };
        tracing::warn!(?error, "the login of az lacks a role for blob data, and gets no key of the account");
        *self.failed_at.lock() = Some(Instant::now());
        false
    }

    /// Returns whether `answer` refuses the key. If the account takes no keys at all, the token is used again.
    pub(super) fn note_refusal(&self, answer: &BufferedResponse) -> bool {
        let code = answer.header(ERROR_CODE);
        let is_forbidden = code == Some("KeyBasedAuthenticationNotPermitted");
        if is_forbidden {
            *self.failed_at.lock() = Some(Instant::now());
            self.cache.discard(self.cache.issued_at());
        }
        is_forbidden || code == Some("AuthenticationFailed") && self.cache.issued_at().is_some()
    }
}

#[async_trait]
impl CredentialSource for Account {
    type Credential = SharedKey;
    type Failure = CredentialError;

    async fn issue(&self) -> Result<IssuedCredential<SharedKey>, CredentialError> {
        let name = format!("--account-name={}", self.0);
        let words = ["az", "storage", "account", "keys", "list", &name, "--query=[0].value", "--output=tsv"];
        let output = Zeroizing::new(command::run(&words).await?);
        let key = str::from_utf8(output.trim_ascii()).ok().filter(|key| !key.is_empty());
        let key = key.and_then(|key| SharedKey::new(&self.0, key)).ok_or_else(|| "az printed no key".to_owned())?;
        tracing::info!(account = self.0, "signing with the account's key from az, because its token lacks a right");
        Ok(IssuedCredential { credential: Arc::new(key), lifetime: None, margin: Duration::ZERO })
    }
}
