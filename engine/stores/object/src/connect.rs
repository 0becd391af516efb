//! Mount options that the object stores share: URI, traffic limits, connections and endpoints.

use std::{collections::BTreeMap, str::FromStr};

use object_store::{
    ClientOptions,
    client::{ClientConfigKey, HttpClient},
};
use url::Url;

use crate::{object::check_prefix, settings::Settings};
use citius_store_http::{CA_FILE, TrafficConnector, client_options, is_false, is_true};
use citius_understore::{Error, Result, Secret, Traffic, TrafficSettings, redact};

/// URI and options of a mount, before those of its dialect are read.
pub(crate) struct MountConfig {
    /// The URI without secrets, for errors.
    pub(crate) shown: String,
    pub(crate) bucket: String,
    /// Without a slash at either end.
    pub(crate) prefix: String,
    pub(crate) governor: TrafficConnector,
    pub(crate) client_options: ClientOptions,
    /// Other options than those of [`Traffic`], by their names in lower case.
    pub(crate) options: BTreeMap<String, Secret>,
}

impl MountConfig {
    /// Reads a URI of the form `SCHEME://BUCKET/PREFIX`.
    pub(crate) fn read(uri: &str, options: &BTreeMap<String, Secret>) -> Result<Self> {
        Self::new(uri, split_uri(uri, &redact(uri))?, options)
    }

    pub(crate) fn new(
        uri: &str,
        (bucket, prefix): (String, String),
        options: &BTreeMap<String, Secret>,
    ) -> Result<Self> {
        let shown = redact(uri);
        let (rules, options) = TrafficSettings::split(options, &shown)?;
        let client_options = client_options(&rules);
        let governor = TrafficConnector::new(Traffic::new(rules));
        let options = options.into_iter().map(|(name, value)| (name.to_ascii_lowercase(), trimmed(&value))).collect();
        let mut mount = Self { shown, bucket, prefix, governor, client_options, options };
        if let Some(file) = mount.options.remove(CA_FILE) {
            mount.trust(CA_FILE, file.expose())?;
        }
        Ok(mount)
    }

    /// Applies the settings of connections to those that are opened from now on.
    pub(crate) fn configure(&mut self, settings: &Settings) {
        for (key, value) in settings.iter().filter_map(|(name, value)| Some((name.parse().ok()?, value))) {
            self.client_options = std::mem::take(&mut self.client_options).with_config(key, value.expose());
        }
    }

    /// Opens the connections to the store.
    pub(crate) fn open(&self) -> Result<(HttpClient, Traffic)> {
        self.governor
            .open(&self.client_options)
            .map_err(|reason| self.invalid("one of the connection's options", reason))
    }

    /// Also trusts the certificate authorities in a file. `option` names the setting with the file.
    pub(crate) fn trust(&mut self, option: &str, file: &str) -> Result<()> {
        self.governor.trust(file).map_err(|reason| self.invalid(option, reason))
    }

    pub(crate) fn invalid(&self, option: &str, reason: impl Into<String>) -> Error {
        Error::InvalidOption { uri: self.shown.clone(), option: option.to_owned(), reason: reason.into() }
    }

    /// As [`check_endpoint`], for the value of `option`.
    pub(crate) fn check_endpoint(&self, option: &str, endpoint: &str, http_option: &str) -> Result<()> {
        let allows_http = allows_http(&self.client_options);
        check_endpoint(endpoint, allows_http, http_option).map_err(|reason| self.invalid(option, reason))
    }
}

pub(crate) fn allows_http(options: &ClientOptions) -> bool {
    options.get_config_value(&ClientConfigKey::AllowHttp).is_some_and(|value| is_true(&value))
}

/// Refuses an invalid endpoint, and one without encryption unless the option `http_option` allows that.
pub(crate) fn check_endpoint(endpoint: &str, allows_http: bool, http_option: &str) -> Result<(), String> {
    let url = Url::parse(endpoint).map_err(|error| format!("{error}; write https://host:port"))?;
    if !url.username().is_empty() || url.password().is_some() {
        Err("it must not contain keys; give them as options".into())
    } else if url.host_str().is_none() || !matches!(url.scheme(), "http" | "https") {
        Err("it does not have the form https://host:port".into())
    } else if url.scheme() == "http" && !allows_http {
        Err(format!("http:// sends data unencrypted; to allow that, set {http_option}=true"))
    } else {
        Ok(())
    }
}

/// The value of the request payer header, if the option says that the requester pays: `true`, or `requester` as in
/// other tools.
pub(crate) fn payer(option: Option<&str>) -> Result<Option<String>, &'static str> {
    const REQUESTER: &str = "requester";
    match option {
        Some(value) if is_true(value) || value.eq_ignore_ascii_case(REQUESTER) => Ok(Some(REQUESTER.to_owned())),
        Some(value) if !value.is_empty() && !is_false(value) => Err("it must be true, false or requester"),
        _ => Ok(None),
    }
}

/// Splits a URI into bucket and prefix.
fn split_uri(uri: &str, shown: &str) -> Result<(String, String)> {
    let refuse = |reason: String| Err(Error::InvalidUri { uri: shown.to_owned(), reason });
    let (scheme, rest) = uri.split_once("://").unwrap_or(("s3", ""));
    let is_arn = scheme.starts_with("s3") && rest.starts_with("arn:");
    // The ARN of an access point has a slash of its own.
    let has_slash = is_arn && rest.split('/').next().is_some_and(|first| first.ends_with(":accesspoint"));
    let end = rest.match_indices('/').nth(usize::from(has_slash)).map_or(rest.len(), |(slash, _)| slash);
    let (bucket, prefix) = (&rest[..end], rest.get(end + 1..).unwrap_or_default());
    if bucket.is_empty() {
        let noun = if scheme == "swift" { "container" } else { "bucket" };
        return refuse(format!("it names no {noun}; write {scheme}://{noun} or {scheme}://{noun}/prefix"));
    }
    if !is_arn && bucket.contains(['@', ':']) {
        return refuse("it must not contain keys or a port; give them as options".to_owned());
    }
    Ok((bucket.to_owned(), check_prefix(prefix, shown)?))
}

/// The variables of the environment that are text and not empty, by their names in lower case. As for the makers' tools,
/// only names in upper case count.
pub(crate) fn environment() -> BTreeMap<String, Secret> {
    let text = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
        let name = name.into_string().ok().filter(|name| !name.contains(char::is_lowercase))?;
        Some((name.to_ascii_lowercase(), trimmed(&Secret::new(value.into_string().ok()?))))
    };
    std::env::vars_os().filter_map(text).filter(|(_, value)| !value.expose().is_empty()).collect()
}

/// The variables that begin with `prefix`, under their own names and under the usual names of `object_store`'s keys.
pub(crate) fn with_usual_names<K: FromStr + AsRef<str>>(
    prefix: &str,
    variables: BTreeMap<String, Secret>,
) -> impl Iterator<Item = (String, Secret)> {
    variables.into_iter().filter(move |(name, _)| name.starts_with(prefix)).flat_map(|(name, value)| {
        let usual = name.parse::<K>().ok().map(|key| (key.as_ref().to_owned(), value.clone()));
        usual.into_iter().chain([(name, value)])
    })
}

/// Removes white space around a value from a file. No access key has it, and signatures made with it would be wrong.
fn trimmed(value: &Secret) -> Secret {
    Secret::new(value.expose().trim())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn trims_line_ends_from_keys() {
        let options = crate::options(&[("AWS_Secret_Access_Key", "s\r\n"), ("aws_session_token", " t\n")]);
        let mount = MountConfig::read("s3://b", &options).unwrap();
        assert_eq!(mount.options.values().map(Secret::expose).collect::<Vec<_>>(), ["s", "t"]);
    }

    #[test]
    fn splits_bucket_and_prefix() {
        assert_eq!(split_uri("s3://b", "").unwrap(), ("b".into(), String::new()));
        assert_eq!(split_uri("gs://b/p/q/", "").unwrap(), ("b".into(), "p/q".into()));
        assert_eq!(split_uri("s3a://b/a%20b", "").unwrap(), ("b".into(), "a%20b".into()));
        assert_eq!(split_uri("swift://c.with.dots/p/", "").unwrap(), ("c.with.dots".into(), "p".into()));
        for bad in ["swift://", "s3://", "oss:///p", "s3://k:s@b/p", "s3://b/../c", "gs://b//p"] {
            assert!(matches!(split_uri(bad, bad), Err(Error::InvalidUri { .. })), "{bad}");
        }
    }
}
