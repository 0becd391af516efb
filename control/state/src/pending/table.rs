//! The records of pending changes, by parent directory and name. The root directory's key is the empty string.

use super::Pending;
use crate::entries::split;
use std::collections::BTreeMap;
use std::iter::successors;
use std::ops::Bound::{Excluded, Unbounded};

/// The paths at which an under-store differs from the namespace.
#[derive(Clone, Default)]
pub struct PendingTable {
    by_directory: BTreeMap<String, BTreeMap<String, Pending>>,
    deferred_count: usize,
}

impl PendingTable {
    /// The number of acknowledged mkdirs and deletes that have not reached their buckets yet.
    pub fn deferred_count(&self) -> usize {
        self.deferred_count
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_directory.is_empty()
    }

    #[inline]
    pub(crate) fn has_deferred(&self) -> bool {
        self.deferred_count > 0
    }

    pub(crate) fn get(&self, path: &str) -> Option<&Pending> {
        let (directory, name) = split(path);
        self.by_directory.get(directory)?.get(name)
    }

    /// The mkdir or delete of this path that was acknowledged, but has not reached the bucket yet.
    pub fn deferred(&self, path: &str) -> Option<&Pending> {
        self.get(path).filter(|pending| pending.is_deferred())
    }

    /// The deferred change of the nearest ancestor of `path` that has one.
    pub(crate) fn above(&self, path: &str) -> Option<&Pending> {
        let directories = successors(Some(path), |path| Some(split(path).0)).skip(1);
        directories.take_while(|directory| !directory.is_empty()).find_map(|directory| self.deferred(directory))
    }

    /// The deferred changes of the entries of a directory, from the first name after `after`.
    pub(crate) fn deferred_in(&self, directory: &str, after: &str) -> impl Iterator<Item = (&str, &Pending)> + use<'_> {
        let names = self.by_directory.get(directory.trim_end_matches('/')).filter(|_| self.has_deferred());
        let later = names.map(|names| names.range::<str, _>((Excluded(after), Unbounded))).into_iter().flatten();
        later.filter(|(_, pending)| pending.is_deferred()).map(|(name, pending)| (name.as_str(), pending))
    }

    /// The chosen records below the directory `top`, with their paths.
    pub(crate) fn below(
        &self,
        top: &str,
        is_chosen: fn(&Pending) -> bool,
    ) -> impl Iterator<Item = (String, &Pending)> + use<'_> {
        let top = top.trim_end_matches('/');
        let deeper = self.by_directory.range(format!("{top}/")..format!("{top}0"));
        let directories = self.by_directory.get_key_value(top).into_iter().chain(deeper);
        directories.flat_map(move |(directory, names)| {
            let chosen = names.iter().filter(move |(_, pending)| is_chosen(pending));
            chosen.map(move |(name, pending)| (format!("{directory}/{name}"), pending))
        })
    }

    pub(crate) fn deferred_below(&self, top: &str) -> impl Iterator<Item = (String, &Pending)> + use<'_> {
        self.has_deferred().then(|| self.below(top, Pending::is_deferred)).into_iter().flatten()
    }

    pub(super) fn has_deferred_below(&self, top: &str) -> bool {
        self.deferred_below(top).next().is_some()
    }

    pub(super) fn has_deferred_at_or_above(&self, path: &str) -> bool {
        self.has_deferred() && (self.deferred(path).is_some() || self.above(path).is_some())
    }

    /// Replaces the record of a path, or removes it if none is needed.
    pub(crate) fn set(&mut self, path: &str, pending: Pending) {
        self.remove(path);
        if !pending.goes_without_saying() {
            let (directory, name) = split(path);
            self.deferred_count += usize::from(pending.is_deferred());
            self.by_directory.entry(directory.to_owned()).or_default().insert(name.to_owned(), pending);
        }
    }

    pub(crate) fn remove(&mut self, path: &str) -> Option<Pending> {
        let (directory, name) = split(path);
        let names = self.by_directory.get_mut(directory)?;
        let removed = names.remove(name)?;
        if names.is_empty() {
            self.by_directory.remove(directory);
        }
        self.deferred_count -= usize::from(removed.is_deferred());
        Some(removed)
    }

    /// Removes and returns the chosen records below `top`.
    pub(crate) fn take_below(&mut self, top: &str, is_chosen: fn(&Pending) -> bool) -> Vec<(String, Pending)> {
        if self.by_directory.is_empty() {
            return Vec::new();
        }
        let chosen: Vec<_> = self.below(top, is_chosen).map(|(path, _)| path).collect();
        chosen.into_iter().filter_map(|path| self.remove(&path).map(|pending| (path, pending))).collect()
    }

    /// Drops all deletes that have not reached their buckets yet, and returns their paths. This is for a state restored
    /// from a backup, whose deletes may be outdated.
    pub(crate) fn forget_removals(&mut self) -> impl Iterator<Item = String> {
        self.take_below("/", Pending::is_removal).into_iter().map(|(path, _)| path)
    }
}
