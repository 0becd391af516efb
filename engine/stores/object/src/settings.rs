//! The settings of a mount: its options, and below them those that it inherits from variables and files.
//!
//! Options for credentials that would have no effect are refused, because a mount that ignored one would act as another
//! identity than its administrator meant. Inherited settings serve many mounts, and have an order of precedence instead.

use std::collections::BTreeMap;

use crate::connect::MountConfig;
use citius_store_http::{is_false, is_true};
use citius_understore::{Error, Result, Secret};

/// The reason to refuse an option that only tunes the requests of `object_store`.
pub(crate) const NO_EFFECT: &str = "it would have no effect, because Citius chooses its own requests; leave it out";

/// Settings by their usual names. A name is a text, or a key of `object_store`.
#[derive(Clone, Default)]
pub(crate) struct Settings {
    /// The URI without secrets, for errors.
    shown: String,
    options: BTreeMap<String, Secret>,
    inherited: BTreeMap<String, Secret>,
}

impl Settings {
    /// The options of a mount. `usual_name` translates the name of each, or refuses it.
    pub(crate) fn of(mount: &MountConfig, usual_name: impl Fn(&str) -> Result<String>) -> Result<Self> {
        let options = mount.options.iter().map(|(name, value)| Ok((usual_name(name)?, value.clone())));
        Ok(Self { shown: mount.shown.clone(), options: options.collect::<Result<_>>()?, inherited: BTreeMap::new() })
    }

    /// Adds settings below the present ones. Of several with one name, the first counts.
    pub(crate) fn inherit(&mut self, found: impl IntoIterator<Item = (impl AsRef<str>, Secret)>) {
        for (name, value) in found {
            self.inherited.entry(name.as_ref().to_owned()).or_insert(value);
        }
    }

    /// Drops inherited settings.
    pub(crate) fn forget(&mut self, names: &[impl AsRef<str>]) {
        for name in names {
            self.inherited.remove(name.as_ref());
        }
    }

    /// If an option sets one of `group`, inherits none of it or of its `companions`, and returns true. The environment's
    /// session token would not match the keys in the options, and neither would another program's endpoint.
    pub(crate) fn keep_apart<N: AsRef<str>>(&mut self, group: &[N], companions: &[N]) -> bool {
        let has_option = self.has_option(group);
        if has_option {
            self.forget(group);
            self.forget(companions);
        }
        has_option
    }

    pub(crate) fn get(&self, name: impl AsRef<str>) -> Option<&str> {
        self.option(&name).or_else(|| self.inherited(&name))
    }

    /// A setting, unless it is empty.
    pub(crate) fn given(&self, name: impl AsRef<str>) -> Option<&str> {
        self.get(name).filter(|value| !value.is_empty())
    }

    pub(crate) fn is_set(&self, name: impl AsRef<str>) -> bool {
        self.get(name).is_some_and(is_true)
    }

    pub(crate) fn option(&self, name: impl AsRef<str>) -> Option<&str> {
        self.options.get(name.as_ref()).map(Secret::expose)
    }

    pub(crate) fn inherited(&self, name: impl AsRef<str>) -> Option<&str> {
        self.inherited.get(name.as_ref()).map(|value| value.expose().trim())
    }

    /// Whether one of these is an option, and not switched off.
    pub(crate) fn has_option(&self, names: &[impl AsRef<str>]) -> bool {
        names.iter().filter_map(|name| self.option(name)).any(|value| !is_false(value))
    }

    /// Whether one of these is inherited, and not switched off.
    pub(crate) fn inherits(&self, names: &[impl AsRef<str>]) -> bool {
        names.iter().filter_map(|name| self.inherited(name)).any(|value| !is_false(value))
    }

    /// All names and values. An option follows the inherited setting that it overrides.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (&String, &Secret)> {
        self.inherited.iter().chain(&self.options)
    }

    /// Refuses these options unless they are true, false or empty.
    pub(crate) fn check_switches(&self, names: &[impl AsRef<str>]) -> Result<()> {
        match names.iter().find(|name| self.takes_effect(name) && !self.is_set(name)) {
            Some(name) => Err(self.invalid(name, "it is neither true nor false")),
            None => Ok(()),
        }
    }

    /// Refuses options of more than one of these groups.
    pub(crate) fn check_exclusive<N: AsRef<str>>(&self, groups: &[&[N]]) -> Result<()> {
        let mut given = groups.iter().filter_map(|group| group.iter().find(|name| self.takes_effect(name)));
        match (given.next().map(N::as_ref), given.next()) {
            (Some(first), Some(second)) => {
                Err(self.invalid(second, format!("{first} is set too, and only one of them can be used; remove one")))
            }
            _ => Ok(()),
        }
    }

    /// Refuses `option` if none of `others` is an option.
    pub(crate) fn check_needs<N: AsRef<str>>(&self, option: N, others: &[N]) -> Result<()> {
        if !self.takes_effect(&option) || others.iter().any(|other| self.takes_effect(other)) {
            return Ok(());
        }
        let others: Vec<_> = others.iter().map(N::as_ref).collect();
        Err(self.invalid(option, format!("it has no effect without {}; set that too", others.join(" or "))))
    }

    pub(crate) fn invalid(&self, option: impl AsRef<str>, reason: impl Into<String>) -> Error {
        Error::InvalidOption { uri: self.shown.clone(), option: option.as_ref().to_owned(), reason: reason.into() }
    }

    fn takes_effect(&self, option: impl AsRef<str>) -> bool {
        self.option(option).is_some_and(|value| !value.is_empty() && !is_false(value))
    }
}

#[cfg(test)]
impl Settings {
    /// Options that have their usual names.
    pub(crate) fn with(options: &[(&str, &str)]) -> Self {
        Self { options: crate::options(options), ..Self::default() }
    }

    /// The names among these that are inherited.
    pub(crate) fn inherited_of<'a>(&self, names: &[&'a str]) -> Vec<&'a str> {
        names.iter().copied().filter(|name| self.inherited(name).is_some()).collect()
    }
}
