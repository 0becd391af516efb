//! Hard links that are copies. An under-store without hard links has one file for each name, so the names form a
//! *link group*, whose members may not be changed in place.
//!
//! A name keeps its group through renames, and leaves it when it is deleted or replaced. A group ends with its last but
//! one name, so a program that commits by a link and a delete leaves nothing behind.

use super::Entries;
use crate::files::WrittenFile;
use crate::{Metadata, Mounts};
use citius_wire::{Failure, FileKey, MountId, NamespacePath, Status};
use std::collections::{BTreeMap, BTreeSet};

/// The first [format of the log](crate::LOG_FORMAT) that has [`WriteTerms::link_of`](citius_wire::WriteTerms::link_of).
pub const HARD_LINKS_FORMAT: u32 = 9;
/// Limit for the names in all link groups.
const LINKED_NAMES_MAX: usize = if cfg!(test) { 4 } else { 1 << 22 };

/// A link group is known by its mount, and by the write that has made its second name.
type Group = (MountId, FileKey);

/// The names of each link group.
#[derive(Default, PartialEq)]
pub(crate) struct LinkGroups {
    names: BTreeMap<Group, BTreeSet<String>>,
    names_count: usize,
    /// The groups with one name. A rename has one for a moment, so they end only after the command.
    lone: BTreeSet<Group>,
}

impl LinkGroups {
    pub(super) fn add(&mut self, group: Group, path: &str) {
        self.names_count += usize::from(self.names.entry(group).or_default().insert(path.to_owned()));
        self.classify(group);
    }

    pub(super) fn remove(&mut self, group: Group, path: &str) {
        self.names_count -= usize::from(self.names.entry(group).or_default().remove(path));
        self.classify(group);
    }

    fn classify(&mut self, group: Group) {
        self.lone.remove(&group);
        match self.names[&group].len() {
            0 => drop(self.names.remove(&group)),
            1 => drop(self.lone.insert(group)),
            _ => {}
        }
    }
}

impl Entries {
    /// The other names in the link group of a path. Another program may have removed them from the under-store.
    pub fn linked_names<'a>(&'a self, mount: MountId, store_path: &'a str) -> impl Iterator<Item = &'a str> {
        let group = self.link_group(mount, store_path);
        let names = group.and_then(|group| self.indexes().links.names.get(&(mount, group)));
        names.into_iter().flatten().map(String::as_str).filter(move |name| *name != store_path)
    }

    pub(super) fn link_group(&self, mount: MountId, path: &str) -> Option<FileKey> {
        if self.indexes().links.names.is_empty() {
            return None;
        }
        self.get(mount, path)?.link_group.as_deref().copied()
    }

    pub(crate) fn set_link_group(&mut self, mount: MountId, path: &str, group: Option<FileKey>) {
        if self.link_group(mount, path) != group {
            self.change_in_log(mount, path, |entry| entry.link_group = group.map(Box::new));
        }
    }

    pub(crate) fn end_lone_link_groups(&mut self) {
        while let Some(&group) = self.indexes().links.lone.first() {
            for path in self.indexes().links.names[&group].clone() {
                self.set_link_group(group.0, &path, None);
            }
        }
    }

    /// Puts the new file at `path` into the link group of `source`. This happens when its write begins, so that the source
    /// does not change during the copy.
    pub(super) fn join_links(&mut self, mounts: &Mounts, file: WrittenFile, path: &NamespacePath, source: &str) {
        let Ok(source) = NamespacePath::parse(source) else { return };
        let names = [&source, path].map(|name| mounts.store_path(file.mount, name));
        let group = self.link_group(file.mount, names[0]).unwrap_or(file.key);
        names.into_iter().for_each(|name| self.set_link_group(file.mount, name, Some(group)));
    }
}

impl Metadata<'_> {
    /// Checks that a file in `mount` can become a link of `source`.
    pub(super) fn check_link(self, mount: MountId, source: &str) -> Result<(), Failure> {
        let source = NamespacePath::parse(source)?;
        if self.tree.mount_of(&source).is_none_or(|found| found.id != mount) {
            return Err(Failure::new(Status::CrossMount, format!("{source} is in another mount: copy it")));
        }
        if self.entries.indexes().links.names_count + 2 > LINKED_NAMES_MAX {
            let text = format!("cannot link {source}: {LINKED_NAMES_MAX} names are hard links; delete some of them");
            return Err(Failure::new(Status::NoSpace, text));
        }
        Ok(())
    }
}
