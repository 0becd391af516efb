//! The part of warnings and errors that their reader may see. They arise from the work of all users.

use std::fmt::Display;

use citius_wire::{Failure, NamespacePath, User};

use crate::state::{Rights, State};

/// The reader of a report.
#[derive(Clone, Copy)]
pub(crate) struct Viewer<'a>(Option<&'a User>);

impl<'a> Viewer<'a> {
    pub(crate) const SUPERUSER: Self = Self(None);
    /// Replaces a text that the reader may not see.
    pub(crate) const HIDDEN: &'static str = "(shown only to superusers)";

    pub(crate) fn of(user: &'a User) -> Self {
        Self(Some(user).filter(|user| !user.is_superuser()))
    }

    pub(crate) fn is_superuser(self) -> bool {
        self.0.is_none()
    }

    /// A report waits for no folder, so it hides the paths that have the permissions of one.
    pub(crate) fn sees(self, state: &State, path: &NamespacePath) -> bool {
        self.0.is_none_or(|user| Rights { state, folders: &|_, _| None }.is_visible_to(user, path.as_str()))
    }

    /// An error of a store or a worker, which may name any file.
    pub(crate) fn cause(self, error: &dyn Display) -> String {
        if self.0.is_none() { error.to_string() } else { Self::HIDDEN.to_owned() }
    }

    /// The failure of a file that the reader may not see.
    pub(crate) fn hidden(failure: &Failure) -> Failure {
        Failure::new(failure.status, format!("a file cannot be saved yet {}", Self::HIDDEN))
    }
}
