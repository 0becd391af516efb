//! Opens the under-store of a [`MountSpec`], by the scheme of its URI.
//!
//! Each crate with under-stores exports a table of [`Backend`]s. The binary joins these tables into one [`Registry`]
//! and passes it to masters and workers, which do not depend on any backend. A change in a backend therefore recompiles
//! only its own crate and the binary.

use std::{collections::BTreeMap, fmt, path::PathBuf, sync::Arc};

use crate::{
    CallTimeouts, Error, LocalStore, MountSpec, Result, Traffic, UnderStore,
    alias::Alias,
    local::FolderPermissions,
    mount::check_no_query,
    mounted,
    read_only::ReadOnly,
    secret::{is_shown, shown_value},
    spelling::{DID_YOU_MEAN, did_you_mean, nearest},
    with_lowercase_scheme,
};

/// Opens an under-store without sending a request.
pub type Open = fn(&MountSpec) -> Result<Arc<dyn UnderStore>>;

/// A kind of under-store.
pub struct Backend {
    /// The URI schemes that it serves. An entry that ends in `+` is a prefix of schemes.
    schemes: &'static [&'static str],
    /// Names that other programs use for its options.
    aliases: &'static [Alias],
    /// Replaces aliases by the names of Citius' own options.
    translate: fn(&MountSpec) -> Result<MountSpec>,
    open: Open,
    /// The cargo feature that this build lacks. Set only for a placeholder.
    missing_feature: Option<&'static str>,
}

impl Backend {
    /// Creates a backend whose options have no aliases.
    pub const fn new(schemes: &'static [&'static str], open: Open) -> Self {
        Self { schemes, aliases: &[], translate: |spec| Ok(spec.clone()), open, missing_feature: None }
    }

    /// Adds names that other programs use for its options.
    #[must_use]
    pub const fn with_aliases(self, aliases: &'static [Alias], translate: fn(&MountSpec) -> Result<MountSpec>) -> Self {
        Self { aliases, translate, ..self }
    }

    /// Creates a placeholder for a backend that this build leaves out. Mounting it fails with the name of the cargo
    /// feature.
    pub const fn not_built(schemes: &'static [&'static str], feature: &'static str) -> Self {
        let open: Open =
            |spec| Err(Error::InvalidUri { uri: spec.redacted_uri(), reason: "this build does not include it".into() });
        Self { missing_feature: Some(feature), ..Self::new(schemes, open) }
    }

    /// The URI schemes that it serves.
    pub fn schemes(&self) -> &'static [&'static str] {
        self.schemes
    }

    /// Names that other programs use for its options.
    pub fn aliases(&self) -> &'static [Alias] {
        self.aliases
    }

    /// Replaces aliases in a mount by the names of Citius' own options.
    ///
    /// # Errors
    /// `InvalidOption` if two names of one option have different values, or a value has no equivalent.
    pub fn translate(&self, spec: &MountSpec) -> Result<MountSpec> {
        (self.translate)(spec)
    }

    fn has_scheme(&self, scheme: &str) -> bool {
        self.schemes.iter().any(|own| *own == scheme || (own.ends_with('+') && scheme.starts_with(own)))
    }

    fn open(&self, spec: &MountSpec) -> Result<Arc<dyn UnderStore>> {
        let opened = self.translate(spec).and_then(|spec| (self.open)(&spec));
        opened.map_err(|error| match error {
            // Search the aliases, too: a misspelt alias is not similar to any of Citius' own options.
            Error::UnknownOption { uri, option, advice } => {
                let aliases: Vec<_> = self.aliases.iter().map(|alias| alias.name).collect();
                let advice = match nearest(&option, &aliases) {
                    Some(meant) => did_you_mean(meant),
                    None if option.contains('.') && !advice.starts_with(DID_YOU_MEAN) => {
                        FOREIGN_OPTION_ADVICE.to_owned()
                    }
                    None => advice,
                };
                Error::UnknownOption { uri, option, advice }
            }
            other => other,
        })
    }
}

impl fmt::Debug for Backend {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Backend").field(&self.schemes).finish()
    }
}

/// The backends of this crate: folders, and network file systems that the machine has mounted.
pub const FOLDERS: &[Backend] =
    &[Backend::new(&["file"], open_local), Backend::new(&["nfs", "glusterfs", "cephfs"], mounted::open)];

/// Advice for a setting of another program that is not an alias.
const FOREIGN_OPTION_ADVICE: &str =
    "it is a setting of another program that Citius does not have; leave it out if it only tunes that program";

/// Schemes that other programs use for stores that are mounted as `s3:`.
const S3_COMPATIBLE_SCHEMES: &[&str] = &["s3n", "cos", "cosn", "obs", "b2", "minio", "r2"];

/// All backends of a program, as the tables of several crates.
#[derive(Debug, Clone, Copy, Default)]
pub struct Registry(&'static [&'static [Backend]]);

impl Registry {
    /// Begins the value of an option that the masters have encrypted. No store is opened with such a value.
    pub const ENCRYPTED_PREFIX: &str = "citius-encrypted:";

    /// Joins tables of backends. Each scheme must be in one of them only.
    pub const fn new(tables: &'static [&'static [Backend]]) -> Self {
        Self(tables)
    }

    /// Iterates over all backends.
    pub fn backends(&self) -> impl Iterator<Item = &'static Backend> + use<> {
        self.0.iter().flat_map(|table| table.iter())
    }

    /// Opens an under-store without sending a request. Call [`UnderStore::check`] next: it finds out within seconds
    /// whether the store works. Must be called inside a tokio runtime unless the store is a folder.
    ///
    /// # Errors
    /// `UnknownScheme`, `InvalidUri`, `UnknownOption`, `InvalidOption` or `MissingKeys`. Each names what to change.
    pub fn open(&self, spec: &MountSpec) -> Result<Arc<dyn UnderStore>> {
        let spec = &MountSpec { uri: with_lowercase_scheme(&spec.uri).into_owned(), ..spec.clone() };
        let scheme = scheme_of(spec)?;
        let unknown = |advice| Error::UnknownScheme { uri: spec.redacted_uri(), scheme: scheme.to_owned(), advice };
        let backend = self.backends().find(|backend| backend.has_scheme(scheme)).ok_or_else(|| {
            unknown(match S3_COMPATIBLE_SCHEMES.contains(&scheme) {
                true => "write s3://BUCKET, and set aws_endpoint to the server if it is not Amazon's".to_owned(),
                false => format!("use one of {}", self.schemes_shown()),
            })
        })?;
        if let Some(feature) = backend.missing_feature {
            let advice = format!("this build does not include it; build citius with `--features {feature}`");
            return Err(unknown(advice));
        }
        check_no_query(&spec.uri)?;
        check_decrypted(spec)?;
        let store = backend.open(spec)?;
        Ok(if spec.read_only { Arc::new(ReadOnly::new(store)) } else { store })
    }

    /// Opens an under-store like [`Self::open`] and continues the counters of the mount's previous store.
    ///
    /// # Errors
    /// Those of [`Self::open`].
    pub fn reopen(&self, spec: &MountSpec, before: Option<&Traffic>) -> Result<Arc<dyn UnderStore>> {
        let store = self.open(spec)?;
        if let Some(before) = before {
            store.traffic().continue_counters_of(before);
        }
        Ok(store)
    }

    /// The options of a mount for listings: `***` replaces every value that is not known to be harmless.
    pub fn redacted_options(&self, spec: &MountSpec) -> BTreeMap<String, String> {
        spec.options_shown_if(|name| is_shown(name) || self.is_alias_shown(name))
    }

    /// Whether [`Self::redacted_options`] hides this value of an option, or a part of it.
    pub fn is_secret(&self, name: &str, value: &str) -> bool {
        !(is_shown(name) || self.is_alias_shown(name)) || shown_value(value) != value
    }

    /// Whether the value of an alias may be shown: only if that is true for all options that it can stand for.
    fn is_alias_shown(&self, name: &str) -> bool {
        let aliases = self.backends().flat_map(|backend| backend.aliases);
        let mut own =
            aliases.filter(|alias| alias.name.eq_ignore_ascii_case(name)).map(|alias| alias.option).peekable();
        own.peek().is_some() && own.all(is_shown)
    }

    fn schemes_shown(&self) -> String {
        let built = self.backends().filter(|backend| backend.missing_feature.is_none());
        let schemes: Vec<_> = built
            .flat_map(|backend| backend.schemes)
            .map(|name| match name.strip_suffix('+') {
                Some(name) => format!("{name}+SERVICE:"),
                None => format!("{name}:"),
            })
            .collect();
        schemes.join(", ")
    }
}

/// Refuses options that are still encrypted. Without them, a backend would look for the credentials of its host.
fn check_decrypted(spec: &MountSpec) -> Result<()> {
    let encrypted = spec.options.iter().filter(|(_, value)| value.expose().starts_with(Registry::ENCRYPTED_PREFIX));
    let names = Vec::from_iter(encrypted.map(|(name, _)| name.as_str()));
    let Some(first) = names.first() else { return Ok(()) };
    let reason = format!(
        "it cannot be decrypted, because the masters lack the file store-key that it was encrypted with; run \
         `citius mount set` with new values for these options: {}",
        names.join(", ")
    );
    Err(Error::InvalidOption { uri: spec.redacted_uri(), option: (*first).to_owned(), reason })
}

fn scheme_of(spec: &MountSpec) -> Result<&str> {
    match spec.uri.split_once(':') {
        _ if spec.uri.starts_with('/') => Ok("file"),
        Some((scheme, _)) if !scheme.is_empty() && !scheme.contains('/') => Ok(scheme),
        _ => Err(Error::InvalidUri {
            uri: spec.redacted_uri(),
            reason: "it is neither an absolute path nor of the form scheme://…".into(),
        }),
    }
}

/// Opens `file:///folder`, `file:/folder` or `/folder`. The path is used as it is: `%20` means three characters,
/// because folder names can contain them.
fn open_local(spec: &MountSpec) -> Result<Arc<dyn UnderStore>> {
    let invalid = |reason: &str| Error::InvalidUri { uri: spec.redacted_uri(), reason: reason.to_owned() };
    // `without_file_scheme` is not enough here, because a URI with a host needs its own error.
    let rest = spec.uri.strip_prefix("file:").unwrap_or(&spec.uri);
    let folder = match rest.strip_prefix("//") {
        Some(authority) if !authority.starts_with('/') => {
            return Err(invalid("it must not contain a host; write file:///path/to/folder"));
        }
        Some(path) => path,
        None => rest,
    };
    if folder.is_empty() {
        return Err(invalid("it does not name a folder; write file:///path/to/folder"));
    }
    let mut permissions = FolderPermissions::OfProcess;
    for (option, value) in &spec.options {
        if (option.as_str(), value.expose()) == ("permissions", "folder") {
            permissions = FolderPermissions::OfUsers;
            continue;
        }
        return Err(Error::UnknownOption {
            uri: spec.redacted_uri(),
            option: option.clone(),
            advice: "folders take no options".into(),
        });
    }
    Ok(Arc::new(LocalStore::with(PathBuf::from(folder), CallTimeouts::default(), permissions)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    const REGISTRY: Registry = Registry::new(&[FOLDERS, &[Backend::not_built(&["sftp"], "sftp")]]);

    fn open(uri: &str) -> Result<Arc<dyn UnderStore>> {
        REGISTRY.open(&MountSpec::new(uri))
    }

    #[test]
    fn unknown_schemes_and_malformed_uris_are_distinguished() {
        assert!(matches!(open("gopher://x"), Err(Error::UnknownScheme { .. })));
        for scheme in S3_COMPATIBLE_SCHEMES {
            let error = open(&format!("{scheme}://b")).unwrap_err().to_string();
            assert!(error.contains("s3://BUCKET") && error.contains("aws_endpoint"), "{error}");
        }
        for bad in ["", "relative/path", "file:", "file://", "file://host/x"] {
            assert!(matches!(open(bad), Err(Error::InvalidUri { .. })), "{bad}");
        }
        assert!(open("file:///").is_ok());
        assert_eq!(open("File:///Tmp").unwrap().uri(), "file:///Tmp");
        let odd = MountSpec::new("/").option("aws_region", "x");
        assert!(matches!(REGISTRY.open(&odd), Err(Error::UnknownOption { .. })));
    }

    #[test]
    fn backend_that_is_not_built_names_its_feature() {
        let error = open("sftp://host/folder").unwrap_err().to_string();
        assert!(error.contains("--features sftp"), "{error}");
        let error = open("gopher://x").unwrap_err().to_string();
        assert!(error.contains("file:") && !error.contains("sftp:"), "{error}");
    }

    #[tokio::test]
    async fn check_reports_a_folder_that_cannot_be_opened() {
        let check = async |folder: &str| open(folder).unwrap().check().await;
        assert!(matches!(check("/no/such/folder").await, Err(Error::MissingFolder { .. })));
        assert!(matches!(check("/proc/version").await, Err(Error::NotAFolder { .. })));
        check("/").await.unwrap();
    }
}
