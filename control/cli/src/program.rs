//! The entry point, and the policies that another crate has added to it.

use crate::policy::{Eviction, NextTier, TierChoice};
use std::process::ExitCode;
use std::sync::OnceLock;

/// It is global because clap's parsers of values take no context.
static RUNNING: OnceLock<Program> = OnceLock::new();

/// The whole `citius` program: its servers and all its commands. ci/own-policies/README.md has an example.
#[derive(Debug)]
pub struct Program {
    evictions: Vec<Eviction>,
    pub(crate) tier_choice: &'static dyn TierChoice,
}

impl Default for Program {
    fn default() -> Self {
        Self { evictions: Eviction::ALL.into(), tier_choice: &NextTier }
    }
}

impl Program {
    /// Adds a policy, which `--eviction` then selects by its name.
    ///
    /// # Panics
    /// If another policy has that name.
    #[must_use]
    pub fn with_eviction(mut self, eviction: Eviction) -> Self {
        assert!(self.eviction(eviction.name()).is_err(), "two eviction policies have the name {eviction}");
        self.evictions.push(eviction);
        self
    }

    /// Replaces the choice of the tier to which an evicted block moves.
    #[must_use]
    pub fn with_tier_choice(self, tier_choice: &'static dyn TierChoice) -> Self {
        Self { tier_choice, ..self }
    }

    /// Runs the command that the arguments of the process name, and returns its exit code. Call it from `main`.
    ///
    /// # Panics
    /// If it was called before.
    pub fn run(self) -> ExitCode {
        RUNNING.set(self).expect("a process runs one program");
        crate::run()
    }

    pub(crate) fn running() -> &'static Self {
        RUNNING.get_or_init(Self::default)
    }

    pub(crate) fn eviction(&self, name: &str) -> Result<Eviction, String> {
        self.evictions.iter().copied().find(|eviction| eviction.name().eq_ignore_ascii_case(name)).ok_or_else(|| {
            let names = Vec::from_iter(self.evictions.iter().map(|eviction| eviction.name())).join(", ");
            format!("`{name}` is not an eviction policy: use one of {names}")
        })
    }
}
