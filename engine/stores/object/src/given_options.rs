//! Refuses options for credentials that would have no effect. A mount that ignored one would act as another identity
//! than its administrator meant.
//!
//! Only a mount's own options are checked. The environment serves many mounts, and has an order of precedence.

use citius_store_http::{is_false, is_true};
use citius_understore::{Error, Result, Secret};

/// The reason to refuse an option that only tunes the requests of `object_store`.
pub(crate) const NO_EFFECT: &str = "it would have no effect, because Citius chooses its own requests; leave it out";

/// The options of a mount, by their usual names.
pub(crate) struct GivenOptions<'a> {
    /// The URI without secrets, for errors.
    shown: &'a str,
    options: Vec<(&'a str, &'a str)>,
}

impl<'a> GivenOptions<'a> {
    /// Empty options count as missing.
    pub(crate) fn new(shown: &'a str, options: impl IntoIterator<Item = (&'a str, &'a Secret)>) -> Self {
        let options = options.into_iter().map(|(name, value)| (name, value.expose().trim()));
        Self { shown, options: options.filter(|(_, value)| !value.is_empty()).collect() }
    }

    /// Checks that each of these options is true or false, and then counts those that are false as missing.
    pub(crate) fn with_switches(mut self, switches: &[&str]) -> Result<Self> {
        self.options.retain(|(name, value)| !(switches.contains(name) && is_false(value)));
        match self.options.iter().find(|(name, value)| switches.contains(name) && !is_true(value)) {
            Some((name, _)) => Err(self.invalid(name, "it is neither true nor false".to_owned())),
            None => Ok(self),
        }
    }

    fn has(&self, wanted: &str) -> bool {
        self.options.iter().any(|(name, _)| *name == wanted)
    }

    /// Refuses options of more than one of these groups.
    pub(crate) fn check_exclusive(&self, groups: &[&[&str]]) -> Result<()> {
        let mut given = groups.iter().filter_map(|group| group.iter().find(|name| self.has(name)));
        match (given.next(), given.next()) {
            (Some(first), Some(second)) => {
                Err(self.invalid(second, format!("{first} is set too, and only one of them can be used; remove one")))
            }
            _ => Ok(()),
        }
    }

    /// Refuses `option` if none of `others` is given.
    pub(crate) fn check_needs(&self, option: &str, others: &[&str]) -> Result<()> {
        if !self.has(option) || others.iter().any(|other| self.has(other)) {
            return Ok(());
        }
        Err(self.invalid(option, format!("it has no effect without {}; set that too", others.join(" or "))))
    }

    fn invalid(&self, option: &str, reason: String) -> Error {
        Error::InvalidOption { uri: self.shown.to_owned(), option: option.to_owned(), reason }
    }
}
