//! Explains a refused request: names the permission or the mount option that it needs.
//!
//! Most servers say only "Access Denied", whether a permission is missing or a policy demands encryption. Amazon often
//! names the action, and its message is then left as it is.

use super::{
    S3,
    client::{Client, Failure},
    dialect,
    encryption::{ALGORITHM_OPTION, KEY_OPTION, is_kms},
};
use crate::object::{ListQuery, ListStart, Protocol};
use citius_understore::Error;

/// The action for which a request needs permission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    List,
    Read,
    Write,
    Copy,
    Delete,
    ListUploads,
    AbortUpload,
}

/// A store's names of its permissions.
#[derive(Debug)]
pub(super) struct Permissions {
    pub(super) list: &'static str,
    pub(super) read: &'static str,
    pub(super) write: &'static str,
    pub(super) delete: &'static str,
    pub(super) list_uploads: &'static str,
    pub(super) abort_upload: &'static str,
}

impl S3 {
    /// Turns the denial of a read into `NotFound` if a listing shows that the key does not exist. If a policy allows
    /// listings only below a prefix, Ceph answers 403 for a missing key there (Ceph, pull request 68577).
    ///
    /// Cost: one listing for each denied read.
    pub(super) async fn missing_or(&self, key: &str, error: Error) -> Error {
        if !matches!(error, Error::PermissionDenied { .. }) {
            return error;
        }
        let query = ListQuery { prefix: key, is_delimited: false, count_max: 1, from: &ListStart::First };
        let page = match self.keys(&query).await {
            Ok(page) => page,
            Err(away) if away.is_transient() => return away,
            Err(_) => return error,
        };
        // A key sorts before all others that begin with it.
        let is_past = self.lists_in_order() && !page.keys.is_empty();
        let is_listed = page.keys.iter().any(|found| found.name.as_deref() == Ok(key));
        if !is_listed && (is_past || page.next.is_none()) { Error::NotFound { path: key.to_owned() } } else { error }
    }
}

impl Client {
    /// Like [`Self::to_error`], but also says what the action needs.
    pub(super) fn error_of(&self, action: Action, shown: &str, failure: &Failure) -> Error {
        let is_write = matches!(action, Action::Write | Action::Copy);
        let is_about_key = failure.text().to_ascii_lowercase().contains("kms");
        match self.to_error(shown, failure) {
            Error::PermissionDenied { path, reason } => {
                // Keep a reason that gives other advice, or in which Amazon or Google name the missing permission.
                let names_permission =
                    ["because no ", "does not have storage."].iter().any(|words| reason.contains(words));
                let is_explained = names_permission || reason != failure.text();
                // The answer to a HEAD has no error code, so a revoked key looks like a missing permission.
                let doubt = if failure.code.is_empty() { "either the keys are no longer valid, or " } else { "" };
                let reason = if is_explained { reason } else { format!("{reason}; {doubt}{}", self.needs(action)) };
                Error::PermissionDenied { path, reason }
            }
            Error::Store { path, source } if is_write && is_about_key && self.encryption.algorithm().is_some() => {
                let advice = format!("check {ALGORITHM_OPTION} and {KEY_OPTION}, and that the store has this key");
                Error::store(&path, format!("{source}; {advice}"))
            }
            other => other,
        }
    }

    fn needs(&self, action: Action) -> String {
        let Permissions { list, read, write, delete, list_uploads, abort_upload } = self.dialect.permissions;
        let needs = match action {
            Action::List => format!("listing needs the permission {list}"),
            Action::Read => format!("reading needs the permission {read}"),
            Action::Write => format!("writing needs the permission {write}"),
            Action::Copy => format!("copying needs the permissions {read} and {write}"),
            Action::Delete => format!("deleting needs the permission {delete}"),
            Action::ListUploads => format!("listing uploads needs the permission {list_uploads}"),
            Action::AbortUpload => format!("aborting an upload needs the permission {abort_upload}"),
        };
        if !std::ptr::eq(self.dialect, &raw const dialect::S3) {
            return needs;
        }
        match (action, self.encryption.algorithm()) {
            (Action::Read, _) => format!("{needs}, and kms:Decrypt if the object has a KMS key"),
            (Action::Write | Action::Copy, Some(algorithm)) if is_kms(algorithm) => format!(
                "{needs}, and kms:GenerateDataKey and kms:Decrypt for the key; if the bucket's policy demands a \
                 certain key, set {KEY_OPTION} to its ARN"
            ),
            (Action::Write | Action::Copy, _) => format!(
                "{needs}; if the bucket's policy demands encryption, set the mount option {ALGORITHM_OPTION} to what \
                 it demands: AES256, or aws:kms with {KEY_OPTION}"
            ),
            _ => needs,
        }
    }
}
