//! The changes of this process that may not have reached their under-stores.

use citius_client::Uploads;
use citius_wire::{is_at_or_below, is_in_staging_directory};
use std::collections::VecDeque;

/// A subtree that contains every change by this process that may not have reached its under-store yet.
#[derive(Clone, Default)]
pub(crate) struct LeftInBacklog {
    /// The common ancestor of all changed paths. The empty string stands for the root.
    pub(crate) top: Option<String>,
    /// The same for all changes, also those that were stored at once. Their attributes reach an index later.
    pub(crate) top_of_all: Option<String>,
    pub(crate) uploads: Uploads,
    /// The newest directories with a temporary name that this process has made.
    pub(crate) temporary_directories: VecDeque<String>,
}

impl LeftInBacklog {
    pub(crate) fn add(&mut self, path: &str) {
        widen(&mut self.top, path);
        if is_in_staging_directory(path) {
            self.uploads = Uploads::All;
        }
    }

    pub(crate) fn note(&mut self, path: &str) {
        widen(&mut self.top_of_all, path);
    }
}

fn widen(top: &mut Option<String>, path: &str) {
    let top = top.get_or_insert_with(|| path.to_owned());
    while !top.is_empty() && !is_at_or_below(path, top) {
        top.truncate(top.rfind('/').unwrap_or(0));
    }
}
