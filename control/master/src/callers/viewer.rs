//! Filters warnings and errors for the user who reads them, because they can name the files of other users.

use std::fmt::Display;

use citius_wire::{Failure, NamespacePath, User};

use crate::state::{Rights, State};

/// The user to whom a status report is shown. `None` stands for a superuser, who may see everything.
#[derive(Clone, Copy)]
pub(crate) struct Viewer<'a>(Option<&'a User>);

impl<'a> Viewer<'a> {
    pub(crate) const SUPERUSER: Self = Self(None);
    /// The placeholder for text that the user may not see.
    pub(crate) const HIDDEN: &'static str = "(shown only to superusers)";

    pub(crate) fn of(user: &'a User) -> Self {
        Self(Some(user).filter(|user| !user.is_superuser()))
    }

    pub(crate) fn is_superuser(self) -> bool {
        self.0.is_none()
    }

    /// Whether a report may show what the clients of this user do.
    pub(crate) fn sees_all_of(self, name: &str) -> bool {
        self.0.is_none_or(|user| user.name == name)
    }

    /// Whether a report may show this path to the user. Paths in mounts with `permissions=folder` are hidden, because
    /// checking their permissions would make the report wait for the file system.
    pub(crate) fn sees(self, state: &State, path: &NamespacePath) -> bool {
        self.0.is_none_or(|user| Rights::of(state).is_visible_to(user, path.as_str()))
    }

    /// Formats an error of a store or a worker. Only superusers see the text, because it may name any file.
    pub(crate) fn cause(self, error: &dyn Display) -> String {
        if self.0.is_none() { error.to_string() } else { Self::HIDDEN.to_owned() }
    }

    /// Replaces the message of a failure that names a file which the reader may not see.
    pub(crate) fn hidden(failure: &Failure) -> Failure {
        Failure::new(failure.status, format!("a file cannot be saved yet {}", Self::HIDDEN))
    }
}
