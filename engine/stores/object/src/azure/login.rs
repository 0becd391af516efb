//! Gets tokens of Entra ID. `reqsign` implements the logins, and this module chooses one from the settings.
//!
//! If no setting chooses and no option names an identity, the machine's managed identity is tried, and then `az login`, as in Azure's
//! `DefaultAzureCredential`. The first that issues a token stays the mount's identity.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use async_trait::async_trait;
use object_store::azure::AzureConfigKey as Key;
use reqsign_azure_storage::{
    AzureCliCredentialProvider, ClientCertificateCredentialProvider, ClientSecretCredentialProvider, Credential,
    ImdsCredentialProvider, StaticCredentialProvider, WorkloadIdentityCredentialProvider,
};

use crate::{
    login::{Commands, Provider, Sandbox, to_utc},
    settings::Settings,
};
use citius_store_http::{CredentialError, CredentialSource, IssuedCredential};
use citius_understore::Secret;

/// How long a managed identity may take before `az` is tried. Outside Azure, nothing answers.
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// The settings of logins, and the variables in which the library expects them.
const VARIABLES: [(Key, &str); 8] = [
    (Key::ClientId, "AZURE_CLIENT_ID"),
    (Key::ClientSecret, "AZURE_CLIENT_SECRET"),
    (Key::AuthorityId, "AZURE_TENANT_ID"),
    (Key::AuthorityHost, "AZURE_AUTHORITY_HOST"),
    (Key::FederatedTokenFile, "AZURE_FEDERATED_TOKEN_FILE"),
    (Key::MsiEndpoint, ENDPOINT),
    (Key::ObjectId, "AZURE_OBJECT_ID"),
    (Key::MsiResourceId, "AZURE_MSI_RESOURCE_ID"),
];
const ENDPOINT: &str = "AZURE_IMDS_ENDPOINT";
const CERTIFICATE: &str = "AZURE_CLIENT_CERTIFICATE_PATH";
/// The variables with which App Service and Container Apps name their server for managed identities.
const HOST_VARIABLES: [&str; 4] = ["IDENTITY_ENDPOINT", "IDENTITY_HEADER", "MSI_ENDPOINT", "MSI_SECRET"];

/// The source of a mount's tokens.
pub(super) struct EntraLogin {
    sandbox: Arc<Sandbox>,
    /// Empty while neither a setting nor a token has decided between the managed identity and `az`.
    chosen: OnceLock<Box<Provider<Credential>>>,
}

impl EntraLogin {
    /// `kind` is the type of credentials that the settings name or complete. `has_own` tells whether the mount's options
    /// name credentials. Those of the environment are then left out.
    pub(super) fn new(kind: Option<&str>, settings: &Settings, has_own: bool, mut sandbox: Sandbox) -> Self {
        sandbox.set(VARIABLES.map(|(key, name)| (name, settings.given(key))));
        sandbox.inherit(&HOST_VARIABLES);
        if !has_own {
            sandbox.inherit(&[CERTIFICATE, "AZURE_CLIENT_SEND_CERTIFICATE_CHAIN"]);
        }
        // The host's secret header goes only to the host's own server.
        if sandbox.variables.get(ENDPOINT) == sandbox.variables.get(HOST_VARIABLES[0]) {
            sandbox.variables.remove(ENDPOINT);
        }
        sandbox.commands = Commands::Any;
        let has_certificate =
            [CERTIFICATE, "AZURE_CLIENT_ID", "AZURE_TENANT_ID"].map(|name| sandbox.variables.get(name));
        let chosen: Option<Box<Provider<Credential>>> = match (kind, settings.given(Key::Token)) {
            (Some("bearer_token"), Some(token)) => Some(Box::new(StaticCredentialProvider::new_bearer_token(token))),
            (Some("workload_identity"), _) => Some(Box::new(WorkloadIdentityCredentialProvider::new())),
            (Some("client_secret"), _) => Some(Box::new(ClientSecretCredentialProvider::new())),
            (None, _) if !has_certificate.contains(&None) => Some(Box::new(ClientCertificateCredentialProvider::new())),
            _ if kind.map_or(settings.is_set(Key::UseAzureCli), |kind| kind == "azure_cli") => {
                // `az` refuses a tenant if it has logged in as a managed identity.
                sandbox.variables.clear();
                Some(Box::new(AzureCliCredentialProvider::new()))
            }
            (None, _) if !has_own => None,
            _ => Some(managed_identity()),
        };
        let chosen = chosen.map_or_else(OnceLock::new, OnceLock::from);
        Self { sandbox: Arc::new(sandbox), chosen }
    }

    async fn choose(&self) -> Result<Credential, CredentialError> {
        let log_in = async |provider: Box<Provider<Credential>>| {
            let credential = self.sandbox.log_in(&*provider).await?;
            let _ = self.chosen.set(provider);
            Ok(credential)
        };
        let probed = tokio::time::timeout(PROBE_TIMEOUT, log_in(managed_identity())).await;
        // Outside Azure, a client id may be that of `az login`. Inside, it names the managed identity.
        let is_named = self.sandbox.variables.contains_key("AZURE_CLIENT_ID");
        let probed = match probed {
            Ok(outcome @ (Ok(_) | Err(CredentialError::Unavailable { .. }))) => return outcome,
            Ok(refused @ Err(CredentialError::Refused(_))) if is_named => return refused,
            probed => probed,
        };
        match (log_in(Box::new(AzureCliCredentialProvider::new())).await, probed) {
            (Ok(credential), _) => Ok(credential),
            (Err(_), Ok(refused)) => refused,
            (Err(_), Err(_)) => log_in(managed_identity()).await,
        }
    }
}

fn managed_identity() -> Box<Provider<Credential>> {
    Box::new(ImdsCredentialProvider::new())
}

#[async_trait]
impl CredentialSource for EntraLogin {
    type Credential = Secret;
    type Failure = CredentialError;

    async fn issue(&self) -> Result<IssuedCredential<Secret>, CredentialError> {
        let credential = match self.chosen.get() {
            Some(provider) => self.sandbox.log_in(&**provider).await?,
            None => self.choose().await?,
        };
        let Credential::BearerToken { token, expires_in } = credential else {
            return Err("the login returned no token".to_owned().into());
        };
        Ok(IssuedCredential::until(Secret::new(token), expires_in.map(to_utc)))
    }
}
