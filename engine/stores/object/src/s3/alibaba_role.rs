//! Temporary access keys from Alibaba: for the RAM role of an ECS instance, or for a role that is assumed with the
//! token of another identity provider, as pods do (RRSA).
//!
//! Sources: Alibaba ECS, "Instance RAM roles" (metadata server, with its hardened mode); RAM, `AssumeRoleWithOIDC`.

use std::path::{Path, PathBuf};

use async_trait::async_trait;
use bytes::Bytes;
use chrono::{DateTime, SecondsFormat, Utc};
use http::Method;
use percent_encoding::utf8_percent_encode;
use serde::Deserialize;

use super::v4::AccessKeys;
use citius_store_http::{
    CredentialError, CredentialSource, IssuedCredential, STRICT, ServiceClient, read_token_file, request_credentials,
};
use citius_understore::Secret;

/// Requested lifetime in seconds of the token for the metadata server.
const METADATA_TOKEN_TTL_S: &str = "300";
/// Session name of the role in Alibaba's logs.
const SESSION_NAME: &str = "citius";

/// The role to get access keys for.
#[derive(Debug)]
pub(super) enum Role {
    /// The role of this instance, from its metadata server.
    Instance {
        /// If missing, the metadata server is asked for the name.
        name: Option<String>,
    },
    /// A role that STS grants for the token in a file. Another program keeps the file up to date.
    Oidc { role_arn: String, provider_arn: String, token_file: PathBuf },
}

/// Gets the access keys of a role.
pub(super) struct AlibabaRoleProvider {
    pub(super) role: Role,
    pub(super) server: ServiceClient,
}

#[async_trait]
impl CredentialSource for AlibabaRoleProvider {
    type Credential = AccessKeys;
    type Failure = CredentialError;

    async fn issue(&self) -> Result<IssuedCredential<AccessKeys>, CredentialError> {
        let (credentials, advice) = match &self.role {
            Role::Instance { name } => {
                let advice = "no other source of keys is configured: give the machine a role, or set access keys";
                (self.instance_credentials(name.as_deref()).await, advice)
            }
            Role::Oidc { role_arn, provider_arn, token_file } => {
                let advice =
                    "check oss_role_arn and oss_oidc_provider_arn, and that oss_oidc_token_file is kept up to date";
                let credentials = self.assume_role(role_arn, provider_arn, token_file).await;
                (credentials.map_err(CredentialError::expect_service), advice)
            }
        };
        let credentials = credentials.map_err(|none| none.with_advice(advice))?;
        let id = Secret::new(credentials.access_key_id);
        let secret = Secret::new(credentials.access_key_secret);
        let keys = AccessKeys { id, secret, token: Some(Secret::new(credentials.security_token)) };
        Ok(IssuedCredential::until(keys, credentials.expiration))
    }
}

impl AlibabaRoleProvider {
    async fn instance_credentials(&self, role: Option<&str>) -> Result<Credentials, CredentialError> {
        const ROLES: &str = "/latest/meta-data/ram/security-credentials/";
        // In hardened mode the metadata server requires a token. In normal mode it may not offer one.
        let ttl_header = [("x-aliyun-ecs-metadata-token-ttl-seconds", METADATA_TOKEN_TTL_S)];
        let metadata_token = self.send(Method::PUT, "/latest/api/token", &ttl_header, Bytes::new()).await.ok();
        let metadata_token =
            metadata_token.as_ref().and_then(|metadata_token| std::str::from_utf8(metadata_token).ok());
        let headers: Vec<_> =
            metadata_token.map(|metadata_token| ("x-aliyun-ecs-metadata-token", metadata_token)).into_iter().collect();
        let role = match role {
            Some(role) => role.to_owned(),
            None => {
                let found = self.send(Method::GET, ROLES, &headers, Bytes::new()).await?;
                String::from_utf8_lossy(&found).trim().to_owned()
            }
        };
        let path = format!("{ROLES}{}", utf8_percent_encode(&role, STRICT));
        let answer = self.send(Method::GET, &path, &headers, Bytes::new()).await?;
        let credentials = serde_json::from_slice(&answer);
        credentials.map_err(|_| format!("the metadata server returned no keys for the role {role}").into())
    }

    async fn assume_role(
        &self,
        role_arn: &str,
        provider_arn: &str,
        token_file: &Path,
    ) -> Result<Credentials, CredentialError> {
        let token = read_token_file(token_file).await?;
        let nonce = format!("{:x}{:x}", std::process::id(), Utc::now().timestamp_nanos_opt().unwrap_or_default());
        let timestamp = Utc::now().to_rfc3339_opts(SecondsFormat::Secs, true);
        let form = [
            ("Action", "AssumeRoleWithOIDC"),
            ("Format", "JSON"),
            ("OIDCProviderArn", provider_arn),
            ("OIDCToken", &token),
            ("RoleArn", role_arn),
            ("RoleSessionName", SESSION_NAME),
            ("SignatureNonce", &nonce),
            ("Timestamp", &timestamp),
            ("Version", "2015-04-01"),
        ];
        let form = form.map(|(name, value)| format!("{name}={}", utf8_percent_encode(value, STRICT))).join("&");
        let headers = [("content-type", "application/x-www-form-urlencoded")];
        let answer = self.send(Method::POST, "/", &headers, form.into()).await.map_err(|none| none.redact(&token))?;
        let answer: AssumeRoleAnswer = serde_json::from_slice(&answer)
            .map_err(|_| format!("the service returned no keys for the role {role_arn}"))?;
        Ok(answer.credentials)
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        headers: &[(&'static str, &str)],
        body: Bytes,
    ) -> Result<Bytes, CredentialError> {
        let answer = request_credentials(&self.server, method, path, headers, body).await?;
        if answer.status.is_success() {
            return Ok(answer.body);
        }
        let error: ErrorFields = serde_json::from_slice(&answer.body).unwrap_or_default();
        let status = answer.status.as_u16();
        Err(format!("{} answered HTTP {status} {} {}", self.server.endpoint, error.code, error.message).into())
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Credentials {
    access_key_id: String,
    access_key_secret: String,
    security_token: String,
    expiration: Option<DateTime<Utc>>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct AssumeRoleAnswer {
    credentials: Credentials,
}

/// An error answer of the service.
#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct ErrorFields {
    code: String,
    message: String,
}
