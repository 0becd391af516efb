//! `s3://`: from URI and options to a connected store.
//!
//! Options have the names of `object_store` (`aws_endpoint`, `aws_access_key_id`, …). `aws_settings.rs` adds the
//! environment and the profile, and `aws_keys.rs` gets the keys. If an option names a role, they serve only to assume it.
//! Opening a store sends no request; [`citius_understore::UnderStore::check`] does.

use std::sync::atomic::AtomicBool;
use std::{collections::BTreeMap, sync::Arc};

use object_store::{aws::AmazonS3ConfigKey as Key, client::ClientConfigKey};
use url::{Host, Url};

use super::{
    S3,
    aws_keys::find_keys,
    aws_settings::{FIPS, merge, with_variables},
    bucket_kind::{BucketKind, Hosts},
    client::Client,
    dialect,
    encryption::{self, Encryption},
    express::SessionSigner,
    part_digests::PartDigests,
    profile::{CONFIG_FILE, CREDENTIALS_FILE, PROFILE, Profile},
    region::RegionFinder,
    signers::V4Signer,
    sqs::{EVENTS_QUEUE, Queue},
    v4::{AWS4, AWS4_EXPRESS},
};
use crate::{
    connect::{MountConfig, environment, payer},
    object::ObjectStore,
    settings::{NO_EFFECT, Settings},
};
use citius_store_http::{CA_FILE, ServiceClient, Signer};
use citius_understore::{Advice, Error, Result, Secret, TrafficSettings, redact};

/// The most common options. The error for an unknown option suggests the nearest of these.
const COMMON_OPTIONS: &[&str] = &[
    "aws_endpoint",
    "aws_access_key_id",
    "aws_secret_access_key",
    "aws_session_token",
    PROFILE,
    CREDENTIALS_FILE,
    CONFIG_FILE,
    "aws_region",
    "aws_allow_http",
    "aws_virtual_hosted_style_request",
    "aws_skip_signature",
    "aws_unsigned_payload",
    "aws_request_payer",
    encryption::ALGORITHM_OPTION,
    encryption::KEY_OPTION,
    encryption::BUCKET_KEY_OPTION,
    "aws_web_identity_token_file",
    "aws_role_arn",
    METADATA_DISABLED,
    EVENTS_QUEUE,
    CA_FILE,
    "allow_invalid_certificates",
    "proxy_url",
];

pub(super) const METADATA_DISABLED: &str = "aws_ec2_metadata_disabled";

pub(super) static ADVICE: Advice = Advice {
    bucket: "bucket",
    missing_bucket: "create it, or check its name and aws_endpoint",
    unreachable: "check that it runs, aws_endpoint and the network",
    wrong_keys: "check aws_access_key_id, aws_secret_access_key and, for temporary keys, aws_session_token; without \
                 these options, check the environment variables AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and \
                 AWS_SESSION_TOKEN, or the keys in the profile",
    missing_keys: "set the mount options aws_access_key_id and aws_secret_access_key, or aws_profile, with \
                   --option NAME=VALUE; or start the servers with the environment variables AWS_ACCESS_KEY_ID and \
                   AWS_SECRET_ACCESS_KEY; or set aws_skip_signature=true for a public bucket",
    wrong_region: "set aws_region",
};

/// For errors of the servers that issue access keys.
pub(super) static KEYS_ADVICE: Advice = Advice { unreachable: "check that this server issues access keys", ..ADVICE };

/// Amazon's domains other than `amazonaws.com`, with the prefixes of their regions. Source: the SDKs'
/// `partitions.json`.
const DOMAINS: [(&str, &str); 6] = [
    ("cn-", "amazonaws.com.cn"),
    ("eusc-", "amazonaws.eu"),
    ("us-iso-", "c2s.ic.gov"),
    ("us-isob-", "sc2s.sgov.gov"),
    ("us-isof-", "csp.hci.ic.gov"),
    ("eu-isoe-", "cloud.adc-e.uk"),
];

/// Host of an Amazon service in a region.
pub(super) fn service_host(service: &str, region: &str) -> String {
    let own = DOMAINS.iter().find(|(beginning, _)| region.starts_with(beginning));
    format!("{service}.{region}.{}", own.map_or("amazonaws.com", |(_, domain)| domain))
}

/// Opens `s3://bucket[/prefix]` with its options.
pub(crate) fn open(uri: &str, options: &BTreeMap<String, Secret>) -> Result<ObjectStore> {
    let (s3, prefix) = connect(uri, options)?;
    let traffic = s3.client.web.traffic.clone();
    Ok(ObjectStore::in_bucket(&s3.client.bucket.clone(), redact(uri), prefix, traffic, Box::new(s3)))
}

/// Connects to the bucket of a URI. Also returns the prefix.
pub(crate) fn connect(uri: &str, options: &BTreeMap<String, Secret>) -> Result<(S3, String)> {
    let mut mount = MountConfig::read(uri, options)?;
    let queue_url = mount.options.remove(EVENTS_QUEUE);
    let encryption = Encryption::take(&mut mount)?;
    let (settings, profile) = read_settings(&mut mount)?;
    let hosts = Hosts { is_fips: settings.is_set(FIPS), is_dual_stack: settings.is_set(Key::UseDualstackEndpoint) };
    let bucket = mount.bucket.clone();
    let kind = BucketKind::of(&bucket)
        .map_err(|reason| Error::InvalidUri { uri: mount.shown.clone(), reason: reason.to_owned() })?;
    let has_region_option = settings.has_option(&[Key::Region, Key::DefaultRegion]);
    let region = match kind.region() {
        Some(region) if !(has_region_option && kind.is_directory()) => region,
        _ => settings.get(Key::Region).or(settings.get(Key::DefaultRegion)).unwrap_or("us-east-1").to_owned(),
    };
    let custom =
        settings.get(Key::S3Endpoint).or(settings.get(Key::Endpoint)).map(|endpoint| endpoint.trim_end_matches('/'));
    let endpoint = custom.map_or_else(|| format!("https://{}", kind.host(&region, hosts)), str::to_owned);
    let bucket_url = url_of_bucket(&endpoint, kind, &settings, &mount)?;
    let (http, traffic) = mount.open()?;
    let signer = V4Signer {
        source: find_keys(&mount, &settings, &region, profile)?,
        scheme: if kind.is_directory() { &AWS4_EXPRESS } else { &AWS4 },
        region: region.clone(),
        root: String::new(),
        signs_content: !settings.is_set(Key::UnsignedPayload),
        endpoint: endpoint.clone(),
        advice: &ADVICE,
    };
    let queue = queue_url.map(|url| Queue::new(url.expose(), &signer, &mount)).transpose()?;
    let of_bucket = |signer| ServiceClient::new(http.clone(), traffic.clone(), bucket_url.clone(), &ADVICE, signer);
    let mut sessions = None;
    let signer: Option<Arc<dyn Signer>> = match (!settings.is_set(Key::SkipSignature)).then_some(signer) {
        Some(own) if kind.is_directory() => Some(sessions.insert(Arc::new(SessionSigner::new(own, of_bucket))).clone()),
        signer if has_region_option || kind != BucketKind::General => signer.map(|signer| Arc::new(signer) as _),
        signer => Some(Arc::new(RegionFinder::new(signer, &region, custom.is_none().then(|| of_bucket(None))))),
    };
    let web = ServiceClient::new(http, traffic, endpoint, &ADVICE, signer);
    let payer = payer(settings.get(Key::RequestPayer)).map_err(|reason| mount.invalid("aws_request_payer", reason))?;
    let part_digests = match kind.is_directory() {
        true => PartDigests::default(),
        false => PartDigests::new(custom.is_none(), &bucket_url, &mount.prefix),
    };
    let dialect = if kind.is_directory() { &dialect::EXPRESS } else { &dialect::S3 };
    let rules = if kind.is_directory() { dialect.rules } else { dialect::rules_at(custom) };
    let needs_md5 = AtomicBool::new(false);
    let client = Client { web, dialect, region, bucket, bucket_url, payer, needs_md5, encryption };
    Ok((S3 { queue, part_digests, sessions, ..S3::new(client, rules) }, mount.prefix.clone()))
}

/// Merges the options, the environment and the profile. Also returns the profile, if it is to give the keys.
pub(super) fn read_settings(mount: &mut MountConfig) -> Result<(Settings, Option<Profile>)> {
    let mut settings = with_variables(Settings::of(mount, |name| usual_name(name, mount))?, environment());
    check_options(&settings)?;
    let profile = merge(&mut settings).map_err(|reason| mount.invalid(PROFILE, reason))?;
    if let Some(file) = settings.get("aws_ca_bundle") {
        mount.trust("AWS_CA_BUNDLE", file)?;
    }
    mount.configure(&settings);
    check_companions(&settings)?;
    Ok((settings, profile))
}

/// The URL of the bucket at an endpoint.
fn url_of_bucket(endpoint: &str, kind: BucketKind<'_>, settings: &Settings, mount: &MountConfig) -> Result<String> {
    mount.check_endpoint("aws_endpoint", endpoint, "aws_allow_http")?;
    let is_virtual_hosted = settings.is_set(Key::VirtualHostedStyleRequest);
    let is_own_endpoint = settings.has_option(&[Key::S3Endpoint, Key::Endpoint]);
    let in_path = format!("{endpoint}/{}", mount.bucket);
    if is_address(endpoint) {
        let reason = "aws_endpoint is an IP address, which cannot be prefixed with a bucket; leave this option out";
        return match kind {
            BucketKind::AccessPoint { .. } => Err(mount.invalid("aws_endpoint", reason)),
            _ if is_virtual_hosted && is_own_endpoint => Err(mount.invalid("aws_virtual_hosted_style_request", reason)),
            _ => Ok(in_path),
        };
    }
    Ok(match kind.label() {
        Some(label) => with_bucket(endpoint, &label),
        None if !is_virtual_hosted => in_path,
        None if is_own_endpoint => endpoint.to_owned(),
        // Other programs put the bucket before the host of an endpoint in the environment or a profile, so we do as
        // well.
        None => with_bucket(endpoint, &mount.bucket),
    })
}

/// Adds the bucket to the host of an endpoint, unless it is there already.
fn with_bucket(endpoint: &str, bucket: &str) -> String {
    match endpoint.split_once("://") {
        Some((scheme, host)) if !host.starts_with(&format!("{bucket}.")) => format!("{scheme}://{bucket}.{host}"),
        _ => endpoint.to_owned(),
    }
}

/// Whether the host of an endpoint is an IP address.
pub(super) fn is_address(endpoint: &str) -> bool {
    let url = Url::parse(endpoint).ok();
    url.is_some_and(|url| matches!(url.host(), Some(Host::Ipv4(_) | Host::Ipv6(_))))
}

/// Refuses options that would have no effect beside the others.
fn check_options(settings: &Settings) -> Result<()> {
    const KEYS: &str = "aws_access_key_id";
    const TOKEN_FILE: &str = "aws_web_identity_token_file";
    const RELATIVE_URI: &str = "aws_container_credentials_relative_uri";
    const FULL_URI: &str = "aws_container_credentials_full_uri";
    const UNSIGNED: &str = "aws_skip_signature";
    settings.check_switches(&[UNSIGNED, METADATA_DISABLED])?;
    settings.check_switches(&[Key::UnsignedPayload, Key::VirtualHostedStyleRequest, Key::ImdsV1Fallback])?;
    settings.check_exclusive(&[&[KEYS], &[TOKEN_FILE], &[RELATIVE_URI], &[FULL_URI], &[UNSIGNED]])?;
    settings.check_exclusive(&[&[UNSIGNED], &["aws_role_arn", "aws_role_session_name"]])?;
    settings.check_needs("aws_session_token", &[KEYS, "aws_secret_access_key"])?;
    settings.check_needs("aws_role_arn", &[KEYS, PROFILE, TOKEN_FILE, RELATIVE_URI, FULL_URI])?;
    match (settings.option(Key::Endpoint), settings.option(Key::S3Endpoint)) {
        (Some(one), Some(other)) if one != other => {
            Err(settings.invalid(Key::Endpoint, "aws_endpoint_url_s3 names another server; remove one of them"))
        }
        _ => Ok(()),
    }
}

/// Refuses an option that needs another setting, which the environment or a profile could have supplied.
fn check_companions(settings: &Settings) -> Result<()> {
    const ROLE: &str = "it needs aws_role_arn, which is not set";
    const CONTAINER: &str = "it needs aws_container_credentials_relative_uri or aws_container_credentials_full_uri";
    let has = |key: Key| settings.get(key).is_some();
    // A role in the environment is assumed only with a token, and only if there are no keys.
    let has_role = settings.has_option(&[Key::RoleArn]) || has(Key::WebIdentityTokenFile) && !has(Key::AccessKeyId);
    let has_container = has(Key::ContainerCredentialsRelativeUri) || has(Key::ContainerCredentialsFullUri);
    let needs =
        [(Key::RoleSessionName, has_role, ROLE), (Key::ContainerAuthorizationTokenFile, has_container, CONTAINER)];
    match needs.into_iter().find(|(key, is_met, _)| settings.option(key).is_some() && !is_met) {
        Some((key, _, reason)) => Err(settings.invalid(key, reason)),
        None => Ok(()),
    }
}

fn usual_name(name: &str, mount: &MountConfig) -> Result<String> {
    let reason = match name.parse() {
        Err(_) if COMMON_OPTIONS.contains(&name) => return Ok(name.to_owned()),
        Err(_) => return Err(TrafficSettings::unknown_option(name, COMMON_OPTIONS, &mount.shown)),
        Ok(Key::Bucket) => "the URI names the bucket; leave this option out",
        Ok(Key::S3Express) => "a directory bucket is recognized by its name; leave this option out",
        // These would need further headers on each of our requests.
        Ok(Key::Checksum | Key::Encryption(_)) => "this is not supported; use the bucket's own checksums",
        // Citius sends conditions in this way anyway.
        Ok(Key::ConditionalPut) if mount.options[name].expose() != "etag" => NO_EFFECT,
        Ok(Key::CopyIfNotExists | Key::DisableTagging | Key::DisableBulkDelete) => NO_EFFECT,
        Ok(Key::Client(ClientConfigKey::DefaultContentType)) => NO_EFFECT,
        Ok(key) => return Ok(key.as_ref().to_owned()),
    };
    Err(mount.invalid(name, reason))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::options;

    #[test]
    fn errors_name_wrong_options_but_no_secrets() {
        let refused = |pairs: &[(&str, &str)]| open("s3://b", &options(pairs)).unwrap_err();
        let error = refused(&[("aws_acess_key_id", "hidden-value")]);
        assert!(matches!(&error, Error::UnknownOption { option, .. } if option == "aws_acess_key_id"));
        assert!(error.to_string().contains("did you mean aws_access_key_id?") && !error.to_string().contains("hidden"));
        let error = refused(&[("aws_endpoint", "http://127.0.0.1:1")]);
        assert!(error.to_string().contains("aws_allow_http=true"), "{error}");
        let error = refused(&[("aws_endpoint", "https://key:hidden-value@host")]);
        assert!(matches!(error, Error::InvalidOption { .. }) && !error.to_string().contains("hidden"));
        let error = refused(&[("aws_access_key_id", "only-half")]);
        assert!(matches!(&error, Error::InvalidOption { option, .. } if option == "aws_secret_access_key"), "{error}");
        assert!(matches!(refused(&[("aws_bucket", "other")]), Error::InvalidOption { .. }));
        let in_host = "aws_virtual_hosted_style_request";
        assert!(refused(&[(in_host, "maybe")]).to_string().contains("neither true nor false"));
        for address in ["https://10.0.0.1:9000", "https://[::1]"] {
            let error = refused(&[("aws_endpoint", address), (in_host, "true")]);
            assert!(matches!(&error, Error::InvalidOption { option, .. } if option == in_host), "{error}");
        }
    }

    /// Regression test: if the token file was named in the profile, the error said that none was set.
    #[test]
    fn role_takes_token_file_from_profile() {
        let role = ("aws_role_arn", "arn:aws:iam::123456789012:role/storage");
        let session = ("aws_role_session_name", "x");
        let folder = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| {
            let file = folder.path().join(name);
            std::fs::write(&file, text).unwrap();
            file.display().to_string()
        };
        let config = format!("[profile pod]\nrole_arn = {}\nweb_identity_token_file = /token\n", role.1);
        let config = file("config", &config);
        let none = file("credentials", "");
        let pod = [("aws_profile", "pod"), ("aws_config_file", &*config), ("aws_shared_credentials_file", &*none)];
        for other in [role, session] {
            open("s3://b", &options(&[pod[0], pod[1], pod[2], other])).unwrap();
        }
        let error = open("s3://b", &options(&[role])).unwrap_err();
        assert!(error.to_string().contains("aws_web_identity_token_file"), "{error}");
    }

    #[tokio::test]
    async fn disabled_metadata_service_gets_no_request() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        let server = format!("http://{}", listener.local_addr().unwrap());
        let given = [
            (METADATA_DISABLED, "True"),
            ("aws_metadata_endpoint", server.as_str()),
            (CONFIG_FILE, "/nonexistent/config"),
            (CREDENTIALS_FILE, "/nonexistent/credentials"),
        ];
        let (s3, _) = connect("s3://b", &options(&given)).unwrap();
        let error = s3.client.web.check_keys().await.unwrap_err();
        assert!(matches!(error, Error::MissingKeys { .. }), "{error}");
        assert!(error.to_string().contains("metadata service is disabled by aws_ec2_metadata_disabled"), "{error}");
        assert_eq!(listener.accept().unwrap_err().kind(), std::io::ErrorKind::WouldBlock);
    }

    fn bucket_url(pairs: &[(&str, &str)]) -> String {
        connect("s3://b", &options(pairs)).unwrap().0.client.bucket_url
    }

    /// Regression test: with Hadoop's usual settings, requests went to a host without the bucket, and the first part of
    /// the path was taken for a bucket.
    #[test]
    fn adds_bucket_to_host_from_profile() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("config");
        let in_profile = |endpoint: &str| {
            std::fs::write(&file, format!("[profile near]\nendpoint_url = {endpoint}\n")).unwrap();
            let file = file.display().to_string();
            let given = [("aws_profile", "near"), ("aws_config_file", &file), ("aws_skip_signature", "true")];
            bucket_url(&[given[0], given[1], given[2], ("aws_virtual_hosted_style_request", "true")])
        };
        assert_eq!(in_profile("https://h:9000"), "https://b.h:9000");
        assert_eq!(in_profile("https://b.h"), "https://b.h");
        assert_eq!(in_profile("https://10.0.0.1"), "https://10.0.0.1/b");
    }

    #[test]
    fn reads_endpoint_from_profile() {
        let folder = tempfile::tempdir().unwrap();
        let [config, credentials] =
            ["config", "credentials"].map(|name| folder.path().join(name).display().to_string());
        let section = "[services near]\ns3 =\n  endpoint_url = https://h:9000\n";
        std::fs::write(&config, format!("[profile work]\nservices = near\nendpoint_url = https://all\n{section}"))
            .unwrap();
        std::fs::write(&credentials, "[work]\naws_access_key_id = id\naws_secret_access_key = s\n").unwrap();
        let work = [(PROFILE, "work"), (CONFIG_FILE, &*config), (CREDENTIALS_FILE, &*credentials)];
        assert_eq!(bucket_url(&work), "https://h:9000/b");
        assert_eq!(bucket_url(&[&work[..], &[("aws_endpoint", "https://own")]].concat()), "https://own/b");
    }

    #[test]
    fn uses_domain_of_region() {
        let domains = [
            ("eu-west-1", "amazonaws.com"),
            ("us-gov-west-1", "amazonaws.com"),
            ("cn-north-1", "amazonaws.com.cn"),
            ("eusc-de-east-1", "amazonaws.eu"),
            ("us-iso-east-1", "c2s.ic.gov"),
            ("us-isob-east-1", "sc2s.sgov.gov"),
        ];
        for (region, domain) in domains {
            let region_is = ("aws_region", region);
            assert_eq!(bucket_url(&[region_is]), format!("https://s3.{region}.{domain}/b"));
            let in_host = [region_is, ("aws_virtual_hosted_style_request", "true")];
            assert_eq!(bucket_url(&in_host), format!("https://b.s3.{region}.{domain}"));
            assert_eq!(service_host("sts", region), format!("sts.{region}.{domain}"));
        }
    }

    #[test]
    fn documentation_lists_all_options() {
        let aliases = crate::s3::AWS_ALIASES.iter().map(|alias| alias.name);
        let per_bucket = ["fs.s3a.bucket.BUCKET.…"];
        crate::document::lists("Amazon S3", COMMON_OPTIONS.iter().copied().chain(aliases).chain(per_bucket));
    }
}
