//! The keys and the endpoint that Amazon's SDKs would choose in this process's environment, for `citius run`.
//!
//! A mount follows boto3 where the SDKs differ. This refuses such settings, because the program may use any SDK.
//! Sources: AWS SDKs and Tools Reference Guide, "Settings reference" and "Service-specific endpoints".

use std::{sync::Arc, time::Duration};

use url::Url;

use super::{
    aws::{KEYS_ADVICE, read_settings, service_host},
    aws_keys::{find_keys, names_source},
    aws_settings::with_variables,
    profile::{PROFILE, Profile, ProfileSettings},
    signers::AccessKeySource,
    v4::AccessKeys,
};
use crate::{
    connect::{MountConfig, environment},
    key_file::read_text,
    login::env_var as variable,
    settings::Settings,
};
use citius_store_http::is_true;
use citius_understore::{MountSpec, Secret};

/// Settings with which the SDKs ignore or refuse an endpoint. In upper case and after `AWS_`, they are variables.
const SWITCHES: [&str; 3] = ["ignore_configured_endpoint_urls", "use_fips_endpoint", "use_dualstack_endpoint"];
/// Variables with an endpoint that only some libraries read.
const OTHER_ENDPOINTS: [&str; 2] = ["AWS_ENDPOINT", "AWS_S3_ENDPOINT"];
/// The beginnings of the settings of a profile that say where its keys come from.
const KEY_SETTINGS: [&str; 7] =
    ["aws_", "role_", "sso_", "credential_", "source_profile", "web_identity_token_file", "external_id"];
/// Variables that name the credential endpoint of a container.
const CONTAINER_VARIABLES: [&str; 2] = ["AWS_CONTAINER_CREDENTIALS_RELATIVE_URI", "AWS_CONTAINER_CREDENTIALS_FULL_URI"];

/// Where programs get their keys.
#[derive(Debug)]
pub enum SdkKeys {
    /// The environment or the profile has them.
    Given(AccessKeys),
    /// Each program gets temporary keys of its own, for a role, a login or a command that the profile names.
    OfProfile {
        /// The configuration file, with a copy of the profile that names no keys: [`SdkKeys::KEYLESS_PROFILE`].
        config: Secret,
    },
    /// Each program may get temporary keys of its own, for the role of a pod or a container.
    OfContainer,
    /// All programs get the same keys for the role of an EC2 instance, or there are no keys.
    OfInstance,
}

impl SdkKeys {
    /// The name of the profile that [`SdkKeys::OfProfile`] adds.
    pub const KEYLESS_PROFILE: &str = "citius-run";
}

/// Gets the temporary keys of the environment, and renews them before they expire.
pub struct KeyIssuer(Arc<dyn AccessKeySource>);

impl KeyIssuer {
    /// Returns the current keys, and their remaining lifetime if they expire.
    ///
    /// # Errors
    /// The reason, with the next step.
    pub async fn keys(&self) -> Result<(Arc<AccessKeys>, Option<Duration>), String> {
        let keys = self.0.keys().await.map_err(|none| none.error("the command", &KEYS_ADVICE).to_string())?;
        Ok((keys, self.0.lifetime_left()))
    }

    /// Has the next call ask for new keys, unless that has happened only recently.
    pub async fn renew(&self) {
        self.0.renew().await;
    }
}

/// How programs in this environment reach S3.
#[derive(Debug)]
pub struct SdkSettings {
    /// The keys that sign their requests.
    pub keys: SdkKeys,
    /// The name of their profile.
    pub profile: String,
    /// The URL of a compatible server, without a slash at its end. `None` stands for Amazon.
    pub endpoint: Option<String>,
    /// The region of requests that name none.
    pub region: String,
    /// A file with the certificate authorities that they trust.
    pub ca_file: Option<String>,
    sts_endpoint: Option<String>,
}

impl SdkSettings {
    /// Reads the variables and the profile. Sends no request.
    ///
    /// # Errors
    /// The reason, without any secret, if not all programs would use the same keys and endpoint.
    pub fn of_environment() -> Result<Self, String> {
        let (profile, is_named) = Profile::locate(&with_variables(Settings::default(), environment()));
        let in_profile = |reason| format!("cannot use the profile {:?}: {reason}", profile.name);
        let found = profile.read().map_err(in_profile)?;
        if is_named && !found.is_there {
            return Err(in_profile("it does not exist".to_owned()));
        }
        let of_profile = |name: &str| found.get(name).map(str::to_owned);
        let setting = |name: &str| variable(&format!("AWS_{}", name.to_uppercase())).or_else(|| of_profile(name));
        if let Some(name) = SWITCHES.into_iter().find(|name| setting(name).is_some_and(|value| is_true(&value))) {
            return Err(format!("with the setting {name}, programs accept no other endpoint"));
        }
        let endpoint_of = |service: &str| {
            (variable(&format!("AWS_ENDPOINT_URL_{}", service.to_uppercase())).or_else(|| variable("AWS_ENDPOINT_URL")))
                .or_else(|| of_profile(&format!("{service}.endpoint_url")).or_else(|| of_profile("endpoint_url")))
                .map(|url| checked_endpoint(&url))
                .transpose()
        };
        let endpoint = endpoint_of("s3")?;
        let differs =
            |name: &&str| variable(name).is_some_and(|url| Some(url.trim_end_matches('/')) != endpoint.as_deref());
        if let Some(name) = OTHER_ENDPOINTS.into_iter().find(differs) {
            return Err(format!("only some programs read {name}: set AWS_ENDPOINT_URL_S3 to the same URL"));
        }
        let region = setting("region").or_else(|| variable("AWS_DEFAULT_REGION"));
        Ok(Self {
            keys: choose_keys(&profile, &found)?,
            profile: profile.name.clone(),
            endpoint,
            region: region.unwrap_or_else(|| "us-east-1".to_owned()),
            ca_file: setting("ca_bundle"),
            sts_endpoint: endpoint_of("sts")?,
        })
    }

    /// Prepares the requests for temporary keys. Sends none.
    ///
    /// # Errors
    /// The reason why the profile or the variables cannot give keys.
    pub fn key_issuer(&self) -> Result<KeyIssuer, String> {
        let mut own = vec![("aws_region", self.region.as_str())];
        own.extend(self.sts_endpoint.iter().flat_map(|url| [("aws_endpoint_url_sts", &**url), ("allow_http", "true")]));
        own.extend(matches!(self.keys, SdkKeys::OfProfile { .. }).then_some((PROFILE, self.profile.as_str())));
        let spec = MountSpec::with("s3://any-bucket", &own);
        let keys = MountConfig::read(&spec.uri, &spec.options).and_then(|mut mount| {
            let (settings, profile) = read_settings(&mut mount)?;
            find_keys(&mount, &settings, &self.region, profile)
        });
        keys.map(KeyIssuer).map_err(|error| match error {
            citius_understore::Error::InvalidOption { reason, .. } => reason,
            other => other.to_string(),
        })
    }

    /// The URL of the server for a region.
    pub fn url(&self, region: &str) -> String {
        self.endpoint.clone().unwrap_or_else(|| format!("https://{}", service_host("s3", region)))
    }
}

fn choose_keys(profile: &Profile, found: &ProfileSettings) -> Result<SdkKeys, String> {
    let in_profile = |reason| format!("cannot use the profile {:?}: {reason}", profile.name);
    let has_web_identity = variable("AWS_WEB_IDENTITY_TOKEN_FILE").is_some();
    let has_source = names_source(found);
    Ok(match (variable("AWS_ACCESS_KEY_ID"), variable("AWS_SECRET_ACCESS_KEY")) {
        (Some(id), Some(secret)) => {
            let token = variable("AWS_SESSION_TOKEN").or_else(|| variable("AWS_SECURITY_TOKEN"));
            SdkKeys::Given(AccessKeys { id: id.into(), secret: secret.into(), token: token.map(Secret::new) })
        }
        (Some(_), None) | (None, Some(_)) => {
            return Err("only one of AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY is set".to_owned());
        }
        _ if has_web_identity && (has_source || found.keys() != Ok(None)) => {
            let reason = "some programs prefer AWS_WEB_IDENTITY_TOKEN_FILE to its keys; remove one of the two";
            return Err(in_profile(reason.to_owned()));
        }
        _ if has_source => {
            let mut copy = profile.read_config()?.unwrap_or_default();
            copy.0.retain(|name, _| !KEY_SETTINGS.iter().any(|beginning| name.starts_with(beginning)));
            let copy = copy.to_text(&format!("profile {}", SdkKeys::KEYLESS_PROFILE));
            SdkKeys::OfProfile { config: (read_text(&profile.config)?.unwrap_or_default().to_string() + &copy).into() }
        }
        _ if let Some(keys) = found.keys().map_err(in_profile)? => SdkKeys::Given(keys),
        _ if has_web_identity || CONTAINER_VARIABLES.into_iter().any(|name| variable(name).is_some()) => {
            SdkKeys::OfContainer
        }
        _ => SdkKeys::OfInstance,
    })
}

/// The error does not quote the URL, which may have a password.
fn checked_endpoint(text: &str) -> Result<String, String> {
    let is_plain = |url: &Url| {
        matches!(url.scheme(), "http" | "https")
            && url.username().is_empty()
            && url.password().or(url.query()).or(url.fragment()).is_none()
    };
    let url = Url::parse(text).ok().filter(is_plain).ok_or("the endpoint does not have the form https://host:port")?;
    Ok(url.as_str().trim_end_matches('/').to_owned())
}
