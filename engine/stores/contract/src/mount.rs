//! The description of a mount, as users write it: a URI and options.

use std::{borrow::Cow, collections::BTreeMap, fmt};

use crate::{
    Error, Result, Secret, redact,
    secret::{is_shown, shown_value},
};

/// An under-store to mount.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct MountSpec {
    /// `s3://bucket/prefix`, `file:///folder`, or the absolute path of a folder.
    pub uri: String,
    /// Options by name. All values are treated as secrets.
    pub options: BTreeMap<String, Secret>,
    /// Whether writes are refused.
    pub read_only: bool,
}

impl MountSpec {
    /// Creates a writable mount without options.
    pub fn new(uri: impl Into<String>) -> Self {
        Self { uri: uri.into(), options: BTreeMap::new(), read_only: false }
    }

    /// Adds an option.
    pub fn option(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.options.insert(name.into(), Secret::new(value));
        self
    }

    /// Creates a writable mount with options.
    pub fn with(uri: &str, options: &[(&str, &str)]) -> Self {
        options.iter().fold(Self::new(uri), |spec, (name, value)| spec.option(*name, *value))
    }

    /// Returns the URI without credentials.
    pub fn redacted_uri(&self) -> String {
        redact(&self.uri)
    }

    /// Returns the options, with `***` in place of every secret value. `is_shown` returns whether the value of an
    /// option is harmless.
    pub(crate) fn options_shown_if(&self, is_shown: impl Fn(&str) -> bool) -> BTreeMap<String, String> {
        let shown = |(name, value): (&String, &Secret)| {
            let value = if is_shown(name) { shown_value(value.expose()) } else { value.to_string() };
            (name.clone(), value)
        };
        self.options.iter().map(shown).collect()
    }
}

impl fmt::Debug for MountSpec {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MountSpec")
            .field("uri", &self.redacted_uri())
            .field("options", &self.options_shown_if(is_shown))
            .field("read_only", &self.read_only)
            .finish()
    }
}

/// Converts the scheme of a URI to lower case. Schemes are case-insensitive, so URIs are stored in this form.
pub fn with_lowercase_scheme(uri: &str) -> Cow<'_, str> {
    match uri.split_once(':') {
        Some((scheme, rest)) if !scheme.contains('/') && scheme.bytes().any(|byte| byte.is_ascii_uppercase()) => {
            format!("{}:{rest}", scheme.to_ascii_lowercase()).into()
        }
        _ => uri.into(),
    }
}

/// Refuses a query or a fragment in the URI of a mount. Stores would take it for a part of the path, and [`redact`]
/// would hide it, so the mount would serve another place than the one that listings show. In the path of a local
/// folder, `?` and `#` are ordinary characters.
///
/// # Errors
/// `InvalidUri`, without the query, which may contain a secret.
pub(crate) fn check_no_query(uri: &str) -> Result<()> {
    let is_folder = uri.starts_with('/') || with_lowercase_scheme(uri).starts_with("file:");
    if is_folder || !uri.contains("://") || !uri.contains(['?', '#']) {
        return Ok(());
    }
    let advice = if uri.contains("sig=") {
        "give a SAS token as the option azure_storage_sas_key"
    } else {
        "give keys and other settings as options"
    };
    let reason = format!("it must not contain a query (?) or a fragment (#); {advice}");
    Err(Error::InvalidUri { uri: redact(uri), reason })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_local_folders_may_contain_query_characters() {
        for scheme in ["s3", "gs", "oss", "az", "swift", "webdav", "hdfs", "sftp", "hf", "nfs", "opendal+webdav"] {
            check_no_query(&format!("{scheme}://place/path")).unwrap();
            for end in ["?key=hidden", "/path?key=hidden", "/path#hidden", "/path?sig=hidden"] {
                let error = check_no_query(&format!("{scheme}://place{end}")).unwrap_err().to_string();
                assert!(error.contains("must not contain a query") && !error.contains("hidden"), "{error}");
                assert_eq!(error.contains("azure_storage_sas_key"), end.contains("sig="), "{error}");
            }
        }
        for folder in ["/a?b#c", "/a://b?c", "file:/a?b", "file:///a#b", "FILE:///a?b"] {
            check_no_query(folder).unwrap();
        }
    }
}
