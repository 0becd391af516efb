//! Names of Alluxio and Hadoop for the options of `s3://`.
//!
//! - `fs.s3a.bucket.BUCKET.…` sets `fs.s3a.…` for one bucket, and takes precedence over it.
//! - Endpoints of these programs may have no scheme, and never contain the bucket, even with virtual-hosted requests.
//!   `s3.amazonaws.com` stands for all regions, so it is ignored.

use object_store::aws::AmazonS3ConfigKey as Key;

use super::aws::{is_address, service_host};
use citius_store_http::{CA_FILE, is_true};
use citius_understore::{
    MountSpec, Result, Secret,
    alias::{Alias, AliasValue, TranslatedOptions, strip},
};

const BUCKET: &str = "fs.s3a.bucket.";
const ENDPOINT: &str = "aws_endpoint";
const REGION: &str = "aws_region";
const VIRTUAL: &str = "aws_virtual_hosted_style_request";
const ALLOW_HTTP: &str = "aws_allow_http";
/// Whether an endpoint without a scheme uses `https://`.
const SECURE: [&str; 2] = ["alluxio.underfs.s3.secure.http.enabled", "fs.s3a.connection.ssl.enabled"];

pub(crate) const ALIASES: &[Alias] = &[
    Alias::same("s3a.accessKeyId", "aws_access_key_id"),
    Alias::same("s3a.secretKey", "aws_secret_access_key"),
    Alias::same("aws.accessKeyId", "aws_access_key_id"),
    Alias::same("aws.secretKey", "aws_secret_access_key"),
    Alias::same("alluxio.underfs.s3.endpoint", ENDPOINT),
    Alias::same("alluxio.underfs.s3.region", REGION),
    Alias::same("alluxio.underfs.s3.endpoint.region", REGION),
    Alias::negated("alluxio.underfs.s3.disable.dns.buckets", VIRTUAL),
    Alias::negated(SECURE[0], ALLOW_HTTP),
    Alias::fixed("alluxio.underfs.s3.inherit.acl", "false"),
    Alias::ignored("alluxio.underfs.s3.streaming.upload.enabled"),
    Alias::same("fs.s3a.access.key", "aws_access_key_id"),
    Alias::same("fs.s3a.secret.key", "aws_secret_access_key"),
    Alias::same("fs.s3a.session.token", "aws_session_token"),
    Alias {
        name: "fs.s3a.aws.credentials.provider",
        option: "aws_skip_signature",
        value: AliasValue::Converted(skips_signature),
    },
    Alias::same("fs.s3a.endpoint", ENDPOINT),
    Alias::same("fs.s3a.endpoint.region", REGION),
    Alias::negated("fs.s3a.path.style.access", VIRTUAL),
    Alias::negated(SECURE[1], ALLOW_HTTP),
    Alias::same("fs.s3a.requester.pays.enabled", "aws_request_payer"),
    Alias::same("aws_ca_bundle", CA_FILE),
];

/// Translates all options to our own names.
pub(crate) fn translate(spec: &MountSpec) -> Result<MountSpec> {
    let bucket = spec.uri.split_once("://").map_or("", |(_, rest)| rest.split('/').next().unwrap_or(rest));
    let plain = |name: &str| {
        let Some(rest) = strip(name, BUCKET) else { return Ok(None) };
        match rest.strip_prefix(bucket).and_then(|rest| rest.strip_prefix('.')) {
            Some(rest) => Ok(Some(format!("fs.s3a.{rest}"))),
            None => Err(format!("it is for another bucket than {bucket}; leave it out")),
        }
    };
    let mut given = TranslatedOptions::of(spec, same)?.without_bucket_names(plain)?;
    for name in SECURE {
        // `https://` is the default, and the scheme of an endpoint takes precedence.
        if given.get(name).is_some_and(is_true) {
            given.take(name);
        }
    }
    let mut given = given.translated(ALIASES)?;
    complete_endpoint(&mut given, bucket)?;
    Ok(given.into_spec(spec))
}

fn same(name: &str) -> String {
    let name = name.to_ascii_lowercase();
    name.parse::<Key>().map_or(name, |key| key.as_ref().to_owned())
}

/// Converts an endpoint of these programs to ours.
fn complete_endpoint(given: &mut TranslatedOptions, bucket: &str) -> Result<()> {
    let Some((written, endpoint)) = given.by_alias(ENDPOINT) else { return Ok(()) };
    let written = written.to_owned();
    let endpoint = endpoint.trim().trim_end_matches('/').to_owned();
    given.take(ENDPOINT);
    let plain_http = given.by_alias(ALLOW_HTTP).is_some_and(|(_, value)| is_true(value));
    let scheme = if plain_http { "http" } else { "https" };
    let (scheme, host) = endpoint.split_once("://").unwrap_or((scheme, &endpoint));
    if host.eq_ignore_ascii_case("s3.amazonaws.com") {
        return Ok(());
    }
    let region = host.split('.').nth(1).filter(|region| host == service_host("s3", region));
    if let Some(region) = region.filter(|_| given.get(REGION).is_none()) {
        given.put(REGION, &written, Secret::new(region))?;
    }
    let mut endpoint = format!("{scheme}://{host}");
    if is_address(&endpoint) && given.by_alias(VIRTUAL).is_some_and(|(_, value)| is_true(value)) {
        // A bucket cannot be added to an IP address, and these programs do not try.
        given.take(VIRTUAL);
    } else if given.get(VIRTUAL).is_some_and(is_true) {
        endpoint = format!("{scheme}://{bucket}.{host}");
    }
    given.put(ENDPOINT, &written, Secret::new(endpoint))?;
    given.allow_http(ENDPOINT, ALLOW_HTTP)
}

/// Converts a list of Hadoop credential providers, which are Java class names, to whether requests are sent unsigned.
/// Only the anonymous provider gives `true`. Providers that use the keys in the options, or that search for keys, match
/// our default behaviour.
fn skips_signature(classes: &str) -> std::result::Result<String, String> {
    const PACKAGE: &str = "org.apache.hadoop.fs.s3a.";
    // The default provider chain of Amazon's SDK, versions 1 and 2.
    const CHAINS: [&str; 2] = [
        "com.amazonaws.auth.DefaultAWSCredentialsProviderChain",
        "software.amazon.awssdk.auth.credentials.DefaultCredentialsProvider",
    ];
    let skips = |class: &str| match class.trim().strip_prefix(PACKAGE) {
        Some("AnonymousAWSCredentialsProvider") => Some("true"),
        Some("SimpleAWSCredentialsProvider" | "TemporaryAWSCredentialsProvider") => Some("false"),
        None if CHAINS.contains(&class.trim()) => Some("false"),
        _ => None,
    };
    let found: Option<Vec<&str>> = classes.split(',').map(skips).collect();
    match found.as_deref() {
        Some([first, rest @ ..]) if rest.iter().all(|other| other == first) => Ok((*first).to_owned()),
        _ => Err(format!(
            "only {PACKAGE}SimpleAWSCredentialsProvider, TemporaryAWSCredentialsProvider and \
             AnonymousAWSCredentialsProvider are supported, and {}; docs/under-stores.md lists the sources of keys",
            CHAINS[0]
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use citius_understore::Error;

    fn spec(pairs: &[(&str, &str)]) -> MountSpec {
        MountSpec::with("s3://my.bucket/p", pairs)
    }

    fn is_the_same(by_alias: &[(&str, &str)], by_own: &[(&str, &str)]) {
        let by_alias = translate(&spec(by_alias)).unwrap();
        let by_own = spec(by_own);
        let exposed = |spec: &MountSpec| -> Vec<(String, String)> {
            spec.options.iter().map(|(name, value)| (name.clone(), value.expose().to_owned())).collect()
        };
        assert_eq!(exposed(&by_alias), exposed(&by_own));
    }

    #[test]
    fn translates_aliases_to_own_names() {
        let own = [
            ("aws_access_key_id", "id"),
            ("aws_secret_access_key", "secret"),
            ("aws_endpoint", "http://h:9000"),
            ("aws_region", "r"),
            ("aws_virtual_hosted_style_request", "false"),
            ("aws_allow_http", "true"),
        ];
        let alluxio = [
            ("s3a.accessKeyId", "id"),
            ("s3a.secretKey", "secret"),
            ("alluxio.underfs.s3.endpoint", "http://h:9000/"),
            ("alluxio.underfs.s3.endpoint.region", "r"),
            ("alluxio.underfs.s3.disable.dns.buckets", "true"),
            ("alluxio.underfs.s3.secure.http.enabled", "false"),
            ("alluxio.underfs.s3.inherit.acl", "false"),
        ];
        is_the_same(&alluxio, &own);
        let hadoop = [
            ("fs.s3a.access.key", "id"),
            ("fs.s3a.secret.key", "secret"),
            ("fs.s3a.endpoint", "h:9000"),
            ("fs.s3a.endpoint.region", "everybody's"),
            ("fs.s3a.bucket.my.bucket.endpoint.region", "r"),
            ("fs.s3a.path.style.access", "true"),
            ("fs.s3a.connection.ssl.enabled", "false"),
        ];
        is_the_same(&hadoop, &own);
        is_the_same(
            &[("aws.accessKeyId", "a"), ("fs.s3a.session.token", "t")],
            &[("aws_access_key_id", "a"), ("aws_session_token", "t")],
        );
        is_the_same(
            &[("fs.s3a.aws.credentials.provider", "org.apache.hadoop.fs.s3a.AnonymousAWSCredentialsProvider")],
            &[("aws_skip_signature", "true")],
        );
        is_the_same(
            &[("fs.s3a.aws.credentials.provider", "com.amazonaws.auth.DefaultAWSCredentialsProviderChain")],
            &[("aws_skip_signature", "false")],
        );
    }

    #[test]
    fn completes_endpoints() {
        is_the_same(
            &[("fs.s3a.endpoint", "s3.amazonaws.com"), ("fs.s3a.endpoint.region", "r")],
            &[("aws_region", "r")],
        );
        is_the_same(
            &[("fs.s3a.endpoint", "s3.eu-west-1.amazonaws.com"), ("fs.s3a.path.style.access", "false")],
            &[
                ("aws_endpoint", "https://my.bucket.s3.eu-west-1.amazonaws.com"),
                ("aws_region", "eu-west-1"),
                ("aws_virtual_hosted_style_request", "true"),
            ],
        );
        is_the_same(
            &[("alluxio.underfs.s3.endpoint", "http://h:9000")],
            &[("aws_endpoint", "http://h:9000"), ("aws_allow_http", "true")],
        );
        is_the_same(
            &[("fs.s3a.endpoint", "s3.cn-north-1.amazonaws.com.cn")],
            &[("aws_endpoint", "https://s3.cn-north-1.amazonaws.com.cn"), ("aws_region", "cn-north-1")],
        );
        // An endpoint in our own option is not changed.
        is_the_same(&[("aws_endpoint", "https://h/")], &[("aws_endpoint", "https://h/")]);
    }

    /// Regression test: Hadoop's default settings were refused beside an endpoint with `http://`, and so was the remedy
    /// that the error suggested.
    #[test]
    fn scheme_of_endpoint_takes_precedence() {
        let hadoop = [
            ("fs.s3a.endpoint", "http://10.0.0.1:9000"),
            ("fs.s3a.connection.ssl.enabled", "true"),
            ("fs.s3a.path.style.access", "false"),
        ];
        let own = [("aws_endpoint", "http://10.0.0.1:9000"), ("aws_allow_http", "true")];
        is_the_same(&hadoop, &own);
        is_the_same(&[&hadoop[..], &own[1..]].concat(), &own);
        is_the_same(
            &[("fs.s3a.endpoint", "h:9000"), ("fs.s3a.connection.ssl.enabled", "true")],
            &[("aws_endpoint", "https://h:9000")],
        );
    }

    #[test]
    fn refuses_unsupported_aliases() {
        let refused = |pairs: &[(&str, &str)]| match translate(&spec(pairs)).unwrap_err() {
            Error::InvalidOption { option, reason, .. } => (option, reason),
            other => panic!("{other}"),
        };
        assert_eq!(refused(&[("fs.s3a.bucket.other.endpoint", "h")]).0, "fs.s3a.bucket.other.endpoint");
        assert_eq!(refused(&[("alluxio.underfs.s3.inherit.acl", "true")]).0, "alluxio.underfs.s3.inherit.acl");
        assert_eq!(
            refused(&[("fs.s3a.aws.credentials.provider", "com.example.Own")]).0,
            "fs.s3a.aws.credentials.provider"
        );
        // The error names whichever of our own names the user wrote.
        let (option, reason) = refused(&[("access_key_id", "a"), ("s3a.accessKeyId", "b")]);
        assert!(option == "s3a.accessKeyId" && reason.contains("access_key_id"), "{option}: {reason}");
        let unknown = translate(&spec(&[("fs.s3a.block.size", "1")]))
            .map(|spec| super::super::open_aws(&spec.uri, &spec.options));
        assert!(matches!(unknown, Ok(Err(Error::UnknownOption { option, .. })) if option == "fs.s3a.block.size"));
    }
}
