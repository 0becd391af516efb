//! Conflicts: another program has written the path of an unpersisted file in the under-store.
//!
//! The other program's file stays, and the unpersisted file is renamed within its directory. The conflict stays
//! recorded until a user renames or deletes that file.

use crate::files::WrittenFile;
use crate::writes::{claimed_failure, exists_failure};
use crate::{Entries, Metadata, State};
use citius_wire::{Failure, FileKey, NamespacePath, Status};

/// Limit for recorded write conflicts with other programs. Beyond it, a conflicting file is not renamed: it stays
/// unpersisted, and the backlog status reports it.
const CONFLICTS_MAX: usize = if cfg!(test) { 2 } else { 10_000 };

/// A write conflict: before a file was persisted, another program wrote a file to the same path in the under-store.
/// Citius renamed its own file, so that both survive.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Conflict {
    /// The path that has the other program's file.
    pub path: NamespacePath,
    /// The path that has the file that was written through Citius.
    pub kept_at: NamespacePath,
}

impl Entries {
    pub(crate) fn validate_conflicts(&self) {
        assert!(self.indexes().conflicts.len() <= CONFLICTS_MAX);
    }
}

impl Metadata<'_> {
    /// Returns the write conflicts that no user has resolved yet. Each is a file that Citius renamed because another
    /// program had written to the same path in the under-store. Allocates memory for the paths.
    pub fn conflicts(self) -> impl Iterator<Item = Conflict> {
        self.entries.indexes().conflicts.iter().filter_map(move |((mount, store_path), name)| {
            let kept_at = self.tree.mounts.path_in(*mount, store_path)?;
            Some(Conflict { path: kept_at.parent()?.join(name).ok()?, kept_at })
        })
    }

    fn check_room_for_conflict(self, path: &NamespacePath) -> Result<(), Failure> {
        if self.entries.indexes().conflicts.len() >= CONFLICTS_MAX || !self.tree.namespace.has_room() {
            let text = format!("the master has no room for another conflict: rename or delete {path} yourself");
            return Err(Failure::new(Status::NoSpace, text));
        }
        Ok(())
    }
}

impl State {
    pub(super) fn set_conflict(&mut self, path: &NamespacePath, name: Option<&str>) -> Result<(), Failure> {
        if let Some(name) = name {
            path.parent().unwrap_or_else(NamespacePath::root).join(name)?;
            self.metadata().check_room_for_conflict(path)?;
        }
        let (mount, store_path) = self.tree().locate_in_mount(path)?;
        self.entries.change(mount.id, store_path, |entry| entry.conflict = name.map(Box::from));
        Ok(())
    }

    pub(super) fn record_conflict(&mut self, key: FileKey, name: &str) -> Result<(), Failure> {
        let replaced = || Failure::new(Status::Unavailable, format!("file {key} has just been replaced: try again"));
        let file = self.files.by_key(key).filter(WrittenFile::is_complete).ok_or_else(replaced)?;
        self.in_flight().check_not_persisting(file.inode)?;
        let from = self.tree().path_of(file);
        let to = from.parent().expect("a file is in a directory").join(name)?;
        if self.tree().is_changing(file) {
            return Err(claimed_failure(&from));
        }
        if self.namespace.find(&to).is_some() || self.pending.deferred_around(&to).next().is_some() {
            return Err(exists_failure(&to));
        }
        self.metadata().check_room_for_conflict(&from)?;
        self.cancel_attempt(key);
        let replaced = self.pending.remove(from.as_str());
        let has_writer = self.namespace.links(file.inode).writer.is_some();
        self.set_conflict(&from, None)?;
        let inode = self.namespace.ensure(&to);
        let slot = self.files.find(key).expect("the file was just found");
        let slot = self.files.complete(slot, WrittenFile { inode, ..file });
        self.namespace.relink(inode, |links| links.file = Some(slot));
        self.namespace.relink(file.inode, |links| links.file = None);
        let attributes = self.metadata().entry_at(&from).and_then(|entry| entry.attributes.clone());
        let attributes = attributes.filter(|_| self.entries.has_room_for_attributes());
        self.entries.change(file.mount, self.mounts.store_path(file.mount, &to), |entry| {
            entry.attributes = attributes.or(entry.attributes.take());
            entry.conflict = from.name().map(Box::from);
        });
        let own_mode = replaced.as_ref().and_then(|replaced| replaced.own_mode);
        self.entries.keep_private_mode(file.mount, self.mounts.store_path(file.mount, &to), own_mode);
        // The other program's file gets nothing from this one. Rights that the path had before stay, and so do those
        // under which it is being written again.
        let store_path = self.mounts.store_path(file.mount, &from);
        match replaced {
            None if !has_writer => self.entries.withdraw_entry(file.mount, store_path),
            _ => self.entries.restore_entry(
                file.mount,
                store_path,
                *replaced.and_then(|old| old.attributes).unwrap_or_default(),
            ),
        }
        self.lineage.path_changed(|| from);
        Ok(())
    }
}
