//! Temporary access keys from Amazon: for a role that is assumed with the token of another identity provider, as pods
//! do; for the role of a container; for the role of an EC2 instance.
//!
//! Sources: AWS STS, `AssumeRoleWithWebIdentity`; AWS SDKs and Tools Reference Guide, "Container credential provider";
//! EC2 User Guide, "Retrieve security credentials from instance metadata" (version 2, with its session token).

use std::{
    net::IpAddr,
    path::{Path, PathBuf},
};

use async_trait::async_trait;
use bytes::Bytes;
use chrono::{DateTime, Utc};
use http::{Method, header::AUTHORIZATION};
use percent_encoding::utf8_percent_encode;
use serde::Deserialize;
use url::{Host, Url};

use super::v4::AccessKeys;
use citius_store_http::{
    BufferedResponse, CredentialError, CredentialSource, IssuedCredential, STRICT, ServiceClient, read_token_file,
    request_credentials,
};
use citius_understore::Secret;

/// The credential endpoint of ECS. The path is in the container's environment.
pub(super) const ECS_ENDPOINT: &str = "http://169.254.170.2";
/// The instance metadata service of EC2.
pub(super) const IMDS_ENDPOINT: &str = "http://169.254.169.254";
/// Hosts besides this machine that may receive a token over plain HTTP: the credential endpoints of ECS and EKS.
const PLAIN_HTTP_HOSTS: [&str; 3] = ["169.254.170.2", "169.254.170.23", "fd00:ec2::23"];

/// Requested lifetimes in seconds of a role's keys, and of the session with the metadata service.
const ROLE_DURATION_S: &str = "3600";
const METADATA_TOKEN_TTL_S: &str = "600";

/// The role to get access keys for.
#[derive(Debug)]
pub(super) enum Role {
    /// A role that STS grants for the token in a file. Another program keeps the file up to date.
    WebIdentity { role_arn: String, token_file: PathBuf, session: String },
    /// The role of this container, at a path of the credential endpoint.
    Container { path: String, auth: ContainerAuth },
    /// The role of this EC2 instance, from its metadata service.
    Instance {
        /// Whether to try version 1, without a session, if the service refuses to start one.
        allows_imds_v1: bool,
    },
}

/// Authorization of a container at the credential endpoint.
#[derive(Debug)]
pub(super) enum ContainerAuth {
    Anonymous,
    Token(Secret),
    TokenFile(PathBuf),
}

/// Gets the access keys of a role.
pub(super) struct AwsRoleProvider {
    pub(super) role: Role,
    pub(super) server: ServiceClient,
}

/// Splits `AWS_CONTAINER_CREDENTIALS_FULL_URI` into server and path. Without HTTPS, the server must be this machine or
/// a known credential endpoint.
pub(super) fn parse_container_uri(uri: &str) -> Result<(String, String), String> {
    let url = Url::parse(uri).map_err(|error| error.to_string())?;
    let is_near = match url.host() {
        Some(Host::Ipv4(address)) => address.is_loopback() || PLAIN_HTTP_HOSTS.contains(&address.to_string().as_str()),
        Some(Host::Ipv6(address)) => {
            address.is_loopback() || PLAIN_HTTP_HOSTS.iter().any(|near| near.parse() == Ok(IpAddr::V6(address)))
        }
        Some(Host::Domain(name)) => name == "localhost",
        None => false,
    };
    if url.scheme() != "https" && !(url.scheme() == "http" && is_near) {
        return Err("it is neither https:// nor on this machine, so the token could be read on the network".to_owned());
    }
    let (server, path) = url[..].split_at(url[..url::Position::BeforePath].len());
    Ok((server.to_owned(), path.to_owned()))
}

#[async_trait]
impl CredentialSource for AwsRoleProvider {
    type Credential = AccessKeys;
    type Failure = CredentialError;

    async fn issue(&self) -> Result<IssuedCredential<AccessKeys>, CredentialError> {
        let (credentials, advice) = match &self.role {
            Role::WebIdentity { role_arn, token_file, session } => {
                let advice = "check aws_role_arn, and that aws_web_identity_token_file is kept up to date";
                (self.assume_role(role_arn, token_file, session).await.map_err(CredentialError::expect_service), advice)
            }
            Role::Container { path, auth } => {
                let advice = "check the values of AWS_CONTAINER_CREDENTIALS_RELATIVE_URI, or AWS_CONTAINER_CREDENTIALS_FULL_URI and \
                              AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE";
                (self.container_credentials(path, auth).await.map_err(CredentialError::expect_service), advice)
            }
            Role::Instance { allows_imds_v1 } => (
                self.instance_credentials(*allows_imds_v1).await,
                "no other source of keys is configured: give the machine a role, or set access keys",
            ),
        };
        let credentials = credentials.map_err(|none| none.with_advice(advice))?;
        let (id, secret) = (Secret::new(credentials.access_key_id), Secret::new(credentials.secret_access_key));
        Ok(IssuedCredential::until(
            AccessKeys { id, secret, token: credentials.token.map(Secret::new) },
            credentials.expiration,
        ))
    }
}

impl AwsRoleProvider {
    async fn assume_role(
        &self,
        role_arn: &str,
        token_file: &Path,
        session: &str,
    ) -> Result<Credentials, CredentialError> {
        let token = read_token_file(token_file).await?;
        let form = [
            ("Action", "AssumeRoleWithWebIdentity"),
            ("DurationSeconds", ROLE_DURATION_S),
            ("RoleArn", role_arn),
            ("RoleSessionName", session),
            ("Version", "2011-06-15"),
            ("WebIdentityToken", &token),
        ];
        let form = form.map(|(name, value)| format!("{name}={}", utf8_percent_encode(value, STRICT))).join("&");
        let headers = [("content-type", "application/x-www-form-urlencoded")];
        let answer = request_credentials(&self.server, Method::POST, "/", &headers, form.into()).await?;
        let body = self.success_body(&answer).map_err(|none| none.redact(&token))?;
        let assumed = quick_xml::de::from_reader::<_, AssumeRoleAnswer>(body);
        let assumed =
            assumed.map_err(|_| format!("{} returned no keys for the role {role_arn}", self.server.endpoint))?;
        Ok(assumed.result.credentials)
    }

    async fn container_credentials(&self, path: &str, auth: &ContainerAuth) -> Result<Credentials, CredentialError> {
        let token = match auth {
            ContainerAuth::Anonymous => None,
            ContainerAuth::Token(token) => Some(token.clone()),
            ContainerAuth::TokenFile(file) => Some(Secret::new(read_token_file(file).await?.as_str())),
        };
        let token = token.as_ref().map(Secret::expose);
        let headers: Vec<_> = token.iter().map(|token| (AUTHORIZATION.as_str(), *token)).collect();
        let answer = request_credentials(&self.server, Method::GET, path, &headers, Bytes::new()).await?;
        let body = self.success_body(&answer).map_err(|none| none.redact(token.unwrap_or_default()))?;
        let credentials = serde_json::from_slice(body);
        credentials.map_err(|_| format!("{} returned no keys for the container", self.server.endpoint).into())
    }

    async fn instance_credentials(&self, allows_imds_v1: bool) -> Result<Credentials, CredentialError> {
        const ROLES: &str = "/latest/meta-data/iam/security-credentials/";
        let ttl_header = [("x-aws-ec2-metadata-token-ttl-seconds", METADATA_TOKEN_TTL_S)];
        let answer =
            request_credentials(&self.server, Method::PUT, "/latest/api/token", &ttl_header, Bytes::new()).await?;
        let session = match answer.status.as_u16() {
            403 if allows_imds_v1 => None,
            _ => Some(Secret::new(String::from_utf8_lossy(self.success_body(&answer)?).trim())),
        };
        let headers: Vec<_> = session.iter().map(|session| ("x-aws-ec2-metadata-token", session.expose())).collect();
        let found = request_credentials(&self.server, Method::GET, ROLES, &headers, Bytes::new()).await?;
        let found = String::from_utf8_lossy(self.success_body(&found)?).into_owned();
        let role = found.lines().next().unwrap_or_default().trim();
        let path = format!("{ROLES}{}", utf8_percent_encode(role, STRICT));
        let answer = request_credentials(&self.server, Method::GET, &path, &headers, Bytes::new()).await?;
        let body = self.success_body(&answer)?;
        let credentials = serde_json::from_slice(body);
        credentials.map_err(|_| format!("the metadata server returned no keys for the role {role}").into())
    }

    /// The body of a successful answer.
    fn success_body<'a>(&self, answer: &'a BufferedResponse) -> Result<&'a [u8], CredentialError> {
        if answer.status.is_success() { Ok(&answer.body) } else { Err(self.describe_failure(answer).into()) }
    }

    /// Describes an error answer: XML from STS, JSON from the others, or nothing readable.
    fn describe_failure(&self, answer: &BufferedResponse) -> String {
        let assume_role =
            quick_xml::de::from_reader::<_, ErrorAnswer>(&answer.body[..]).map(|refusal| refusal.error).ok();
        let ErrorFields { code, message } =
            assume_role.or_else(|| serde_json::from_slice(&answer.body).ok()).unwrap_or_default();
        let said = [self.server.endpoint.as_str(), "answered HTTP", answer.status.as_str(), &code, &message];
        said.into_iter().filter(|word| !word.is_empty()).collect::<Vec<_>>().join(" ")
    }
}

/// Access keys, with the field names of the metadata servers and of STS.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Credentials {
    access_key_id: String,
    secret_access_key: String,
    #[serde(alias = "SessionToken")]
    token: Option<String>,
    expiration: Option<DateTime<Utc>>,
}

#[derive(Deserialize)]
struct AssumeRoleAnswer {
    #[serde(rename = "AssumeRoleWithWebIdentityResult")]
    result: AssumeRoleResult,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct AssumeRoleResult {
    credentials: Credentials,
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
    #[serde(alias = "Code")]
    code: String,
    #[serde(alias = "Message")]
    message: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A token that is sent over HTTP can be read on the way.
    #[test]
    fn container_endpoint_must_be_local_or_encrypted() {
        let at = |uri: &str| parse_container_uri(uri).map(|(server, path)| format!("{server} {path}"));
        assert_eq!(
            at("http://169.254.170.23/v1/credentials?x=1").unwrap(),
            "http://169.254.170.23 /v1/credentials?x=1"
        );
        assert_eq!(at("http://[fd00:ec2::23]/v1").unwrap(), "http://[fd00:ec2::23] /v1");
        for near in ["http://localhost:1338/k", "http://127.0.0.7/k", "http://[::1]:80/k", "https://example.com/k"] {
            assert!(at(near).is_ok(), "{near}");
        }
        for far in ["http://example.com/k", "http://169.254.169.254/k", "ftp://127.0.0.1/k", "/v2/keys"] {
            assert!(at(far).is_err(), "{far}");
        }
    }
}
