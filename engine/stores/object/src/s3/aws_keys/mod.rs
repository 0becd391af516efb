//! Obtains temporary AWS credentials. The `reqsign` library implements the protocols, and only this module uses it.
//!
//! Credentials come from one [`Source`], and are then used to assume each IAM role of a chain. `reqsign`'s default
//! provider chain is not used: it cannot assume a role with credentials from a process or a web identity, and it does
//! not know which config files are trusted to run a command. Amazon's `aws-config` was rejected because it brings eight
//! times as much code, and does not kill a `credential_process` that hangs.
//!
//! - `chain.rs` follows `source_profile` links to the source of a profile's credentials.
//! - `sso.rs` uses the login that `aws sso login` has stored.
//! - `process.rs` runs a `credential_process`.
//! - `transport.rs` gives `reqsign` our HTTP client and cryptography, and keeps secrets out of errors.

mod chain;
mod process;
mod sso;
mod transport;

use std::{net::IpAddr, path::PathBuf};

use async_trait::async_trait;
use reqsign_aws_v4::{
    AssumeRoleCredentialProvider, AssumeRoleWithWebIdentityCredentialProvider, Credential, ECSCredentialProvider,
    IMDSv2CredentialProvider, RequestSigner, StaticCredentialProvider,
};
use reqsign_core::Signer;
use url::{Host, Url};

pub(super) use self::{
    chain::{Chain, names_source},
    transport::Transport,
};
use self::{process::Process, sso::Sso};
use super::{profile::Profile, v4::AccessKeys};
use citius_store_http::{CredentialError, CredentialSource, IssuedCredential, read_token_file};
use citius_understore::Secret;
use citius_understore::shell_word;

/// The credential endpoint of ECS. The path is in the container's environment.
pub(super) const ECS_ENDPOINT: &str = "http://169.254.170.2";
/// The instance metadata service of EC2.
pub(super) const IMDS_ENDPOINT: &str = "http://169.254.169.254";
/// Hosts besides this machine that may receive a token over plain HTTP: the credential endpoints of ECS and EKS.
const PLAIN_HTTP_HOSTS: [&str; 3] = ["169.254.170.2", "169.254.170.23", "fd00:ec2::23"];

/// The name of a role's session, unless a setting gives one.
pub(super) const SESSION_NAME: &str = "citius";
/// Requested lifetime of a role's keys, unless its profile gives one.
const ROLE_DURATION_S: u32 = 3600;

/// The source of the initial AWS credentials, before any further role is assumed.
pub(super) enum Source {
    /// Access keys in the options or the environment.
    Keys(AccessKeys),
    /// Static access keys in a profile's files. The files are read again at each renewal, so keys can be rotated.
    Profile(Profile),
    /// A role of IAM Identity Center.
    Sso(Box<Sso>),
    /// The output of a command.
    Process(Process),
    /// A role that STS grants for the token in a file. Another program keeps the file up to date.
    WebIdentity { role_arn: String, token_file: PathBuf, session: String },
    /// The role of this container, at a path of the credential endpoint.
    Container { server: String, path: String, auth: ContainerAuth },
    /// The role of this EC2 instance, from its metadata service.
    Instance {
        server: String,
        /// Whether to fall back to IMDSv1 if the service refuses to issue an IMDSv2 session token.
        allows_imds_v1: bool,
    },
    /// No source: only the metadata service is left, and the option or variable named `by` forbids asking it.
    MetadataDisabled { by: &'static str },
}

/// Authorization of a container at the credential endpoint.
pub(super) enum ContainerAuth {
    Anonymous,
    Token(Secret),
    TokenFile(PathBuf),
}

/// An IAM role to assume through STS, using the credentials from the previous step of the chain.
struct Role {
    /// The profile that names the role; `None` if an option does.
    profile: Option<String>,
    arn: String,
    session: String,
    external_id: Option<String>,
    duration_s: u32,
}

/// Provides AWS credentials: gets them from the chain's source, then assumes each of the chain's roles.
pub(super) struct AwsKeyProvider {
    pub(super) chain: Chain,
    pub(super) transport: Transport,
    pub(super) sts_endpoint: String,
    pub(super) region: String,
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
impl CredentialSource for AwsKeyProvider {
    type Credential = AccessKeys;
    type Failure = CredentialError;

    async fn issue(&self) -> Result<IssuedCredential<AccessKeys>, CredentialError> {
        let source = &self.chain.source;
        let mut credential = self.source_keys().await.map_err(|error| source.explain(error))?;
        for role in &self.chain.roles {
            credential = self.assume(role, &credential).await?;
        }
        let keys = AccessKeys {
            id: Secret::new(credential.access_key_id),
            secret: Secret::new(credential.secret_access_key),
            token: credential.session_token.filter(|token| !token.is_empty()).map(Secret::new),
        };
        let mut issued = IssuedCredential::until(keys, credential.expires_in.map(|at| at.as_system_time().into()));
        if matches!(source, Source::Process(_))
            && self.chain.roles.is_empty()
            && let Some(lifetime) = issued.lifetime
        {
            // A `credential_process` may return cached credentials that are about to expire. They would be due for
            // renewal at once, and the command would run constantly. So wait for at least half of their remaining
            // lifetime.
            issued.margin = issued.margin.min(lifetime / 2);
        }
        Ok(issued)
    }
}

impl AwsKeyProvider {
    async fn source_keys(&self) -> Result<Credential, CredentialError> {
        match &self.chain.source {
            Source::Keys(keys) => Ok(to_credential(keys)),
            Source::Profile(profile) => Ok(read_keys(profile.clone()).await?),
            Source::Sso(sso) => sso.keys(&self.transport).await,
            Source::Process(process) => Ok(process.keys().await?),
            Source::WebIdentity { role_arn, token_file, session } => {
                let token = read_token_file(token_file).await?;
                let provider = AssumeRoleWithWebIdentityCredentialProvider::new()
                    .with_sts_endpoint(&self.sts_endpoint)
                    .with_role_arn(role_arn)
                    .with_role_session_name(session.clone())
                    .with_duration_seconds(ROLE_DURATION_S)
                    .with_subject_token(token.as_str());
                self.transport.exchange().run(&provider).await.map_err(|error| error.redact(&token))
            }
            Source::Container { server, path, auth } => {
                let provider = ECSCredentialProvider::new().with_endpoint(server);
                let provider = match auth {
                    ContainerAuth::Anonymous => provider,
                    ContainerAuth::Token(token) => provider.with_auth_token(token.expose()),
                    ContainerAuth::TokenFile(file) => provider.with_auth_token(read_token_file(file).await?.as_str()),
                };
                self.transport.exchange().with_secret_path(path).run(&provider).await
            }
            Source::Instance { server, allows_imds_v1 } => {
                let provider = IMDSv2CredentialProvider::new().with_endpoint(server.trim_end_matches('/'));
                let provider = if *allows_imds_v1 { provider.with_imdsv1_fallback() } else { provider };
                self.transport.exchange().run(&provider).await
            }
            Source::MetadataDisabled { by } => {
                Err(CredentialError::Refused(format!("the EC2 metadata service is disabled by {by}")))
            }
        }
    }

    async fn assume(&self, role: &Role, keys: &Credential) -> Result<Credential, CredentialError> {
        let mut source = StaticCredentialProvider::new(&keys.access_key_id, &keys.secret_access_key);
        if let Some(token) = keys.session_token.as_ref().filter(|token| !token.is_empty()) {
            source = source.with_session_token(token);
        }
        let signer = Signer::new(transport::context(), source, RequestSigner::new("sts", &self.region));
        let mut provider = AssumeRoleCredentialProvider::new(role.arn.clone(), signer)
            .with_sts_endpoint(&self.sts_endpoint)
            .with_region(self.region.clone())
            .with_role_session_name(role.session.clone())
            .with_duration_seconds(role.duration_s);
        if let Some(id) = &role.external_id {
            provider = provider.with_external_id(id.clone());
        }
        self.transport.exchange().run(&provider).await.map_err(|error| {
            let advice = match &role.profile {
                Some(name) => {
                    format!("check role_arn of the profile \"{name}\", and that its source_profile may assume it")
                }
                None => {
                    "check aws_role_arn, and that the mount's other credentials may assume it (sts:AssumeRole)".into()
                }
            };
            error.expect_service().redact(&keys.access_key_id).with_advice(&advice)
        })
    }
}

impl Source {
    /// Adds advice on what to do next to an error of this source.
    fn explain(&self, error: CredentialError) -> CredentialError {
        let advice = match self {
            Self::Keys(_) => "check aws_access_key_id and aws_secret_access_key",
            Self::Profile(profile) => &format!("check the keys of the profile \"{}\"", profile.name),
            Self::Sso(sso) => {
                &format!("run `aws sso login --profile {}` as the user of this server", shell_word(&sso.profile))
            }
            Self::Process(process) => {
                &format!("run the command of the profile \"{}\" in a terminal to see its output", process.profile)
            }
            Self::WebIdentity { .. } => "check aws_role_arn, and that aws_web_identity_token_file is kept up to date",
            Self::Container { .. } => {
                "check the values of AWS_CONTAINER_CREDENTIALS_RELATIVE_URI, or AWS_CONTAINER_CREDENTIALS_FULL_URI and \
                 AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE"
            }
            Self::Instance { .. } => {
                "no other source of keys is configured: give the machine a role, or set access keys"
            }
            Self::MetadataDisabled { .. } => "no other source of keys is configured",
        };
        // Only the EC2 metadata service may legitimately be absent. All other credential sources are configured
        // explicitly, so their service is expected to answer.
        let error = if matches!(self, Self::Instance { .. }) { error } else { error.expect_service() };
        error.with_advice(advice)
    }
}

async fn read_keys(profile: Profile) -> Result<Credential, String> {
    let found = tokio::task::spawn_blocking(move || profile.read()).await.map_err(|error| error.to_string())??;
    let keys = found.keys()?.ok_or("the source profile has no keys any more")?;
    Ok(to_credential(&keys))
}

fn to_credential(keys: &AccessKeys) -> Credential {
    Credential {
        access_key_id: keys.id.expose().to_owned(),
        secret_access_key: keys.secret.expose().to_owned(),
        session_token: keys.token.as_ref().map(|token| token.expose().to_owned()),
        expires_in: None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Plain HTTP to a remote host would expose the container's token.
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
