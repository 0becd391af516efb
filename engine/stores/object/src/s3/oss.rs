//! `oss://`: from URI and options to a connected store.
//!
//! Access keys come from the first of these sources that has any:
//!
//! 1. the options
//! 2. the environment (`ALIBABA_CLOUD_*`, `OSS_*`)
//! 3. a role that is assumed with an OIDC token, which the environment of a pod names
//! 4. the RAM role of the ECS instance
//!
//! Opening a store sends no request; [`citius_understore::UnderStore::check`] does.

use std::sync::atomic::AtomicBool;
use std::{collections::BTreeMap, net::IpAddr, sync::Arc};

use object_store::client::ClientConfigKey;
use url::{Host, Url};

use super::{
    S3,
    alibaba_login::AlibabaLogin,
    client::Client,
    dialect,
    encryption::Encryption,
    signers::{AccessKeySource, V4Signer},
    v4::{AccessKeys, OSS4},
};
use crate::{
    connect::{MountConfig, check_endpoint, environment, payer},
    login::Sandbox,
    object::ObjectStore,
    settings::Settings,
};
use citius_store_http::{CA_FILE, CredentialCache, ServiceClient, Signer};
use citius_understore::{
    Advice, MountSpec, Result, Secret, TrafficSettings,
    alias::{Alias, TranslatedOptions},
    redact,
};

const ENDPOINT: &str = "oss_endpoint";
const REGION: &str = "oss_region";
const STYLE: &str = "oss_addressing_style";
const ID: &str = "oss_access_key_id";
const SECRET: &str = "oss_access_key_secret";
const TOKEN: &str = "oss_security_token";
const ROLE_ARN: &str = "oss_role_arn";
const PROVIDER_ARN: &str = "oss_oidc_provider_arn";
const TOKEN_FILE: &str = "oss_oidc_token_file";
const STS_ENDPOINT: &str = "oss_sts_endpoint";
const INSTANCE_ROLE: &str = "oss_ecs_role";
const METADATA_ENDPOINT: &str = "oss_metadata_endpoint";
const SKIP_SIGNATURE: &str = "oss_skip_signature";
const REQUEST_PAYER: &str = "oss_request_payer";
const ALLOW_HTTP: &str = "oss_allow_http";

/// The options, each with the environment variables of the same meaning, in order of precedence.
const SETTINGS: [(&str, &[&str]); 15] = [
    (ENDPOINT, &["oss_endpoint"]),
    (REGION, &["oss_region"]),
    (STYLE, &[]),
    (ALLOW_HTTP, &[]),
    (ID, &["alibaba_cloud_access_key_id", "oss_access_key_id"]),
    (SECRET, &["alibaba_cloud_access_key_secret", "oss_access_key_secret"]),
    (TOKEN, &["alibaba_cloud_security_token", "oss_security_token", "oss_session_token"]),
    (ROLE_ARN, &["alibaba_cloud_role_arn"]),
    (PROVIDER_ARN, &["alibaba_cloud_oidc_provider_arn"]),
    (TOKEN_FILE, &["alibaba_cloud_oidc_token_file"]),
    (INSTANCE_ROLE, &["alibaba_cloud_ecs_metadata"]),
    (SKIP_SIGNATURE, &[]),
    (STS_ENDPOINT, &["alibaba_cloud_sts_endpoint"]),
    (METADATA_ENDPOINT, &[]),
    (REQUEST_PAYER, &[]),
];
const CREDENTIALS: [&str; 8] = [ID, SECRET, TOKEN, ROLE_ARN, PROVIDER_ARN, TOKEN_FILE, INSTANCE_ROLE, SKIP_SIGNATURE];

/// Names of Alluxio and Hadoop.
pub(crate) const ALIASES: &[Alias] = &[
    Alias::same("fs.oss.accessKeyId", ID),
    Alias::same("fs.oss.accessKeySecret", SECRET),
    Alias::same("fs.oss.securityToken", TOKEN),
    Alias::same("fs.oss.endpoint", ENDPOINT),
];

/// The settings of roles, and the variables in which the library expects them.
const ROLE_VARIABLES: [(&str, &str); 6] = [
    (ROLE_ARN, "ALIBABA_CLOUD_ROLE_ARN"),
    (PROVIDER_ARN, "ALIBABA_CLOUD_OIDC_PROVIDER_ARN"),
    (TOKEN_FILE, "ALIBABA_CLOUD_OIDC_TOKEN_FILE"),
    (STS_ENDPOINT, "ALIBABA_CLOUD_STS_ENDPOINT"),
    (INSTANCE_ROLE, "ALIBABA_CLOUD_ECS_METADATA"),
    (METADATA_ENDPOINT, "ALIBABA_CLOUD_ECS_METADATA_SERVICE_ENDPOINT"),
];

static ADVICE: Advice = Advice {
    bucket: "bucket",
    missing_bucket: "create it, or check its name and oss_endpoint",
    unreachable: "check oss_endpoint and the network",
    wrong_keys: "check oss_access_key_id, oss_access_key_secret and, for temporary keys, oss_security_token",
    missing_keys: "set the mount options oss_access_key_id and oss_access_key_secret, with --option NAME=VALUE; or \
                   start the servers with the environment variables OSS_ACCESS_KEY_ID and OSS_ACCESS_KEY_SECRET; or \
                   set oss_skip_signature=true for a public bucket",
    wrong_region: "set oss_endpoint and oss_region to those of the bucket",
};

/// For errors of the servers that issue access keys.
static KEYS_ADVICE: Advice = Advice { unreachable: "check that this server issues access keys", ..ADVICE };

/// Translates all options to our own names.
pub(crate) fn translate(spec: &MountSpec) -> Result<MountSpec> {
    let same = |name: &str| {
        let name = name.to_ascii_lowercase();
        name.strip_prefix("oss_").map(str::to_owned).unwrap_or(name)
    };
    let mut given = TranslatedOptions::of(spec, same)?.translated(ALIASES)?;
    given.allow_http(ENDPOINT, ALLOW_HTTP)?;
    Ok(given.into_spec(spec))
}

/// Opens `oss://bucket[/prefix]` with its options. `oss://bucket.oss-cn-hangzhou.aliyuncs.com[/prefix]` also names the
/// endpoint, since names of buckets have no dots.
pub(crate) fn open(uri: &str, options: &BTreeMap<String, Secret>) -> Result<ObjectStore> {
    let mut mount = MountConfig::read(uri, options)?;
    let settings = read_settings(&mut mount, &environment())?;
    let location = BucketLocation::find(&settings, &mount.bucket)?;
    mount.client_options = mount.client_options.with_allow_http(location.endpoint.scheme() == "http");
    let (http, traffic) = mount.open()?;
    let endpoint = location.endpoint.as_str().trim_end_matches('/').to_owned();
    let signer = access_key_source(&settings, &mount)?.map(|source| {
        let (region, root, endpoint) = (location.region.clone(), location.root.clone(), endpoint.clone());
        let signer = V4Signer { source, scheme: &OSS4, region, root, signs_content: false, endpoint, advice: &ADVICE };
        Arc::new(signer) as Arc<dyn Signer>
    });
    let web = ServiceClient::new(http, traffic.clone(), endpoint, &ADVICE, signer);
    let payer = payer(settings.get(REQUEST_PAYER)).map_err(|reason| mount.invalid(REQUEST_PAYER, reason))?;
    let BucketLocation { region, bucket_url, .. } = location;
    let client = Client {
        web,
        dialect: &dialect::OSS,
        region,
        bucket: mount.bucket,
        bucket_url,
        payer,
        needs_md5: AtomicBool::new(false),
        encryption: Encryption::default(),
    };
    let s3 = S3::new(client, dialect::OSS.rules);
    Ok(ObjectStore::new(redact(uri), mount.prefix, traffic, Box::new(s3)))
}

fn read_settings(mount: &mut MountConfig, variables: &BTreeMap<String, Secret>) -> Result<Settings> {
    let mut settings = Settings::of(mount, |name| usual_name(name, mount))?;
    check_options(&settings)?;
    let first = |names: &[&str]| names.iter().find_map(|name| variables.get(*name)).cloned();
    settings.inherit(SETTINGS.iter().filter_map(|(name, variables)| Some((name, first(variables)?))));
    settings.keep_apart(&CREDENTIALS, &[]);
    settings.keep_apart(&[ENDPOINT, REGION], &[]);
    if let Some((bucket, endpoint)) = mount.bucket.clone().split_once('.') {
        mount.bucket = bucket.to_owned();
        settings.forget(&[ENDPOINT, REGION]);
        settings.inherit([(ENDPOINT, endpoint.into())]);
    }
    mount.configure(&settings);
    Ok(settings)
}

fn usual_name(name: &str, mount: &MountConfig) -> Result<String> {
    let bare = name.strip_prefix("oss_").unwrap_or(name);
    let known = SETTINGS.map(|(name, _)| name);
    match bare.parse::<ClientConfigKey>() {
        _ if known.contains(&&*format!("oss_{bare}")) => Ok(format!("oss_{bare}")),
        Ok(key) => Ok(key.as_ref().to_owned()),
        Err(_) => Err(TrafficSettings::unknown_option(name, &[&known[..], &[CA_FILE]].concat(), &mount.shown)),
    }
}

/// Refuses options that would have no effect beside the others.
fn check_options(settings: &Settings) -> Result<()> {
    const OIDC: [&str; 3] = [ROLE_ARN, PROVIDER_ARN, TOKEN_FILE];
    settings.check_switches(&[SKIP_SIGNATURE])?;
    settings.check_exclusive(&[&[ID, SECRET], &OIDC, &[INSTANCE_ROLE], &[SKIP_SIGNATURE]])?;
    settings.check_needs(TOKEN, &[ID, SECRET])?;
    settings.check_needs(ROLE_ARN, &[TOKEN_FILE])?;
    settings.check_needs(TOKEN_FILE, &[PROVIDER_ARN])?;
    settings.check_needs(PROVIDER_ARN, &[ROLE_ARN])
}

/// Alibaba's tools name a server by its host alone.
fn with_scheme(endpoint: &str) -> String {
    if endpoint.contains("://") { endpoint.to_owned() } else { format!("https://{endpoint}") }
}

/// Endpoint, region and URL of the bucket.
#[derive(Debug)]
struct BucketLocation {
    endpoint: Url,
    region: String,
    bucket_url: String,
    /// Prefix of the path in signatures; see [`super::v4::Scope::root`].
    root: String,
}

impl BucketLocation {
    fn find(settings: &Settings, bucket: &str) -> Result<Self> {
        // Users often write the region as it appears in endpoints.
        let region = settings.get(REGION).map(|region| region.strip_prefix("oss-").unwrap_or(region).to_owned());
        let endpoint = match (settings.get(ENDPOINT), &region) {
            (Some(endpoint), _) => with_scheme(endpoint),
            (None, Some(region)) => format!("https://oss-{region}.aliyuncs.com"),
            (None, None) => {
                return Err(settings.invalid(ENDPOINT, "neither this option nor oss_region is set; set one of them"));
            }
        };
        let invalid = |error: &dyn std::fmt::Display| settings.invalid(ENDPOINT, error.to_string());
        check_endpoint(&endpoint, settings.is_set(ALLOW_HTTP), ALLOW_HTTP).map_err(|reason| invalid(&reason))?;
        let endpoint = Url::parse(&endpoint).map_err(|error| invalid(&error))?;
        let host = endpoint.host().ok_or_else(|| invalid(&"it has no host"))?;
        let region = region.or_else(|| region_of(&host)).or_else(|| settings.is_set(SKIP_SIGNATURE).then(String::new));
        let region = region
            .ok_or_else(|| settings.invalid(REGION, "the endpoint does not contain the region; set this option"))?;
        let style = settings.get(STYLE).map(str::to_ascii_lowercase);
        let is_address = !matches!(host, Host::Domain(name) if name.parse::<IpAddr>().is_err());
        let authority = &endpoint[url::Position::BeforeHost..url::Position::AfterPort];
        let (bucket_url, root) = match style.as_deref() {
            Some("path") => (format!("{}://{authority}/{bucket}", endpoint.scheme()), String::new()),
            None if is_address => (format!("{}://{authority}/{bucket}", endpoint.scheme()), String::new()),
            Some("virtual") | None => (format!("{}://{bucket}.{authority}", endpoint.scheme()), format!("/{bucket}")),
            Some("cname") => (format!("{}://{authority}", endpoint.scheme()), format!("/{bucket}")),
            Some(_) => return Err(settings.invalid(STYLE, "it must be virtual, path or cname")),
        };
        Ok(Self { endpoint, region, bucket_url, root })
    }
}

/// The region in the name of an endpoint: `oss-cn-hangzhou[-internal].aliyuncs.com`, `cn-hangzhou.oss.aliyuncs.com`.
fn region_of(host: &Host<&str>) -> Option<String> {
    let Host::Domain(name) = host else { return None };
    let (first, rest) = name.split_once('.')?;
    if !name.ends_with(".aliyuncs.com") {
        return None;
    }
    let region = match first.strip_prefix("oss-") {
        Some(region) => region.strip_suffix("-internal").unwrap_or(region),
        None if rest.starts_with("oss.") => first,
        None => return None,
    };
    // The accelerated endpoint serves all regions.
    (!region.starts_with("accelerate")).then(|| region.to_owned())
}

/// The source of access keys; `None` if requests are not signed.
fn access_key_source(settings: &Settings, mount: &MountConfig) -> Result<Option<Arc<dyn AccessKeySource>>> {
    if settings.is_set(SKIP_SIGNATURE) {
        return Ok(None);
    }
    if let Some(keys) = AccessKeys::in_settings(settings, &[ID, SECRET, TOKEN])? {
        return Ok(Some(Arc::new(Arc::new(keys))));
    }
    let mut sandbox = Sandbox::new(mount, &KEYS_ADVICE);
    sandbox.set(
        ROLE_VARIABLES.map(|(name, variable)| (variable, settings.get(name).map(|set| set.trim_end_matches('/')))),
    );
    let is_oidc = [ROLE_ARN, PROVIDER_ARN, TOKEN_FILE].iter().all(|name| settings.get(name).is_some());
    Ok(Some(Arc::new(CredentialCache::new(AlibabaLogin { sandbox: Arc::new(sandbox), is_oidc }))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options;
    use citius_understore::Error;

    fn location(uri: &str, pairs: &[(&str, &str)]) -> Result<(String, String, String)> {
        let mut mount = MountConfig::read(uri, &options(pairs))?;
        let settings = read_settings(&mut mount, &BTreeMap::new())?;
        BucketLocation::find(&settings, &mount.bucket).map(|found| (found.bucket_url, found.region, found.root))
    }

    fn settings(own: &[(&str, &str)], variables: &[(&str, &str)]) -> Settings {
        read_settings(&mut MountConfig::read("oss://b", &options(own)).unwrap(), &options(variables)).unwrap()
    }

    #[test]
    fn locates_bucket_by_region_endpoint_or_host() {
        let found = |uri: &str, pairs: &[(&str, &str)]| location(uri, pairs).unwrap();
        let is = |url: &str, region: &str, root: &str| (url.to_owned(), region.to_owned(), root.to_owned());
        let hangzhou = is("https://b.oss-cn-hangzhou.aliyuncs.com", "cn-hangzhou", "/b");
        assert_eq!(found("oss://b", &[("oss_region", "cn-hangzhou")]), hangzhou);
        assert_eq!(found("oss://b", &[("oss_region", "oss-cn-hangzhou")]), hangzhou);
        assert_eq!(found("oss://b", &[("oss_endpoint", "oss-cn-hangzhou.aliyuncs.com")]), hangzhou);
        assert_eq!(found("oss://b.oss-cn-hangzhou.aliyuncs.com/p", &[]), hangzhou);
        let internal = found("oss://b", &[("oss_endpoint", "https://oss-cn-hangzhou-internal.aliyuncs.com")]);
        assert_eq!(internal, is("https://b.oss-cn-hangzhou-internal.aliyuncs.com", "cn-hangzhou", "/b"));
        let dual = found("oss://b", &[("oss_endpoint", "cn-beijing.oss.aliyuncs.com")]);
        assert_eq!(dual, is("https://b.cn-beijing.oss.aliyuncs.com", "cn-beijing", "/b"));
        let local = [("oss_endpoint", "http://127.0.0.1:99"), ("oss_region", "x"), ("oss_allow_http", "true")];
        assert_eq!(found("oss://b", &local), is("http://127.0.0.1:99/b", "x", ""));
        let own = [("oss_endpoint", "data.example.com"), ("oss_region", "x"), ("oss_addressing_style", "cname")];
        assert_eq!(found("oss://b", &own), is("https://data.example.com", "x", "/b"));
        let path = [("oss_endpoint", "h.example.com"), ("oss_region", "x"), ("oss_addressing_style", "path")];
        assert_eq!(found("oss://b", &path), is("https://h.example.com/b", "x", ""));
    }

    #[test]
    fn errors_name_wrong_options_but_no_secrets() {
        let refused = |pairs: &[(&str, &str)]| {
            let error = open("oss://b", &options(pairs)).unwrap_err();
            let text = format!("{error} {error:?}");
            assert!(!text.contains("hidden"), "{text}");
            (error, text)
        };
        let named = |pairs: &[(&str, &str)]| match refused(pairs) {
            (Error::InvalidOption { option, .. }, _) => option,
            (other, _) => panic!("{other}"),
        };
        let (error, text) = refused(&[("oss_access_key_secert", "hidden-value")]);
        assert!(matches!(error, Error::UnknownOption { .. }) && text.contains("did you mean oss_access_key_secret?"));
        let region = ("oss_region", "cn-hangzhou");
        assert_eq!(named(&[region, (ID, "LTAI")]), SECRET);
        assert_eq!(named(&[region, (SECRET, "hidden-value")]), ID);
        assert_eq!(named(&[(ENDPOINT, "oss-accelerate.aliyuncs.com")]), REGION);
        assert_eq!(named(&[(ENDPOINT, "https://id:hidden-value@host")]), ENDPOINT);
        assert_eq!(named(&[region, (STYLE, "odd")]), STYLE);
        assert!(refused(&[(ENDPOINT, "http://127.0.0.1:1"), region]).1.contains("oss_allow_http=true"));
    }

    /// As for Amazon, an option that only allows `http://` must not count as an endpoint, and so must not hide the
    /// environment's endpoint.
    #[test]
    fn options_replace_keys_and_endpoint_of_environment() {
        let variables = [("oss_endpoint", "http://h"), ("oss_access_key_id", "id")];
        let count = |name, value| settings(&[(name, value)], &variables).inherited_of(&[ENDPOINT, ID]).len();
        assert_eq!((count(ALLOW_HTTP, "true"), count(STYLE, "path"), count(SKIP_SIGNATURE, "false")), (2, 2, 2));
        assert_eq!((count(ENDPOINT, "https://o"), count(SKIP_SIGNATURE, "true")), (1, 1));
    }

    /// Regression test: a pod without internet access cannot reach the default STS.
    #[test]
    fn environment_of_a_pod_names_its_sts() {
        assert_eq!(settings(&[], &[("alibaba_cloud_sts_endpoint", "sts.test")]).get(STS_ENDPOINT), Some("sts.test"));
    }

    /// Regression test: the names of Hadoop and Alluxio allowed `http://` for S3, but not for OSS.
    #[test]
    fn allows_http_endpoint_from_alias() {
        let alias = MountSpec::new("oss://b").option("fs.oss.endpoint", "http://h:1");
        let own = MountSpec::new("oss://b").option(ENDPOINT, "http://h:1").option(ALLOW_HTTP, "true");
        assert!(translate(&alias).unwrap() == own);
    }

    #[test]
    fn documentation_lists_all_options() {
        let aliases = ALIASES.iter().map(|alias| alias.name);
        let names = SETTINGS.iter().map(|(name, _)| *name).chain([CA_FILE]).chain(aliases);
        crate::document::lists("Alibaba OSS", names);
    }
}
