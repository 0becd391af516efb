//! Names that other programs, mostly Alluxio and Hadoop, use for the options of mounts.
//!
//! Before a store is opened, [`TranslatedOptions`] replaces these aliases by Citius' own option names, so that adapters
//! know only one name for each option. If two names of one option have different values, the mount fails with an error
//! that contains both names. So does a value that has no equivalent. The aliases come from the documentation and
//! defaults of those programs.
//!
//! Each system has a table of aliases. docs/under-stores.md lists it, and it determines which values are shown or
//! hidden, as for Citius' own options. A function beside the table handles the rest: names that contain a bucket or an
//! account, and values that are meaningful only together.

use std::collections::BTreeMap;

use crate::{Error, MountSpec, Result, Secret};

/// An alias of an option.
pub struct Alias {
    /// The name in the other program.
    pub name: &'static str,
    /// The name of Citius' own option. Empty if the alias only requests the default behaviour.
    pub option: &'static str,
    /// The conversion of its value.
    pub value: AliasValue,
}

/// Conversion of the value of an alias.
pub enum AliasValue {
    /// Unchanged.
    Same,
    /// Boolean with the opposite meaning.
    Negated,
    /// Converted by a function, which returns the reason if it cannot.
    Converted(fn(&str) -> std::result::Result<String, String>),
    /// Only this value is accepted. It requests the default behaviour.
    Fixed(&'static str),
    /// Any value is accepted and ignored.
    Ignored,
}

impl Alias {
    /// Creates an alias with the same values.
    pub const fn same(name: &'static str, option: &'static str) -> Self {
        Self { name, option, value: AliasValue::Same }
    }

    /// Creates an alias of a boolean option with the opposite meaning.
    pub const fn negated(name: &'static str, option: &'static str) -> Self {
        Self { name, option, value: AliasValue::Negated }
    }

    /// Creates an alias that is accepted only with the value that requests the default behaviour.
    pub const fn fixed(name: &'static str, value: &'static str) -> Self {
        Self { name, option: "", value: AliasValue::Fixed(value) }
    }

    /// Creates an alias that is accepted with any value and has no effect. It is for settings that select among
    /// alternatives where Citius has only one.
    pub const fn ignored(name: &'static str) -> Self {
        Self { name, option: "", value: AliasValue::Ignored }
    }

    fn read(&self, value: &str) -> std::result::Result<Option<String>, String> {
        let trimmed = value.trim();
        match self.value {
            AliasValue::Same => Ok(Some(value.to_owned())),
            AliasValue::Negated if trimmed.eq_ignore_ascii_case("true") => Ok(Some("false".to_owned())),
            AliasValue::Negated if trimmed.eq_ignore_ascii_case("false") => Ok(Some("true".to_owned())),
            AliasValue::Negated => Err("it is neither true nor false".to_owned()),
            AliasValue::Converted(read) => read(trimmed).map(Some),
            AliasValue::Fixed(wanted) if trimmed.eq_ignore_ascii_case(wanted) => Ok(None),
            AliasValue::Fixed(wanted) => Err(format!("Citius supports only {wanted} here; leave it out")),
            AliasValue::Ignored => Ok(None),
        }
    }
}

/// An option of the mount.
struct GivenOption {
    /// The current name; [`TranslatedOptions::translated`] replaces aliases.
    name: String,
    /// The name that the user wrote.
    written: String,
    value: Secret,
}

/// The options of a mount while aliases are replaced by Citius' own names.
pub struct TranslatedOptions {
    /// The URI for error messages.
    shown: String,
    options: BTreeMap<String, GivenOption>,
    /// Maps all accepted spellings of one of Citius' own names to one key.
    canonical: fn(&str) -> String,
}

impl TranslatedOptions {
    /// Takes the options of a mount. `canonical` maps all accepted spellings of one of Citius' own names to one key.
    pub fn of(spec: &MountSpec, canonical: fn(&str) -> String) -> Result<Self> {
        let mut given = Self { shown: spec.redacted_uri(), options: BTreeMap::new(), canonical };
        for (name, value) in &spec.options {
            given.put(name, name, value.clone())?;
        }
        Ok(given)
    }

    /// Removes the bucket, container or account from option names that contain one. A value that is given for this
    /// mount's bucket takes precedence over a value that is given for all buckets.
    ///
    /// `plain` is called with each name. It returns the name without the bucket, or `None` if the name contains no
    /// bucket. Its error says why the option does not apply to this mount.
    pub fn without_bucket_names(
        mut self,
        plain: impl Fn(&str) -> std::result::Result<Option<String>, String>,
    ) -> Result<Self> {
        let mut special = BTreeMap::<String, GivenOption>::new();
        for (key, option) in std::mem::take(&mut self.options) {
            let Some(name) = plain(&option.written).map_err(|reason| self.invalid(&option.written, reason))? else {
                self.options.insert(key, option);
                continue;
            };
            let key = (self.canonical)(&name);
            if let Some(other) = special.get(&key).filter(|other| other.value != option.value) {
                return Err(self.contradiction(&option.written, &other.written));
            }
            special.insert(key, GivenOption { name, ..option });
        }
        self.options.extend(special);
        Ok(self)
    }

    /// Replaces every alias by the name of Citius' own option.
    pub fn translated(self, aliases: &[Alias]) -> Result<Self> {
        let Self { shown, options, canonical } = self;
        let mut out = Self { shown, options: BTreeMap::new(), canonical };
        for (name, option) in options {
            let Some(alias) = aliases.iter().find(|alias| alias.name.eq_ignore_ascii_case(&name)) else {
                out.put(&option.name, &option.written, option.value)?;
                continue;
            };
            let value = alias.read(option.value.expose()).map_err(|reason| out.invalid(&option.written, reason))?;
            if let Some(value) = value {
                out.put(alias.option, &option.written, Secret::new(value))?;
            }
        }
        Ok(out)
    }

    /// Returns the value of an option. `name` can be any accepted spelling of Citius' own name for the option.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.options.get(&(self.canonical)(name)).map(|option| option.value.expose())
    }

    /// Returns the name that the user wrote and the value, but only if the option was set by an alias.
    pub fn by_alias(&self, name: &str) -> Option<(&str, &str)> {
        let option = self
            .options
            .get(&(self.canonical)(name))
            .filter(|option| (self.canonical)(&option.written) != (self.canonical)(name))?;
        Some((&option.written, option.value.expose()))
    }

    /// Removes an option, and returns the name that the user wrote and the value.
    pub fn take(&mut self, name: &str) -> Option<(String, Secret)> {
        self.options.remove(&(self.canonical)(name)).map(|option| (option.written, option.value))
    }

    /// Sets an option. `written` is the name that the user wrote.
    ///
    /// # Errors
    /// `InvalidOption` if the option has another value already.
    pub fn put(&mut self, name: &str, written: &str, value: Secret) -> Result<()> {
        let key = (self.canonical)(name);
        match self.options.get(&key) {
            Some(other) if other.value != value => Err(self.contradiction(written, &other.written)),
            // Keep the name that the user wrote first, for error messages.
            Some(_) => Ok(()),
            None => {
                let option = GivenOption { name: name.to_owned(), written: written.to_owned(), value };
                self.options.insert(key, option);
                Ok(())
            }
        }
    }

    /// Sets the option named `allows` to true if the option named `address` was set to an `http://` URL through an
    /// alias. Other programs accept such a URL without a separate option. A value that `allows` already has is kept.
    pub fn allow_http(&mut self, address: &str, allows: &str) -> Result<()> {
        match self.by_alias(address) {
            Some((written, url)) if strip(url.trim(), "http://").is_some() && self.get(allows).is_none() => {
                let written = written.to_owned();
                self.put(allows, &written, Secret::new("true"))
            }
            _ => Ok(()),
        }
    }

    /// Creates the error for an option whose value cannot be used.
    pub fn invalid(&self, option: &str, reason: impl Into<String>) -> Error {
        Error::InvalidOption { uri: self.shown.clone(), option: option.to_owned(), reason: reason.into() }
    }

    fn contradiction(&self, name: &str, other: &str) -> Error {
        self.invalid(name, format!("{other} is the same option with another value; give only one of them"))
    }

    /// Returns the mount with these options.
    pub fn into_spec(self, spec: &MountSpec) -> MountSpec {
        let options = self.options.into_values().map(|option| (option.name, option.value)).collect();
        MountSpec { options, ..spec.clone() }
    }
}

/// Removes a prefix from a name, ignoring ASCII case.
pub fn strip<'a>(name: &'a str, beginning: &str) -> Option<&'a str> {
    let head = name.get(..beginning.len())?;
    head.eq_ignore_ascii_case(beginning).then(|| &name[beginning.len()..])
}

/// Returns the lookup key of an option, which is its name in lower case. This is the `canonical` function for systems
/// whose options have only one spelling.
pub fn one_name(name: &str) -> String {
    name.to_ascii_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    const ALIASES: &[Alias] = &[
        Alias::same("x.key", "key"),
        Alias::same("y.key", "key"),
        Alias::negated("x.off", "on"),
        Alias::fixed("x.odd", "false"),
        Alias::ignored("x.version"),
        Alias {
            name: "x.number",
            option: "number",
            value: AliasValue::Converted(|text| {
                text.parse::<u8>().map(|n| n.to_string()).map_err(|_| "no number".into())
            }),
        },
    ];

    fn translated(pairs: &[(&str, &str)]) -> Result<BTreeMap<String, Secret>> {
        let spec = MountSpec::with("x://b", pairs);
        Ok(TranslatedOptions::of(&spec, one_name)?.translated(ALIASES)?.into_spec(&spec).options)
    }

    #[test]
    fn aliases_set_the_own_options() {
        let own = |pairs: &[(&str, &str)]| {
            pairs.iter().map(|(name, value)| ((*name).to_owned(), Secret::new(*value))).collect()
        };
        assert_eq!(
            translated(&[("X.Key", "a"), ("x.off", "False"), ("x.odd", "false"), ("x.version", "3"), ("other", "o")])
                .unwrap(),
            own(&[("key", "a"), ("on", "true"), ("other", "o")])
        );
        // The same value may be given twice.
        assert_eq!(translated(&[("key", "a"), ("x.key", "a"), ("y.key", "a")]).unwrap(), own(&[("key", "a")]));
    }

    #[test]
    fn errors_name_the_option_that_the_user_wrote() {
        let refused = |pairs: &[(&str, &str)]| {
            let error = translated(pairs).unwrap_err();
            assert!(!format!("{error} {error:?}").contains("hidden"), "{error}");
            match error {
                Error::InvalidOption { option, reason, .. } => (option, reason),
                other => panic!("{other}"),
            }
        };
        for (one, two) in [("key", "x.key"), ("x.key", "y.key")] {
            let (option, reason) = refused(&[(one, "hidden-1"), (two, "hidden-2")]);
            assert!(option == two && reason.contains(one), "{option}: {reason}");
        }
        assert_eq!(refused(&[("x.odd", "true")]).0, "x.odd");
        assert_eq!(refused(&[("x.off", "hidden")]).0, "x.off");
        assert_eq!(refused(&[("x.number", "hidden")]), ("x.number".to_owned(), "no number".to_owned()));
    }

    #[test]
    fn bucket_options_take_precedence() {
        let place = |name: &str| match name.strip_prefix("p.") {
            Some("elsewhere.key") => Err("it is of another place".to_owned()),
            Some(rest) => Ok(rest.split_once('.').map(|(_, rest)| format!("x.{rest}"))),
            None => Ok(None),
        };
        let plain = |pairs: &[(&str, &str)]| {
            let spec = MountSpec::with("x://b", pairs);
            Ok::<_, Error>(
                TranslatedOptions::of(&spec, one_name)?
                    .without_bucket_names(place)?
                    .translated(ALIASES)?
                    .into_spec(&spec)
                    .options,
            )
        };
        assert_eq!(plain(&[("x.key", "all"), ("p.b.key", "own")]).unwrap()["key"].expose(), "own");
        assert!(plain(&[("p.a.key", "1"), ("p.b.key", "2")]).unwrap_err().to_string().contains("p.a.key"));
        assert!(plain(&[("p.elsewhere.key", "1")]).unwrap_err().to_string().contains("another place"));
    }
}
