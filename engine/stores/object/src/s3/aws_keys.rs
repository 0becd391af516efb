//! Gets Amazon's access keys. `reqsign` implements the logins, and this module chooses one from the settings.
//!
//! The login is chosen once, when the mount is opened, so that a mistake is reported then, and the mount keeps its
//! identity. Its keys may serve to assume roles. The library's own chain of roles is not used: it cannot begin with a
//! web identity, and knows no other STS than Amazon's. The AWS CLI serves the logins that the library lacks.
//!
//! Source: AWS SDKs and Tools Reference Guide, "Standardized credential providers".

use std::{sync::Arc, time::Duration};

use async_trait::async_trait;
use object_store::aws::AmazonS3ConfigKey as Key;
use parking_lot::Mutex;
use reqsign_aws_v4::{
    AssumeRoleCredentialProvider, AssumeRoleWithWebIdentityCredentialProvider, Credential, ECSCredentialProvider,
    IMDSv2CredentialProvider, ProcessCredentialProvider, RequestSigner, SSOCredentialProvider,
    StaticCredentialProvider,
};
use reqsign_core::{Context, Error, ProvideCredential, Signer};
use tokio::time::Instant;
use url::{Host, Url};

use super::{
    aws::{KEYS_ADVICE, METADATA_DISABLED, service_host},
    aws_settings::{CREDENTIALS, FIPS, with_variables},
    profile::{PROFILE, Profile, ProfileSettings},
    signers::AccessKeySource,
    v4::AccessKeys,
};
use crate::{
    connect::{MountConfig, environment},
    key_file::CHECK_INTERVAL,
    login::{Commands, HIDDEN_URL, Provider, RingCrypto, Sandbox, to_utc},
    settings::Settings,
};
use citius_store_http::{CredentialCache, CredentialError, CredentialSource, IssuedCredential, is_false, is_true};
use citius_understore::{Result, Secret, shell_word};

const KEYS: [Key; 3] = [Key::AccessKeyId, Key::SecretAccessKey, Key::Token];
/// The credential endpoint of ECS. The path is in the container's environment.
const ECS_ENDPOINT: &str = "http://169.254.170.2";
/// Hosts besides this machine that may receive a token over plain HTTP: the credential endpoints of ECS and EKS.
const PLAIN_HTTP_HOSTS: [&str; 3] = ["169.254.170.2", "169.254.170.23", "[fd00:ec2::23]"];
/// The name of a role's session, unless a setting gives one.
const SESSION_NAME: &str = "citius";
/// Requested lifetime of a role's keys, unless its profile gives one.
const ROLE_DURATION_S: u32 = 3600;
/// The maximum number of roles in a `source_profile` chain. This also stops a cycle of profiles.
const ROLES_MAX: usize = 8;
/// Keys in a file do not expire. They stay in use while the file cannot be read.
const FILE_KEYS_LIFETIME: Duration = Duration::from_secs(100 * 365 * 24 * 3600);
/// Time after a change of the keys in a file in which a refused request is sent again. It may have had the old keys.
const ROTATION_GRACE_PERIOD: Duration = Duration::from_secs(60);

/// The settings of a mount that decide on its keys.
struct KeySearch<'a> {
    settings: &'a Settings,
    region: &'a str,
    sandbox: Sandbox,
}

/// The login that gives the first keys.
struct Login {
    provider: Box<Provider<Credential>>,
    kind: Kind,
    /// The next step after a refusal.
    advice: String,
}

#[derive(PartialEq, Eq)]
enum Kind {
    File,
    Command,
    Sts,
    /// The only service that may be absent.
    Machine,
    Other,
}

/// A role to assume through STS, with the keys of the step before it.
struct Role {
    arn: String,
    session: String,
    external_id: Option<String>,
    duration_s: u32,
    advice: String,
}

/// Logs in, and then assumes each role.
struct AwsKeys {
    sandbox: Arc<Sandbox>,
    login: Login,
    roles: Vec<Role>,
    sts_endpoint: String,
    region: String,
    rotation: Mutex<Rotation>,
}

/// The keys that were last read from a file, and when they replaced others.
#[derive(Default)]
struct Rotation {
    keys: Option<Arc<AccessKeys>>,
    changed_at: Option<Instant>,
}

impl Rotation {
    fn note(&mut self, keys: &Arc<AccessKeys>) {
        if self.keys.replace(Arc::clone(keys)).is_some_and(|old| old != *keys) {
            self.changed_at = Some(Instant::now());
        }
    }

    fn is_recent(&self) -> bool {
        self.changed_at.is_some_and(|at| at.elapsed() < ROTATION_GRACE_PERIOD)
    }
}

/// Whether a profile configures a source of temporary keys, such as a role, SSO or a command.
pub(super) fn names_source(found: &ProfileSettings) -> bool {
    let names =
        "role_arn source_profile web_identity_token_file sso_session sso_start_url login_session credential_process";
    names.split(' ').any(|name| found.get(name).is_some())
}

/// Whether a profile assumes a role with other keys.
pub(super) fn assumes_role(found: &ProfileSettings) -> bool {
    found.get("role_arn").and(found.get("source_profile").or(found.get("credential_source"))).is_some()
}

fn login(provider: impl ProvideCredential<Credential = Credential>, kind: Kind, advice: impl Into<String>) -> Login {
    Login { provider: Box::new(provider), kind, advice: advice.into() }
}

/// The source of the keys that sign requests. If an option names a role, other credentials serve only to assume it.
pub(super) fn find_keys(
    mount: &MountConfig,
    settings: &Settings,
    region: &str,
    profile: Option<Profile>,
) -> Result<Arc<dyn AccessKeySource>> {
    let mut search = KeySearch { settings, region, sandbox: Sandbox::new(mount, &KEYS_ADVICE) };
    let mut role = settings.option(Key::RoleArn).filter(|arn| !arn.is_empty()).map(str::to_owned);
    let session = settings.given(Key::RoleSessionName).unwrap_or(SESSION_NAME).to_owned();
    let is_login = |key: &Key| *key != Key::RoleArn && settings.get(key).is_some_and(|value| !is_false(value));
    let mut roles = Vec::new();
    let login = if let Some(keys) = AccessKeys::in_settings(settings, &KEYS)? {
        if role.is_none() {
            return Ok(Arc::new(Arc::new(keys)));
        }
        login(keys.provider(), Kind::Other, "")
    } else if let Some(profile) = profile.filter(|_| !CREDENTIALS.iter().any(is_login)) {
        search.follow(profile, &mut roles).map_err(|reason| mount.invalid(PROFILE, reason))?
    } else if let Some(file) = settings.given(Key::WebIdentityTokenFile) {
        let missing = || mount.invalid("aws_role_arn", "it is not set, but aws_web_identity_token_file is; set both");
        // This login assumes the role itself.
        role = None;
        search.web_identity(settings.given(Key::RoleArn).ok_or_else(missing)?, file, &session)
    } else {
        search.last_resort().map_err(|reason| mount.invalid("aws_container_credentials_full_uri", reason))?
    };
    let advice = "check aws_role_arn, and that the mount's other credentials may assume it (sts:AssumeRole)".into();
    roles.extend(role.map(|arn| Role { arn, session, external_id: None, duration_s: ROLE_DURATION_S, advice }));
    let sts_endpoint = search.sts_endpoint();
    if login.kind == Kind::Sts || !roles.is_empty() {
        mount.check_endpoint("aws_endpoint_url_sts", &sts_endpoint, "aws_allow_http")?;
    }
    let (sandbox, region) = (Arc::new(search.sandbox), region.to_owned());
    let is_file = login.kind == Kind::File && roles.is_empty();
    let keys =
        CredentialCache::new(AwsKeys { sandbox, login, roles, sts_endpoint, region, rotation: Mutex::default() });
    Ok(if is_file { Arc::new(FileKeys(keys)) } else { Arc::new(keys) })
}

impl KeySearch<'_> {
    /// In GovCloud, the usual host is the one for FIPS. Source: botocore's endpoint rules.
    fn sts_endpoint(&self) -> String {
        let service =
            if self.settings.is_set(FIPS) && !self.region.starts_with("us-gov-") { "sts-fips" } else { "sts" };
        let usual = || format!("https://{}", service_host(service, self.region));
        self.settings.given(Key::StsEndpoint).map_or_else(usual, str::to_owned)
    }

    /// The logins that follow those of the profile.
    fn last_resort(&mut self) -> Result<Login, String> {
        match if self.settings.has_option(&CREDENTIALS) { None } else { Profile::of_boto2() } {
            Some(boto) => Ok(login(boto, Kind::File, "check the keys in ~/.boto, /etc/boto.cfg or BOTO_CONFIG")),
            None => Ok(self.container(self.settings)?.unwrap_or_else(|| self.machine())),
        }
    }

    /// Follows `source_profile` to a profile with a login, and collects the roles on the way. An error names the
    /// profile that has the mistake.
    fn follow(&mut self, mut profile: Profile, roles: &mut Vec<Role>) -> Result<Login, String> {
        loop {
            let name = profile.name.clone();
            let failed = |reason: String| format!("profile \"{name}\": {reason}");
            let found = profile.read().map_err(failed)?;
            if !found.is_there {
                return Err(failed("it does not exist; correct the source_profile that names it".to_owned()));
            }
            let next = found.get("source_profile");
            // As in boto3, keys yield to the role of the first profile and to SSO. In `config`, they also yield to a command.
            let yields = match found.get("role_arn") {
                Some(_) => roles.is_empty() && assumes_role(&found),
                None => {
                    found.get("sso_account_id").is_some()
                        || found.get("credential_process").is_some() && found.has_keys_of_config
                }
            };
            if found.keys().map_err(failed)?.is_some() && !yields {
                return Ok(login(profile, Kind::File, format!("check the keys of the profile \"{name}\"")));
            }
            let session = found.get("role_session_name").unwrap_or(SESSION_NAME);
            let Some(arn) = found.get("role_arn") else {
                return self.login_of(&profile, &found, roles.is_empty()).map_err(failed);
            };
            if let (Some(file), None) = (found.get("web_identity_token_file"), next) {
                return Ok(self.web_identity(arn, file, session));
            }
            if roles.len() == ROLES_MAX {
                return Err(failed(format!("source_profile leads in a circle or through more than {ROLES_MAX} roles")));
            }
            if found.get("mfa_serial").is_some() {
                return Err(failed(format!(
                    "mfa_serial needs a code, which a server cannot ask for; run `aws configure export-credentials \
                     --profile {}` and give the mount those keys, or use a credential_process that needs no input",
                    shell_word(&name)
                )));
            }
            let duration_s = found.get("duration_seconds").map_or(Ok(ROLE_DURATION_S), str::parse);
            let duration_s = duration_s.map_err(|_| failed("duration_seconds is not a number".to_owned()))?;
            let external_id = found.get("external_id").map(str::to_owned);
            let advice = format!("check role_arn of the profile \"{name}\", and that its source may assume it");
            roles.insert(0, Role { arn: arn.to_owned(), session: session.to_owned(), external_id, duration_s, advice });
            match next {
                Some(next) => next.clone_into(&mut profile.name),
                None => return self.credential_source(found.get("credential_source")).map_err(failed),
            }
        }
    }

    fn credential_source(&mut self, source: Option<&str>) -> Result<Login, String> {
        let variables = with_variables(Settings::default(), environment());
        let found = match source {
            Some("Environment") => {
                let keys = AccessKeys::in_settings(&variables, &KEYS).map_err(|error| error.to_string())?;
                keys.map(|keys| login(keys.provider(), Kind::Other, ""))
            }
            Some("EcsContainer") => self.container(&variables)?,
            Some("Ec2InstanceMetadata") => Some(self.machine()),
            // Ignoring the role would give the mount the rights of another identity.
            _ => return Err("it has role_arn; add source_profile, or a valid credential_source".to_owned()),
        };
        found.ok_or_else(|| "the variables that its credential_source needs are not set".to_owned())
    }

    /// The login of a profile that has neither keys nor a role.
    fn login_of(&mut self, profile: &Profile, found: &ProfileSettings, is_first: bool) -> Result<Login, String> {
        let name = &profile.name;
        let export = format!("aws configure export-credentials --format process --profile {}", shell_word(name));
        if found.get("sso_session").or(found.get("sso_start_url")).is_some() {
            let configure = |reason| format!("{reason}; run `aws configure sso --profile {}`", shell_word(name));
            let session = found.get("sso_session").map(|session| profile.section("sso-session", session));
            let session = session.transpose().map_err(configure)?;
            let region = session.as_ref().unwrap_or(&found.own).get("sso_region");
            let region = region.ok_or_else(|| configure("sso_region is missing".to_owned()))?;
            let advice = format!("run `aws sso login --profile {}` as the user of this server", shell_word(name));
            // The region becomes part of the host that gets the token, and the library knows only one domain.
            let is_label = region.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
            if !is_label || !service_host("oidc", region).ends_with(".amazonaws.com") {
                return self.command(profile, &export, "the AWS CLI, which this sso_region needs,", advice);
            }
            self.sandbox.variables.insert("AWS_CONFIG_FILE", Secret::new("config"));
            let session =
                session.zip(found.get("sso_session")).map(|(own, name)| own.to_text(&format!("sso-session {name}")));
            let config = found.own.to_text("default") + &session.unwrap_or_default();
            self.sandbox.virtual_file = Some(("config", config.into()));
            Ok(login(Sso::default(), Kind::Other, advice))
        } else if found.get("login_session").is_some() {
            let advice = format!(
                "put `aws` on the PATH of this server, and run `aws login --profile {}` as its user",
                shell_word(name)
            );
            self.command(profile, &export, "the AWS CLI, which login_session needs,", advice)
        } else if let Some(command) = found.get("credential_process") {
            let advice = format!("run the credential_process of the profile \"{name}\" in a terminal");
            self.command(profile, command, "credential_process", advice)
        } else if names_source(found) {
            Err("it names the source of a role; add role_arn".to_owned())
        } else if is_first && self.settings.option(PROFILE).is_none() {
            // As in boto3, a profile in `AWS_PROFILE` may hold only other settings.
            self.last_resort()
        } else {
            Err("it has no access keys; add aws_access_key_id and aws_secret_access_key".to_owned())
        }
    }

    /// Splits the command into words as the AWS CLI does: shell quoting applies, but nothing is expanded.
    fn command(&mut self, profile: &Profile, command: &str, shown: &str, advice: String) -> Result<Login, String> {
        if !profile.can_run_commands {
            return Err(format!(
                "{shown} is not run if aws_config_file or aws_shared_credentials_file is set; move the profile to \
                 ~/.aws/config, or start the servers with AWS_CONFIG_FILE"
            ));
        }
        let words = shlex::split(command).ok_or("credential_process is not a command; check its quotes")?;
        self.sandbox.commands = Commands::Only(words.into_iter().map(Secret::new).collect());
        Ok(login(ProcessCredentialProvider::new().with_command("hidden"), Kind::Command, advice))
    }

    fn web_identity(&self, arn: &str, file: &str, session: &str) -> Login {
        let provider = AssumeRoleWithWebIdentityCredentialProvider::with_config(arn.to_owned(), file.into())
            .with_sts_endpoint(self.sts_endpoint())
            .with_role_session_name(session.to_owned())
            .with_duration_seconds(ROLE_DURATION_S);
        login(provider, Kind::Sts, "check aws_role_arn, and that aws_web_identity_token_file is kept up to date")
    }

    fn container(&mut self, settings: &Settings) -> Result<Option<Login>, String> {
        let relative = settings.get(Key::ContainerCredentialsRelativeUri);
        let url = match (relative, settings.get(Key::ContainerCredentialsFullUri)) {
            (Some(path), _) => format!("{ECS_ENDPOINT}{path}"),
            (None, Some(uri)) => uri.to_owned(),
            (None, None) => return Ok(None),
        };
        check_container_url(&url)?;
        // On ECS, the URL is enough to obtain the keys.
        self.sandbox.secret_url = Some(Secret::new(url));
        self.sandbox.inherit(&["AWS_CONTAINER_AUTHORIZATION_TOKEN"]);
        let mut provider = ECSCredentialProvider::new().with_endpoint(HIDDEN_URL);
        if let Some(file) = settings.get(Key::ContainerAuthorizationTokenFile) {
            provider = provider.with_auth_token_file(file);
        }
        let advice = "check the values of AWS_CONTAINER_CREDENTIALS_RELATIVE_URI, or AWS_CONTAINER_CREDENTIALS_FULL_URI \
                      and AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE";
        Ok(Some(login(provider, Kind::Other, advice)))
    }

    /// The role of the EC2 instance. The library evaluates its variables.
    fn machine(&mut self) -> Login {
        let settings = self.settings;
        let server = settings.given(Key::MetadataEndpoint).or(settings.get("aws_ec2_metadata_service_endpoint"));
        let is_disabled = settings.is_set(METADATA_DISABLED);
        let variables = [
            ("AWS_EC2_METADATA_DISABLED", is_disabled.then_some("true")),
            ("AWS_EC2_METADATA_SERVICE_ENDPOINT", server.map(|url| url.trim_end_matches('/'))),
            ("AWS_EC2_METADATA_SERVICE_ENDPOINT_MODE", settings.get("aws_ec2_metadata_service_endpoint_mode")),
        ];
        self.sandbox.set(variables);
        let has_v1 = (settings.given(Key::ImdsV1Fallback))
            .map_or_else(|| !settings.is_set("aws_ec2_metadata_v1_disabled"), is_true);
        let provider = IMDSv2CredentialProvider::new();
        let advice = if is_disabled {
            let by = settings.option(METADATA_DISABLED).map_or("AWS_EC2_METADATA_DISABLED", |_| METADATA_DISABLED);
            &format!("the EC2 metadata service is disabled by {by}, and no other source of keys is configured")
        } else {
            "no other source of keys is configured: give the machine a role, or set access keys"
        };
        login(if has_v1 { provider.with_imdsv1_fallback() } else { provider }, Kind::Machine, advice)
    }
}

/// Without HTTPS, the server of a container's keys must be this machine or a known credential endpoint.
fn check_container_url(uri: &str) -> Result<(), String> {
    let url = Url::parse(uri).map_err(|error| error.to_string())?;
    let is_near = match url.host() {
        Some(Host::Ipv4(address)) if address.is_loopback() => true,
        Some(Host::Ipv6(address)) if address.is_loopback() => true,
        _ => url.host_str().is_some_and(|host| host == "localhost" || PLAIN_HTTP_HOSTS.contains(&host)),
    };
    if url.scheme() != "https" && !(url.scheme() == "http" && is_near) {
        return Err("it is neither https:// nor on this machine, so the token could be read on the network".to_owned());
    }
    Ok(())
}

#[async_trait]
impl CredentialSource for AwsKeys {
    type Credential = AccessKeys;
    type Failure = CredentialError;

    async fn issue(&self) -> Result<IssuedCredential<AccessKeys>, CredentialError> {
        let Login { provider, kind, advice } = &self.login;
        let explain = |error: CredentialError| if *kind == Kind::Machine { error } else { error.expect_service() };
        let mut keys = self.sandbox.log_in(&**provider).await.map_err(|error| explain(error).with_advice(advice))?;
        let has_expired = *kind == Kind::Command && keys.expires_in.is_some_and(|at| to_utc(at) <= chrono::Utc::now());
        if has_expired || keys.access_key_id.is_empty() || keys.secret_access_key.is_empty() {
            return Err(format!("the keys are empty or have expired; {advice}").into());
        }
        for role in &self.roles {
            keys = self.assume(role, &keys).await?;
        }
        let Credential { access_key_id: id, secret_access_key: secret, session_token: token, expires_in } = keys;
        let token = token.filter(|token| !token.is_empty()).map(Secret::new);
        let keys = AccessKeys { id: Secret::new(id), secret: Secret::new(secret), token };
        let issued = IssuedCredential::until(keys, expires_in.map(to_utc));
        Ok(match kind {
            _ if !self.roles.is_empty() => issued,
            // A command may print cached keys that are about to expire. They would be due for renewal at once, and the
            // command would run constantly.
            Kind::Command => {
                IssuedCredential { margin: issued.margin.min(issued.lifetime.unwrap_or_default() / 2), ..issued }
            }
            Kind::File => {
                self.rotation.lock().note(&issued.credential);
                let margin = FILE_KEYS_LIFETIME - CHECK_INTERVAL;
                IssuedCredential { lifetime: Some(FILE_KEYS_LIFETIME), margin, ..issued }
            }
            _ => issued,
        })
    }
}

impl AwsKeys {
    async fn assume(&self, role: &Role, keys: &Credential) -> Result<Credential, CredentialError> {
        let source = fixed(&keys.access_key_id, &keys.secret_access_key, keys.session_token.as_deref());
        let signer =
            Signer::new(Context::new().with_crypto(RingCrypto), source, RequestSigner::new("sts", &self.region));
        let mut provider = AssumeRoleCredentialProvider::new(role.arn.clone(), signer)
            .with_sts_endpoint(&self.sts_endpoint)
            .with_region(self.region.clone())
            .with_role_session_name(role.session.clone())
            .with_duration_seconds(role.duration_s);
        if let Some(id) = &role.external_id {
            provider = provider.with_external_id(id.clone());
        }
        let assumed = self.sandbox.log_in(&provider).await;
        assumed.map_err(|error| error.expect_service().redact(&keys.access_key_id).with_advice(&role.advice))
    }
}

/// Keys in a file, which is cheap to read after every refusal.
struct FileKeys(CredentialCache<AwsKeys>);

#[async_trait]
impl AccessKeySource for FileKeys {
    async fn keys(&self) -> Result<Arc<AccessKeys>, CredentialError> {
        self.0.credential().await
    }

    async fn renew(&self) -> bool {
        self.0.refresh().await.is_ok() && self.0.source().rotation.lock().is_recent()
    }
}

fn fixed(id: &str, secret: &str, token: Option<&str>) -> StaticCredentialProvider {
    let provider = StaticCredentialProvider::new(id, secret);
    token.filter(|token| !token.is_empty()).into_iter().fold(provider, StaticCredentialProvider::with_session_token)
}

impl AccessKeys {
    fn provider(&self) -> StaticCredentialProvider {
        fixed(self.id.expose(), self.secret.expose(), self.token.as_ref().map(Secret::expose))
    }
}

/// The keys in a profile. Its files are read again each time, so keys can be rotated.
impl ProvideCredential for Profile {
    type Credential = Credential;

    async fn provide_credential(&self, context: &Context) -> reqsign_core::Result<Option<Credential>> {
        let profile = self.clone();
        let keys = tokio::task::spawn_blocking(move || profile.read()?.keys()).await;
        match keys.unwrap_or_else(|end| Err(end.to_string())).map_err(Error::config_invalid)? {
            Some(keys) => keys.provider().provide_credential(context).await,
            None => Ok(None),
        }
    }
}

/// The login that `aws sso login` has stored. The library refreshes its token in memory, and never writes to the file.
#[derive(Debug, Default)]
struct Sso(Mutex<SSOCredentialProvider>);

impl ProvideCredential for Sso {
    type Credential = Credential;

    async fn provide_credential(&self, context: &Context) -> reqsign_core::Result<Option<Credential>> {
        let old = self.0.lock().clone();
        if let Ok(keys) = old.provide_credential(context).await {
            return Ok(keys);
        }
        // The user may have logged in again, but the old provider caches its token even if that was revoked. Replace it
        // only on success, because it may hold the only valid refresh token.
        let new = SSOCredentialProvider::new();
        let keys = new.provide_credential(context).await?;
        *self.0.lock() = new;
        Ok(keys)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options;

    const PAIR: &str = "aws_access_key_id = i\naws_secret_access_key = s\n";

    fn mount() -> MountConfig {
        MountConfig::read("s3://b", &options(&[])).unwrap()
    }

    fn search<'a>(settings: &'a Settings, region: &'a str) -> KeySearch<'a> {
        KeySearch { settings, region, sandbox: Sandbox::new(&mount(), &KEYS_ADVICE) }
    }

    /// Parses `text` as AWS profiles, and returns the roles that the profile named `0` assumes, in order.
    fn roles(text: &str) -> Result<Vec<String>, String> {
        let folder = tempfile::tempdir().unwrap();
        let [credentials, config] = ["credentials", "config"].map(|name| folder.path().join(name));
        std::fs::write(&credentials, text).unwrap();
        let profile = Profile { name: "0".to_owned(), credentials, config, can_run_commands: false };
        let mut roles = Vec::new();
        search(&Settings::with(&[(METADATA_DISABLED, "true")]), "r").follow(profile, &mut roles)?;
        Ok(roles.into_iter().map(|role| role.arn).collect())
    }

    fn link(from: usize, to: usize) -> String {
        format!("[{from}]\nrole_arn = r{from}\nsource_profile = {to}\n")
    }

    #[test]
    fn length_of_chain_is_bounded() {
        let chain = |count: usize| {
            let links: String = (0..count).map(|index| link(index, index + 1)).collect();
            roles(&format!("{links}[{count}]\n{PAIR}"))
        };
        assert_eq!(chain(2).unwrap(), ["r1", "r0"]);
        assert_eq!(chain(ROLES_MAX).unwrap().len(), ROLES_MAX);
        assert!(chain(ROLES_MAX + 1).is_err());
        assert!(roles(&(link(0, 1) + &link(1, 0))).unwrap_err().contains("circle"));
    }

    #[test]
    fn keys_end_the_chain() {
        assert_eq!(roles(&(link(0, 0) + PAIR)).unwrap(), ["r0"]);
        assert_eq!(roles(&(link(0, 1) + &link(1, 2) + PAIR)).unwrap(), ["r0"]);
        assert_eq!(roles(&(link(0, 1) + PAIR + "\n[1]\n" + PAIR)).unwrap(), ["r0"], "the first profile's role counts");
    }

    #[test]
    fn errors_name_profile_and_setting() {
        for (rest, expected) in [
            ("", "\"1\": it does not exist"),
            ("mfa_serial = m", "\"0\": mfa_serial"),
            ("mfa_serial = m", "run `aws configure export-credentials --profile 0`"),
            ("duration_seconds = 1h", "\"0\": duration_seconds"),
            ("[1]\nrole_arn = r\ncredential_source = Moon", "a valid credential_source"),
            ("[1]\nrole_arn = r\nsso_session = s", "add source_profile"),
            ("[1]\nsso_start_url = u", "sso_region is missing"),
            ("[1]\nregion = r", "\"1\": it has no access keys"),
            // A mount option has named these files.
            ("[1]\ncredential_process = true", "\"1\": credential_process is not run"),
            ("[1]\nlogin_session = arn", "login_session needs, is not run"),
            ("[1]\nsso_start_url = u\nsso_region = example.com/", "sso_region needs, is not run"),
            ("[1]\nsso_start_url = u\nsso_region = cn-north-1", "sso_region needs, is not run"),
        ] {
            let error = roles(&(link(0, 1) + rest)).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
    }

    /// Regression test: these errors named only options, even if the keys came from the environment.
    #[test]
    fn errors_about_keys_name_options_or_variables() {
        let refused = |settings| AccessKeys::in_settings(&settings, &KEYS).unwrap_err().to_string();
        let id = [("aws_access_key_id", "id")];
        let error = refused(with_variables(Settings::default(), options(&id)));
        assert!(error.contains("variable AWS_ACCESS_KEY_ID is set, but AWS_SECRET_ACCESS_KEY is not"), "{error}");
        let error = refused(Settings::with(&id));
        assert!(error.contains("the option aws_access_key_id is") && !error.contains("AWS_"), "{error}");
    }

    /// Keys that are rotated in the file are used after the next check. A file that is incomplete, or missing for a
    /// moment, changes nothing.
    #[tokio::test(start_paused = true)]
    async fn uses_rotated_keys() {
        let folder = tempfile::tempdir().unwrap();
        let [file, config] = ["credentials", "config"].map(|name| folder.path().join(name));
        let write =
            |id| std::fs::write(&file, format!("[0]\naws_access_key_id={id}\naws_secret_access_key=s")).unwrap();
        write("first");
        let profile = Profile { name: "0".to_owned(), credentials: file.clone(), config, can_run_commands: false };
        let source = find_keys(&mount(), &Settings::default(), "r", Some(profile)).unwrap();
        // The first call starts the check, and the paused clock waits for it.
        let later = async |time| {
            tokio::time::sleep(time).await;
            source.keys().await.unwrap();
            tokio::time::sleep(Duration::from_millis(1)).await;
            source.keys().await.unwrap().id.expose().to_owned()
        };
        assert_eq!(later(Duration::ZERO).await, "first");
        write("second");
        assert_eq!(later(CHECK_INTERVAL).await, "second");
        for broken in ["[0]\naws_access_key_id=thi", ""] {
            std::fs::write(&file, broken).unwrap();
            assert_eq!(later(Duration::from_secs(86_400)).await, "second");
        }
        // After a refusal the file is read at once. With the same keys, the request would be refused again.
        write("second");
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert!(!source.renew().await);
        write("third");
        tokio::time::sleep(Duration::from_millis(1)).await;
        assert!(source.renew().await);
        assert_eq!(source.keys().await.unwrap().id.expose(), "third");
    }

    #[test]
    fn sts_has_hosts_for_fips() {
        let host =
            |is_fips: bool, region| search(&Settings::with(&[(FIPS, &is_fips.to_string())]), region).sts_endpoint();
        assert_eq!(host(false, "us-east-2"), "https://sts.us-east-2.amazonaws.com");
        assert_eq!(host(true, "us-east-2"), "https://sts-fips.us-east-2.amazonaws.com");
        assert_eq!(host(true, "us-gov-west-1"), "https://sts.us-gov-west-1.amazonaws.com");
    }

    /// Plain HTTP to a remote host would expose the container's token.
    #[test]
    fn container_endpoint_must_be_local_or_encrypted() {
        let at = check_container_url;
        assert!(at("http://169.254.170.23/v1/credentials?x=1").is_ok() && at("http://[fd00:ec2::23]/v1").is_ok());
        for near in ["http://localhost:1338/k", "http://127.0.0.7/k", "http://[::1]:80/k", "https://example.com/k"] {
            assert!(at(near).is_ok(), "{near}");
        }
        for far in ["http://example.com/k", "http://169.254.169.254/k", "ftp://127.0.0.1/k", "/v2/keys"] {
            assert!(at(far).is_err(), "{far}");
        }
    }
}
